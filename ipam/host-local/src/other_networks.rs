//! Finds the addresses that other networks have reserved. Several networks can have the subnet of one LAN, such as
//! podman's macvlans for two projects, and must not choose the same address.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use system::file::is_failed_read;
use system::lock::lock_file;

use crate::address::Address;
use crate::error::Error;

/// The other networks in a network's `dataDir`. The default value has none.
#[derive(Debug, Default)]
pub(crate) struct OtherNetworks {
    directories: Vec<PathBuf>,
    /// The lock on `dataDir`, which keeps the other networks on a LAN from choosing an address at the same time.
    _lock: Option<File>,
}

impl OtherNetworks {
    /// Lists the networks beside the one whose reservations are in `directory`, which must exist.
    pub(crate) fn lock(directory: &Path) -> Result<Self, Error> {
        let Some(data_dir) = directory.parent() else { return Ok(Self::default()) };
        let lock = File::open(data_dir).map_err(|source| Error::io("open", data_dir, source))?;
        lock_file(&lock).map_err(|source| Error::io("lock", data_dir, source))?;

        let names = system::file::file_names(data_dir).map_err(|source| Error::io("read", data_dir, source))?;
        // The names with a dot at the start are cnm's files, such as the indexes.
        let paths = names.iter().filter(|name| !name.starts_with('.')).map(|name| data_dir.join(name));
        Ok(Self { directories: paths.filter(|path| path != directory).collect(), _lock: Some(lock) })
    }

    /// Whether one of the networks has reserved `address`.
    pub(crate) fn have_reserved(&self, address: Address) -> Result<bool, Error> {
        for directory in &self.directories {
            let path = directory.join(address.to_string());
            match fs::symlink_metadata(&path) {
                Ok(_) => return Ok(true),
                Err(source) if is_failed_read(&source) => return Err(Error::io("read", &path, source)),
                Err(_) => {}
            }
        }
        Ok(false)
    }
}
