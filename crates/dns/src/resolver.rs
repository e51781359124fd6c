//! Starts `cnm-resolver`, and sends requests to it.
//!
//! A request is a line of text. The response is `ok`, or what is wrong.
//! - `update TAG`: open or close the sockets in the sandbox of an attachment, as its file says. Without a tag, in all
//!   sandboxes. If no container is left, the resolver ends.
//! - `catch-up`: like `update`, if a file has changed since the last such request. The resolver of 22bfaad does not
//!   know it.
//! - `add TAG`: like `update TAG`. The resolver of 22bfaad does not know it, and is replaced then.
//! - `check TAG`: are the sockets open, and do queries reach them? Without a tag, only those at the gateways. The
//!   resolver of 22bfaad needs the tag.
//! - `ready`: answered when the sockets in all sandboxes are open.
//! - `version`: like `ready`. The resolver of 22bfaad does not know it.

use std::fs;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use model::KernelError;
use system::daemon::Daemon;
use system::process::own_path;
use system::programs;
use system::socket::{self, Framing};

use crate::directory::Directory;
use crate::upgrade;

/// The name of the binary.
pub const PROGRAM: &str = "cnm-resolver";
/// The response if all is well.
pub const OK: &str = "ok";
/// The prefix of the response to a request that the resolver does not know.
pub const UNKNOWN_REQUEST: &str = "unknown request";
/// How long the resolver may need for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Finds the program: beside the plugins, or where other programs are.
pub(crate) fn find_program() -> Result<PathBuf, KernelError> {
    let own = own_path().and_then(|path| fs::canonicalize(path).ok());
    let beside = own.map(|path| path.with_file_name(PROGRAM)).filter(|path| path.is_file());
    let advice = |_| {
        KernelError::other(format!("run {PROGRAM}"), "not found; install it beside the plugins, from the same release")
    };
    beside.map_or_else(|| programs::find(PROGRAM, "cnm").map_err(advice), Ok)
}

/// Sends a request to the running resolver. `None` if none is running, or if it has just ended.
pub(crate) fn ask(directory: &Directory, request: &str) -> Result<Option<String>, KernelError> {
    let response = UnixStream::connect(directory.socket())
        .and_then(|stream| socket::ask(&stream, request, Framing::Shutdown, RESPONSE_TIMEOUT));
    match response {
        Ok(response) => Ok(Some(response).filter(|response| !response.is_empty())),
        // A killed process accepts connections until the kernel has closed its sockets.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound
                    | io::ErrorKind::ConnectionRefused
                    | io::ErrorKind::ConnectionReset
                    | io::ErrorKind::BrokenPipe
            ) =>
        {
            Ok(None)
        }
        Err(error) => Err(KernelError::io(format!("ask {PROGRAM}"), &error)),
    }
}

/// Like [`ask`], but also `None` if the resolver is that of 22bfaad.
fn ask_current(directory: &Directory, request: &str) -> Result<Option<String>, KernelError> {
    Ok(ask(directory, request)?.filter(|response| !response.starts_with(UNKNOWN_REQUEST)))
}

/// Makes the resolver read the files that have changed without a request. Returns whether it is running.
pub(crate) fn catch_up(directory: &Directory) -> Result<bool, KernelError> {
    Ok(ask_current(directory, "catch-up")?.is_some() || ask(directory, "update")?.is_some())
}

/// Makes the resolver open the sockets of an attachment. Starts it if it is not running.
pub(crate) fn update(directory: &Directory, tag: &str) -> Result<(), KernelError> {
    let request = format!("add {tag}");
    let mut response = ask_current(directory, &request)?;
    if response.is_none() {
        start_resolver(&find_program()?)?;
        response = ask(directory, &request)?;
    }
    match response.as_deref() {
        Some(OK) => Ok(()),
        Some(error) => Err(KernelError::other("answer DNS questions in the sandbox", error)),
        None => Err(KernelError::other(format!("ask {PROGRAM}"), "it has ended")),
    }
}

/// Starts the resolver, and waits until it accepts requests. It takes over from that of an earlier release.
///
/// # Errors
/// If it does not start.
pub fn start_resolver(program: &Path) -> Result<(), KernelError> {
    let directory = Directory::unlocked();
    upgrade::stop_aardvark(&directory)?;
    Daemon { name: PROGRAM, program, arguments: &[], log: &directory.log() }
        .start(|| matches!(ask_current(&directory, "version"), Ok(Some(_))))
        .map_err(|error| KernelError::io(format!("start {PROGRAM}"), &error))
}

/// Makes the resolver close its sockets in deleted sandboxes, which keep their network namespaces alive.
pub fn close_deleted_sandboxes() {
    // Ignore errors: the resolver also closes them by itself, a moment later.
    let _ = ask(&Directory::unlocked(), "update");
}
