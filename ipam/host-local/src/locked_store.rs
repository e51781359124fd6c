//! Reads and changes a network's address reservations under the network's lock, for ADD, DEL, CHECK and GC.
//!
//! The reservation files survive a reboot, but the containers do not. So the reservations from before the last boot are
//! released when the network is first locked after the boot.
//!
//! Administrators also delete the files of running containers. That invalidates the index, so whenever the index has
//! been rebuilt, the next ADD restores the missing reservations from the kernel.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use cni_protocol::AttachmentId;
use system::file::Durability;

use crate::address::Address;
use crate::boot::wall_clock;
use crate::error::Error;
use crate::file_system::{FileSystem, Stat, unless_missing};
use crate::index::Index;
use crate::reservation::{Reservation, file_content};
use crate::store::Store;
use crate::used_addresses::UsedAddress;

/// While a range is exhausted, ADD reads all reservation files again to look for a free address. This is the minimum
/// time between two such scans, in nanoseconds.
const REREAD_INTERVAL: u64 = 60_000_000_000;

/// The maximum number of attempts to lock a network. An attempt fails if another program deletes the lock file.
const MAX_LOCK_ATTEMPTS: usize = 100;

/// The addresses that are reserved for one attachment.
#[derive(Debug, Default)]
pub(crate) struct OwnedAddresses {
    /// The addresses whose reservation file has both the container id and the interface name.
    pub(crate) with_ifname: Vec<Address>,
    /// The addresses whose reservation file has only the container id, as the reference plugin wrote it before version
    /// 0.7.
    pub(crate) without_ifname: Vec<Address>,
}

/// A network's address reservations, while this process holds the network's lock. Dropping the value saves the index,
/// and releases the lock.
#[derive(Debug)]
pub(crate) struct LockedStore<'a, F: FileSystem> {
    pub(crate) store: &'a Store<F>,
    directory: Stat,
    pub(crate) index: Index<'a, F>,
    /// The errors from reading or deleting reservation files. If there is any error, `index` is not saved, so the next
    /// process has to read all reservation files again.
    pub(crate) errors: Vec<Error>,
    /// The file with the holders, if it must be synced to the disk.
    unsynced_holders: Option<File>,
    lock: File,
}

impl<F: FileSystem> Store<F> {
    /// Releases the reservations that predate the last boot, and rebuilds the index. This always happens when a network
    /// is first locked after a boot, because an index from an earlier boot is invalid.
    ///
    /// Normally, a file predates the boot if its timestamp is older than the boot. But if the clock was set back at
    /// boot, old files look new. The index file from the earlier boot reveals such files in two cases:
    ///
    /// - The directory has not changed since that index was written. Then all files predate the boot.
    /// - A file's timestamp is in the future, and that index already lists the file's container. Then this file
    ///   predates the boot.
    fn release_earlier_boot(&self, directory: &Stat) -> Result<(Index<'_, F>, Vec<Error>), Error> {
        let Self { files, paths, boot, .. } = self;
        let cutoff = boot.stale_cutoff();
        let now = wall_clock();
        let mut earlier = Index::open_from_earlier_boot(files, &paths.index, directory, boot);
        self.retain(&mut |reservation, modified| {
            let Reservation::Container { id, .. } = reservation else { return true };
            let predates_boot = modified < cutoff
                || earlier.as_mut().is_some_and(|earlier| {
                    earlier.is_directory_unchanged || (modified > now && !earlier.index.find(id).is_empty())
                });
            // Keep even an old file if it has no interface name: an administrator may have written it to block the
            // address. Such a file is deleted only as a last resort, by `release_old_reservations`, when the range runs
            // out of addresses.
            !predates_boot || !reservation.has_interface()
        })
    }

    /// Locks the network's directory. Creates the directory first if it is missing.
    pub(crate) fn lock(&self) -> Result<LockedStore<'_, F>, Error> {
        if let Some(locked) = self.lock_existing()? {
            return Ok(locked);
        }
        let directory = &self.paths.directory;
        self.files.create_directory(directory).map_err(|source| Error::io("create", directory, source))?;
        self.lock_existing()?
            .ok_or_else(|| Error::broken(directory, "another program has just deleted the directory; try again"))
    }

    /// Locks the network's directory. Returns `None` if the directory is missing, which means that there are no
    /// reservations.
    pub(crate) fn lock_existing(&self) -> Result<Option<LockedStore<'_, F>>, Error> {
        let path = &self.paths.lock;
        let failed = |source| Error::io("lock", path, source);
        for _ in 0..MAX_LOCK_ATTEMPTS {
            let lock = unless_missing(self.files.open_lock(path)).map_err(|source| Error::io("open", path, source))?;
            let Some(lock) = lock else { return Ok(None) };
            self.files.lock(&lock).map_err(failed)?;
            // Retry if the lock file was deleted during the wait: other processes would lock a new file.
            if self.files.stat_file(&lock).map_err(failed)?.links > 0 {
                return LockedStore::new(self, lock).map(Some);
            }
        }
        Err(Error::broken(path, "another program keeps deleting this lock file; stop that program, and try again"))
    }
}

impl<'a, F: FileSystem> LockedStore<'a, F> {
    /// Creates the `LockedStore` after `lock` has been acquired, and opens the index. If the index is missing or
    /// outdated, rebuilds it and releases the reservations from before the last boot.
    fn new(store: &'a Store<F>, lock: File) -> Result<Self, Error> {
        let Store { files, paths, boot, .. } = store;
        let directory = files.stat(&paths.directory).map_err(|source| Error::io("stat", &paths.directory, source))?;
        let (index, errors) = match Index::open(files, &paths.index, &directory, boot) {
            Some(index) => (index, Vec::new()),
            None => {
                // A process that was killed in `replace` may have left its temporary file, so delete that file. This is
                // needed only if the index is invalid: creating the temporary file changes the directory's modification
                // time, which always invalidates the index.
                let _missing = files.delete(&paths.temporary);
                store.release_earlier_boot(&directory)?
            }
        };
        let mut locked = Self { store, directory, index, errors, unsynced_holders: None, lock };
        locked.restore_reservations()?;
        Ok(locked)
    }

    /// Reserves the addresses of running containers again if their files have been deleted.
    ///
    /// A concurrent DEL leaves no such reservation behind: it deletes the container's link before it takes the lock.
    fn restore_reservations(&mut self) -> Result<(), Error> {
        let Some(containers) = &self.store.running_containers else { return Ok(()) };
        if self.index.has_running_containers {
            return Ok(());
        }

        for UsedAddress { address, attachment } in containers.find_addresses()? {
            let address = Address::from(address);
            if !self.is_free(address) {
                continue;
            }
            match attachment {
                Some(attachment) => _ = self.reserve(address, &attachment)?,
                // No DEL would release a file that names no container.
                None => self.index.block(address),
            }
        }
        self.index.has_running_containers = true;
        self.index.is_changed = true;
        Ok(())
    }

    /// Returns the addresses that are reserved for an attachment. Unreadable files are skipped, and reported in
    /// `errors`.
    pub(crate) fn owned_by(&mut self, attachment: &AttachmentId) -> Result<OwnedAddresses, Error> {
        loop {
            let mut owned = OwnedAddresses::default();
            let mut contradicts_index = false;
            for address in self.index.find(&attachment.container) {
                let content = match self.store.read(address) {
                    Ok(content) => content.unwrap_or_default(),
                    Err(error) => {
                        self.errors.push(error);
                        continue;
                    }
                };
                match Reservation::parse(&content) {
                    Reservation::Container { id, .. } if id != attachment.container => contradicts_index = true,
                    Reservation::Container { ifname: "", .. } => owned.without_ifname.push(address),
                    Reservation::Container { ifname, .. } if ifname == attachment.ifname => {
                        owned.with_ifname.push(address)
                    }
                    // The address belongs to another interface of the same container.
                    Reservation::Container { .. } => {}
                    Reservation::Incomplete | Reservation::Other => contradicts_index = true,
                }
            }
            // The index still looks valid after another program has overwritten a file. If the index disagrees with a
            // file or is damaged, rebuild it and search again, but only once.
            let is_index_reliable = !contradicts_index && !self.index.is_damaged;
            if is_index_reliable || self.index.is_rebuilt() {
                return Ok(owned);
            }
            self.rebuild_index()?;
        }
    }

    pub(crate) fn find_lan_user(&self, address: Address) -> Result<Option<&'static str>, cni_protocol::Error> {
        (self.store.find_lan_user)(address.into())
    }

    /// Describes who has reserved an address, for an error message. `name` is the container's name, if it is known.
    pub(crate) fn describe_reservation(&self, address: Address, name: Option<String>) -> String {
        let content = self.store.read(address).ok().flatten().unwrap_or_default();
        match (Reservation::parse(&content), name) {
            (Reservation::Container { id, .. }, Some(name)) if name != id => format!("container {name} ({id})"),
            (Reservation::Container { id, .. }, _) => format!("container {id}"),
            _ => format!("the file {}", self.store.paths.reservation(address).display()),
        }
    }

    /// Whether the reservation of an address is known to name this container.
    pub(crate) fn is_reserved_for(&self, address: Address, container: &str) -> bool {
        let content = self.store.read(address).ok().flatten().unwrap_or_default();
        matches!(Reservation::parse(&content), Reservation::Container { id, .. } if id == container)
    }

    /// Reserves an address. Returns false if it is already reserved.
    pub(crate) fn reserve(&mut self, address: Address, attachment: &AttachmentId) -> Result<bool, Error> {
        // A missing, empty or half-written file parses as `Incomplete`. An unreadable file counts as reserved.
        let is_free =
            |content: Option<String>| Reservation::parse(&content.unwrap_or_default()) == Reservation::Incomplete;
        if !self.store.read(address).is_ok_and(is_free) {
            return Ok(false);
        }
        let path = self.store.paths.reservation(address);
        if let Err(source) = self.replace(&path, &file_content(attachment)) {
            self.index.is_damaged = true;
            return Err(Error::io("reserve", &path, source));
        }
        self.index.insert(address, &file_content(attachment));
        Ok(true)
    }

    /// Releases an address that a container has reserved. A failure is added to `errors`.
    pub(crate) fn release(&mut self, address: Address, attachment: &AttachmentId) {
        match self.store.delete(address) {
            Ok(()) => self.index.remove(address, &attachment.container),
            Err(error) => self.errors.push(error),
        }
    }

    /// Reads all reservation files again, and rebuilds the index.
    pub(crate) fn rebuild_index(&mut self) -> Result<(), Error> {
        self.retain(&mut |_, _| true)
    }

    /// Reads all reservation files, and deletes the reservations for which `keep` returns false. Also rebuilds the
    /// index.
    ///
    /// The second argument of `keep` is the file's modification time, in nanoseconds since 1970.
    pub(crate) fn retain(&mut self, keep: &mut dyn FnMut(Reservation<'_>, i64) -> bool) -> Result<(), Error> {
        (self.index, self.errors) = self.store.retain(keep).inspect_err(|_| self.index.is_damaged = true)?;
        self.restore_reservations()
    }

    /// Tries to free addresses in an exhausted range: reads all reservation files, and deletes the reservations from
    /// before the last boot. Returns whether it has read the files.
    ///
    /// Does nothing if the files were read less than a minute ago and no reservation predates the boot, because reading
    /// them again is then unlikely to help.
    pub(crate) fn release_old_reservations(&mut self) -> Result<bool, Error> {
        let cutoff = self.store.boot.stale_cutoff();
        if self.index.oldest_mtime >= cutoff && wall_clock().abs_diff(self.index.built_at) < REREAD_INTERVAL {
            return Ok(false);
        }
        self.retain(&mut |reservation, modified| modified >= cutoff || reservation == Reservation::Other)?;
        Ok(true)
    }

    /// Reads the address that was reserved last in a range set. `set` is the range set's position in `ipam.ranges`.
    pub(crate) fn last_reserved(&self, set: usize) -> LastReserved {
        let files = &self.store.files;
        let file = files.open_to_update(&self.store.paths.last_reserved(set)).ok();
        let content = file.as_ref().and_then(|file| files.read(file).ok()).unwrap_or_default();
        LastReserved { set, file, content }
    }

    /// Saves `address` as the last reserved address of a range set. Errors are ignored, because the saved address only
    /// decides where the next search for a free address begins.
    pub(crate) fn set_last_reserved(&self, last: &LastReserved, address: Address) {
        let text = address.to_string();
        let _ignored = match &last.file {
            // Overwrite the file in place if the new address covers all the old content; such a short write is atomic.
            // Otherwise replace the file, so that no old bytes remain.
            Some(file) if last.content.len() <= text.len() => self.store.files.write_at(file, text.as_bytes(), 0),
            _ => self.replace(&self.store.paths.last_reserved(last.set), &text),
        };
    }

    /// Whether an address is free according to the index.
    pub(crate) fn is_free(&mut self, address: Address) -> bool {
        self.index.next_free(address, address).is_some()
    }

    /// Reads the lines that list the holders. If an address has several lines, the last one is the newest.
    pub(crate) fn read_holders(&self) -> Result<String, Error> {
        let Store { files, paths, .. } = self.store;
        let mut contents = Vec::new();
        // `write_holders` deletes the file in `dataDir`. So if both files exist, the file in `dataDir` is newer.
        for path in paths.persistent_holders.iter().chain([&paths.holders]) {
            let mut lines = Vec::new();
            match files.open(path).and_then(|mut file| file.read_to_end(&mut lines)) {
                Ok(_) => contents.push(String::from_utf8_lossy(&lines).into_owned()),
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::IsADirectory) => {}
                Err(error) => return Err(Error::io("read", path, error)),
            }
        }
        Ok(contents.join("\n"))
    }

    /// Appends to the lines that list the holders, which puts no earlier line at risk in a power cut. Returns `false`
    /// if the file must be replaced instead.
    pub(crate) fn append_holders(&mut self, lines: &str, durability: Durability) -> bool {
        let Store { files, paths, .. } = self.store;
        let path = match &paths.persistent_holders {
            // The lines in `dataDir` would override the new lines.
            Some(_) if !matches!(unless_missing(files.stat(&paths.holders)), Ok(None)) => return false,
            Some(holders) => holders,
            None => &paths.holders,
        };
        let Ok(file) = files.open_to_append(path) else { return false };
        if files.write(&file, lines.as_bytes()).is_err() {
            return false;
        }
        if durability == Durability::Synced {
            self.unsynced_holders = Some(file);
        }
        true
    }

    /// Replaces the lines that list the holders, and syncs them to the disk.
    pub(crate) fn write_holders(&mut self, content: &str) -> Result<(), Error> {
        let Store { files, paths, .. } = self.store;
        if let Some(holders) = &paths.persistent_holders {
            match self.replace_through(holders, &holders.with_extension("new"), content, Durability::Synced) {
                Ok(()) => {
                    let deleted = unless_missing(files.delete(&paths.holders));
                    return deleted.map(drop).map_err(|error| Error::io("delete", &paths.holders, error));
                }
                // On some hosts, only `dataDir` is writable.
                Err(error) if matches!(error.kind(), ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied) => {}
                Err(error) => return Err(Error::io("write", holders, error)),
            }
        }

        // The temporary file changes the modification time of the network's directory, which invalidates the saved
        // index. Mark the index as changed, so that `drop` saves it with the new time.
        self.index.is_changed = true;
        self.replace_through(&paths.holders, &paths.temporary, content, Durability::Synced)
            .map_err(|error| Error::io("write", &paths.holders, error))
    }

    /// Replaces a file in `dataDir` atomically.
    fn replace(&self, path: &Path, content: &str) -> io::Result<()> {
        self.replace_through(path, &self.store.paths.temporary, content, Durability::Volatile)
    }

    /// Writes `temporary` and renames it to `path`, so that a killed process never leaves a partial file.
    fn replace_through(&self, path: &Path, temporary: &Path, content: &str, durability: Durability) -> io::Result<()> {
        let files = &self.store.files;
        let file = files.create(temporary)?;
        let mut written = files.write(&file, content.as_bytes());
        if durability == Durability::Synced {
            written = written.and_then(|()| files.sync(&file));
        }
        written.and_then(|()| files.rename(temporary, path)).inspect_err(|_| {
            let _unfinished = files.delete(temporary);
        })?;

        match path.parent() {
            Some(directory) if durability == Durability::Synced => files.sync(&files.open(directory)?),
            _ => Ok(()),
        }
    }

    fn save_index(&self) {
        let Store { files, paths, boot, .. } = self.store;
        if !self.index.is_changed || self.index.is_damaged || !self.errors.is_empty() {
            return;
        }
        // Give the directory a new modification time, and save the same time in the index. The next process trusts the
        // index only if the two times are still equal.
        //
        // The `| 1` protects against a file system with coarse timestamps, where the directory can change without
        // getting a different time. It makes the number of nanoseconds odd, so such a file system has to round the
        // directory's time. The two times then differ, and the index is never trusted there.
        let directory = Stat { modified: wall_clock() | 1, ..self.directory };
        // Ignore errors: if the index is not saved, the next process rebuilds it from the reservation files.
        let _unwritten = files
            .set_modified(&paths.directory, directory.modified)
            .and_then(|()| self.index.write(&paths.index, &directory, boot));
    }
}

impl<F: FileSystem> Drop for LockedStore<'_, F> {
    fn drop(&mut self) {
        self.save_index();
        if let Some(holders) = &self.unsynced_holders {
            // Unlock first, so that other containers do not wait for the disk. Ignore errors: at worst, the container
            // gets another address after a power cut.
            let _locked = self.lock.unlock();
            let _unsynced = self.store.files.sync(holders);
        }
    }
}

/// The file `last_reserved_ip.N`, with the address that was reserved last in entry number N of `ipam.ranges`.
#[derive(Debug)]
pub(crate) struct LastReserved {
    set: usize,
    file: Option<File>,
    content: Vec<u8>,
}

impl LastReserved {
    /// Returns the last reserved address, or `None` if the file is missing or invalid.
    pub(crate) fn address(&self) -> Option<Address> {
        let text = std::str::from_utf8(&self.content).ok()?;
        text.trim().parse::<std::net::IpAddr>().ok().map(Address::from)
    }
}
