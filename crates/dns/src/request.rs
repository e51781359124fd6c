//! The requests to `cnm-resolver`.
//!
//! A request is a line of text. The response is `ok`, or what is wrong.
//! - `update TAG`: open or close the sockets in the sandbox of an attachment, as its file says. Without a tag, in all
//!   sandboxes. If no container is left, the resolver ends.
//! - `catch-up`: like `update`, if a file has changed since the last such request.
//! - `add TAG`: like `update TAG`.
//! - `check TAG`: are the sockets open, and do queries reach them? Without a tag, only those at the gateways.
//! - `ready`: answered when the sockets in all sandboxes are open.
//! - `version`: like `ready`.
//!
//! `upgrade` says which of them earlier releases do not know.

use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use model::KernelError;
use system::socket::{self, Framing};

use crate::directory::Directory;

/// The name of the binary.
pub const PROGRAM: &str = "cnm-resolver";
/// A request that every resolver answers, and that changes nothing.
pub const PING: &str = "ready";
/// The response if all is well.
pub const OK: &str = "ok";
/// The prefix of the response to a request that the resolver does not know.
pub const UNKNOWN_REQUEST: &str = "unknown request";
/// How long the resolver may need for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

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
