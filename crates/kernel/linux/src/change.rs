//! Encodes changes of links, addresses, routes and rules as netlink messages, and sends many with one system call. A
//! change that fails does not stop the others.

use model::{Change, KernelError, LinkName, Netns};
use netlink::{Batch, Refusal, refused};
use nix::errno::Errno;
use nix::libc::{
    IFF_ALLMULTI, IFF_PROMISC, IFF_UP, IFLA_ADDRESS, IFLA_GROUP, IFLA_IFALIAS, IFLA_MASTER, IFLA_MTU, IFLA_TXQLEN,
};
use system::trace::Trace;

use crate::link::{self, bridge_port};
use crate::neighbour::Origin;
use crate::rule::Operation::{Add, Delete};
use crate::sockets::Sockets;
use crate::{address, neighbour, route, rule, tc};

/// The maximum number of changes that are sent at once. The kernel replies to each change, and a socket's receive
/// buffer holds only about 200 replies. The kernel drops any further replies.
const MAX_AT_ONCE: usize = 100;

/// Applies changes in a network namespace. Returns one result for each change, in order.
pub(crate) fn apply(sockets: &mut Sockets, netns: Netns, changes: &[Change]) -> Vec<Result<(), KernelError>> {
    changes.chunks(MAX_AT_ONCE).flat_map(|chunk| apply_at_once(sockets, netns, chunk)).collect()
}

/// Sends changes with one system call, and returns one result for each change.
///
/// A list that only deletes links (`DeleteLink`) is an exception: its changes are sent one by one, in a way that avoids
/// waiting until the kernel has freed each link.
fn apply_at_once(sockets: &mut Sockets, netns: Netns, changes: &[Change]) -> Vec<Result<(), KernelError>> {
    let prepare = |change: &Change| {
        if let (Netns::Sandbox, Change::AddAddress(_, address)) = (netns, change) {
            netfilter::wait_for_walk(address.net.addr())?;
        }
        link_index(sockets, netns, change)
    };
    let indexes: Vec<_> = changes.iter().map(prepare).collect();
    if indexes.iter().all(Result::is_err) {
        return indexes.into_iter().map(|index| index.map(drop)).collect();
    }
    // Forget the cached indexes of host links, because they may refer to the links that are deleted.
    if changes.iter().any(deletes_links) {
        sockets.host_links.clear();
    }

    let socket = match sockets.socket(netns) {
        Ok(socket) => socket,
        Err(error) => return vec![Err(error); changes.len()],
    };

    let trace = Trace::start();
    let replies = if changes.iter().all(|change| matches!(change, Change::DeleteLink(_))) {
        indexes.iter().flatten().map(|index| link::delete_link(socket, *index)).collect()
    } else {
        let mut batch = socket.batch();
        for (change, index) in changes.iter().zip(&indexes) {
            if let Ok(index) = index {
                encode(&mut batch, change, *index);
            }
        }
        socket.exchange(&batch, |_| {})
    };
    let replies = match replies {
        Ok(replies) => replies,
        Err(error) => return vec![Err(KernelError::io(format!("send changes {netns}"), &error)); changes.len()],
    };
    trace.print(changes.iter().map(|change| format!("{change} {netns}")));

    // Changes whose link is missing were not sent, and have no reply.
    let mut replies = replies.into_iter();
    let results = changes.iter().zip(indexes).map(|(change, index)| {
        index?;
        replies.next().unwrap_or(Ok(())).map_err(|refusal| error_of(change, netns, refusal))
    });
    results.collect()
}

/// Returns the error for a change that the kernel has refused.
fn error_of(change: &Change, netns: Netns, mut refusal: Refusal) -> KernelError {
    // The kernel returns EINVAL if the other namespace was deleted. The link was deleted with the namespace, so report
    // ENODEV (no such link).
    if matches!(change, Change::DeleteInOtherNetns(..)) && refusal.errno == Errno::EINVAL as i32 {
        refusal.errno = Errno::ENODEV as i32;
    }
    refused(format!("{change} {netns}"), refusal)
}

/// Returns the index of the link that a change is about; 0 for changes that do not name a link.
fn link_index(sockets: &mut Sockets, netns: Netns, change: &Change) -> Result<u32, KernelError> {
    match link_of(change) {
        None => Ok(0),
        Some(LinkName::Index(index)) => Ok(*index),
        Some(name) => match link::get(sockets, netns, name)? {
            Some(link) => Ok(link.index),
            None => Err(KernelError::new(format!("{change} {netns}"), Errno::ENODEV as i32, "")),
        },
    }
}

fn link_of(change: &Change) -> Option<&LinkName> {
    match change {
        Change::Up(link, _)
        | Change::Promisc(link, _)
        | Change::NfCallIptables(link)
        | Change::AllMulticast(link, _)
        | Change::QueueLength(link, _)
        | Change::Mac(link, _)
        | Change::Mtu(link, _)
        | Change::Alias(link, _)
        | Change::ArpNotify(link, _)
        | Change::Rename(link, _)
        | Change::Group(link, _)
        | Change::Master(link, _)
        | Change::Port(link, _)
        | Change::DisablePort(link)
        | Change::FlushMdb(link, _)
        | Change::AddVlan(link, _)
        | Change::DeleteVlan(link, _)
        | Change::AddAddress(link, _)
        | Change::DeleteAddress(link, _)
        | Change::SetFdb(link, _)
        | Change::DeleteFdb(link, _)
        | Change::SetNeighbour(link, _)
        | Change::DeleteNeighbour(link, _)
        | Change::Qdisc(link, _)
        | Change::DeleteLink(link) => Some(link),
        Change::AddRoute(_)
        | Change::AddRouteWithLockedMtu(_)
        | Change::DeleteRoute(_)
        | Change::AddRule(_)
        | Change::DeleteRule(_)
        | Change::AddSourceRule(_)
        | Change::DeleteSourceRule(_)
        | Change::AddPolicyRule(_)
        | Change::DeletePolicyRule(_)
        | Change::DeleteGroup(_)
        | Change::DeleteInOtherNetns(..) => None,
    }
}

const fn deletes_links(change: &Change) -> bool {
    matches!(change, Change::DeleteLink(_) | Change::DeleteGroup(_) | Change::DeleteInOtherNetns(..))
}

/// Adds the message for a change to `batch`.
fn encode(batch: &mut Batch, change: &Change, index: u32) {
    match change {
        Change::Up(_, on) => link::set_flag(batch, index, IFF_UP, *on),
        Change::NfCallIptables(_) => link::set_nf_call_iptables(batch, index),
        Change::Promisc(_, on) => link::set_flag(batch, index, IFF_PROMISC, *on),
        Change::AllMulticast(_, on) => link::set_flag(batch, index, IFF_ALLMULTI, *on),
        Change::QueueLength(_, packets) => link::set(batch, index, IFLA_TXQLEN, &packets.to_ne_bytes()),
        Change::Mac(_, mac) => link::set(batch, index, IFLA_ADDRESS, &mac.0),
        Change::Mtu(_, mtu) => link::set(batch, index, IFLA_MTU, &mtu.to_ne_bytes()),
        // Send the alias without a terminating NUL byte, because the kernel would count the NUL as part of the alias.
        Change::Alias(_, alias) => link::set(batch, index, IFLA_IFALIAS, alias.as_bytes()),
        Change::Rename(_, name) => link::rename(batch, index, name),
        Change::Group(_, group) => link::set(batch, index, IFLA_GROUP, &group.to_ne_bytes()),
        Change::Master(_, master) => link::set(batch, index, IFLA_MASTER, &master.to_ne_bytes()),
        Change::ArpNotify(_, on) => link::set_arp_notify(batch, index, *on),
        Change::Port(_, flags) => bridge_port::set_flags(batch, index, *flags),
        Change::DisablePort(_) => bridge_port::disable(batch, index),
        Change::FlushMdb(_, bridge) => bridge_port::flush_mdb(batch, *bridge, index),
        Change::AddVlan(_, range) => bridge_port::add_vlans(batch, index, *range),
        Change::DeleteVlan(_, range) => bridge_port::delete_vlans(batch, index, *range),
        Change::AddAddress(_, address) => address::add(batch, index, address),
        Change::DeleteAddress(_, address) => address::delete(batch, index, address),
        Change::AddRoute(route) => route::add(batch, route, 0),
        Change::AddRouteWithLockedMtu(route) => route::add(batch, route, route::LOCKED_MTU),
        Change::DeleteRoute(route) => route::delete(batch, route),
        // `Origin::Local` omits the flag `extern_learn`, which marks the entries of daemons like `overlay-agent`.
        Change::SetFdb(_, entry) => neighbour::set(batch, index, entry.into(), Origin::Local),
        Change::DeleteFdb(_, entry) => neighbour::delete(batch, index, entry.into()),
        Change::SetNeighbour(_, neighbour) => neighbour::set(batch, index, neighbour.into(), Origin::Local),
        Change::DeleteNeighbour(_, neighbour) => neighbour::delete(batch, index, neighbour.into()),
        Change::Qdisc(_, change) => tc::encode(batch, index, change),
        Change::AddRule(rule) => rule::write(batch, Add, rule),
        Change::DeleteRule(rule) => rule::write(batch, Delete, rule),
        Change::AddSourceRule(rule) => rule::write_for_source(batch, Add, rule),
        Change::DeleteSourceRule(rule) => rule::write_for_source(batch, Delete, rule),
        Change::AddPolicyRule(rule) => rule::write_policy(batch, Add, rule),
        Change::DeletePolicyRule(rule) => rule::write_policy(batch, Delete, rule),
        Change::DeleteLink(_) => _ = link::delete(batch, index),
        Change::DeleteGroup(group) => link::delete_group(batch, *group),
        Change::DeleteInOtherNetns(netns_id, index) => link::delete_in_other_netns(batch, *netns_id, *index),
    }
}

#[cfg(test)]
mod tests;
