//! The CNI command STATUS for `host-local`: checks whether an ADD would find a free address. It never waits for the
//! network's lock, and changes no file.

use std::io;
use std::path::Path;

use model::LockMode;
use nix::unistd::{AccessFlags, access};
use system::file::check_free_space;
use system::lock::try_lock_file;

use crate::allocate::next_free;
use crate::error::Error;
use crate::file_system::FileSystem;
use crate::index::Index;
use crate::range::RangeSet;
use crate::store::Store;

/// Fails if ADD could not create a reservation file in the network's directory, or would find no free address in one of
/// the range sets.
pub(crate) fn status<F: FileSystem>(store: &Store<F>, sets: &[RangeSet]) -> Result<(), Error> {
    check_writable(&store.paths.directory)?;
    if sets.is_empty() {
        return Ok(());
    }

    let Store { files, paths, boot, .. } = store;
    // Read the index only if the network's lock is free. A process that holds the lock may be writing the index.
    let lock = files.open(&paths.lock).ok().filter(|lock| matches!(try_lock_file(lock, LockMode::Shared), Ok(true)));
    let directory = if lock.is_some() { files.stat(&paths.directory).ok() } else { None };
    let mut index = match directory.and_then(|directory| Index::open(files, &paths.index, &directory, boot)) {
        Some(index) => index,
        // The index file cannot be used, so build an index in memory by reading all reservation files.
        None => store.retain(&mut |_, _| true)?.0,
    };
    let index_predates_boot = || {
        directory
            .is_some_and(|directory| Index::open_from_earlier_boot(files, &paths.index, &directory, boot).is_some())
    };
    for set in sets {
        let free = next_free(set, None, |address| store.may_choose(address), |from, to| index.next_free(from, to))?;
        // A full range set is not always an error: ADD would release the reservations from before the last boot, and
        // try again. Such reservations may exist if the index file or a reservation file is older than the boot. In
        // that case, STATUS succeeds.
        if free.is_none() && !index_predates_boot() && index.oldest_mtime >= boot.stale_cutoff() {
            return Err(Error::Exhausted { set: set.to_string() });
        }
    }
    Ok(())
}

/// Fails if no files can be created in a directory. For a missing directory, checks its nearest existing ancestor.
fn check_writable(directory: &Path) -> Result<(), Error> {
    let flags = AccessFlags::W_OK | AccessFlags::X_OK;
    for path in directory.ancestors().map(|path| if path.as_os_str().is_empty() { Path::new(".") } else { path }) {
        match access(path, flags) {
            Ok(()) => return check_free_space(path).map_err(|error| Error::io("write to", path, error)),
            Err(nix::Error::ENOENT) => {}
            Err(errno) => return Err(Error::io("write to", path, io::Error::from(errno))),
        }
    }
    Ok(())
}
