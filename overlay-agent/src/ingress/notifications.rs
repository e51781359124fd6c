//! The kernel's notifications of changed published ports.

use std::io;

use netfilter::{NFTABLES_GROUP, concerns_published_ports};
use netlink_sys::protocols::NETLINK_NETFILTER;

use crate::notifications::Notifications;

/// Subscribes to changes of published ports.
pub(super) fn watch_ports() -> io::Result<Notifications> {
    Notifications::subscribe(NETLINK_NETFILTER, &[NFTABLES_GROUP], concerns_published_ports)
}
