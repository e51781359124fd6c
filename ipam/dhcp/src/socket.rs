//! The daemon's socket, and the files beside it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use system::lock::lock_file;

/// The log of a daemon that a plugin has started, if systemd does not have it.
pub(crate) fn log_file(socket: &Path) -> PathBuf {
    beside(socket, ".log")
}

/// The directory with the files of the leases.
pub(crate) fn leases_folder(socket: &Path) -> PathBuf {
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

/// Creates the socket. One that an ended process has left is replaced.
pub(crate) fn listen(path: &Path) -> io::Result<UnixListener> {
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    match UnixStream::connect(path) {
        Ok(_) => {
            return Err(io::Error::new(ErrorKind::AddrInUse, format!("another process answers at {}", path.display())));
        }
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path)?,
        Err(_) => {}
    }
    let listener = UnixListener::bind(path)?;
    // Its requests change containers.
    fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_without_a_process_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a/dhcp.sock");
        drop(listen(&path).unwrap());
        let second = listen(&path).unwrap();
        assert_eq!(listen(&path).unwrap_err().kind(), ErrorKind::AddrInUse);
        drop(second);
    }
}
