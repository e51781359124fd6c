//! Reads the files in which the engines, and cnm's driver for Docker, save their networks and containers.

use std::path::{Path, PathBuf};
use std::{fs, io};

use cni_protocol::{Code, Error};
use serde::de::DeserializeOwned;
use system::file::{file_names, is_failed_read};

/// Returns the sorted paths of the `.json` files in a directory. There are none if the directory is missing, or is not
/// meant for this user.
pub fn list_json_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let names = match file_names(directory) {
        Err(error) if !is_failed_read(&error) => Vec::new(),
        names => names?,
    };
    let files = names.iter().map(|name| directory.join(name));
    Ok(files.filter(|file| file.extension().is_some_and(|extension| extension == "json")).collect())
}

/// Converts the error of reading a file or directory. The code is [`Code::Io`] only if the content is unknown. Any
/// other code says that there is nothing usable at this path.
#[must_use]
pub fn read_error(path: &Path, error: &io::Error) -> Error {
    let code = if is_failed_read(error) { Code::Io } else { Code::Decoding };
    Error { code, ..Error::io("read", path, error) }
}

/// Converts the `outcome` of reading `path` to `None` if the path is missing, or is not meant for this user.
pub(crate) fn if_present<T>(path: &Path, outcome: io::Result<T>) -> Result<Option<T>, Error> {
    match outcome {
        Err(error) if is_failed_read(&error) => Err(read_error(path, &error)),
        outcome => Ok(outcome.ok()),
    }
}

/// Reads an engine's file. Returns `None` after any error, for callers that can do without the content.
pub(crate) fn read_json<T: DeserializeOwned>(file: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}
