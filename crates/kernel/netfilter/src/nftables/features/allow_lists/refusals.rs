//! The files with what each network's `allowTo` has refused. A line is `MILLISECONDS COUNT CONTAINER DESTINATION`, and
//! may end in learned names of the destination.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, fs};

use model::{KernelError, OwnerTag};
use system::file::{self, Access, Durability};
use system::lock::lock_refusals;
use system::user_namespace::{is_rootless_podman, run_path};

/// Root's directory for the files.
pub const DIRECTORY: &str = "/run/cnm-refused";
/// The most lines of a file, and the most elements of a set.
pub(super) const MAX_RECORDS: usize = 1024;
const MAX_AGE: Duration = Duration::from_hours(24);

/// What was refused. Each kind has its own file, so that a port scan does not push out the names.
#[derive(Debug, Clone, Copy)]
pub(super) enum RefusalKind {
    /// A DNS query.
    Name,
    /// A packet.
    Address,
}

/// The attempts of one container to reach one destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The container's name, or else its address.
    pub container: String,
    /// The destination, as an entry of `allowTo`.
    pub destination: String,
    /// The names for which the destination's address was learned.
    pub names: Vec<String>,
    /// The number of queries or packets.
    pub count: u64,
    /// The time of the last attempt.
    pub last: SystemTime,
}

impl Refusal {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split(' ');
        Some(Self {
            last: UNIX_EPOCH + Duration::from_millis(fields.next()?.parse().ok()?),
            count: fields.next()?.parse().ok()?,
            container: fields.next()?.to_owned(),
            destination: fields.next()?.to_owned(),
            names: fields.map(str::to_owned).collect(),
        })
    }

    fn to_line(&self) -> String {
        let time = self.last.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let container = self.container.replace(|character: char| !character.is_ascii_graphic(), "?");
        let names = String::from_iter(self.names.iter().map(|name| format!(" {name}")));
        format!("{time} {} {container} {}{names}\n", self.count, self.destination)
    }
}

/// Returns the caller's directory. Rootless podman deletes its own `/run` with the last container.
#[must_use]
pub fn directory() -> PathBuf {
    match env::var_os("XDG_RUNTIME_DIR") {
        Some(directory) if is_rootless_podman() => Path::new(&directory).join("cnm-refused"),
        _ => run_path(DIRECTORY),
    }
}

fn path(directory: &Path, network_hash: &str, kind: RefusalKind) -> PathBuf {
    directory.join(network_hash).with_extension(match kind {
        RefusalKind::Name => "names",
        RefusalKind::Address => "addresses",
    })
}

/// Reads the saved refusals of a network.
pub fn read(network: &str) -> Result<Vec<Refusal>, KernelError> {
    let mut refusals = Vec::new();
    for kind in [RefusalKind::Name, RefusalKind::Address] {
        let path = path(&directory(), &OwnerTag::network_hash(network), kind);
        refusals.extend(read_file(&path).map_err(|error| KernelError::io(format!("read {}", path.display()), &error))?);
    }
    Ok(refusals)
}

fn read_file(path: &Path) -> io::Result<Vec<Refusal>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        bytes => bytes?,
    };
    Ok(String::from_utf8_lossy(&bytes).lines().filter_map(Refusal::parse).filter(|one| !is_old(one.last)).collect())
}

fn is_old(time: SystemTime) -> bool {
    time.elapsed().is_ok_and(|age| age > MAX_AGE)
}

/// Adds up the refusals of each container and destination. The latest come last.
#[must_use]
pub fn merge(refusals: impl IntoIterator<Item = Refusal>) -> Vec<Refusal> {
    let mut by_ends = BTreeMap::<_, Refusal>::new();
    for mut refusal in refusals {
        let key = (refusal.container.clone(), refusal.destination.clone());
        if let Some(other) = by_ends.remove(&key) {
            refusal.count = refusal.count.saturating_add(other.count);
            refusal.last = refusal.last.max(other.last);
        }
        by_ends.insert(key, refusal);
    }
    let mut merged = Vec::from_iter(by_ends.into_values());
    merged.sort_by_key(|refusal| refusal.last);
    merged
}

/// Adds refusals to a network's file, which keeps the latest ones.
pub(super) fn save(
    directory: &Path,
    network_hash: &str,
    kind: RefusalKind,
    new: Vec<Refusal>,
) -> Result<(), KernelError> {
    let _lock = lock_refusals(network_hash)?;
    let path = path(directory, network_hash, kind);
    let io = |error| KernelError::io(format!("write {}", path.display()), &error);
    let old = read_file(&path).map_err(io)?;
    if old.is_empty() {
        delete_files(directory, None);
    }
    let all = merge(old.into_iter().chain(new));
    let text = String::from_iter(all[all.len().saturating_sub(MAX_RECORDS)..].iter().map(Refusal::to_line));
    file::replace(&path, &path.with_extension("new"), text.as_bytes(), Access::Private, Durability::Volatile)
        .map_err(io)
}

/// Deletes the files that are a day old, and the files of `network`.
pub fn delete(network: Option<&str>) {
    delete_files(&directory(), network.map(OwnerTag::network_hash).as_deref());
}

/// Ignores errors: a reboot deletes the files, too.
fn delete_files(directory: &Path, network_hash: Option<&str>) {
    for name in file::file_names(directory).unwrap_or_default() {
        let path = directory.join(&name);
        let is_expired = fs::metadata(&path).and_then(|metadata| metadata.modified()).is_ok_and(is_old);
        if is_expired || network_hash.is_some_and(|hash| name.starts_with(hash)) {
            let _ = fs::remove_file(path);
        }
    }
    if network_hash.is_some() {
        let _ = fs::remove_dir(directory);
    }
}
