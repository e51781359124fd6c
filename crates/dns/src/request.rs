//! Sends requests to the control socket of `cnm-resolver`.
//!
//! The resolver has DNS sockets in each attachment's network namespace (its sandbox). It reads the namespace's path
//! from the file `/run/cnm-dns/sandboxes/TAG`. The tag identifies the attachment: it consists of hashes of the network
//! name, the container id and the interface name.
//!
//! A request is a line of text. The response is `ok` or an error message.
//! - `update TAG`: opens the attachment's DNS sockets, or closes them if its file is gone. Without a tag, updates all
//!   sandboxes. The resolver exits if no container is left.
//! - `catch-up`: like `update`, but only if the directory `/run/cnm-dns/networks` or `/run/cnm-dns/sandboxes` has
//!   changed since the last `catch-up`.
//! - `add TAG`: like `update TAG`.
//! - `check TAG`: checks that the DNS sockets are open, and that queries reach them. The resolver can also answer
//!   at a network's gateway address; `check` without a tag checks only these addresses.
//! - `ready`: responds when the DNS sockets in all sandboxes are open.
//! - `version`: like `ready`.
//!
//! `add` and `version` duplicate other requests to detect the resolver of 0.1.0. That resolver responds to them with
//! `unknown request`, and the caller then replaces it.

use std::io;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use model::KernelError;
use system::socket::{self, Framing};

use crate::directory::Directory;

/// The name of the resolver's binary.
pub const PROGRAM: &str = "cnm-resolver";
/// A request without side effects that the resolvers of all releases understand.
pub const PING: &str = "ready";
/// The resolver's response to a successful request.
pub const OK: &str = "ok";
/// The prefix of the response to a request that the resolver does not know.
pub const UNKNOWN_REQUEST: &str = "unknown request";
/// How long the resolver may need for a response.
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
        Err(error) => Err(KernelError::io(format!("ask {PROGRAM}"), &error)),
    }
}
