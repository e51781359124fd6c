//! Finds the networks that have a file, but are missing from a command's list of networks. Their names, subnets and
//! bridges are not free.

use std::path::{Path, PathBuf};
use std::{fs, io};

use cni_protocol::Error;
use cni_runtime::configuration::{Directory, NetworkConfig, read_directory};
use cni_runtime::runtime::Runtime;
use system::file::{file_names, is_failed_read};

use super::invalid_file::InvalidFile;
use super::read_networks;

/// The networks that have a file, but are missing from a list of networks.
pub(crate) struct Unlisted {
    /// nerdctl's networks, which are in a subdirectory for each containerd namespace. Also the networks whose files
    /// could not be read when the list was made.
    pub(crate) networks: Vec<NetworkConfig>,
    /// The files whose content is invalid. Their networks may have containers, and return when the file is corrected.
    pub(crate) invalid_files: Vec<InvalidFile>,
}

impl Unlisted {
    /// Reads the networks that `listed` lacks.
    ///
    /// # Errors
    /// If a file or directory cannot be read, because it may have any network.
    pub(crate) fn read(runtime: &Runtime, listed: &[NetworkConfig]) -> Result<Self, Error> {
        let Directory { mut networks, invalid_files, .. } = read_networks(runtime)?;
        let mut invalid_paths: Vec<PathBuf> = invalid_files.into_iter().map(|(path, _)| path).collect();
        for directory in list_subdirectories(&runtime.config_dir)? {
            let content = read_directory(&directory)?;
            networks.extend(content.networks);
            // Skip `*.conf` and `*.json`: subdirectories also hold plugin files, and the settings of other programs.
            let is_list = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "conflist");
            let paths = content.invalid_files.into_iter().map(|(path, _)| path);
            invalid_paths.extend(paths.filter(|path| *path == directory || is_list(path)));
        }
        networks.retain(|network| !network.is_built_in() && listed.iter().all(|other| other.file != network.file));

        let mut invalid_files = Vec::new();
        for path in invalid_paths {
            if let Some(bytes) = unless_missing(fs::read(&path), &path)? {
                invalid_files.push(InvalidFile::new(&path, &bytes));
            }
        }
        Ok(Self { networks, invalid_files })
    }

    /// Returns the file that has a network with this name.
    pub(crate) fn find_file(&self, name: &str) -> Option<&Path> {
        if let Some(network) = self.networks.iter().find(|network| network.name == name) {
            return Some(network.file.as_path());
        }
        self.invalid_files.iter().find(|file| file.values("name").contains(&name)).map(|file| file.path.as_path())
    }
}

fn list_subdirectories(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut subdirectories = Vec::new();
    for name in unless_missing(file_names(directory), directory)?.unwrap_or_default() {
        let path = directory.join(name);
        if unless_missing(fs::metadata(&path), &path)?.is_some_and(|metadata| metadata.is_dir()) {
            subdirectories.push(path);
        }
    }
    Ok(subdirectories)
}

/// Returns the result of reading `path`, or `None` if `path` leads to nothing that this user can read.
fn unless_missing<T>(result: io::Result<T>, path: &Path) -> Result<Option<T>, Error> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if !is_failed_read(&error) => Ok(None),
        Err(error) => Err(Error::io("read", path, error)
            .with_details("cnm must know which networks exist; make it readable or delete it, and try again")),
    }
}
