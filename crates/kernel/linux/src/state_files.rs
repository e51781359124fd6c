//! Reads and writes [`model::StateFiles`], in which the plugin `tuning` saves a link's previous settings.
//!
//! Files are written atomically, so that no process reads a half-written file.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use model::{KernelError, StateFiles};
use nix::fcntl::AtFlags;
use nix::libc;
use nix::unistd::linkat;
use system::file::{self, Access, Durability, file_names};
use system::user_namespace::run_path;

/// Implements [`StateFiles`] with real files in the host's file system.
#[derive(Debug, Default)]
pub(crate) struct HostStateFiles;

fn temporary_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!(".{name}.new"))
}

/// Writes a file without a name (`O_TMPFILE`) and links it to `path`. If the process is killed before that, nothing is
/// left.
fn write_then_link(directory: &Path, path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).custom_flags(libc::O_TMPFILE).mode(0o600).open(directory)?;
    file.write_all(text.as_bytes())?;
    let nameless = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok(linkat(nix::fcntl::AT_FDCWD, nameless.as_str(), nix::fcntl::AT_FDCWD, path, AtFlags::AT_SYMLINK_FOLLOW)?)
}

/// Atomically creates or replaces the file `name` in `directory`. Creates the directory if it is missing.
fn write_file(directory: &Path, name: &str, text: &str) -> io::Result<()> {
    let path = directory.join(name);
    write_then_link(directory, &path, text).or_else(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            file::create_directory(directory, Access::Private, Durability::Volatile)?;
        }
        // Try again, because the directory may have been missing.
        write_then_link(directory, &path, text).or_else(|_| {
            // The file system does not support `O_TMPFILE`, or `path` exists: linkat(2) cannot replace a file.
            let temporary = temporary_path(directory, name);
            file::replace(&path, &temporary, text.as_bytes(), Access::Private, Durability::Volatile)
        })
    })
}

impl StateFiles for HostStateFiles {
    fn read(&mut self, directory: &str, name: &str) -> Result<Option<String>, KernelError> {
        // Under RootlessKit, a directory such as `/run/cni` may be a symbolic link to root's files. `run_path` then
        // returns the user's own directory, `/run/cni.rootless`.
        match fs::read(run_path(directory).join(name)) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(KernelError::io(format!("read {directory}/{name}"), &error)),
        }
    }

    fn write(&mut self, directory: &str, name: &str, text: &str) -> Result<(), KernelError> {
        write_file(&run_path(directory), name, text)
            .map_err(|error| KernelError::io(format!("write {directory}/{name}"), &error))
    }

    fn remove(&mut self, directory: &str, name: &str) -> Result<(), KernelError> {
        // Also remove the temporary file, which an interrupted write may have left behind.
        let removed = file::remove(&temporary_path(&run_path(directory), name))
            .and_then(|()| file::remove(&run_path(directory).join(name)));
        removed.map_err(|error| KernelError::io(format!("remove {directory}/{name}"), &error))
    }

    fn list(&mut self, directory: &str) -> Result<Vec<String>, KernelError> {
        let names = file_names(&run_path(directory));
        let mut names = names.map_err(|error| KernelError::io(format!("list {directory}"), &error))?;
        // Temporary files begin with a dot.
        names.retain(|name| !name.starts_with('.'));
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_written_replaced_and_removed() {
        let root = std::env::temp_dir().join(format!("cnm-state-files-{}", std::process::id()));
        let directory = root.join("new/directory");
        let directory = directory.to_str().unwrap();
        let mut files = HostStateFiles;
        assert_eq!(files.read(directory, "one"), Ok(None));
        assert_eq!(files.list(directory), Ok(Vec::new()));
        files.remove(directory, "one").unwrap();
        for text in ["first", "second, longer", "3"] {
            files.write(directory, "one", text).unwrap();
            assert_eq!(files.read(directory, "one"), Ok(Some(text.to_owned())));
            assert_eq!(files.list(directory), Ok(vec!["one".to_owned()]));
            assert_eq!(fs::read_dir(directory).unwrap().count(), 1);
        }
        files.remove(directory, "one").unwrap();
        assert_eq!(files.read(directory, "one"), Ok(None));
        assert_eq!(fs::read_dir(directory).unwrap().count(), 0);
        let file = root.join("file");
        fs::write(&file, "").unwrap();
        assert!(files.write(file.to_str().unwrap(), "one", "x").is_err(), "the directory is a file");
        fs::remove_dir_all(root).unwrap();
    }
}
