//! Probes whether this host's own firewall passes gossip, VXLAN and WireGuard, to and from each of the other hosts.

pub(crate) mod closed;
pub(crate) mod needs;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use agent_protocol::VXLAN_PORT;
use agent_protocol::status::Status;
use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::is_rootless_podman;
use ipnet::IpNet;
use model::{Family, LinkKind};
use packet_trace::tracer::print_table;
use packet_trace::{Cause, CauseKind, HostProbes, Namespace, Observation, Protocol};

pub use self::closed::ClosedPort;
use self::closed::{Direction, Refusal};
use self::needs::{Overlay, PortNeed, Traffic, Urgency};
use super::outside_addresses::{find_lan_address, find_outside_addresses};
use super::sender::Sender;

/// How many of the addresses in a firewall's rules are tried as other hosts.
const MAX_TRIED_ADDRESSES: usize = 64;

/// The results of the probes.
#[derive(Debug, Clone, Default)]
pub struct ClusterPorts {
    /// The closed ports, the urgent ones first.
    pub closed: Vec<ClosedPort>,
    /// What could not be examined, with the reason.
    pub not_examined: BTreeSet<String>,
    /// Whether any probe has had a result.
    pub has_results: bool,
}

/// Probes the ports of the agent with this `status`, and of the overlays among `networks`. `seeds` are hosts that the
/// agent may not have reached yet.
pub(crate) fn probe(
    sender: &mut Sender<'_>,
    status: Option<&Status>,
    seeds: &[IpAddr],
    networks: &[NetworkConfig],
) -> ClusterPorts {
    let mut results = ClusterPorts::default();
    if is_rootless_podman() || status.is_none() && networks.iter().all(|network| network.overlay().is_none()) {
        return results;
    }
    let probed = sender.host().and_then(|host| {
        let needs = needs::list(status, seeds, &read_overlays(host, networks)?);
        if !needs.is_empty() {
            results = PortProber { host, sender: sender.start()? }.probe_all(&needs);
        }
        Ok(())
    });
    if let Err(error) = probed {
        results.not_examined.insert(format!("this host's ports for other hosts: {error}"));
    }
    results
}

fn read_overlays(host: &Namespace, networks: &[NetworkConfig]) -> Result<Vec<Overlay>, Error> {
    let mut overlays = Vec::new();
    for conf in networks.iter().filter_map(NetworkConfig::overlay) {
        // The plugin's STATUS reports invalid keys.
        let (Ok(settings), Ok(mut peers)) = (conf.settings(), conf.peers()) else { continue };
        let port = settings.port.unwrap_or(VXLAN_PORT);
        let mut local = None;
        for link in host.links.values() {
            if let LinkKind::Vxlan(device) = &link.kind
                && (device.vni, device.port) == (settings.vni, port)
            {
                local = Some(device.local);
                if !conf.uses_agent() {
                    peers.extend(host.tunnel_peers(link)?);
                }
            }
        }
        let other_hosts = peers.into_iter().filter(|peer| host.link_with(*peer).is_none());
        let peers = if conf.uses_agent() { None } else { Some(other_hosts.collect()) };
        overlays.push(Overlay { vni: settings.vni, port, is_encrypted: settings.encrypted, local, peers });
    }
    Ok(overlays)
}

struct PortProber<'a, 'host> {
    host: &'host Namespace,
    sender: &'a mut HostProbes<'host>,
}

impl PortProber<'_, '_> {
    fn probe_all(&mut self, needs: &[PortNeed]) -> ClusterPorts {
        let mut results = ClusterPorts::default();
        let mut refusals = Vec::new();
        for &need in needs {
            match self.probe_need(need) {
                Ok(more) => {
                    results.has_results = true;
                    refusals.extend(more);
                }
                Err(error) => {
                    results.not_examined.insert(format!("this host's UDP port {}: {}", need.port, error.msg));
                }
            }
        }
        ClusterPorts { closed: closed::group(refusals), ..results }
    }

    fn probe_need(&mut self, mut need: PortNeed) -> Result<Vec<Refusal>, Error> {
        need.local = need.local.filter(|local| self.host.link_with(*local).is_some());
        need.local = need.local.or_else(|| self.host.source_towards(need.peer?));
        let local = need.local.ok_or_else(|| Error::internal("there is no route to another host"))?;
        let server = SocketAddr::new(local, need.port);
        let Some(peer) = need.peer else {
            let cause = self.probe_unknown_peer(server)?;
            return Ok(Vec::from_iter(cause.map(|cause| Refusal { need, direction: Direction::Inbound, cause })));
        };
        if peer.is_ipv6() != local.is_ipv6() {
            return Err(Error::internal(format!("{local} and {peer} differ in their address family")));
        }

        let mut refusals = Vec::new();
        let peer = SocketAddr::new(peer, need.port);
        if let Some(cause) = find_refusal(self.sender.probe_from_host(local, peer)?)? {
            refusals.push(Refusal { need, direction: Direction::Outbound, cause });
        }
        if let Some(cause) = self.probe_inbound(peer.ip(), server)? {
            // Gossip and WireGuard use the same port on both hosts, so a stateful firewall may pass their packets as
            // replies.
            if need.traffic != Traffic::Vxlan
                && find_refusal(self.sender.probe_inbound_from(Protocol::Udp, peer, server)?)?.is_none()
            {
                need.urgency = Urgency::Later;
            }
            refusals.push(Refusal { need, direction: Direction::Inbound, cause });
        }
        Ok(refusals)
    }

    fn probe_inbound(&mut self, peer: IpAddr, server: SocketAddr) -> Result<Option<Cause>, Error> {
        find_refusal(self.sender.probe_inbound(Protocol::Udp, peer, server)?)
    }

    /// Probes a port from a made-up host. If that is refused, tries the addresses that the firewall mentions, because
    /// it may admit just the hosts that are yet to join. The result is then unknown.
    fn probe_unknown_peer(&mut self, server: SocketAddr) -> Result<Option<Cause>, Error> {
        let host = self.host;
        let made_up = find_lan_address(host, server.ip())
            .or_else(|| find_outside_addresses(host, Family::of(server.ip())).pop())
            .ok_or_else(|| Error::internal("no other host is known"))?;
        let Some(cause) = self.probe_inbound(made_up, server)? else { return Ok(None) };

        let rules = cause.rule.as_ref().and_then(|rule| print_table(rule.refusal.table)).unwrap_or_default();
        let may_be_host = |address: &IpAddr| {
            !address.is_multicast() && *address != server.ip() && host.source_towards(*address) == Some(server.ip())
        };
        for address in find_addresses(&rules).filter(may_be_host).take(MAX_TRIED_ADDRESSES) {
            if matches!(self.probe_inbound(address, server), Ok(None)) {
                let reason = format!("no other host is known, and it is open only to some, like {address}");
                return Err(Error::internal(reason));
            }
        }
        Ok(Some(cause))
    }
}

/// Returns the cause if a firewall has dropped the probe, and an error if the probe was lost for another reason.
fn find_refusal(observation: Observation) -> Result<Option<Cause>, Error> {
    let Observation::Lost(cause) = observation else { return Ok(None) };
    let is_own_rule = cause.rule.as_ref().is_some_and(|rule| rule.refusal.program() == Some("cnm"));
    if matches!(cause.kind, CauseKind::Firewall | CauseKind::Untraced) && !is_own_rule {
        return Ok(Some(cause));
    }
    Err(Error::internal(cause.text))
}

/// Returns the addresses in a listing of firewall rules, and one address of each subnet.
fn find_addresses(rules: &str) -> impl Iterator<Item = IpAddr> {
    let words = rules.split([' ', '\t', '\n', ',', '-']);
    words.filter_map(|word| word.parse().ok().or_else(|| word.parse::<IpNet>().ok()?.hosts().next_back()))
}
