//! Keeps container DNS working after an upgrade, while the DNS server or the files of an earlier release still exist.
//!
//! The earlier releases differ as follows:
//!
//! - 0.1.0-beta ran aardvark-dns instead of the resolver. The network files have the same format for both servers, so
//!   no name is lost when aardvark-dns is stopped.
//! - 0.1.0 has an outdated resolver, which knows fewer requests. It responds with `unknown request` to `catch-up`,
//!   `add`, `version`, and to `check` without an argument.
//! - Neither release saved the DNS domain of a network.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use model::KernelError;
use system::running::{RunningProcess, Signal, find_by_arguments};

use crate::container_line::host_of;
use crate::directory::{AARDVARK_PID_FILE, Directory, exists, list, read, remove, remove_with};
use crate::network_file::NetworkFile;
use crate::request::{UNKNOWN_REQUEST, ask};

/// Sends a request to the resolver. Returns `None` if no resolver runs, or if it is too old to know the request.
pub(crate) fn ask_unless_outdated(directory: &Directory, request: &str) -> Result<Option<String>, KernelError> {
    Ok(ask(directory, request)?.filter(|response| !response.starts_with(UNKNOWN_REQUEST)))
}

/// Makes a resolver of 0.1.0 reread all files. Returns whether a resolver is running.
pub(crate) fn update_outdated(directory: &Directory) -> Result<bool, KernelError> {
    Ok(ask(directory, "update")?.is_some())
}

/// Whether the DNS server of cnm 0.1.0-beta or 0.1.0 still listens on the networks' gateway addresses.
///
/// Some containers depend on that, because they send their DNS queries only to the gateway address: all containers that
/// 0.1.0-beta has connected, and the Docker containers that 0.1.0 has connected.
///
/// `response` must be the resolver's response to the request `check` without an argument.
pub(crate) fn serves_gateways(directory: &Directory, response: Option<&str>) -> Result<bool, KernelError> {
    Ok(response.is_some_and(|response| response.starts_with(UNKNOWN_REQUEST)) || is_aardvark_running(directory)?)
}

/// Returns the path of aardvark-dns's lock file, which contains its process id.
fn aardvark_lock_file(directory: &Directory) -> PathBuf {
    directory.path().join("server.lock")
}

/// Finds the aardvark-dns processes that serve cnm's network files.
fn find_aardvark_processes(directory: &Directory) -> Result<Vec<RunningProcess>, KernelError> {
    let networks = directory.networks();
    find_by_arguments(&["--config", &networks.to_string_lossy()])
        .map_err(|error| KernelError::io("look for aardvark-dns", &error))
}

pub(crate) fn is_aardvark_running(directory: &Directory) -> Result<bool, KernelError> {
    Ok(exists(&aardvark_lock_file(directory))? && !find_aardvark_processes(directory)?.is_empty())
}

/// Lets aardvark-dns resolve the names of containers on other hosts.
///
/// These names are stored in separate files, but aardvark-dns reads only the network file. So while aardvark-dns is
/// running, this function copies the remote names into the network file.
///
/// Once aardvark-dns has stopped, this function removes all remote names from the network file, including the names
/// that the `overlay-agent` of 0.1.0-beta wrote there.
pub(crate) fn copy_remote_for_aardvark(directory: &Directory, network: &str) -> Result<(), KernelError> {
    let lines = if is_aardvark_running(directory)? { directory.remote_lines(network)? } else { String::new() };
    let lines: Vec<String> = lines.lines().map(str::to_owned).collect();
    if directory.read(network)?.is_none_or(|network| network.file.remote == lines) {
        return Ok(());
    }
    // Read the file again under the lock, because another process may have changed it meanwhile.
    let directory = Directory::lock()?;
    let Some(mut content) = directory.read(network)? else { return Ok(()) };
    content.file.remote = lines;
    directory.write(network, &content)?;
    reload_aardvark(&directory)
}

/// Makes aardvark-dns read its files again.
pub(crate) fn reload_aardvark(directory: &Directory) -> Result<(), KernelError> {
    if !exists(&aardvark_lock_file(directory))? {
        return Ok(());
    }
    let failed = |error| KernelError::io("send SIGHUP to aardvark-dns", &error);
    find_aardvark_processes(directory)?.iter().try_for_each(|process| process.signal(Signal::SIGHUP)).map_err(failed)
}

/// Ends aardvark-dns and removes its files.
pub(crate) fn stop_aardvark(directory: &Directory) -> Result<(), KernelError> {
    let lock = aardvark_lock_file(directory);
    if !exists(&lock)? {
        return Ok(());
    }
    let failed = |error| KernelError::io("stop aardvark-dns", &error);
    find_aardvark_processes(directory)?.iter().try_for_each(|process| process.end(Signal::SIGKILL)).map_err(failed)?;
    remove(&directory.networks().join(AARDVARK_PID_FILE))?;
    // Remove the lock file last: if this process is killed earlier, the next call repeats the clean-up.
    remove(&lock)
}

impl NetworkFile {
    /// Infers the network's domain from the names that 0.1.0 or earlier has written. These releases listed each name of
    /// a container twice: `web,db,web.DOMAIN,db.DOMAIN`.
    #[must_use]
    pub fn domain_of_earlier_release(&self) -> Option<String> {
        self.containers().filter(|container| container.is_local).find_map(|container| {
            let (short, full) = container.names.split_at(container.names.len() / 2);
            let domain = full.first()?.strip_prefix(short.first()?)?.strip_prefix('.')?;
            let expected: Vec<String> = short.iter().map(|name| format!("{name}.{domain}")).collect();
            (expected == full).then(|| domain.to_owned())
        })
    }
}

impl Directory {
    /// Converts 0.1.0-beta's lists of remote containers from one file per network to one file per host.
    pub fn migrate_remote_names(&self) -> Result<(), KernelError> {
        let directory = self.path().join("remote");
        for network in list(&directory)? {
            let text = read(&directory.join(&network))?.unwrap_or_default();
            let mut hosts: BTreeMap<IpAddr, String> = BTreeMap::new();
            for line in text.split_inclusive('\n') {
                if let Some(host) = host_of(line) {
                    hosts.entry(host).or_default().push_str(line);
                }
            }

            for (host, lines) in hosts {
                self.write_remote_file(&network, host, &lines)?;
            }
            remove(&directory.join(&network))?;
        }
        remove_with(|path| fs::remove_dir(path), &directory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::in_new_directory;

    #[test]
    fn an_alias_with_a_dot_is_not_taken_for_the_domain_of_an_earlier_release() {
        let domain =
            |names: &str| NetworkFile::parse(&format!("\nc0 10.1.0.2  {names},tag\n")).domain_of_earlier_release();
        assert_eq!(domain("mail,mail.com,c0,mail.lan,mail.com.lan,c0.lan").as_deref(), Some("lan"));
        for names in ["mail,mail.com,c0", "mail,db,mail.com,c0", "c0"] {
            assert_eq!(domain(names), None, "{names}");
        }
    }

    #[test]
    fn files_of_0_1_0_beta_are_taken_over() {
        in_new_directory(|directory| {
            directory.migrate_remote_names().unwrap();
            let old = directory.path().join("remote");
            fs::create_dir_all(&old).unwrap();
            let text = "@192.0.2.2/one 10.1.2.2  a,b\n@fd00:2::3/two  fd00::2 c\n";
            fs::write(old.join("web"), text).unwrap();
            directory.migrate_remote_names().unwrap();
            assert_eq!((directory.remote_lines("web").unwrap().as_str(), old.exists()), (text, false));
        });
    }
}
