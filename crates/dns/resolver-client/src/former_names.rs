//! Remembers the names that a network's containers have had, so that the resolver keeps a query for `vip.NAME` from
//! the public DNS while a service has no replica.
//!
//! A network's file has one name in each line. The plugins and `overlay-agent` append to it without a common lock.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use model::{KernelError, SHORT_ID_LENGTH};
use system::file::{self, Access, Durability};
use system::log;

use crate::container_line::Container;
use crate::directory::{Directory, file_name, read, remove};

/// The size in bytes at which the file loses its older half.
const MAX_SIZE: u64 = 256 << 10;

impl Directory {
    /// Whether a container with this name has left the network. `network` is the name of the network's file.
    pub fn has_former_name(&self, network: &str, name: &str) -> Result<bool, KernelError> {
        Ok(read(&self.former_path(network))?.is_some_and(|text| text.lines().any(|line| line == name)))
    }

    /// Saves the names of containers that are leaving a network. A failure is only logged, because DEL must succeed on
    /// a full file system.
    pub(crate) fn save_former_names(&self, network: &str, containers: impl Iterator<Item = Container>) {
        let mut lines = String::new();
        for Container { id, names, .. } in containers {
            let services = names.iter().filter(|name| !name.contains('.') && id.get(..SHORT_ID_LENGTH) != Some(name));
            lines.extend(services.flat_map(|name| [name, "\n"]));
        }
        let path = self.former_path(&file_name(network));
        if !lines.is_empty()
            && let Err(error) = append(&path, &lines)
        {
            log::warn(format!("cannot write {}: {error}", path.display()));
        }
    }

    /// Forgets the former names of a network that has containers neither here nor on another host. `network` is the
    /// name of the network's file.
    pub(crate) fn remove_unused_former_names(&self, network: &str) -> Result<(), KernelError> {
        let is_used = self.hosts_of(network).exists() || self.network_paths(network).iter().any(|path| path.exists());
        if !is_used {
            remove(&self.former_path(network))?;
            // Ignore the error: the directory stays while another network has a file.
            let _ = fs::remove_dir(self.path().join("former"));
        }
        Ok(())
    }

    fn former_path(&self, network: &str) -> PathBuf {
        self.path().join("former").join(network)
    }
}

fn append(path: &Path, lines: &str) -> io::Result<()> {
    file::create_directory(path.parent().unwrap_or(path), Access::Private, Durability::Volatile)?;
    let mut file = File::options().append(true).create(true).open(path)?;
    file.write_all(lines.as_bytes())?;
    if file.metadata()?.len() < MAX_SIZE {
        return Ok(());
    }

    let text = fs::read_to_string(path)?;
    let newer_half = String::from_iter(text.split_inclusive('\n').skip(text.lines().count() / 2));
    let temporary = path.with_added_extension("%new");
    file::replace(path, &temporary, newer_half.as_bytes(), Access::Private, Durability::Volatile)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::in_new_directory;

    #[test]
    fn the_oldest_names_are_forgotten_first() {
        in_new_directory(|directory| {
            let containers = (0..30_000).map(|number| {
                Container::parse(&format!("db3f9a0c11223344 10.1.0.2  job-{number},db,db3f9a0c1122,a.b,x"))
            });
            directory.save_former_names("web", containers);

            let has_name = |name| directory.has_former_name("web", name).unwrap();
            assert_eq!(["job-29999", "db"].map(has_name), [true; 2]);
            assert_eq!(["job-0", "job-", "db3f9a0c1122", "a.b"].map(has_name), [false; 4]);
            assert!(directory.former_path("web").metadata().unwrap().len() < MAX_SIZE);
        });
    }
}
