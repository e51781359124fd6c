//! Starts `cnm-resolver`, and sends requests to its control socket.
//!
//! A request is a line of text. The response is `ok` or an error message. These are the requests:
//! - `update TAG`: opens the attachment's DNS sockets, or closes them if the attachment's file is gone. The resolver
//!   exits if no container is left.
//! - `update`: like `update TAG`, for all attachments.
//! - `catch-up`: like `update`, but only if the directory `/run/cnm-dns/networks` or `/run/cnm-dns/sandboxes` has
//!   changed since the last `catch-up`.
//! - `check TAG`: checks that the attachment's DNS sockets are open, and that queries reach them.
//! - `check`: checks only the sockets at the networks' gateway addresses, where the resolver can listen as well.
//! - `follow NETWORK`: responds when the virtual addresses in that network's containers lead to the replicas that the
//!   files list.
//! - `podman`: examines again in which of podman's own networks the containers are.
//! - `ready`: responds when the DNS sockets in all sandboxes are open.
//!
//! The plugins of 0.9.0 send `add TAG` for `update TAG`, and `version` for `ready`.

use std::fs;
use std::io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, TimedOut};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use model::KernelError;
use system::daemon::Daemon;
use system::process::own_path;
use system::programs;
use system::socket::{self, Framing};

use crate::directory::{Directory, file_name};

/// The name of the resolver's binary.
pub const PROGRAM: &str = "cnm-resolver";
/// A request without side effects.
pub const PING: &str = "ready";
/// The resolver's response to a successful request.
pub const OK: &str = "ok";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Sends a request to the resolver, and returns its response. Returns `None` if the resolver is not running, or exits
/// without responding.
pub(crate) fn ask(directory: &Directory, request: &str) -> Result<Option<String>, KernelError> {
    let response = UnixStream::connect(directory.socket())
        .and_then(|stream| socket::ask(&stream, request, Framing::Shutdown, RESPONSE_TIMEOUT));
    match response {
        Ok(response) => Ok(Some(response).filter(|response| !response.is_empty())),
        // ECONNRESET and EPIPE also mean "not running": a killed resolver accepts connections until the kernel has
        // closed its socket.
        Err(error) if matches!(error.kind(), NotFound | ConnectionRefused | ConnectionReset | BrokenPipe) => Ok(None),
        Err(error) if error.kind() == TimedOut => {
            let message = format!("it has not responded within {} seconds", RESPONSE_TIMEOUT.as_secs());
            Err(KernelError::new(format!("ask {PROGRAM}"), model::errno::ETIMEDOUT, message))
        }
        Err(error) => Err(KernelError::io(format!("ask {PROGRAM}"), &error)),
    }
}

/// Finds the binary `cnm-resolver`: in the plugin's directory, or else in `PATH` and the usual system directories.
pub(crate) fn find_program() -> Result<PathBuf, KernelError> {
    if let Some(plugin) = own_path().and_then(|path| fs::canonicalize(path).ok()) {
        let resolver = plugin.with_file_name(PROGRAM);
        if resolver.is_file() {
            return Ok(resolver);
        }
    }
    programs::find(PROGRAM, "cnm").map_err(|_| {
        KernelError::other(format!("run {PROGRAM}"), "not found; install it beside the plugins, from the same release")
    })
}

/// Makes the resolver reread the files in `/run/cnm-dns` if they have changed. Returns whether the resolver is running.
///
/// Normally, the plugin that changes a file also notifies the resolver. This function makes up for a notification that
/// was never sent, because an earlier plugin process was killed between the two steps.
pub(crate) fn catch_up(directory: &Directory) -> Result<bool, KernelError> {
    Ok(ask(directory, "catch-up")?.is_some())
}

/// Starts the resolver if none is running.
pub(crate) fn start_unless_running(directory: &Directory) -> Result<(), KernelError> {
    if catch_up(directory)? { Ok(()) } else { start_resolver(directory) }
}

/// Makes the resolver open its DNS sockets in the sandbox of the attachment `tag`.
///
/// Starts the resolver first if none is running.
pub(crate) fn update(directory: &Directory, tag: &str) -> Result<(), KernelError> {
    let request = format!("update {tag}");
    let mut response = ask(directory, &request)?;
    if response.is_none() {
        start_resolver(directory)?;
        response = ask(directory, &request)?;
    }
    match response.as_deref() {
        Some(OK) => Ok(()),
        Some(error) => Err(KernelError::other("set up DNS in the container", error)),
        None => {
            let log = directory.log();
            let cause = format!("the resolver exited without responding; see the system journal or {}", log.display());
            Err(KernelError::other(format!("ask {PROGRAM}"), cause))
        }
    }
}

/// Starts the resolver, and waits until it accepts requests.
fn start_resolver(directory: &Directory) -> Result<(), KernelError> {
    Daemon { name: PROGRAM, program: &find_program()?, arguments: &[], log: &directory.log() }
        .start(|| matches!(ask(directory, PING), Ok(Some(_))))
        .map_err(|error| KernelError::io(format!("start {PROGRAM}"), &error))
}

/// Makes the resolver close its sockets in deleted sandboxes. An open socket keeps its network namespace alive.
pub fn close_deleted_sandboxes() {
    // Ignore errors: the resolver also notices deleted sandboxes by itself, a moment later.
    let _ = ask(&Directory::unlocked(), "update");
}

/// Waits until the virtual addresses in the containers of a network lead to the replicas that the files list now.
///
/// # Errors
/// If a container has virtual addresses, and the resolver is not running or cannot change its rules.
pub fn wait_for_virtual_addresses(network: &str) -> Result<(), KernelError> {
    let directory = Directory::unlocked();
    if !directory.has_services(network)? {
        return Ok(());
    }
    let failure = |reason: &str| Err(KernelError::other("update the virtual addresses", reason));
    match ask(&directory, &format!("follow {}", file_name(network)))?.as_deref() {
        Some(OK) => Ok(()),
        Some(error) => failure(error),
        None => failure(&format!("{PROGRAM} is not running")),
    }
}
