//! The Unix socket of `dhcp daemon`, and the files that are named after it. For `/run/cni/dhcp.sock`, these are
//! `dhcp.sock.log`, `dhcp.sock.lock` and the directory `dhcp.sock.leases`.

use std::fs::{self, File};
use std::io;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use system::lock::lock_file;
use system::socket::{self, Replace};

/// Returns the path of the daemon's log file. The file is used only if cnm, for example the `dhcp` plugin, has started
/// the daemon directly. As a systemd service, the daemon logs to the journal.
pub(crate) fn log_file(socket: &Path) -> PathBuf {
    beside(socket, ".log")
}

pub(crate) fn leases_directory(socket: &Path) -> PathBuf {
    beside(socket, ".leases")
}

pub(crate) fn lock_path(socket: &Path) -> PathBuf {
    beside(socket, ".lock")
}

fn beside(socket: &Path, suffix: &str) -> PathBuf {
    let mut name = socket.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Takes the lock that serializes creating and removing the daemon's socket.
pub(crate) fn lock(socket: &Path) -> io::Result<File> {
    let file = File::options().write(true).create(true).truncate(false).open(lock_path(socket))?;
    lock_file(&file)?;
    Ok(file)
}

/// Creates the daemon's socket and its directory. Replaces a stale socket.
pub(crate) fn listen(path: &Path) -> io::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    socket::listen(path, Replace::IfStale)
}
