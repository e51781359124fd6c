//! Reports to the service manager that a daemon is ready, and that it still works (`sd_notify(3)`).

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// Sends `READY=1` to systemd, so that dependent units start. Does nothing unless `NOTIFY_SOCKET` is set.
pub fn ready() -> io::Result<()> {
    send("READY=1")
}

/// Returns how often the daemon must call [`alive`], or `None` if its unit has no `WatchdogSec=`.
#[must_use]
pub fn watchdog_interval() -> Option<Duration> {
    let timeout = Duration::from_micros(std::env::var("WATCHDOG_USEC").ok()?.parse().ok()?);
    Some(timeout / 4).filter(|interval| !interval.is_zero())
}

/// Sends `WATCHDOG=1`, so that systemd does not restart this process.
pub fn alive() -> io::Result<()> {
    send("WATCHDOG=1")
}

fn send(message: &str) -> io::Result<()> {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return Ok(()) };
    // `NOTIFY_SOCKET` is a path, or `@` followed by an abstract socket name.
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
}
