//! For `cnm status`, asks the kernel how it routes the packets of containers, like `ip route get`. No packet is sent.
//!
//! Checking that cnm's routes exist is not enough: another program's routes or policy rules can take precedence.
//!
//! Each container address whose gateway is this host ([`RoutedAddress`]) is checked in three directions: from the host
//! to the container, from the container to the Internet, and back from the Internet.

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::container::describe;
use linux::outside_address;
use linux::routing_table::{ChosenRoute, Packet, RoutingDrop, RoutingTable, Source};
use model::{Family, LinkKind, OwnerTag};
use packet_trace::{Namespace, WrongSetting};
use system::message::and_more;

use super::findings::Findings;
use crate::probes::routed::{RoutedAddress, routed_addresses};

const SYSCTL_ADVICE: &str = "change the sysctl, both now and in the file or program that sets it";
const ROUTE_ADVICE: &str =
    "the host's own packets are not affected; change that route or rule, or add an exception for the network";

/// Reports the containers of a network whose packets the host misroutes or drops, as a single problem.
pub(super) fn examine(
    findings: &mut Findings,
    routing: &mut Result<HostRouting, Error>,
    network: &str,
    containers: &[&SavedResult],
) {
    const SUBJECT: &str = "the host's routes to and from containers";
    if containers.is_empty() {
        return;
    }
    let examined = routing.as_mut().map_err(|error| error.clone()).and_then(|HostRouting { host, table }| {
        let mut routing = NetworkRouting { host, table, lacks_internet_route: false, network };
        let mut misrouted = Vec::new();
        for saved in containers {
            misrouted.extend(routing.examine(saved)?.map(|error| (saved, error)));
        }
        if routing.lacks_internet_route {
            let reason = "the host itself has no route to the Internet for IPv4, IPv6 or both";
            findings.not_examined.push(format!("network {network}: forwarding to other networks, because {reason}"));
        }
        Ok(misrouted)
    });

    if let Ok(misrouted) = &examined
        && let Some((saved, Error { msg, details, .. })) = misrouted.first()
    {
        let msg = format!("{}{} may be cut off: {msg}", describe(saved), and_more(misrouted.len() - 1));
        findings.add_error(network, Error::config(msg).with_details(details));
    }
    findings.record_check(SUBJECT, examined.map(drop));
}

/// The host's links and addresses, and a socket for route lookups.
pub(super) struct HostRouting {
    host: Namespace,
    table: RoutingTable,
}

impl HostRouting {
    pub(super) fn open() -> Result<Self, Error> {
        Ok(Self { host: Namespace::host()?, table: RoutingTable::open()? })
    }
}

/// The route lookups for the containers of one network.
struct NetworkRouting<'a> {
    host: &'a Namespace,
    table: &'a mut RoutingTable,
    network: &'a str,
    /// Whether forwarding could not be checked for some container, because the host has no route to the Internet.
    lacks_internet_route: bool,
}

impl NetworkRouting<'_> {
    /// Returns the first routing fault that affects a container, or `None` if its packets are routed correctly.
    ///
    /// The fault's message is printed after "CONTAINER may be cut off:".
    fn examine(&mut self, saved: &SavedResult) -> Result<Option<Error>, Error> {
        for routed in routed_addresses(self.host, saved) {
            // Check the route from the host itself to the container. Skip this if the link with the gateway address has
            // a master, which means that it is in a VRF: the host's own packets do not use a VRF's routing table.
            if routed.gateway_link.master == 0 {
                // Look up the route twice: without a source address, and with the gateway address as the source. Only
                // the second lookup reveals a policy rule that matches packets from the containers' subnet.
                for from in [None, Some(Source::local(routed.gateway))] {
                    let packet = Packet { to: routed.address.addr(), from, mark: 0 };
                    if let Some(error) = self.examine_inbound(&routed, packet)? {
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

    /// Returns a fault unless the host routes `packet`, which is addressed to a container, to the link with the
    /// container's gateway address.
    fn examine_inbound(&mut self, routed: &RoutedAddress<'_>, packet: Packet<'_>) -> Result<Option<Error>, Error> {
        let subnet = routed.address.trunc();
        let gateway_link = routed.gateway_link;
        let msg = match self.table.route(packet)? {
            Some(route) if route.links.contains(&gateway_link.index) => return Ok(None),
            Some(route) => format!(
                "{} sends packets for the container to the wrong interface; they should go to {}",
                self.describe(packet, &route)?,
                gateway_link.name
            ),
            None => {
                let drop = self.table.explain_drop(packet)?;
                let msg = format!("{drop} drops the packets to the container");
                if is_sysctl(&drop) {
                    return Ok(Some(Error::config(msg).with_details(SYSCTL_ADVICE)));
                }
                msg
            }
        };
        if self.network == pod_routes::NETWORK
            && let Ok(advice) = pod_routes::advise_exception(subnet)
        {
            return Ok(Some(Error::config(msg).with_details(advice)));
        }
        Ok(Some(Error::config(msg).with_details(WrongSetting::DivertedSubnet(subnet).remedy(self.host))))
    }

    /// Checks that the host forwards a container's packets to the Internet, and forwards the replies back to the
    /// container. Returns the first fault.
    fn examine_forwarding(&mut self, routed: &RoutedAddress<'_>) -> Result<Option<Error>, Error> {
        let address = routed.address.addr();
        let gateway_link = routed.gateway_link;
        // Represent the Internet by an address that normally matches only the default route.
        let internet_address = outside_address(Family::of(address));
        let source = Source::on_link(address, gateway_link.index, &gateway_link.name);
        let packet = Packet { to: internet_address, from: Some(source), mark: 0 };
        let Some(route) = self.table.route(packet)? else {
            // The host has no route for the container's packet. This counts as a fault only if the host has a route to
            // the Internet for its own packets.
            //
            // If the container's gateway is in a VRF (its link then has a master), report no fault. The host's own
            // packets use another routing table, so their route proves nothing.
            if gateway_link.master != 0 {
                return Ok(None);
            }
            if self.table.route(Packet { from: None, ..packet })?.is_none() {
                self.lacks_internet_route = true;
                return Ok(None);
            }
            let drop = self.table.explain_drop(packet)?;
            let msg = format!("{drop} drops the container's outgoing packets");
            let advice = if is_sysctl(&drop) { SYSCTL_ADVICE } else { ROUTE_ADVICE };
            return Ok(Some(Error::config(msg).with_details(advice)));
        };

        let Some(uplink) = self.host.links.get(&route.links[0]) else { return Ok(None) };
        let is_bridge =
            |index| self.host.links.get(&index).is_some_and(|link| matches!(link.kind, LinkKind::Bridge { .. }));
        // Detect a route that sends Internet traffic into a container's veth. Some network managers add a default route
        // to every new link. A veth counts as a container's if it is a bridge port, or if cnm has set its alias.
        if uplink.kind == LinkKind::Veth && (is_bridge(uplink.master) || OwnerTag::read(&uplink.alias).is_some()) {
            let msg = format!("{} sends outbound packets into a container's veth", self.describe(packet, &route)?);
            return Ok(Some(Error::config(msg).with_details(
                "delete the route, and configure the host's network manager to ignore veth* interfaces (ConnMan: \
                 NetworkInterfaceBlacklist, dhcpcd: denyinterfaces)",
            )));
        }
        // If the next hop is on the container's own link, replies reach the container without being routed by the host.
        if uplink.index == gateway_link.index {
            return Ok(None);
        }
        let source = Source::on_link(internet_address, uplink.index, &uplink.name);
        self.examine_inbound(routed, Packet { to: address, from: Some(source), mark: 0 })
    }

    /// Describes a packet's route for a message, together with the policy rule that selects the route's table.
    fn describe(&mut self, packet: Packet<'_>, route: &ChosenRoute) -> Result<String, Error> {
        Ok(self.table.describe(packet, route, self.host.link_name(route.links[0]))?)
    }
}

const fn is_sysctl(drop: &RoutingDrop) -> bool {
    matches!(drop, RoutingDrop::ReversePath { .. } | RoutingDrop::Forwarding { .. })
}
