//! Watches nftables for the changes that the plugin `portmap` makes when it publishes or removes a container's ports.

use std::io;
use std::time::Duration;

use netfilter::{NFTABLES_GROUP, concerns_published_ports};
use nix::libc::NETLINK_NETFILTER;
use tokio::time::{Instant, timeout_at};

use crate::notifications::{Notifications, subscribe};

/// If a batch of notifications has at least this many bytes, `portmap` is probably changing a port range, and more
/// transactions will follow.
const RANGE_BYTES: usize = 8192;
/// When no notification has arrived for this long, assume that `portmap` has finished changing a large port range.
const RANGE_PAUSE: Duration = Duration::from_millis(300);
/// The longest time to wait for `portmap` to finish changing a large port range, if notifications keep arriving.
const RANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The subscription to changes of published ports.
pub(super) struct PortChanges {
    notifications: Notifications,
    /// `Some` while a port range is being changed.
    burst: Option<Burst>,
}

/// A series of notifications that `portmap` causes when it changes a large port range in several transactions.
#[derive(Clone, Copy)]
struct Burst {
    first: Instant,
    latest: Instant,
}

impl PortChanges {
    pub(super) fn subscribe() -> io::Result<Self> {
        let socket = subscribe(NETLINK_NETFILTER, &[NFTABLES_GROUP])?;
        Ok(Self { notifications: Notifications::new(socket, concerns_published_ports, |_| false), burst: None })
    }

    /// Waits until published ports have changed. Cancel safe.
    ///
    /// This function returns only once for a whole [`Burst`], when the notifications pause. Otherwise every host of the
    /// overlay would rewrite its firewall entries for the whole range after each transaction.
    pub(super) async fn next(&mut self) -> io::Result<()> {
        if self.burst.is_none() {
            let received = self.notifications.changed().await?;
            // If the notifications are large, or have overflowed the socket's buffer (`lost`), assume that they are the
            // beginning of a burst.
            if !received.lost && received.datagrams.iter().map(Vec::len).sum::<usize>() < RANGE_BYTES {
                return Ok(());
            }
            self.burst = Some(Burst { first: Instant::now(), latest: Instant::now() });
        }

        // The burst's state is kept in `self`, so that a cancelled call can be resumed.
        while let Some(Burst { first, latest }) = self.burst {
            self.burst = match timeout_at(latest + RANGE_PAUSE, self.notifications.changed()).await {
                Ok(received) => {
                    received?;
                    if first.elapsed() < RANGE_TIMEOUT { Some(Burst { first, latest: Instant::now() }) } else { None }
                }
                Err(_) => None,
            };
        }
        Ok(())
    }
}
