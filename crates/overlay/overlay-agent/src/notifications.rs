//! Receives the kernel's netlink notifications, discards the irrelevant ones, and returns the rest in batches.

use std::io;
use std::mem::take;
use std::time::Duration;

use async_trait::async_trait;
use netlink_sys::{AsyncSocket, AsyncSocketExt, SocketAddr, TokioSocket};
use nix::libc::ENOBUFS;
use tokio::time::{Instant, sleep_until};

/// How long to wait for further notifications after the first one. Connecting a container (CNI ADD) causes several
/// notifications in quick succession, which should be handled as one batch.
const COLLECT_TIME: Duration = Duration::from_millis(1);

/// A test of a netlink datagram.
type Filter = fn(&[u8]) -> bool;

/// A netlink subscription that filters the kernel's notifications, and returns them in batches.
pub struct Notifications {
    socket: Box<dyn NotificationSocket>,
    /// The filter: returns whether a datagram contains a relevant notification. Other datagrams are discarded.
    is_relevant: Filter,
    /// The test for urgent datagrams, after which [`Notifications::changed`] does not wait for further notifications.
    is_urgent: Filter,
    /// The notifications that [`Notifications::changed`] has not returned yet.
    received: Received,
}

/// Received notifications.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Received {
    /// The netlink datagrams with relevant notifications.
    pub datagrams: Vec<Vec<u8>>,
    /// Whether notifications were lost, because the socket's buffer was full (ENOBUFS).
    pub lost: bool,
}

/// A source of netlink notifications: a real socket, or the simulated kernel.
#[async_trait]
pub(crate) trait NotificationSocket: Send + 'static {
    /// Waits for a datagram. Cancel safe.
    async fn receive(&mut self) -> io::Result<Vec<u8>>;
}

#[async_trait]
impl NotificationSocket for TokioSocket {
    async fn receive(&mut self) -> io::Result<Vec<u8>> {
        let (mut datagram, _) = self.recv_from_full().await?;
        // Each datagram comes in a buffer of 32 KiB, and a batch can have hundreds.
        datagram.shrink_to_fit();
        Ok(datagram)
    }
}

/// Subscribes to multicast groups of a netlink protocol in the current network namespace.
pub(crate) fn subscribe(protocol: i32, groups: &[u32]) -> io::Result<TokioSocket> {
    let socket = TokioSocket::new(protocol)?;
    socket.socket_ref().bind(&SocketAddr::new(0, 0))?;
    groups.iter().try_for_each(|group| socket.socket_ref().add_membership(*group))?;
    Ok(socket)
}

impl Notifications {
    pub(crate) fn new(socket: impl NotificationSocket, is_relevant: Filter, is_urgent: Filter) -> Self {
        Self { socket: Box::new(socket), is_relevant, is_urgent, received: Received::default() }
    }

    /// Waits for a relevant notification, and returns it with any that follow within a millisecond. Cancel safe.
    pub async fn changed(&mut self) -> io::Result<Received> {
        while self.received == Received::default() {
            self.receive().await?;
        }

        let deadline = Instant::now() + COLLECT_TIME;
        loop {
            let is_urgent = self.received.datagrams.iter().any(|datagram| (self.is_urgent)(datagram));
            tokio::select! {
                biased;
                () = sleep_until(deadline) => break,
                // After an error, return what has arrived. If the error lasts, the next call reports it.
                received = self.receive() => if received.is_err() { break },
                // After an urgent datagram, do not wait for more, but still read those that are already queued in the
                // socket. That works because `biased` tries the branches in order: this branch wins only if `receive`
                // would block.
                () = std::future::ready(()), if is_urgent => break,
            }
        }
        Ok(self.take())
    }

    /// Returns the notifications that have been read from the socket but not returned yet. Does not wait for more.
    pub(crate) fn take(&mut self) -> Received {
        take(&mut self.received)
    }

    async fn receive(&mut self) -> io::Result<()> {
        match self.socket.receive().await {
            Ok(datagram) if (self.is_relevant)(&datagram) => self.received.datagrams.push(datagram),
            Ok(_) => {}
            Err(error) if error.raw_os_error() == Some(ENOBUFS) => self.received.lost = true,
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
