//! Copies and deletes the files in which networks list their holders.

use std::fs;
use std::path::Path;

use cni_protocol::Error;
use system::file::{self, Access, Durability, file_names};

use crate::file_system::unless_missing;
use crate::holders::Holders;
use crate::store::{DATA_DIR, PERSISTENT_DIR, Paths, Store};

/// Merges the holders of a network in `data_dir` with those in the file `copy`, and writes the result to both places.
/// That keeps the holders of a `dataDir` that does not last.
pub fn merge_holders(data_dir: &Path, network: &str, copy: &Path) -> Result<(), Error> {
    let Some(store) = Paths::new(data_dir, network).map(Store::on_host) else { return Ok(()) };
    let mut store = store.lock()?;
    let copied = unless_missing(fs::read(copy)).map_err(|error| Error::io("read", copy, error))?.unwrap_or_default();

    // The lines in `data_dir` are newer, so they come last.
    let both = format!("{}\n{}", String::from_utf8_lossy(&copied), store.read_holders()?);
    let lines = Holders::parse(&both, &mut store).to_lines();
    store.write_holders(&lines)?;
    if lines.as_bytes() == copied {
        return Ok(());
    }
    file::replace(copy, &copy.with_extension("new"), lines.as_bytes(), Access::Private, Durability::Synced)
        .map_err(|error| Error::io("write", copy, error))
}

/// Deletes the files of the networks that were removed without cnm's knowledge: the network is not among `networks`,
/// and its directory with the reservations is gone.
pub fn delete_stale_holders(networks: &[&str]) -> Result<(), Error> {
    for paths in list_networks(PERSISTENT_DIR)? {
        let directory = &paths.directory;
        let is_listed = networks.iter().any(|network| directory.ends_with(network));
        if !is_listed && !directory.try_exists().map_err(|error| Error::io("read", directory, error))? {
            delete_persistent_holders(&paths)?;
        }
    }
    Ok(())
}

/// Deletes the files of all networks, for `cnm uninstall`. Only cnm's networks have them, so their directories are
/// deleted, too, unless they have a reservation.
pub fn delete_all_holders() -> Result<(), Error> {
    for paths in list_networks(PERSISTENT_DIR)? {
        let directory = &paths.directory;
        let names = file_names(directory).map_err(|error| Error::io("list", directory, error))?;
        if !names.is_empty() && names.iter().all(|name| name == "lock" || name.starts_with("last_reserved_ip.")) {
            fs::remove_dir_all(directory).map_err(|error| Error::io("delete", directory, error))?;
        }
        delete_persistent_holders(&paths)?;
    }
    Ok(())
}

/// Deletes a network's file outside of `dataDir`, and the temporary file that a killed process may have left.
pub(crate) fn delete_persistent_holders(paths: &Paths) -> Result<(), Error> {
    let Some(holders) = &paths.persistent_holders else { return Ok(()) };
    for path in [&holders.with_extension("new"), holders] {
        // On a read-only file system, even the deletion of a missing file fails.
        if !matches!(path.try_exists(), Ok(false)) {
            file::remove(path).map_err(|error| Error::io("delete", path, error))?;
        }
    }
    Ok(())
}

/// Returns the paths of each network that has a file `.NETWORK.ips` in `directory`.
pub(crate) fn list_networks(directory: &str) -> Result<Vec<Paths>, Error> {
    let names = file_names(Path::new(directory)).map_err(|error| Error::io("list", directory, error))?;
    let networks = names.iter().filter_map(|name| name.strip_circumfix('.', ".ips"));
    Ok(networks.filter_map(|network| Paths::new(Path::new(DATA_DIR), network)).collect())
}
