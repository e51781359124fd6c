//! Sends requests to the control socket of `cnm-resolver`.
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

use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use model::KernelError;
use system::socket::{self, Framing};

use crate::directory::Directory;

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
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            let message = format!("it has not responded within {} seconds", RESPONSE_TIMEOUT.as_secs());
            Err(KernelError::new(format!("ask {PROGRAM}"), model::errno::ETIMEDOUT, message))
        }
        Err(error) => Err(KernelError::io(format!("ask {PROGRAM}"), &error)),
    }
}
