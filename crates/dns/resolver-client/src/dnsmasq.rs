//! Keeps the DNS names of running containers when a host switches from podman's plugin `dnsname` (podman 3 and 4) to
//! cnm's plugin `dnsname`.
//!
//! podman's plugin runs a `dnsmasq` for each network, and lists the containers in a file like `/etc/hosts`. cnm's first
//! ADD in a network copies the names from that file, and stops the `dnsmasq`. Until that ADD, the `dnsmasq` keeps
//! serving the network, so cnm's CHECK and DEL work on its hosts file.

use std::env;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use model::KernelError;
use system::running::{RunningProcess, Signal};

use crate::directory::{exists, read};

/// The longest file name in bytes (`NAME_MAX`).
const MAX_FILE_NAME: usize = 255;

/// Returns the directory in which podman's `dnsname` keeps a network's files, or `None` if that plugin does not serve
/// the network.
fn find_directory(network: &str) -> Result<Option<PathBuf>, KernelError> {
    if network.len() > MAX_FILE_NAME {
        return Ok(None);
    }
    let rootless = env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    for root in rootless.into_iter().chain([PathBuf::from("/run")]) {
        let directory = root.join("containers/cni/dnsname").join(network);
        if exists(&directory.join("pidfile"))? {
            return Ok(Some(directory));
        }
    }
    Ok(None)
}

/// Returns the lines of dnsmasq's hosts file for a network. Each line has a container's address and names.
pub(crate) fn read_hosts_lines(network: &str) -> Result<Vec<String>, KernelError> {
    let Some(directory) = find_directory(network)? else { return Ok(Vec::new()) };
    Ok(read(&directory.join("addnhosts"))?.unwrap_or_default().lines().map(str::to_owned).collect())
}

/// Whether a running `dnsmasq` has the names of the container with these addresses.
pub(crate) fn serves(network: &str, addresses: &[IpAddr]) -> Result<bool, KernelError> {
    let Some(directory) = find_directory(network)? else { return Ok(false) };
    let failed = |error| KernelError::io(format!("look for the dnsmasq of {}", directory.display()), &error);
    Ok(find_process(&directory).map_err(failed)?.is_some()
        && read_hosts_lines(network)?.iter().any(|line| has_address(line, addresses)))
}

fn has_address(line: &str, addresses: &[IpAddr]) -> bool {
    line.split_whitespace().next().and_then(|ip| ip.parse().ok()).is_some_and(|ip: IpAddr| addresses.contains(&ip))
}

/// Ends the `dnsmasq` of a network, and removes its files.
pub(crate) fn stop(network: &str) -> Result<(), KernelError> {
    let Some(directory) = find_directory(network)? else { return Ok(()) };
    let failed = |error| KernelError::io(format!("stop the dnsmasq of {}", directory.display()), &error);
    if let Some(process) = find_process(&directory).map_err(failed)? {
        process.end(Signal::SIGKILL).map_err(failed)?;
    }
    fs::remove_dir_all(&directory).map_err(failed)
}

/// Removes a container's names from dnsmasq's hosts file. Stops dnsmasq if no container is left.
pub(crate) fn remove(network: &str, addresses: &[IpAddr]) -> Result<(), KernelError> {
    let Some(directory) = find_directory(network)? else { return Ok(()) };
    let mut lines = read_hosts_lines(network)?;
    lines.retain(|line| !has_address(line, addresses));
    if lines.is_empty() {
        return stop(network);
    }

    let failed = |error| KernelError::io(format!("change the names in {}", directory.display()), &error);
    fs::write(directory.join("addnhosts"), lines.join("\n") + "\n").map_err(failed)?;
    if let Some(process) = find_process(&directory).map_err(failed)? {
        // SIGHUP makes dnsmasq read its hosts file again.
        process.signal(Signal::SIGHUP).map_err(failed)?;
    }
    Ok(())
}

/// Returns the dnsmasq process in the PID file, or `None` if it has exited or another process has reused the PID.
fn find_process(directory: &Path) -> io::Result<Option<RunningProcess>> {
    let Ok(id) = fs::read_to_string(directory.join("pidfile"))?.trim().parse() else { return Ok(None) };
    // Recognise dnsmasq by the arguments with which podman's plugin starts it.
    let configuration = format!("--conf-file={}", directory.join("dnsmasq.conf").display());
    RunningProcess::try_open(id, &["-u", "root", &configuration])
}
