//! Lists the files in which podman, and cnm's driver for Docker, save their networks.

use std::io;
use std::path::{Path, PathBuf};

use cni_protocol::{Code, Error};
use system::file::{file_names, is_failed_read};

/// Returns the sorted paths of the `.json` files in a directory. There are none if the directory is missing, or is not
/// meant for this user.
pub(super) fn list_json_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let names = match file_names(directory) {
        Err(error) if !is_failed_read(&error) => Vec::new(),
        names => names?,
    };
    let files = names.iter().map(|name| directory.join(name));
    Ok(files.filter(|file| file.extension().is_some_and(|extension| extension == "json")).collect())
}

/// Converts the error of reading a file or directory. The code is [`Code::Io`] only if the content is unknown. Any
/// other code says that there is nothing usable at this path.
pub(super) fn read_error(path: &Path, error: &io::Error) -> Error {
    let code = if is_failed_read(error) { Code::Io } else { Code::Decoding };
    Error { code, ..Error::io("read", path, error) }
}
