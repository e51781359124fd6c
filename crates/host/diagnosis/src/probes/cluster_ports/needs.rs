//! Lists the UDP ports that this host needs for its cluster and its overlays, and with which hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use agent_protocol::status::{Host, Status};
use agent_protocol::{VXLAN_PORT, Vni};

/// What a port carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub(crate) enum Traffic {
    #[display("gossip")]
    Gossip,
    WireGuard,
    #[display("VXLAN")]
    Vxlan,
}

/// Whether containers depend on a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    Now,
    /// The hosts share no overlay yet, or their real packets pass at present.
    Later,
}

/// A port that must be open between this host and one other host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PortNeed {
    pub(crate) traffic: Traffic,
    pub(crate) port: u16,
    /// The other host's address. `None` if no other host is known.
    pub(crate) peer: Option<IpAddr>,
    /// This host's address. `None` if the route to the peer decides.
    pub(crate) local: Option<IpAddr>,
    pub(crate) urgency: Urgency,
}

/// An overlay of this host.
#[derive(Debug, Clone)]
pub(super) struct Overlay {
    pub(super) vni: Vni,
    pub(super) port: u16,
    pub(super) is_encrypted: bool,
    /// The address of the overlay's VXLAN device. `None` if the device does not exist.
    pub(super) local: Option<IpAddr>,
    /// The other hosts. `None` if overlay-agent finds them.
    pub(super) peers: Option<BTreeSet<IpAddr>>,
}

/// Lists the needs in order, each once. `seeds` are hosts that the agent may not have reached yet.
pub(super) fn list(status: Option<&Status>, seeds: &[IpAddr], overlays: &[Overlay]) -> Vec<PortNeed> {
    let mut needs = status.map(|status| list_for_agent(status, seeds, overlays)).unwrap_or_default();
    for &Overlay { port, local, ref peers, .. } in overlays {
        let Some(peers) = peers else { continue };
        let need = PortNeed { traffic: Traffic::Vxlan, port, peer: None, local, urgency: Urgency::Later };
        let urgency = if local.is_some() { Urgency::Now } else { Urgency::Later };
        needs.extend(peers.iter().map(|peer| PortNeed { peer: Some(*peer), urgency, ..need }));
        if peers.is_empty() && local.is_some() {
            needs.push(need);
        }
    }
    needs.sort_by_key(|need| (need.traffic, need.port, need.peer, need.urgency));
    needs.dedup_by_key(|need| (need.port, need.peer));
    needs
}

fn list_for_agent(status: &Status, seeds: &[IpAddr], overlays: &[Overlay]) -> Vec<PortNeed> {
    let Some(agent) = status.address else { return Vec::new() };
    let overlays = Vec::from_iter(overlays.iter().filter(|overlay| overlay.peers.is_none()));

    let mut peers = Vec::from_iter(status.hosts.iter().map(|host| (Some(host.address.ip()), Some(host))));
    if peers.is_empty() {
        // The agent's problem for an unreachable seed has the seed's address as its `host`.
        let reported = status.problems.iter().filter_map(|problem| problem.host.as_ref()?.parse().ok());
        let seeds = seeds.iter().copied().chain(reported).filter(|seed| *seed != agent.ip());
        peers.extend(seeds.map(|seed| (Some(seed), None)));
    }
    if peers.is_empty() {
        peers.push((None, None));
    }

    let mut needs = Vec::new();
    for (peer, host) in peers {
        // A host behind NAT is known by the IPv6 address of its WireGuard device.
        let has_same_family = peer.is_none_or(|peer| peer.is_ipv6() == agent.is_ipv6());
        let local = has_same_family.then_some(agent.ip());
        let gossip = PortNeed { traffic: Traffic::Gossip, port: agent.port(), peer, local, urgency: Urgency::Later };
        let lacks_contact = peer.is_some() && !host.is_some_and(Host::has_contact);
        needs.push(if lacks_contact { PortNeed { urgency: Urgency::Now, ..gossip } } else { gossip });

        if overlays.is_empty() {
            needs.push(PortNeed { traffic: Traffic::Vxlan, port: VXLAN_PORT, ..gossip });
        }
        for overlay in &overlays {
            needs.extend(list_for_overlay(overlay, host, gossip));
        }
    }
    needs
}

/// Lists the ports that an overlay needs with another `host`. `gossip` supplies the two hosts' addresses.
fn list_for_overlay(overlay: &Overlay, host: Option<&Host>, gossip: PortNeed) -> Vec<PortNeed> {
    let tunnel_address = host.and_then(|host| host.tunnel_addresses.get(&overlay.vni)).copied();
    let mut tested = host.into_iter().flat_map(|host| &host.ports);
    let passes =
        tested.any(|port| port.open && Some(port.address) == tunnel_address.map(|ip| (ip, overlay.port).into()));
    let is_shared = tunnel_address.is_some() && overlay.local.is_some();
    let urgency = if is_shared && !passes { Urgency::Now } else { Urgency::Later };

    let mut needs = Vec::new();
    let vxlan = PortNeed { traffic: Traffic::Vxlan, port: overlay.port, urgency, ..gossip };
    if overlay.is_encrypted && gossip.local.is_some() {
        needs.push(PortNeed { traffic: Traffic::WireGuard, port: gossip.port.saturating_add(1), urgency, ..gossip });
    }
    if tunnel_address.is_some() && !passes {
        needs.push(PortNeed { peer: tunnel_address, local: overlay.local, ..vxlan });
    } else if tunnel_address.is_none() && !overlay.is_encrypted {
        needs.push(vxlan);
    }
    needs
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn overlay() -> Overlay {
        Overlay { vni: 94, port: 4790, is_encrypted: false, local: Some([192, 0, 2, 1].into()), peers: None }
    }

    fn host(tunnel_address: &str) -> Value {
        json!({"name": "two", "address": "192.0.2.2:4794", "alive": true, "silenceSeconds": 0,
            "tunnelAddresses": {"94": tunnel_address}})
    }

    fn describe(needs: &[PortNeed]) -> Vec<String> {
        let peer = |need: &PortNeed| need.peer.map_or("any".into(), |peer| peer.to_string());
        needs.iter().map(|need| format!("{} {} {:?}", need.port, peer(need), need.urgency)).collect()
    }

    fn needs_with(hosts: &[Value], seeds: &[IpAddr], overlays: &[Overlay]) -> Vec<String> {
        let status = serde_json::from_value(json!({"address": "192.0.2.1:4794", "hosts": hosts})).unwrap();
        describe(&list(Some(&status), seeds, overlays))
    }

    #[test]
    fn the_first_host_will_need_gossip_and_vxlan() {
        assert_eq!(needs_with(&[], &[[192, 0, 2, 1].into()], &[]), ["4794 any Later", "4789 any Later"]);
    }

    #[test]
    fn a_joining_host_needs_gossip_with_its_seeds() {
        assert_eq!(needs_with(&[], &[[192, 0, 2, 9].into()], &[]), ["4794 192.0.2.9 Now", "4789 192.0.2.9 Later"]);
    }

    #[test]
    fn overlays_need_their_own_port_once() {
        let overlays = [Overlay { vni: 95, ..overlay() }, overlay()];
        assert_eq!(needs_with(&[host("192.0.2.2")], &[], &overlays), ["4794 192.0.2.2 Later", "4790 192.0.2.2 Now"]);
    }

    #[test]
    fn a_port_that_real_packets_have_passed_is_not_probed() {
        let mut host = host("192.0.2.2");
        host["ports"] = json!([{"address": "192.0.2.2:4790", "open": true}]);
        assert_eq!(needs_with(&[host], &[], &[overlay()]), ["4794 192.0.2.2 Later"]);
    }

    #[test]
    fn an_encrypted_overlay_needs_vxlan_only_inside_wireguard() {
        let needs = needs_with(&[host("fd63:6e6d::2")], &[], &[Overlay { is_encrypted: true, ..overlay() }]);
        assert_eq!(needs, ["4794 192.0.2.2 Later", "4795 192.0.2.2 Now", "4790 fd63:6e6d::2 Now"]);
    }

    #[test]
    fn an_overlay_with_peers_needs_no_gossip() {
        let running = Overlay { peers: Some([[192, 0, 2, 3].into()].into()), ..overlay() };
        let idle = Overlay { local: None, port: 4791, ..running.clone() };
        assert_eq!(describe(&list(None, &[], &[running, idle])), ["4790 192.0.2.3 Now", "4791 192.0.2.3 Later"]);
    }
}
