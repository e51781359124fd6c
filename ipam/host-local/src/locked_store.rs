//! What ADD, DEL, CHECK and GC do with a network's reservations while they hold its lock.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use crate::address::Address;
use crate::boot::wall_clock;
use crate::error::Error;
use crate::file_system::{FileSystem, Stat};
use crate::index::Index;
use crate::owner::{Owner, Reservation};
use crate::store::{FindHolder, Store};

/// If no address is free, the files are read again, but not more often than this, in nanoseconds.
const REREAD_INTERVAL: u64 = 60_000_000_000;

/// The addresses of one owner.
#[derive(Debug, Default)]
pub(crate) struct OwnedAddresses {
    /// Reserved for the container id and the interface name.
    pub(crate) exact: Vec<Address>,
    /// Reserved for the container id alone, as the reference plugin did before version 0.7.
    pub(crate) legacy: Vec<Address>,
}

/// The reservations of a network, while this process holds its lock. When it is dropped, it writes the index and
/// releases the lock.
#[derive(Debug)]
pub(crate) struct LockedStore<'a, F: FileSystem> {
    store: &'a Store<F>,
    directory: Stat,
    pub(crate) index: Index<'a, F>,
    /// Why files could not be read or deleted. If there are errors, the index is not written, so that the next process
    /// tries to read them again.
    pub(crate) errors: Vec<Error>,
    _lock: File,
}

impl<F: FileSystem> Store<F> {
    /// Reads all files, and releases the reservations from before the last boot. No index of that time is used, so the
    /// first call after the boot does this.
    ///
    /// The clock may have been behind at boot, so that their files seem to be new. Then the index knows them: all of
    /// them if the directory is unchanged. Otherwise the reference plugin may have reserved some again since.
    fn release_earlier_boot(&self, directory: &Stat) -> Result<(Index<'_, F>, Vec<Error>), Error> {
        let Self { files, paths, boot, .. } = self;
        let oldest = boot.oldest_file_time();
        let now = wall_clock();
        let mut earlier = Index::open_earlier(files, &paths.index, directory, boot);
        self.retain(&mut |reservation, modified| {
            let Reservation::Container { id, .. } = reservation else { return true };
            let is_earlier = modified < oldest
                || earlier.as_mut().is_some_and(|(index, is_unchanged)| {
                    *is_unchanged || (modified > now && !index.find(id).is_empty())
                });
            !is_earlier || !reservation.has_interface()
        })
    }

    /// Waits for the lock. Creates the directory if it is missing.
    pub(crate) fn lock(&self) -> Result<LockedStore<'_, F>, Error> {
        if let Some(locked) = self.lock_existing()? {
            return Ok(locked);
        }
        let directory = &self.paths.directory;
        self.files.create_directory(directory).map_err(|source| Error::io("create", directory, source))?;
        self.lock_existing()?.ok_or_else(|| Error::broken(directory, "another program has just deleted the directory"))
    }

    /// Waits for the lock. Returns `None` if the directory is missing, so there are no reservations.
    pub(crate) fn lock_existing(&self) -> Result<Option<LockedStore<'_, F>>, Error> {
        let path = &self.paths.lock;
        let failed = |source| Error::io("lock", path, source);
        for _ in 0..100 {
            let lock = match self.files.open_lock(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                opened => opened.map_err(|source| Error::io("open", path, source))?,
            };
            self.files.lock(&lock).map_err(failed)?;
            // If the directory was deleted while we waited, others lock another file.
            if self.files.stat_file(&lock).map_err(failed)?.links > 0 {
                return LockedStore::new(self, lock).map(Some);
            }
        }
        Err(Error::broken(path, "other programs delete the lock file again and again"))
    }
}

impl<'a, F: FileSystem> LockedStore<'a, F> {
    /// Opens the index, or reads all files if it is missing or does not describe the directory.
    fn new(store: &'a Store<F>, lock: File) -> Result<Self, Error> {
        let Store { files, paths, boot, .. } = store;
        let directory = files.stat(&paths.directory).map_err(|source| Error::io("stat", &paths.directory, source))?;
        let (index, errors) = match Index::open(files, &paths.index, &directory, boot) {
            Some(index) => (index, Vec::new()),
            None => {
                // If a process was killed while it wrote a file, the index does not describe the directory.
                let _missing = files.delete(&paths.unfinished);
                store.release_earlier_boot(&directory)?
            }
        };
        Ok(Self { store, directory, index, errors, _lock: lock })
    }

    /// The addresses that are reserved for an owner. If there are `errors`, it may have more.
    pub(crate) fn owned_by(&mut self, owner: &Owner) -> Result<OwnedAddresses, Error> {
        loop {
            let mut owned = OwnedAddresses::default();
            let mut is_wrong = false;
            for address in self.index.find(&owner.container) {
                let content = match self.store.read(address) {
                    Ok(content) => content.unwrap_or_default(),
                    Err(error) => {
                        self.errors.push(error);
                        continue;
                    }
                };
                match Reservation::parse(&content) {
                    Reservation::Container { id, .. } if id != owner.container => is_wrong = true,
                    Reservation::Container { ifname: "", .. } => owned.legacy.push(address),
                    Reservation::Container { ifname, .. } if ifname == owner.ifname => owned.exact.push(address),
                    Reservation::Container { .. } => {}
                    Reservation::Incomplete | Reservation::Other => is_wrong = true,
                }
            }
            // Overwriting a file does not change the directory's modification time, so the index may be wrong.
            if self.index.is_new() || !(is_wrong || self.index.is_damaged) {
                return Ok(owned);
            }
            self.reread()?;
        }
    }

    /// The function that finds out who has an address without a reservation.
    pub(crate) fn find_holder(&self) -> FindHolder {
        self.store.find_holder
    }

    /// Says who has reserved an address, for an error.
    pub(crate) fn holder(&self, address: Address) -> String {
        let content = self.store.read(address).ok().flatten().unwrap_or_default();
        match Reservation::parse(&content) {
            Reservation::Container { id, .. } => format!("container {id}"),
            _ => format!("the file {}", self.store.paths.reservation(address).display()),
        }
    }

    /// Reserves an address. Returns false if it is already reserved.
    pub(crate) fn reserve(&mut self, address: Address, owner: &Owner) -> Result<bool, Error> {
        let is_free =
            |content: Option<String>| Reservation::parse(&content.unwrap_or_default()) == Reservation::Incomplete;
        if !self.store.read(address).is_ok_and(is_free) {
            return Ok(false);
        }
        let path = self.store.paths.reservation(address);
        if let Err(source) = self.replace(&path, &owner.content()) {
            self.index.is_damaged = true;
            return Err(Error::io("reserve", &path, source));
        }
        self.index.insert(address, &owner.content());
        Ok(true)
    }

    /// Releases an owner's address. If that fails, it adds the reason to `errors`.
    pub(crate) fn release(&mut self, address: Address, owner: &Owner) {
        match self.store.delete(address) {
            Ok(()) => self.index.remove(address, &owner.container),
            Err(error) => self.errors.push(error),
        }
    }

    /// Reads all files again.
    pub(crate) fn reread(&mut self) -> Result<(), Error> {
        self.retain(&mut |_, _| true)
    }

    /// Reads all files again, and deletes the reservations for which `keep` returns false. `keep` also gets the
    /// modification time of the file, in nanoseconds since 1970.
    pub(crate) fn retain(&mut self, keep: &mut dyn FnMut(Reservation<'_>, i64) -> bool) -> Result<(), Error> {
        (self.index, self.errors) = self.store.retain(keep).inspect_err(|_| self.index.is_damaged = true)?;
        Ok(())
    }

    /// Tries to find a free address if the index has none: releases reservations from before the last boot, and reads
    /// all files again. Returns false if that was done less than a minute ago.
    pub(crate) fn release_old_reservations(&mut self) -> Result<bool, Error> {
        let boot = self.store.boot.oldest_file_time();
        if self.index.oldest >= boot && wall_clock().abs_diff(self.index.built) < REREAD_INTERVAL {
            return Ok(false);
        }
        self.retain(&mut |reservation, modified| modified >= boot || reservation == Reservation::Other)?;
        Ok(true)
    }

    /// Reads the address that was reserved last in a range set.
    pub(crate) fn last_reserved(&self, set: usize) -> LastReserved {
        let files = &self.store.files;
        let file = files.open_to_update(&self.store.paths.last_reserved(set)).ok();
        let content = file.as_ref().and_then(|file| files.read(file).ok()).unwrap_or_default();
        LastReserved { set, file, content }
    }

    /// Writes the address that was reserved last in a range set. It only decides where the next search begins, so
    /// errors are ignored.
    pub(crate) fn set_last_reserved(&self, last: &LastReserved, address: Address) {
        let text = address.to_string();
        let _ignored = match &last.file {
            // A short text is written completely or not at all, but a longer one would not be cut off.
            Some(file) if last.content.len() <= text.len() => self.store.files.write_at(file, text.as_bytes(), 0),
            _ => self.replace(&self.store.paths.last_reserved(last.set), &text),
        };
    }

    /// Writes a file. Whenever this process is killed, the old or the new file is there, never a part of it.
    fn replace(&self, path: &Path, content: &str) -> io::Result<()> {
        let Store { files, paths, .. } = self.store;
        let file = files.create(&paths.unfinished)?;
        files.write(&file, content.as_bytes()).and_then(|()| files.rename(&paths.unfinished, path)).inspect_err(|_| {
            let _unfinished = files.delete(&paths.unfinished);
        })
    }
}

impl<F: FileSystem> Drop for LockedStore<'_, F> {
    fn drop(&mut self) {
        let Store { files, paths, boot, .. } = self.store;
        if !self.index.is_changed || self.index.is_damaged || !self.errors.is_empty() {
            return;
        }
        // A file system with coarse timestamps rounds an odd number, so the index is never used there. It could not be
        // trusted: two changes may have the same time.
        let directory = Stat { modified: wall_clock() | 1, ..self.directory };
        // On error, the next process reads all files.
        let _unwritten = files
            .set_modified(&paths.directory, directory.modified)
            .and_then(|()| self.index.write(&paths.index, &directory, boot));
    }
}

/// The file with the last address that was reserved in a range set.
#[derive(Debug)]
pub(crate) struct LastReserved {
    set: usize,
    file: Option<File>,
    content: Vec<u8>,
}

impl LastReserved {
    /// The address. `None` if the file is missing or has something else.
    pub(crate) fn address(&self) -> Option<Address> {
        let text = std::str::from_utf8(&self.content).ok()?;
        text.trim().parse::<std::net::IpAddr>().ok().map(Address::from)
    }
}
