//! Creates, checks and deletes a bridge's static entries for an endpoint. Each endpoint has an FDB entry for its MAC
//! address, and neighbour (ARP and NDP) entries for its IP addresses. An overlay's control plane reads these entries to
//! learn this host's containers.
//!
//! The kernel deletes the FDB entry together with the bridge port, but DEL has to delete the neighbour entries. It
//! finds the endpoint's IP addresses in the port's alias (`ip link set … alias`), where ADD has written them.

use std::collections::HashSet;
use std::net::IpAddr;

use cni_protocol::{AddResult, Error};
use model::errno::{ENODEV, ENOENT};
use model::{BridgeEntries, Change, FdbEntry, Kernel, Link, LinkName, Mac, Neighbour, Netns, OwnerTag};

use crate::errors::{apply_all, missing};
use crate::session::Session;

pub(crate) fn create(session: &mut Session<'_>, entries: &BridgeEntries) -> Result<(), Error> {
    let BridgeEntries { bridge, port, link, addresses } = entries;
    let bridge = session.index(Netns::Host, bridge)?;
    let port = session.index(Netns::Host, port)?;
    let mac = mac_of(session, link)?;
    // Add the FDB entry before the neighbour entries. When the overlay's control plane sees a new neighbour entry, it
    // needs the FDB entry to find the bridge port for that MAC address.
    session.queue(Netns::Host, Change::SetFdb(LinkName::Index(port), FdbEntry { mac, vtep: None }));
    for ip in addresses {
        session.queue(Netns::Host, Change::SetNeighbour(LinkName::Index(bridge), Neighbour { ip: *ip, mac }));
    }
    Ok(())
}

pub(crate) fn check(session: &mut Session<'_>, entries: &BridgeEntries) -> Result<(), Error> {
    let BridgeEntries { bridge, port, link, addresses } = entries;
    let mac = mac_of(session, link)?;
    let index = session.index(Netns::Host, port)?;
    if !session.kernel.fdb(Netns::Host, index)?.contains(&FdbEntry { mac, vtep: None }) {
        return Err(missing(format!("forwarding entry for {mac} on bridge port {port}")).with_details(format!(
            "the bridge {bridge} has no static entry for the container's MAC address; `bridge fdb` lists such \
             entries with the flag `master`"
        )));
    }
    let index = session.index(Netns::Host, bridge)?;
    let neighbours = session.kernel.neighbours(Netns::Host, index)?;
    match addresses.iter().find(|ip| !neighbours.contains(&Neighbour { ip: **ip, mac })) {
        Some(ip) => Err(missing(format!(
            "neighbour {ip} (MAC address {mac}) in the neighbour table of the host's bridge {bridge}"
        ))),
        None => Ok(()),
    }
}

fn mac_of(session: &mut Session<'_>, link: &str) -> Result<Mac, Error> {
    let mac = session.link(Netns::Sandbox, link)?.and_then(|link| link.mac);
    mac.ok_or_else(|| Error::missing_interface(link))
}

/// Deletes an endpoint's neighbour entries from the bridge.
///
/// Takes the endpoint's IP addresses from the alias of its host-side `link`, or else from prevResult. If neither is
/// available, deletes all entries that belong to no remaining endpoint.
pub(crate) fn delete(
    kernel: &mut dyn Kernel,
    bridge: &str,
    link: Option<&Link>,
    previous: Option<&AddResult>,
) -> Result<(), Error> {
    let of_alias = link.and_then(|link| addresses_of(&link.alias));
    let of_result = || previous.map(|result| result.ips.iter().map(|ip| ip.address.addr()).collect());
    let Some(addresses) = of_alias.or_else(of_result) else { return delete_stale(kernel, bridge) };
    delete_neighbours(kernel, bridge, addresses)
}

/// Deletes the bridge's neighbour entries whose IP address belongs to no endpoint on the bridge. Such entries remain if
/// a container's namespace was deleted before DEL.
pub(crate) fn delete_stale(kernel: &mut dyn Kernel, bridge: &str) -> Result<(), Error> {
    let Some(bridge_link) = kernel.link_named(Netns::Host, bridge)? else { return Ok(()) };
    // List the neighbours before the ports, so that the entries of a concurrent ADD never look stale. ADD writes the
    // container's addresses into the port's alias first, and adds the neighbour entries afterwards. So if `neighbours`
    // has a new entry, `ports` already has the alias with that entry's address.
    let neighbours = kernel.neighbours(Netns::Host, bridge_link.index)?;
    let ports = kernel.links(Netns::Host, bridge_link.index)?;
    let mut used = HashSet::new();
    for port in ports.iter().filter(|port| OwnerTag::read(&port.alias).is_some()) {
        // Delete nothing if a port's alias does not list its addresses: any entry could belong to that port.
        let Some(addresses) = addresses_of(&port.alias) else { return Ok(()) };
        used.extend(addresses);
    }
    let stale = neighbours.iter().map(|neighbour| neighbour.ip).filter(|ip| !used.contains(ip)).collect();
    delete_neighbours(kernel, bridge, stale)
}

/// Returns the addresses in the alias of an endpoint's link. `None` if the alias is not cnm's, or if it has the
/// placeholder `[?]` because the addresses did not fit.
fn addresses_of(alias: &str) -> Option<Vec<IpAddr>> {
    let is_complete = OwnerTag::read(alias).is_some() && !alias.contains("[?]");
    is_complete.then(|| OwnerTag::addresses(alias).iter().map(ipnet::IpNet::addr).collect())
}

fn delete_neighbours(kernel: &mut dyn Kernel, bridge: &str, addresses: Vec<IpAddr>) -> Result<(), Error> {
    // The kernel finds the entry to delete by the IP address alone.
    let delete =
        |ip| Change::DeleteNeighbour(LinkName::Name(bridge.to_owned()), Neighbour { ip, mac: Mac::PLACEHOLDER });
    let changes: Vec<Change> = addresses.into_iter().map(delete).collect();
    apply_all(kernel, Netns::Host, &changes, &[ENOENT, ENODEV])
}
