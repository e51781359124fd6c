//! Reports to the service manager that a daemon is ready, and that it still works (`sd_notify(3)`).

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// Ends the start of a unit with `Type=notify`, so that the units after it start. Does nothing without one.
///
/// # Errors
/// If the service manager's socket does not take the message.
pub fn ready() -> io::Result<()> {
    send("READY=1")
}

/// How often a unit with `WatchdogSec=` must call [`alive`]. `None` without one.
#[must_use]
pub fn watchdog_interval() -> Option<Duration> {
    let timeout = Duration::from_micros(std::env::var("WATCHDOG_USEC").ok()?.parse().ok()?);
    Some(timeout / 4).filter(|interval| !interval.is_zero())
}

/// Keeps the service manager from replacing this process.
///
/// # Errors
/// If its socket does not take the message.
pub fn alive() -> io::Result<()> {
    send("WATCHDOG=1")
}

fn send(message: &str) -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return Ok(()) };
    // It is a path, or `@` and an abstract name.
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
}
