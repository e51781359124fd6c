//! Reports to the service manager that a daemon is ready (`sd_notify(3)`).

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Ends the start of a unit with `Type=notify`, so that the units after it start. Does nothing without one.
///
/// # Errors
/// If the service manager's socket does not take the message.
pub fn ready() -> io::Result<()> {
    std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()).map_or(Ok(()), |socket| send_ready(&socket))
}

/// `socket` is a path, or `@` and an abstract name.
fn send_ready(socket: &OsStr) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address).map(drop)
}
