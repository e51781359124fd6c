//! Asks the kernel how it routes the packets of containers, like `ip route get`. Checking that cnm's routes exist is
//! not enough: another program's routes or policy rules can take precedence.

use std::collections::HashMap;
use std::net::IpAddr;

use cni::{AddResult, Error, Version};
use ipnet::IpNet;
use libcni::cache::Attachment;
use libcni::container::describe;
use libcni::endpoint::recorded_veths;
use libcni::plugin_chain::parse_result;
use linux::routing_table::{ChosenRoute, Packet, RoutingTable};
use linux::{Linux, outside_address};
use model::interface::is_default_route;
use model::{Family, Kernel, Link, LinkKind, Netns, OwnerTag};
use system::message::and_more;

use super::findings::{Findings, network_problem};

/// Reports the containers of a network whose packets the host misroutes or drops, as a single problem.
pub(super) fn examine(findings: &mut Findings, network: &str, containers: &[&Attachment]) {
    const SUBJECT: &str = "the host's routes to and from containers";
    if containers.is_empty() {
        return;
    }
    let examined = HostRouting::read().and_then(|mut host| {
        let mut misrouted = Vec::new();
        for attachment in containers {
            misrouted.extend(host.examine(attachment)?.map(|error| (attachment, error)));
        }
        if host.lacks_internet_route {
            let reason = "the host has no IPv4 route or no IPv6 route to the Internet";
            findings.not_examined.push(format!("network {network}: forwarding to other networks: {reason}"));
        }
        Ok(misrouted)
    });

    if let Ok(misrouted) = &examined
        && let Some((attachment, Error { msg, details, .. })) = misrouted.first()
    {
        let msg = format!("{}{} may be cut off: {msg}", describe(attachment), and_more(misrouted.len() - 1));
        findings.add(network_problem(network, Error::config(msg).with_details(details)));
    }
    findings.note(SUBJECT, examined.map(drop));
}

/// An address of a container whose gateway is the host.
struct RoutedAddress {
    address: IpNet,
    gateway: IpAddr,
    /// The link of the host that has the gateway's address.
    device: Link,
    has_default_route: bool,
}

/// The host's links and addresses, and a socket for route lookups.
struct HostRouting {
    table: RoutingTable,
    links: HashMap<u32, Link>,
    /// The host's addresses, each with the index of its link.
    addresses: Vec<(u32, IpNet)>,
    /// Whether forwarding could not be checked for some container, because the host has no route to the Internet.
    lacks_internet_route: bool,
}

impl HostRouting {
    fn read() -> Result<Self, Error> {
        let mut kernel = Linux::open(None)?;
        let links = kernel.select_links(&|_| true)?.into_iter().map(|link| (link.index, link)).collect();
        let addresses = kernel.all_addresses(Netns::Host)?;
        Ok(Self { links, addresses, table: RoutingTable::open()?, lacks_internet_route: false })
    }

    /// Returns the first routing fault that affects a container, or `None` if its packets are routed correctly.
    fn examine(&mut self, attachment: &Attachment) -> Result<Option<Error>, Error> {
        let Some(Ok(result)) = attachment.result.as_ref().map(|result| parse_result(result, Version::V1_0_0)) else {
            return Ok(None);
        };
        for routed in self.routed_addresses(attachment, &result) {
            // Skip the host's own packets if the device is in a VRF: they do not use the VRF's routing table.
            if routed.device.master == 0 {
                // Look up the route from the gateway address: a policy rule `from SUBNET` matches the gateway's
                // packets, too.
                for from in [None, Some((routed.gateway, 0, "lo"))] {
                    if let Some(error) =
                        self.examine_inbound(&routed, Packet { to: routed.address.addr(), from, mark: 0 })?
                    {
                        return Ok(Some(error));
                    }
                }
            }
            if routed.has_default_route
                && let Some(error) = self.examine_forwarding(&routed)?
            {
                return Ok(Some(error));
            }
        }
        Ok(None)
    }

    /// Whether `link` is a container's host-side `veth`, the bridge of that veth, or the peer of another port of that
    /// bridge. The gateway of a VLAN is such a peer.
    fn is_on_same_segment(&self, link: &Link, veth: &Link) -> bool {
        if link.index == veth.index || link.index == veth.master {
            return true;
        }
        veth.master != 0
            && link.parent_netns.is_none()
            && self.links.get(&link.parent).is_some_and(|peer| peer.master == veth.master)
    }

    /// Returns the addresses of a container whose gateway is this host.
    fn routed_addresses(&self, attachment: &Attachment, result: &AddResult) -> Vec<RoutedAddress> {
        let is_recorded = |link: &&Link| recorded_veths(attachment).any(|name| name == link.name);
        let Some(veth) = self.links.values().find(is_recorded) else { return Vec::new() };
        let routed = result.ips.iter().filter_map(|ip| {
            let holders = self.addresses.iter().filter(|(_, address)| Some(address.addr()) == ip.gateway);
            let device = holders
                .filter_map(|(index, _)| self.links.get(index))
                .find(|link| self.is_on_same_segment(link, veth))?
                .clone();
            let family = Family::of(ip.address.addr());
            let has_default_route = result.routes.iter().any(|route| is_default_route(route, family));
            Some(RoutedAddress { address: ip.address, gateway: ip.gateway?, device, has_default_route })
        });
        routed.collect()
    }

    /// Returns a fault if the host does not route a packet for the container through the gateway's device.
    fn examine_inbound(&mut self, routed: &RoutedAddress, packet: Packet<'_>) -> Result<Option<Error>, Error> {
        let subnet = routed.address.trunc();
        let device = &routed.device;
        let msg = match self.table.route(packet)? {
            Some(route) if route.links.contains(&device.index) => return Ok(None),
            Some(route) => format!("{} takes its packets away from {}", self.describe(packet, &route)?, device.name),
            None => format!("{} drops the packets to it", self.table.describe_refusal(packet)?),
        };
        if msg.starts_with("the sysctl") {
            return Ok(Some(Error::config(msg).with_details("change the sysctl, also in the program that has set it")));
        }
        let ip = if subnet.addr().is_ipv6() { "ip -6" } else { "ip" };
        Ok(Some(Error::config(msg).with_details(format!(
            "change that route or rule, or exempt the network in the program that has set it; to override a rule \
             until the next boot, run: {ip} rule add to {subnet} lookup main priority 1"
        ))))
    }

    /// Returns a fault if the host does not forward a container's packet to the Internet, or the reply to the
    /// container.
    fn examine_forwarding(&mut self, routed: &RoutedAddress) -> Result<Option<Error>, Error> {
        let address = routed.address.addr();
        let device = &routed.device;
        let outside = outside_address(Family::of(address));
        let packet = Packet { to: outside, from: Some((address, device.index, &device.name)), mark: 0 };
        let Some(route) = self.table.route(packet)? else {
            // A missing route is no fault in a VRF, or if the host itself has no route to the Internet.
            if device.master != 0 {
                return Ok(None);
            }
            if self.table.route(Packet { from: None, ..packet })?.is_none() {
                self.lacks_internet_route = true;
                return Ok(None);
            }
            let msg = format!("{} drops its packets to other networks", self.table.describe_refusal(packet)?);
            return Ok(Some(Error::config(msg).with_details(
                "the host's own packets are not affected; change that route or rule, or exempt the network from it",
            )));
        };

        let Some(uplink) = self.links.get(&route.links[0]).cloned() else { return Ok(None) };
        let is_bridge = |index| self.links.get(&index).is_some_and(|link| matches!(link.kind, LinkKind::Bridge { .. }));
        if uplink.kind == LinkKind::Veth && (is_bridge(uplink.master) || OwnerTag::read(&uplink.alias).is_some()) {
            let msg = format!("{} sends its packets to a container", self.describe(packet, &route)?);
            return Ok(Some(Error::config(msg).with_details(
                "delete the route, and let the network manager ignore the links veth* (ConnMan: \
                 NetworkInterfaceBlacklist, dhcpcd: denyinterfaces)",
            )));
        }
        // If the next hop is on the container's own link, replies reach the container without being routed by the host.
        if uplink.index == device.index {
            return Ok(None);
        }
        self.examine_inbound(routed, Packet { to: address, from: Some((outside, uplink.index, &uplink.name)), mark: 0 })
    }

    fn describe(&mut self, packet: Packet<'_>, route: &ChosenRoute) -> Result<String, Error> {
        let link = self.links.get(&route.links[0]).map_or("?", |link| &link.name);
        Ok(self.table.describe(packet, route, link)?)
    }
}
