//! The daemon's socket, and the files beside it.

use std::fs::{self, File};
use std::io;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use system::lock::lock_file;
use system::socket::{self, Replace};

/// The log of a daemon that a plugin has started, if systemd does not have it.
pub(crate) fn log_file(socket: &Path) -> PathBuf {
    beside(socket, ".log")
}

/// The directory with the files of the leases.
pub(crate) fn leases_directory(socket: &Path) -> PathBuf {
    beside(socket, ".leases")
}

fn beside(socket: &Path, suffix: &str) -> PathBuf {
    let mut name = socket.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Locks the creation and the removal of the socket.
pub(crate) fn lock(socket: &Path) -> io::Result<File> {
    let file = File::options().write(true).create(true).truncate(false).open(beside(socket, ".lock"))?;
    lock_file(&file)?;
    Ok(file)
}

/// Creates the socket and its directory. A socket that an ended process has left is replaced.
pub(crate) fn listen(path: &Path) -> io::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    socket::listen(path, Replace::IfStale)
}
