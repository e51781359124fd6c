//! The socket on which systemd learns that a service with `Type=notify` is ready.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::Namespace;
use crate::process::CONDITION_TIMEOUT;

/// A stand-in for systemd's `NOTIFY_SOCKET`, for one start of a daemon.
#[derive(Debug)]
pub struct ServiceManager {
    name: String,
    socket: UnixDatagram,
}

impl ServiceManager {
    /// Opens the socket on a host.
    ///
    /// # Panics
    /// If the socket cannot be bound.
    #[must_use]
    #[track_caller]
    pub fn new(host: &Namespace) -> Self {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let name = format!("notify{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let address = SocketAddr::from_abstract_name(&name).expect("a short name");
        let socket = host.enter(|| UnixDatagram::bind_addr(&address)).expect("a socket for notifications");
        socket.set_read_timeout(Some(CONDITION_TIMEOUT)).expect("a timeout");
        Self { name, socket }
    }

    /// Returns the variable for the daemon's environment, as `NAME=VALUE`.
    #[must_use]
    pub fn variable(&self) -> String {
        format!("NOTIFY_SOCKET=@{}", self.name)
    }

    /// Waits until the daemon signals that it is ready.
    ///
    /// # Errors
    /// If the daemon is not ready within 30 seconds.
    pub fn wait_until_ready(&self) -> Result<(), String> {
        self.wait_for("READY=1")
    }

    /// Waits for the daemon's next notification, which must be `message`.
    ///
    /// # Errors
    /// If another notification arrives, or none within 30 seconds.
    pub fn wait_for(&self, message: &str) -> Result<(), String> {
        let mut buffer = [0; 64];
        let length = self.socket.recv(&mut buffer).map_err(|error| format!("no notification: {error}"))?;
        if &buffer[..length] == message.as_bytes() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&buffer[..length]).into())
        }
    }
}
