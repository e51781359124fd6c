//! Reads and writes the files in `/run/cnm-dns`, from which `cnm-resolver` learns what to serve:
//!
//! - `networks/NAME`, the network's DNS file, lists the DNS names of the network's containers on this host. For an
//!   internal network, the file is called `NAME%int`.
//! - `domains/NAME` has the network's DNS domain.
//! - `vip/NAME` is empty, and exists if the network's aliases resolve to virtual addresses.
//! - `hosts/NAME/ADDRESS` lists the DNS names of an overlay's remote containers in the block with that address.
//! - `former/NAME` lists the names of the containers that have left the network.
//! - `sandboxes/TAG`, a sandbox file, says which network namespace an attachment is in.
//! - `intercepted/TAG` is empty, and exists if the resolver answers in front of the runtime's DNS server.
//! - `servers/TAG` lists a container's own upstream servers.
//! - `podman-directories` lists where podman saves its networks.
//! - `services/TAG` lists the virtual addresses that an attachment's container has asked for.
//!
//! `NAME` is the network's name, or its hash if the name is very long.

use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use model::{EndpointMode, KernelError, OwnerTag, RuntimeResolver};
use system::file::{self, Access, Durability, file_names};
use system::lock::lock_dns;
use system::user_namespace::run_path;

use crate::network_file::NetworkFile;
use crate::sandbox_file::SandboxFile;

/// The directory with all files of this crate.
const ROOT: &str = "/run/cnm-dns";
/// The file name suffix that marks an internal network. If a container is only in internal networks, the host does not
/// forward the container's DNS queries to upstream servers.
const INTERNAL_SUFFIX: &str = "%int";
/// The longest network name that is used as a file name. Longer names are hashed, because Linux limits file names to
/// 255 bytes.
const MAX_NAME: usize = 200;

/// The directory `/run/cnm-dns`, from which the resolver reads its data. To change a file in `networks/` or
/// `sandboxes/`, a process must hold the *DNS lock*, the lock on `/run/cnm-dns.lock`.
#[derive(Debug)]
pub struct Directory {
    root: PathBuf,
    /// The DNS lock, `/run/cnm-dns.lock`. `None` if the directory was opened with `unlocked`.
    _lock: Option<File>,
}

/// Returns the name under which a network's files are stored: the network's name, or its hash if the name is too long.
pub(crate) fn file_name(network: &str) -> String {
    if network.len() <= MAX_NAME { network.to_owned() } else { OwnerTag::network_hash(network) }
}

impl Directory {
    /// Locks the directory.
    ///
    /// # Errors
    /// If another process has the lock for more than 30 seconds.
    pub(crate) fn lock() -> Result<Self, KernelError> {
        Ok(Self { _lock: Some(lock_dns()?), ..Self::unlocked() })
    }

    /// Like [`Self::lock`], but returns `None` if no container has ever had DNS names.
    pub(crate) fn lock_existing() -> Result<Option<Self>, KernelError> {
        exists(&Self::unlocked().networks())?.then(Self::lock).transpose()
    }

    /// Opens the directory without taking the lock. Readers need no lock, because files are replaced atomically.
    #[must_use]
    pub fn unlocked() -> Self {
        static PATH: LazyLock<PathBuf> = LazyLock::new(|| run_path(ROOT));
        Self { root: PATH.clone(), _lock: None }
    }

    /// Returns the path of the directory. A running resolver holds a flock(2) on this path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.root
    }

    /// Returns the path of the resolver's control socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.root.join("resolver.sock")
    }

    /// Returns the path of the resolver's log file, which is used unless the resolver is a systemd service.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.root.join("resolver.log")
    }

    /// Returns the directory with a file for each network.
    #[must_use]
    pub fn networks(&self) -> PathBuf {
        self.root.join("networks")
    }

    /// Returns the directory with a [`SandboxFile`] for each attachment whose container uses the resolver.
    #[must_use]
    pub fn sandboxes(&self) -> PathBuf {
        self.root.join("sandboxes")
    }

    fn domains(&self) -> PathBuf {
        self.root.join("domains")
    }

    /// Returns the directory with the DNS entries of containers on other hosts.
    #[must_use]
    pub fn hosts(&self) -> PathBuf {
        self.root.join("hosts")
    }

    /// Returns the directory with the DNS entries of one network's containers on other hosts.
    #[must_use]
    pub fn hosts_of(&self, name: &str) -> PathBuf {
        self.hosts().join(name)
    }

    /// Returns the two possible paths of a network's DNS file: `NAME` for a regular network, and `NAME%int` for an
    /// internal network.
    #[must_use]
    pub fn network_paths(&self, name: &str) -> [PathBuf; 2] {
        [self.networks().join(name), self.networks().join(name.to_owned() + INTERNAL_SUFFIX)]
    }

    /// Returns the file names of all networks with containers on this host, without the suffix `%int` of internal
    /// networks.
    pub fn list_networks(&self) -> Result<Vec<String>, KernelError> {
        let name = |file: String| file.strip_suffix(INTERNAL_SUFFIX).map(str::to_owned).unwrap_or(file);
        Ok(list(&self.networks())?.into_iter().map(name).collect())
    }

    /// Lists the file names in `sandboxes/`.
    pub fn list_sandboxes(&self) -> Result<Vec<String>, KernelError> {
        list(&self.sandboxes())
    }

    /// Whether the attachment identified by `tag` has a [`SandboxFile`], even an invalid one.
    pub(crate) fn has_sandbox(&self, tag: &str) -> Result<bool, KernelError> {
        exists(&self.sandboxes().join(tag))
    }

    /// Reads an attachment's [`SandboxFile`]. Returns `None` if the file is missing or invalid.
    pub fn read_sandbox(&self, tag: &str) -> Result<Option<SandboxFile>, KernelError> {
        let mut file = read(&self.sandboxes().join(tag))?.and_then(|text| SandboxFile::parse(&text));
        if let Some(file) = &mut file
            && file.runtime_resolver == RuntimeResolver::First
            && exists(&self.interception_path(tag))?
        {
            file.runtime_resolver = RuntimeResolver::Second;
        }
        Ok(file)
    }

    pub(crate) fn write_sandbox(&self, tag: &str, file: &SandboxFile) -> Result<(), KernelError> {
        replace(&self.sandboxes().join(tag), &self.temporary(), &file.to_string())?;
        if file.runtime_resolver == RuntimeResolver::Second {
            replace(&self.interception_path(tag), &self.temporary(), "")?;
        }
        Ok(())
    }

    pub(crate) fn own_servers_path(&self, tag: &str) -> PathBuf {
        self.root.join("servers").join(tag)
    }

    pub(crate) fn remove_own_servers(&self, tag: &str) -> Result<(), KernelError> {
        remove(&self.own_servers_path(tag))?;
        // Ignore the error: the directory stays while another container has servers.
        let _ = fs::remove_dir(self.root.join("servers"));
        Ok(())
    }

    pub(crate) fn podman_directories_path(&self) -> PathBuf {
        self.root.join("podman-directories")
    }

    fn interception_path(&self, tag: &str) -> PathBuf {
        self.root.join("intercepted").join(tag)
    }

    /// Deletes an attachment's [`SandboxFile`], and its other files. The sandbox file goes last, because a repeated DEL
    /// finds the attachment by it.
    pub fn remove_sandbox(&self, tag: &str) -> Result<(), KernelError> {
        remove(&self.interception_path(tag))?;
        self.remove_own_servers(tag)?;
        self.write_services(tag, &[])?;
        remove(&self.sandboxes().join(tag))
    }

    /// Returns the saved DNS domain of a network. An empty string means that the network has no domain.
    pub fn read_domain(&self, name: &str) -> Result<Option<String>, KernelError> {
        Ok(read(&self.domains().join(name))?.map(|text| text.trim_end().to_owned()))
    }

    /// Saves the DNS domain of a network. Call this before [`Directory::write`]: the resolver reads the domain only
    /// when the network's DNS file changes.
    pub(crate) fn write_domain(&self, network: &str, domain: Option<&str>) -> Result<(), KernelError> {
        let name = file_name(network);
        let domain = domain.unwrap_or_default();
        if self.read_domain(&name).is_ok_and(|saved| saved.as_deref() == Some(domain)) {
            return Ok(());
        }
        replace(&self.domains().join(name), &self.temporary(), &format!("{domain}\n"))
    }

    /// Returns what the aliases of a network resolve to.
    pub fn read_endpoint_mode(&self, name: &str) -> Result<EndpointMode, KernelError> {
        Ok(if exists(&self.mode_path(name))? { EndpointMode::VirtualAddress } else { EndpointMode::RoundRobin })
    }

    /// Saves what the aliases of a network resolve to. As with the domain, call this before [`Directory::write`].
    pub(crate) fn write_endpoint_mode(&self, network: &str, mode: EndpointMode) -> Result<(), KernelError> {
        match mode {
            EndpointMode::RoundRobin => remove(&self.mode_path(network)),
            EndpointMode::VirtualAddress => replace(&self.mode_path(network), &self.temporary(), ""),
        }
    }

    fn mode_path(&self, network: &str) -> PathBuf {
        self.root.join("vip").join(file_name(network))
    }

    /// Deletes a network's domain and endpoint mode.
    pub(crate) fn remove_settings(&self, network: &str) -> Result<(), KernelError> {
        remove(&self.mode_path(network))?;
        remove(&self.domains().join(file_name(network)))
    }

    /// Returns the path of a network's DNS file.
    fn network_path(&self, network: &str, suffix: &str) -> PathBuf {
        self.networks().join(file_name(network) + suffix)
    }

    /// Reads a network's DNS file. Returns `None` if the network has no containers on this host.
    pub fn network_file(&self, network: &str) -> Result<Option<NetworkFile>, KernelError> {
        for suffix in ["", INTERNAL_SUFFIX] {
            if let Some(text) = read(&self.network_path(network, suffix))? {
                let mut file = NetworkFile::parse(&text);
                file.internal = suffix == INTERNAL_SUFFIX;
                return Ok(Some(file));
            }
        }
        Ok(None)
    }

    /// Writes a network's DNS file. If there is no container on this host, deletes the file instead.
    pub(crate) fn write(&self, network: &str, file: &NetworkFile) -> Result<(), KernelError> {
        let suffix = if file.internal { INTERNAL_SUFFIX } else { "" };
        let path = self.network_path(network, suffix);
        if file.is_unused() {
            remove(&path)?;
        } else {
            replace(&path, &self.temporary(), &file.to_string())?;
        }
        self.remove_stale_network_file(network, file)
    }

    /// Deletes the stale file that remains when a network's option `internal` changes.
    pub(crate) fn remove_stale_network_file(&self, network: &str, file: &NetworkFile) -> Result<(), KernelError> {
        let other_suffix = if file.internal { "" } else { INTERNAL_SUFFIX };
        remove(&self.network_path(network, other_suffix))
    }

    /// Deletes the temporary file that a killed writer may have left.
    pub(crate) fn remove_temporary(&self) -> Result<(), KernelError> {
        remove(&self.temporary())
    }

    /// Returns the path at which files are written before they are renamed. It is outside of the directories that other
    /// processes list.
    pub(crate) fn temporary(&self) -> PathBuf {
        self.root.join("new")
    }

    /// Returns the DNS entries for a network's containers on all other hosts, one entry per line.
    pub fn remote_lines(&self, network: &str) -> Result<String, KernelError> {
        let mut lines = String::new();
        for file in self.remote_files(network)? {
            // Skip a file that was deleted after the directory was listed.
            lines.extend(read(&self.remote_path(network, file))?);
        }
        Ok(lines)
    }

    /// Returns the path of a file with a network's remote containers. The file's name is an address.
    pub(crate) fn remote_path(&self, network: &str, file: IpAddr) -> PathBuf {
        self.hosts_of(&file_name(network)).join(file.to_string())
    }

    /// Lists the files with a network's remote containers.
    pub(crate) fn remote_files(&self, network: &str) -> Result<Vec<IpAddr>, KernelError> {
        Ok(list(&self.hosts_of(&file_name(network)))?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Replaces a file with a network's remote containers. Deletes the file if `text` is empty.
    pub(crate) fn write_remote_file(&self, network: &str, file: IpAddr, text: &str) -> Result<(), KernelError> {
        let path = self.remote_path(network, file);
        if text.is_empty() {
            return remove(&path);
        }
        // Use a separate temporary file. `overlay-agent` calls this function without the DNS lock, so a plugin may be
        // writing to `self.temporary()` at the same time.
        replace(&path, &self.root.join("new-host"), text)
    }

    /// Creates the subdirectories. Only root may access them, because any user who can open a file could lock it with
    /// flock(2), and so block other processes.
    pub fn create(&self) -> io::Result<()> {
        [self.networks(), self.domains(), self.sandboxes(), self.hosts()]
            .iter()
            .try_for_each(|path| file::create_directory(path, Access::Private, Durability::Volatile))
    }
}

/// Creates or replaces a file atomically.
pub(crate) fn replace(path: &Path, temporary: &Path, text: &str) -> Result<(), KernelError> {
    file::replace(path, temporary, text.as_bytes(), Access::Private, Durability::Volatile)
        .or_else(|error| match error.kind() {
            // The file system has no room for a temporary file. DEL must still succeed, because users delete containers
            // to free space, so overwrite the file in place.
            io::ErrorKind::StorageFull => file::shrink(path, text.as_bytes()).map_err(|_| error),
            _ => Err(error),
        })
        .map_err(|error| KernelError::io(format!("write {}", path.display()), &error))
}

/// Whether a file or directory exists. Another user's files do not count: the plugins of a rootless runtime cannot
/// examine root's files, and must not use them.
pub(crate) fn exists(path: &Path) -> Result<bool, KernelError> {
    match path.try_exists() {
        Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::NotADirectory) => {
            Ok(false)
        }
        outcome => outcome.map_err(|error| KernelError::io(format!("examine {}", path.display()), &error)),
    }
}

/// Reads a text file. Returns `None` if it does not exist.
pub fn read(path: &Path) -> Result<Option<String>, KernelError> {
    match fs::read(path) {
        // Invalid UTF-8 is not an error: it only damages single lines, which the parsers ignore. The lossy conversion
        // is the second choice, because it is several times slower.
        Ok(bytes) => {
            Ok(Some(String::from_utf8(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into())))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(KernelError::io(format!("read {}", path.display()), &error)),
    }
}

/// Deletes a file. It is no error if the file does not exist.
pub(crate) fn remove(path: &Path) -> Result<(), KernelError> {
    remove_with(|path| fs::remove_file(path), path)
}

/// Deletes a file or directory with the function `delete`. A missing path is not an error.
pub(crate) fn remove_with(delete: fn(&Path) -> io::Result<()>, path: &Path) -> Result<(), KernelError> {
    match delete(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(KernelError::io(format!("remove {}", path.display()), &error))
        }
        _ => Ok(()),
    }
}

pub(crate) fn list(path: &Path) -> Result<Vec<String>, KernelError> {
    file_names(path).map_err(|error| KernelError::io(format!("list {}", path.display()), &error))
}

/// Calls `test` with a [`Directory`] at a temporary path. The directory itself is not created.
#[cfg(test)]
pub(crate) fn in_new_directory(test: impl FnOnce(&Directory)) {
    // Like `/run`, `/dev/shm` is in memory.
    let root = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    test(&Directory { root: root.path().join("new"), _lock: None });
}

#[cfg(test)]
mod tests {
    use model::{AttachmentId, DnsEntry};

    use super::*;

    fn network(container: &str, internal: bool) -> NetworkFile {
        let entry = DnsEntry {
            attachment: AttachmentId::new("web", container, "eth0"),
            names: vec!["db".into()],
            domain: None,
            addresses: vec!["10.1.0.2".parse().unwrap()],
            servers: vec!["10.1.0.1".parse().unwrap()],
            forward: None,
            internal,
            endpoint_mode: model::EndpointMode::RoundRobin,
            prefers_local: false,
            first_health: model::Readiness::Ready,
            runtime_resolver: model::RuntimeResolver::Absent,
        };
        let mut file = NetworkFile::default();
        file.set(&entry);
        file
    }

    #[test]
    fn a_network_still_has_one_file_after_it_becomes_internal() {
        in_new_directory(|directory| {
            assert_eq!(directory.network_file("web"), Ok(None));
            for (internal, name) in [(false, "web"), (true, "web%int"), (false, "web")] {
                let network = network("one", internal);
                directory.write("web", &network).unwrap();
                assert_eq!(directory.network_file("web"), Ok(Some(network)));
                assert_eq!(list(&directory.networks()), Ok(vec![name.to_owned()]));
            }
            directory.write("web", &NetworkFile::default()).unwrap();
            assert_eq!(directory.list_networks(), Ok(Vec::new()));
        });
    }

    #[test]
    fn the_file_of_a_network_with_a_very_long_name_is_named_by_a_hash() {
        assert_eq!(file_name("web"), "web");
        assert_eq!(file_name(&"x".repeat(300)).len(), 16);
    }
}
