//! Waits until a new IPv6 address receives packets.
//!
//! The request that adds an IPv6 address leaves a part of the work to a worker of the kernel, even without duplicate
//! address detection. The address receives nothing until the worker has added its local route.

use std::io;
use std::net::Ipv6Addr;
use std::time::{Duration, Instant};

use model::{AddressState, KernelError, LinkName, Netns};
use netlink::{Batch, Message};
use nix::errno::Errno;
use nix::libc::{
    ENOBUFS, IFA_F_DADFAILED, IFA_LOCAL, RTM_GETADDR, RTM_NEWADDR, RTNLGRP_IPV6_IFADDR, RTNLGRP_IPV6_ROUTE,
};

use super::{HEADER, header};
use crate::rtnetlink::family;
use crate::sockets::{Sockets, open_rtnetlink, wait_readable};
use crate::{link, route};

/// As long as the CNI reference plugins wait. Duplicate address detection takes one to two seconds.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until the address `ip` of the link `link` is usable or a duplicate, or until the timeout is over.
pub(crate) fn wait_for(
    sockets: &mut Sockets,
    netns: Netns,
    link: u32,
    ip: Ipv6Addr,
) -> Result<AddressState, KernelError> {
    if let Some(state) = final_state(sockets, netns, link, ip)? {
        return Ok(state);
    }
    // The detection begins only with a carrier. With the spanning tree protocol, that is long after the timeout.
    if netns == Netns::Host && link::get(sockets, netns, &LinkName::Index(link))?.is_some_and(|link| !link.has_carrier)
    {
        return Ok(AddressState::Pending);
    }

    let failed = |error: io::Error| KernelError::io(format!("wait for the address {ip} {netns}"), &error);
    let mut events = sockets.run_in(netns, open_rtnetlink)??;
    // The second group reports the end of a detection that has found a duplicate.
    events.join_all(&[RTNLGRP_IPV6_ROUTE, RTNLGRP_IPV6_IFADDR]).map_err(failed)?;

    let deadline = Instant::now() + TIMEOUT;
    loop {
        // Look again first, because no notification arrives for a change just before the subscription.
        if let Some(state) = final_state(sockets, netns, link, ip)? {
            return Ok(state);
        }
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Ok(AddressState::Pending);
        }

        wait_readable(&events, remaining).map_err(failed)?;
        // Trust the route's notification: the kernel sends it an instant before a lookup can find the route.
        let mut has_local_route = false;
        let received = events.receive_now(|message| {
            has_local_route |= route::is_local_route_of(&message, link, ip);
            true
        });
        match received {
            _ if has_local_route => return Ok(AddressState::Usable),
            // ENOBUFS means that the kernel has dropped events. The next look makes up for them.
            Err(error) if error.raw_os_error() != Some(ENOBUFS) => return Err(failed(error)),
            _ => {}
        }
    }
}

/// Returns the address's state, or `None` if waiting may change it.
fn final_state(
    sockets: &mut Sockets,
    netns: Netns,
    link: u32,
    ip: Ipv6Addr,
) -> Result<Option<AddressState>, KernelError> {
    Ok(match route::lookup_on_link(sockets, netns, link, ip) {
        Ok(Some(route)) if route.local => Some(AddressState::Usable),
        _ if is_duplicate(sockets, netns, link, ip)? => Some(AddressState::Duplicate),
        // A routing rule like `prohibit` makes the lookup fail, and hides a local route that exists already.
        Err(_) => Some(AddressState::Pending),
        Ok(_) => None,
    })
}

/// Whether duplicate address detection has found another machine with the address.
fn is_duplicate(sockets: &mut Sockets, netns: Netns, link: u32, ip: Ipv6Addr) -> Result<bool, KernelError> {
    let what = || format!("look up the address {ip} {netns}");
    let request = |batch: &mut Batch| {
        batch.message(RTM_GETADDR, 0, &header(family(ip.into()), 0, link));
        batch.ip(IFA_LOCAL, ip.into());
    };
    let parse_flags = |message: &Message<'_>| message.parts(RTM_NEWADDR, HEADER).map(|(header, _)| header[2]);
    let flags = sockets.get(netns, &what, &[Errno::EADDRNOTAVAIL], request, parse_flags)?;
    Ok(flags.is_some_and(|flags| u32::from(flags) & IFA_F_DADFAILED != 0))
}
