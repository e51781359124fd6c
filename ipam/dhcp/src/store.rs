//! Saves each lease in a file, so that a restarted `dhcp daemon` keeps renewing the lease. The directory is named after
//! the daemon's socket: `/run/cni/dhcp.sock.leases` by default.

use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use cni_protocol::{AttachmentId, Code, Error};
use model::OwnerTag;
use system::file::{self, Access, Durability, is_failed_read};
use system::log;

use crate::lease::Lease;
use crate::socket::leases_directory;

const TEMPORARY_EXTENSION: &str = "new";

pub(crate) fn path(socket: &Path, attachment: &AttachmentId) -> PathBuf {
    let AttachmentId { network, container, ifname } = attachment;
    leases_directory(socket).join(OwnerTag::short_hash(&format!("{network}\n{container}\n{ifname}")))
}

fn file_error(verb: &str, path: &Path, error: impl Display) -> Error {
    Error::io(&format!("{verb} the lease in"), path, error)
}

/// Reads a lease file. Returns `None` if it does not exist.
///
/// # Errors
/// [`Code::TryAgain`] if the file may be intact, and [`Code::Io`] if it is damaged.
pub(crate) fn read(path: &Path) -> Result<Option<Lease>, Error> {
    match fs::read(path) {
        Ok(text) => Lease::parse(&text).map(Some).map_err(|error| file_error("read", path, error)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) if is_failed_read(&error) => Err(Error { code: Code::TryAgain, ..file_error("read", path, error) }),
        Err(error) => Err(file_error("read", path, error)),
    }
}

/// Whether the daemon at `socket` has saved any lease. True if that is unknown.
pub(crate) fn may_have_leases(socket: &Path) -> bool {
    match fs::read_dir(leases_directory(socket)) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => is_failed_read(&error),
    }
}

/// Reads all lease files. A damaged file is logged and skipped, but not deleted, so that CHECK can report it.
/// `cnm repair` later requests the lease again, and replaces the file.
pub(crate) fn read_all(socket: &Path) -> Vec<Lease> {
    let directory = leases_directory(socket);
    let names = file::file_names(&directory).unwrap_or_else(|error| {
        log::warn(Error::io("list the leases in", &directory, error));
        Vec::new()
    });

    let mut leases = Vec::new();
    for path in names.iter().map(|name| directory.join(name)) {
        // Delete a temporary file that an interrupted `save` has left behind.
        if path.extension().is_some_and(|extension| extension == TEMPORARY_EXTENSION) {
            let _ = file::remove(&path);
            continue;
        }
        match read(&path) {
            Ok(Some(lease)) => leases.push(lease),
            Ok(None) => {}
            Err(error) => log::warn(format!("{error}; this lease is not renewed until `cnm repair` requests it again")),
        }
    }
    leases
}

/// Writes the file of a lease. There is no fsync(2): after a power failure, the lease's container is gone, too.
pub(crate) fn save(socket: &Path, lease: &Lease) -> Result<(), Error> {
    let path = path(socket, &lease.attachment);
    let text = serde_json::to_string(lease).map_err(|error| file_error("save", &path, error))?;
    let temporary = path.with_extension(TEMPORARY_EXTENSION);
    file::replace(&path, &temporary, text.as_bytes(), Access::Private, Durability::Volatile)
        .map_err(|error| file_error("save", &path, error))
}

/// Deletes an attachment's lease file, if it exists.
pub(crate) fn remove(socket: &Path, attachment: &AttachmentId) -> Result<(), Error> {
    let path = path(socket, attachment);
    file::remove(&path).map_err(|error| file_error("delete", &path, error))
}
