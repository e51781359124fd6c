//! Saves when a container has last got its stop signal. No inspection shows that, so it must outlive the watcher.
//!
//! The container is stopping if its current run began before that time.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, SystemTime};

use cni_protocol::Error;
use system::file::{self, Access, Durability};

/// The directory with a file for each container, named by its engine's id. The file has the Unix time in nanoseconds.
pub(crate) const DIRECTORY: &str = "/run/cnm-stop-signals";

/// Returns the time of a container's stop signal, if one is saved.
pub fn read(id: &str) -> Result<Option<SystemTime>, Error> {
    let text = resolver_client::read_file(&Path::new(DIRECTORY).join(id))?;
    let nanoseconds = text.and_then(|text| text.parse().ok());
    Ok(nanoseconds.map(|nanoseconds| SystemTime::UNIX_EPOCH + Duration::from_nanos(nanoseconds)))
}

/// Saves the time of a container's stop signal.
pub fn write(id: &str, time: SystemTime) -> Result<(), Error> {
    let path = Path::new(DIRECTORY).join(id);
    let text = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos().to_string();
    let temporary = path.with_extension(std::process::id().to_string());
    file::replace(&path, &temporary, text.as_bytes(), Access::Public, Durability::Volatile)
        .map_err(|error| Error::io("write", &path, error))
}

/// Forgets a container's stop signal.
pub fn remove(id: &str) -> Result<(), Error> {
    let path = Path::new(DIRECTORY).join(id);
    match fs::remove_file(&path) {
        // Ignore the error: the directory stays while another container is stopping.
        Ok(()) => _ = fs::remove_dir(DIRECTORY),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(Error::io("delete", &path, error)),
    }
    Ok(())
}

/// Lists the ids of the containers with a stop signal.
pub fn list() -> Result<Vec<String>, Error> {
    file::file_names(Path::new(DIRECTORY)).map_err(|error| Error::io("read", DIRECTORY, error))
}
