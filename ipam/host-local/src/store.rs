//! Reads and deletes the files in which `host-local` stores a network's reserved addresses.
//!
//! The layout is the same as the reference plugin's. The directory `<dataDir>/<network>/` contains:
//!
//! - One file per reservation. It is named after the address, and contains the container's id and interface name.
//! - `last_reserved_ip.<N>` for each range set.
//! - The file `lock`.
//!
//! cnm keeps two more files outside of that directory: the index, and the list of holders.
//!
//! Reservations are not synced to the disk: after a power failure no container is running, so none of them is needed.

use std::fs::File;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Component, Path, PathBuf};

use model::errno::ENXIO;

use crate::address::Address;
use crate::boot::Boot;
use crate::error::Error;
use crate::file_system::{FileSystem, HostFiles, unless_missing};
use crate::index::Index;
use crate::known_machines::FindKnownMachine;
use crate::other_networks::OtherNetworks;
use crate::reservation::Reservation;
use crate::used_addresses::RunningContainers;

pub(crate) const DATA_DIR: &str = model::keys::host_local::DATA_DIR.default();
/// The directory for the files that must survive a reboot. podman's `tmpfiles.d` empties [`DATA_DIR`] at each boot.
pub(crate) const PERSISTENT_DIR: &str = "/var/lib/cni";

/// The substitute content for a reservation file that cannot be read, for example because it is a directory or a
/// socket. It parses as `Reservation::Other`, so the address stays reserved.
const UNREADABLE: &str = "not a readable file";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Paths {
    pub(crate) directory: PathBuf,
    /// The file for flock(2).
    pub(crate) lock: PathBuf,
    /// The index file. It is outside of the network's directory, because the reference plugin reads every file in that
    /// directory.
    pub(crate) index: PathBuf,
    /// The file in `dataDir` that lists the holders.
    pub(crate) holders: PathBuf,
    /// With the default `dataDir`, the file in [`PERSISTENT_DIR`] that takes the place of `holders`. Its temporary
    /// file has the extension `new`, and is beside it, because `dataDir` may be another file system.
    pub(crate) persistent_holders: Option<PathBuf>,
    /// The temporary file for atomic writes.
    pub(crate) temporary: PathBuf,
}

impl Paths {
    /// Returns the paths for a network, or `None` if its name is not a valid directory name.
    pub(crate) fn new(data_dir: &Path, network: &str) -> Option<Self> {
        // The name must be exactly one path component: no `/`, and neither `.` nor `..`.
        let mut components = Path::new(network).components();
        let is_name =
            matches!((components.next(), components.next()), (Some(Component::Normal(name)), None) if name == network);
        if !is_name || network.contains('\0') {
            return None;
        }

        let directory = data_dir.join(network);
        let holders_name = format!(".{network}.ips");
        let is_default = data_dir == Path::new(DATA_DIR);
        Some(Self {
            lock: directory.join("lock"),
            index: data_dir.join(format!(".{network}.idx")),
            holders: data_dir.join(&holders_name),
            persistent_holders: is_default.then(|| Path::new(PERSISTENT_DIR).join(&holders_name)),
            temporary: directory.join(".new"),
            directory,
        })
    }

    pub(crate) fn reservation(&self, address: Address) -> PathBuf {
        self.directory.join(address.to_string())
    }

    pub(crate) fn last_reserved(&self, set: usize) -> PathBuf {
        self.directory.join(format!("last_reserved_ip.{set}"))
    }
}

/// A function that checks whether an address is in use although it has no reservation. It returns a description of the
/// machine that uses the address, such as `the host` or `the host's router`, or `None` if no such machine is known.
pub(crate) type FindLanUser = fn(IpAddr) -> Result<Option<&'static str>, cni_protocol::Error>;

/// Access to the reservation files of one network. [`Store::lock`] locks them for reserving and releasing addresses.
#[derive(Debug)]
pub(crate) struct Store<F> {
    pub(crate) files: F,
    pub(crate) paths: Paths,
    /// The host's last boot. Reservations from before that boot are stale.
    pub(crate) boot: Boot,
    pub(crate) find_lan_user: FindLanUser,
    pub(crate) find_known_machine: FindKnownMachine,
    /// The networks whose addresses ADD does not choose.
    pub(crate) other_networks: OtherNetworks,
    /// The containers whose deleted reservations are restored when the index is rebuilt. Only ADD sets this.
    pub(crate) running_containers: Option<RunningContainers>,
}

impl Store<HostFiles> {
    /// Returns the store at `paths` on this host. It does not look for addresses that are in use without a reservation:
    /// only ADD and STATUS need that, and they set these fields themselves.
    pub(crate) fn on_host(paths: Paths) -> Self {
        Self::new(HostFiles, paths, Boot::of_this_host())
    }
}

impl<F: FileSystem> Store<F> {
    pub(crate) fn new(files: F, paths: Paths, boot: Boot) -> Self {
        Self {
            files,
            paths,
            boot,
            find_lan_user: |_| Ok(None),
            find_known_machine: |_| Ok(None),
            other_networks: OtherNetworks::default(),
            running_containers: None,
        }
    }

    /// Makes ADD avoid the addresses of the other networks in `dataDir`. Call it before [`Store::lock`].
    pub(crate) fn lock_other_networks(&mut self) -> Result<(), Error> {
        let directory = &self.paths.directory;
        self.files.create_directory(directory).map_err(|source| Error::io("create", directory, source))?;
        self.other_networks = OtherNetworks::lock(directory)?;
        Ok(())
    }

    /// Whether ADD may choose an address that has no reservation, for a container that has not requested it.
    pub(crate) fn may_choose(&self, address: Address) -> Result<bool, cni_protocol::Error> {
        Ok(!self.other_networks.have_reserved(address)?
            && (self.find_lan_user)(address.into())?.is_none()
            && (self.find_known_machine)(address.into())?.is_none())
    }

    /// Reads the file of an address's reservation. `None` if there is no such file.
    pub(crate) fn read(&self, address: Address) -> Result<Option<String>, Error> {
        Ok(self.open(address)?.map(|(content, _)| content))
    }

    /// Opens and reads the file of an address's reservation, and returns its content and the open file. `None` if there
    /// is no such file.
    ///
    /// If the path is a directory or a socket instead of a regular file, the content is [`UNREADABLE`], and no open
    /// file is returned.
    fn open(&self, address: Address) -> Result<Option<(String, Option<File>)>, Error> {
        let path = self.paths.reservation(address);
        match self.files.open(&path).and_then(|file| Ok((self.files.read(&file)?, file))) {
            Ok((content, file)) => Ok(Some((String::from_utf8_lossy(&content).into_owned(), Some(file)))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            // open(2) fails with ENXIO on a Unix socket.
            Err(error) if error.kind() == ErrorKind::IsADirectory || error.raw_os_error() == Some(ENXIO) => {
                Ok(Some((UNREADABLE.into(), None)))
            }
            Err(error) => Err(Error::io("read", &path, error)),
        }
    }

    /// Deletes the file of an address's reservation, if there is one.
    pub(crate) fn delete(&self, address: Address) -> Result<(), Error> {
        let path = self.paths.reservation(address);
        unless_missing(self.files.delete(&path)).map(drop).map_err(|error| Error::io("release", &path, error))
    }

    /// Reads all reservation files, and deletes each file for which `keep` returns false. `keep` also gets the file's
    /// modification time, in nanoseconds since 1970.
    ///
    /// Returns an `Index` of the remaining reservations, and an error for each file that could not be read or deleted.
    pub(crate) fn retain(
        &self,
        keep: &mut dyn FnMut(Reservation<'_>, i64) -> bool,
    ) -> Result<(Index<'_, F>, Vec<Error>), Error> {
        let mut reservations = Vec::new();
        let mut errors = Vec::new();
        let mut oldest = i64::MAX;

        // `visit` returns the file's content if the address stays reserved, and `None` if the address is free.
        let mut visit = |address| {
            let Some((content, file)) = self.open(address)? else { return Ok(None) };
            let stat = file.and_then(|file| self.files.stat_file(&file).ok());
            // If the modification time is unknown, use the latest possible time, so that the file is not mistaken for a
            // stale reservation from before the last boot.
            let modified = stat.map_or(i64::MAX, |stat| stat.modified);
            let reservation = Reservation::parse(&content);
            if !keep(reservation, modified) {
                return self.delete(address).map(|()| None);
            }
            match reservation {
                // A half-written file reserves nothing.
                Reservation::Incomplete => return Ok(None),
                Reservation::Container { .. } => oldest = oldest.min(modified),
                Reservation::Other => {}
            }
            Ok(Some(content))
        };

        let listed = self.files.list(&self.paths.directory, &mut |name| {
            let Some(address) = Address::from_file_name(name) else { return };
            match visit(address) {
                Ok(Some(content)) => reservations.push((address, content)),
                Ok(None) => {}
                Err(error) => {
                    errors.push(error);
                    reservations.push((address, UNREADABLE.into()));
                }
            }
        });
        // Without a directory there are no reservations.
        unless_missing(listed).map_err(|error| Error::io("list", &self.paths.directory, error))?;
        Ok((Index::new(&self.files, &reservations, oldest), errors))
    }
}
