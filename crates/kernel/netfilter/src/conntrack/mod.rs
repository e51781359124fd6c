//! Deletes tracked connections after the published ports have changed.
//!
//! The kernel applies the NAT decision for a connection's first packet to all later packets. A UDP or SCTP client may
//! keep its source port for a long time, and its packets then keep going to the old destination. Deleting the conntrack
//! entry makes the kernel decide again. TCP connections end by themselves, so their entries are deleted only for
//! ingress ports.

pub(crate) mod background;
pub(crate) mod resets;
mod socket;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use itertools::Itertools;
use model::{Family, KernelError, Protocol, is_ingress_address};

use crate::conntrack::socket::Flow;
pub use crate::conntrack::socket::{Connection, Conntrack, TrackedConnection};
use crate::nftables::ingress::targets::{IngressPorts, PortTargets};
use crate::redirection::{HostPort, Redirection};

/// Returns whether an address belongs to the host. Broadcast and multicast addresses do not.
pub type IsOwnAddress = fn(IpAddr) -> Result<bool, KernelError>;

/// The protocols whose clients may keep one source port, and so one conntrack entry, for a long time.
const UDP_AND_SCTP: [Protocol; 2] = [Protocol::Sctp, Protocol::Udp];

/// Deletes the UDP and SCTP conntrack entries that still send a newly published port's packets to an old destination.
///
/// `redirections` are the port mappings that have just been added.
///
/// Other containers may publish the same host ports, and their connections must be kept. For that purpose,
/// `valid_redirections` lists the current mappings of these ports for all containers.
pub(crate) fn delete_misdirected(
    redirections: &[Redirection],
    valid_redirections: &[Redirection],
    is_own_address: IsOwnAddress,
) -> Result<(), KernelError> {
    let walk = || {
        let valid_redirections = by_port(valid_redirections);
        let mut is_host_address = with_cache(is_own_address);

        delete_flows_if(redirections, &mut |redirection, flow| {
            let same_port = valid_redirections.get(&redirection.host_port()).map_or(&[][..], Vec::as_slice);
            // Keep a connection that another publisher of this port has answered. An unanswered one may lead to the
            // container's internal network, if that network has published the port first.
            let is_answered = flow.has_reply && same_port.iter().any(|other| other.target == flow.reply_source);
            // A connection to a container on another host of an overlay leads to an ingress address.
            if redirection.target == flow.reply_source || is_answered || is_ingress_address(flow.reply_source.ip()) {
                return Ok(false);
            }
            if let Some(host) = redirection.host {
                return Ok(host == flow.destination);
            }
            // The port is published at all of the host's addresses, so delete the connection if it was sent to any of
            // them. A connection to another machine only happens to use the same port number, and is kept.
            is_host_address(flow.destination)
        })
    };
    background::run(redirections, walk)
}

/// Deletes the UDP and SCTP connections that were redirected by the `deleted` port mappings.
pub(crate) fn delete_redirected(deleted: &[Redirection]) -> Result<(), KernelError> {
    delete_flows_if(deleted, &mut |redirection, flow| {
        // A client that has addressed the container directly was not redirected, and keeps its connection.
        Ok(redirection.target == flow.reply_source && flow.destination != flow.reply_source.ip())
    })
}

/// Deletes the conntrack entries that still send clients to a wrong destination after ingress ports have changed.
///
/// `changed` lists the changed ports. `earlier` and `wanted` list each port's containers before and after the change.
///
/// If an entry leads to one of these containers, the container's state decides whether the entry is deleted:
///
/// - The container has stopped serving the port: the entry is deleted, even for TCP. The client's next packet then
///   reaches another container, whose TCP reset makes the client reconnect.
/// - The container's host is unreachable: the entry is deleted, unless it is an established TCP or SCTP connection.
/// - The container is on standby (it gets no new connections): only a UDP entry is deleted. A UDP client that keeps its
///   source port would otherwise stay with that container forever.
pub(crate) fn delete_without_target(
    changed: &BTreeSet<(Protocol, u16)>,
    earlier: &IngressPorts,
    wanted: &IngressPorts,
    is_own_address: IsOwnAddress,
) -> Result<(), KernelError> {
    let no_targets = PortTargets::default();

    // The kernel scans the whole conntrack table for each request, so send only one request per family and protocol.
    let mut requests: BTreeMap<(Family, Protocol), BTreeSet<u16>> = BTreeMap::new();
    for &(protocol, port) in changed {
        let earlier = earlier.get(&(protocol, port)).unwrap_or(&no_targets);
        let wanted = wanted.get(&(protocol, port)).unwrap_or(&no_targets);
        let went_away = earlier.reachable().filter(|target| !wanted.is_reachable(target));
        let removed_while_unreachable = earlier.unreachable.iter().filter(|target| !wanted.contains(target));
        let families_with_losses: Vec<Family> =
            went_away.chain(removed_while_unreachable).map(|target| Family::of(target.ip())).collect();
        for family in Family::BOTH {
            // TCP entries need a scan only if one of the port's containers was removed or has become unreachable.
            if UDP_AND_SCTP.contains(&protocol) || families_with_losses.contains(&family) {
                requests.entry((family, protocol)).or_default().insert(port);
            }
        }
    }

    let mut is_host_address = with_cache(is_own_address);
    for ((family, protocol), ports) in requests {
        let mut conntrack = Conntrack::open()?;
        let mut selected = Vec::new();
        for flow in conntrack.flows(family, protocol, &ports)? {
            let earlier = earlier.get(&(protocol, flow.destination_port)).unwrap_or(&no_targets);
            let wanted = wanted.get(&(protocol, flow.destination_port)).unwrap_or(&no_targets);
            let target = flow.reply_source;
            let is_redirected = flow.destination != target.ip();
            let is_misdirected = if wanted.is_reachable(&target) {
                protocol == Protocol::Udp && wanted.standby.contains(&target) && is_redirected
            } else if wanted.unreachable.contains(&target) {
                // Keep established TCP and SCTP connections, in case the unreachable host comes back.
                protocol == Protocol::Udp || !flow.has_reply
            } else if earlier.contains(&target) {
                is_redirected
            } else if !UDP_AND_SCTP.contains(&protocol) {
                false
            } else if !is_redirected {
                // The connection has no DNAT. If it is addressed to this host, it began while no container served the
                // port. Delete it, so that the client's next packet is redirected to a container.
                is_host_address(target.ip())?
            } else {
                // The connection is redirected, but to none of the port's old or new containers. Delete it if its DNAT
                // target is an ingress address. Such a connection is left over from a previous `overlay-agent` process.
                is_ingress_address(target.ip())
            };
            if is_misdirected {
                selected.push(flow);
            }
        }
        conntrack.delete(&selected)?;
    }
    Ok(())
}

/// Returns a function that asks the kernel only once per address whether the address belongs to the host.
fn with_cache(is_own_address: IsOwnAddress) -> impl FnMut(IpAddr) -> Result<bool, KernelError> {
    let mut cache = BTreeMap::new();
    move |address| match cache.entry(address) {
        Entry::Occupied(entry) => Ok(*entry.get()),
        Entry::Vacant(entry) => Ok(*entry.insert(is_own_address(address)?)),
    }
}

/// Groups the UDP and SCTP redirections by host port.
fn by_port(redirections: &[Redirection]) -> HashMap<HostPort, Vec<&Redirection>> {
    let long_lived = redirections.iter().filter(|redirection| UDP_AND_SCTP.contains(&redirection.protocol));
    long_lived.into_group_map_by(|redirection| redirection.host_port())
}

/// Calls `must_delete` for each UDP or SCTP connection to a host port of `redirections`. Deletes the connections for
/// which the result is true.
fn delete_flows_if(
    redirections: &[Redirection],
    must_delete: &mut dyn FnMut(&Redirection, &Flow) -> Result<bool, KernelError>,
) -> Result<(), KernelError> {
    let by_port = by_port(redirections);
    if by_port.is_empty() {
        return Ok(());
    }

    let mut conntrack = Conntrack::open()?;
    for (family, protocol) in Family::BOTH.into_iter().cartesian_product(UDP_AND_SCTP) {
        let host_ports = by_port.keys().filter(|port| (port.family, port.protocol) == (family, protocol));
        let ports: BTreeSet<u16> = host_ports.map(|port| port.port).collect();
        if ports.is_empty() {
            continue;
        }

        let mut selected = Vec::new();
        for flow in conntrack.flows(family, protocol, &ports)? {
            for redirection in
                by_port.get(&HostPort { family, protocol, port: flow.destination_port }).into_iter().flatten()
            {
                if must_delete(redirection, &flow)? {
                    selected.push(flow);
                    break;
                }
            }
        }
        conntrack.delete(&selected)?;
    }
    Ok(())
}
