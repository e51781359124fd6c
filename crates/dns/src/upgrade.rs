//! Ends the aardvark-dns that older versions of `dnsname` have started, so that the resolver can use its ports. The resolver reads the
//! same files, so no name is lost.

use std::path::PathBuf;
use std::time::Duration;

use model::KernelError;
use nix::sys::signal::Signal;
use system::running::{RunningProcess, find_by_arguments};

use crate::folder::{Folder, remove};

/// How long the kernel may need to end a killed process.
const END_LIMIT: Duration = Duration::from_secs(10);

/// aardvark-dns writes its process id to this file in the folder of the networks.
pub(crate) const PID_FILE: &str = "aardvark.pid";

/// The file that aardvark-dns kept locked. It has its process id.
fn lock_file(folder: &Folder) -> PathBuf {
    folder.path().join("server.lock")
}

fn processes(folder: &Folder) -> Result<Vec<RunningProcess>, KernelError> {
    let networks = folder.networks();
    find_by_arguments(&["--config", &networks.to_string_lossy()])
        .map_err(|error| KernelError::io("look for aardvark-dns", &error))
}

/// Whether an older version's server is running.
pub(crate) fn is_running(folder: &Folder) -> Result<bool, KernelError> {
    Ok(lock_file(folder).exists() && !processes(folder)?.is_empty())
}

/// Writes a network's containers on other hosts to the network's file if the server is running, because it reads them there. Otherwise
/// removes those that an earlier version of `overlay-agent` has written.
pub(crate) fn set_remote(folder: &Folder, network: &str) -> Result<(), KernelError> {
    let lines = if is_running(folder)? { folder.remote_lines(network) } else { String::new() };
    let lines: Vec<String> = lines.lines().map(str::to_owned).collect();
    if folder.read(network)?.is_none_or(|network| network.file.remote == lines) {
        return Ok(());
    }
    let folder = Folder::lock()?;
    let Some(mut content) = folder.read(network)? else { return Ok(()) };
    content.file.remote = lines;
    folder.write(network, &content)?;
    reload(&folder)
}

/// Makes the server read its files again.
pub(crate) fn reload(folder: &Folder) -> Result<(), KernelError> {
    if !lock_file(folder).exists() {
        return Ok(());
    }
    let failed = |error| KernelError::io("send SIGHUP to aardvark-dns", &error);
    processes(folder)?.iter().try_for_each(|process| process.signal(Signal::SIGHUP)).map_err(failed)
}

/// Ends the server and removes its files.
pub(crate) fn stop(folder: &Folder) -> Result<(), KernelError> {
    let lock = lock_file(folder);
    if !lock.exists() {
        return Ok(());
    }
    let failed = |error| KernelError::io("stop aardvark-dns", &error);
    processes(folder)?.iter().try_for_each(|process| process.kill(END_LIMIT)).map_err(failed)?;
    remove(&folder.networks().join(PID_FILE))?;
    // Removed last: if this process is killed before, the next one ends the server.
    remove(&lock)
}
