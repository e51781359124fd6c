//! Receives the kernel's notifications of changes that concern the fast path.
//!
//! Changes of routes need no notification, because the kernel checks a cached route for each packet.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use netfilter::NFTABLES_GROUP;
use netlink::{Message, Netlink, read_u32};
use nf_tables::wire::ChangedPlace;
use nix::errno::Errno;
use nix::libc::{
    ENOBUFS, RTM_DELRULE, RTM_NEWNETCONF, RTM_NEWRULE, RTNLGRP_IPV4_NETCONF, RTNLGRP_IPV4_RULE, RTNLGRP_IPV6_NETCONF,
    RTNLGRP_IPV6_RULE, RTNLGRP_LINK, RTNLGRP_TC,
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::firewalls::may_end_connections;
use crate::interfaces::Qdisc;

/// The length of `struct netconfmsg`, with padding.
const NETCONF_HEADER: usize = 4;
const NETCONFA_IFINDEX: u16 = 1;
/// The index that stands for the sysctls of all interfaces.
const NETCONFA_IFINDEX_ALL: u32 = u32::MAX;

/// What the notifications have reported.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Whether any connection may be refused or routed differently now.
    pub(crate) concerns_all: bool,
    /// The interfaces that have got a qdisc, or other sysctls like `forwarding` and `rp_filter`.
    pub(crate) reconfigured: BTreeSet<u32>,
    /// Whether the list of suitable interfaces may have changed.
    pub(crate) concerns_interfaces: bool,
}

impl Changes {
    fn add_from_rtnetlink(&mut self, message: &Message<'_>) {
        self.concerns_interfaces = true;
        self.reconfigured.extend(Qdisc::parse(message).map(|qdisc| qdisc.link));
        match message.kind {
            RTM_NEWRULE | RTM_DELRULE => self.concerns_all = true,
            RTM_NEWNETCONF => match message.attributes(NETCONF_HEADER).find(NETCONFA_IFINDEX).map(read_u32) {
                None | Some(NETCONFA_IFINDEX_ALL) => self.concerns_all = true,
                Some(index) => _ = self.reconfigured.insert(index),
            },
            _ => {}
        }
    }

    fn add_from_nftables(&mut self, message: &Message<'_>) {
        self.concerns_all |= ChangedPlace::read(message).is_some_and(|place| may_end_connections(&place));
    }

    fn read(&mut self, socket: &mut Netlink, add: fn(&mut Self, &Message<'_>)) -> io::Result<()> {
        // Stop at the first serious change, so that a flood of notifications does not delay the reaction.
        while !self.concerns_all {
            let received = socket.receive_now(|message| {
                add(self, &message);
                true
            });
            match received {
                Ok(true) => {}
                Ok(false) => break,
                // The kernel has dropped notifications.
                Err(error) if error.raw_os_error() == Some(ENOBUFS) => self.concerns_all = true,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// The sockets for the notifications of rtnetlink and nf_tables.
pub(crate) struct Monitor {
    rtnetlink: Netlink,
    nftables: Netlink,
}

impl Monitor {
    pub(crate) fn open() -> io::Result<Self> {
        let mut rtnetlink = Netlink::open(netlink::ROUTE)?;
        rtnetlink.join(RTNLGRP_LINK)?;
        for group in [RTNLGRP_TC, RTNLGRP_IPV4_RULE, RTNLGRP_IPV6_RULE, RTNLGRP_IPV4_NETCONF, RTNLGRP_IPV6_NETCONF] {
            rtnetlink.socket().add_membership(group)?;
        }
        let mut nftables = Netlink::open(netlink::NETFILTER)?;
        nftables.join(NFTABLES_GROUP)?;
        Ok(Self { rtnetlink, nftables })
    }

    /// Waits until a notification arrives or the timeout expires.
    pub(crate) fn wait(&mut self, timeout: Duration) -> io::Result<Changes> {
        let mut sockets =
            [&self.rtnetlink, &self.nftables].map(|netlink| PollFd::new(netlink.socket().as_fd(), PollFlags::POLLIN));
        // Round up to whole milliseconds.
        let timeout = PollTimeout::try_from(timeout + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX);
        match poll(&mut sockets, timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }

        let mut changes = Changes::default();
        changes.read(&mut self.rtnetlink, Changes::add_from_rtnetlink)?;
        changes.read(&mut self.nftables, Changes::add_from_nftables)?;
        Ok(changes)
    }
}
