//! Decides, from what all hosts advertise, which containers get the connections to each ingress port of this host.
//!
//! A port's *targets* are the containers, on any host, to which this host load-balances the port's connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use itertools::Itertools;
use model::{Family, Protocol, Readiness, ingress_subnet, network_group};
use netfilter::{HeldPort, IngressHost, IngressPorts, PortTargets};
use system::message::and_more;

use super::addresses::ContainerAddress;
use super::probes::Gateway;
use crate::networks::{EndpointDetails, IngressPort, LocalNetwork, RemoteEndpoint, RemoteNetwork, Vni, overlap};
use crate::problem::{Problem, network_problem};

/// The maximum number of ports that get health checks, per container and address family. The limit bounds the cost of
/// large port ranges: a thousand checks take 33 ms of CPU time.
const MAX_PROBED_PORTS: usize = 16;

/// A network of this host whose ports are published on every host.
pub(super) struct IngressNetwork<'a> {
    pub(super) vni: Vni,
    /// The name of the network's bridge.
    pub(super) device: String,
    /// The interface index of the network's bridge.
    pub(super) link: u32,
    pub(super) local: &'a LocalNetwork,
    pub(super) remote: &'a RemoteNetwork,
    /// The last known endpoints of the hosts that have recently become unreachable.
    pub(super) unreachable: RemoteNetwork,
}

impl IngressNetwork<'_> {
    fn name(&self) -> &str {
        &self.local.definition.name
    }

    /// Returns the addresses of the containers on other hosts that publish ingress ports.
    pub(super) fn remote_targets(&self) -> impl Iterator<Item = ContainerAddress> {
        let endpoints = self.remote.endpoints.values().chain(self.unreachable.endpoints.values());
        endpoints.flat_map(|remote| &remote.endpoint.ports).map(|port| (self.vni, port.target.ip()))
    }

    /// Returns the target containers of each ingress port.
    fn ports(&self, addresses: &BTreeMap<ContainerAddress, IpAddr>) -> BTreeMap<(Protocol, u16), PortTargets> {
        let mut ports: BTreeMap<_, BTreeMap<SocketAddr, Rank>> = BTreeMap::new();
        let mut add_target = |port: &IngressPort, address: IpAddr, rank| {
            // Skip protocols that only a newer agent knows.
            if let Some(protocol) = Protocol::of_number(port.protocol) {
                let target = SocketAddr::new(address, port.target.port());
                ports.entry((protocol, port.port)).or_default().entry(target).or_insert(rank);
            }
        };

        for endpoint in self.local.endpoints.values() {
            endpoint.ports.iter().for_each(|port| add_target(port, port.target.ip(), Rank::of(endpoint, port)));
        }
        for RemoteEndpoint { endpoint, .. } in self.remote.endpoints.values() {
            for port in &endpoint.ports {
                let Some(address) = addresses.get(&(self.vni, port.target.ip())) else { continue };
                add_target(port, *address, Rank::of(endpoint, port));
            }
        }
        for port in self.unreachable.endpoints.values().flat_map(|remote| &remote.endpoint.ports) {
            let Some(address) = addresses.get(&(self.vni, port.target.ip())) else { continue };
            add_target(port, *address, Rank::Unreachable);
        }
        ports.into_iter().map(|(port, containers)| (port, select_targets(&self.device, &containers))).collect()
    }

    /// Returns the overlay's other hosts, each with its range of ingress addresses and the MAC address of its gateway
    /// interface. With these, this host sends a local container's replies back to the host that forwarded the
    /// connection.
    fn hosts(&self) -> impl Iterator<Item = IngressHost> {
        // The firewall identifies an overlay by the link group (`IFLA_GROUP`) of its veths.
        let group = network_group(self.name());
        let gateways = [self.remote, &self.unreachable].into_iter().flat_map(|network| {
            let gateways = network.endpoints.iter().filter(|(_, remote)| remote.endpoint.is_gateway());
            gateways.filter_map(|(mac, gateway)| Some((*mac, *network.ingress.get(&gateway.vtep)?)))
        });
        gateways.flat_map(move |(mac, subnet)| {
            Family::BOTH.map(|family| IngressHost { group, addresses: ingress_subnet(family, subnet), mac })
        })
    }

    /// Returns the local containers' TCP ports that need health checks: the ports that several containers serve. With
    /// only one container, a failed check could not redirect connections anywhere.
    fn ports_to_probe(&self) -> BTreeSet<SocketAddr> {
        let is_tcp = |port: &&IngressPort| port.protocol == Protocol::Tcp.number();
        let remote = self.remote.endpoints.values().map(|remote| &remote.endpoint);
        // Count the containers that serve each port. The key is the port number, and whether the target is IPv6.
        let ports = self.local.endpoints.values().chain(remote).flat_map(|endpoint| &endpoint.ports);
        let containers = ports.filter(is_tcp).counts_by(|port| (port.port, port.target.is_ipv6()));

        let mut shared = BTreeSet::new();
        for endpoint in self.local.endpoints.values() {
            for is_v6 in [false, true] {
                let ports = endpoint.ports.iter().filter(is_tcp).filter(|port| port.target.is_ipv6() == is_v6);
                let ports = ports.filter(|port| containers[&(port.port, is_v6)] > 1);
                shared.extend(ports.take(MAX_PROBED_PORTS).map(|port| port.target));
            }
        }
        shared
    }
}

/// How well a container can take a new connection to a port, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Listening(Readiness),
    /// The container refuses connections.
    Closed,
    /// The container's host does not answer.
    Unreachable,
}

impl Rank {
    fn of(endpoint: &EndpointDetails, port: &IngressPort) -> Self {
        if port.closed { Self::Closed } else { Self::Listening(endpoint.readiness()) }
    }
}

/// Selects the containers with the best [`Rank`] as the targets of a port. If no container listens on the port,
/// the `Closed` ones are the targets, so that clients get "connection refused" at once.
fn select_targets(device: &str, containers: &BTreeMap<SocketAddr, Rank>) -> PortTargets {
    let mut port = PortTargets { device: device.to_owned(), ..PortTargets::default() };
    for family in Family::BOTH {
        let containers = containers.iter().filter(|(target, _)| Family::of(target.ip()) == family);
        let Some(best) = containers.clone().map(|(_, rank)| *rank).min() else { continue };
        let reachable = containers.clone().filter(|(_, rank)| **rank != Rank::Unreachable);
        // With `retries`, the firewall drops the first TCP reset with which a container refuses a connection. The
        // client then repeats its SYN, which is load-balanced again and can reach another container. That helps only if
        // at least one container listens, and more than one is reachable.
        port.retries |= best < Rank::Closed && reachable.count() > 1;

        // Containers in `standby` and `unreachable` keep their open connections, but get no new connections.
        for (target, rank) in containers {
            match *rank {
                Rank::Unreachable => port.unreachable.insert(*target),
                rank if rank == best => port.targets.insert(*target),
                _ => port.standby.insert(*target),
            };
        }
    }
    port
}

/// Returns the ports that get health checks, grouped by the gateway address from which the checks are sent.
pub(super) fn probe_targets(networks: &[IngressNetwork<'_>]) -> BTreeMap<Gateway, BTreeSet<SocketAddr>> {
    let mut targets: BTreeMap<Gateway, BTreeSet<SocketAddr>> = BTreeMap::new();
    for network in networks {
        for target in network.ports_to_probe() {
            if let Some(address) = network.local.gateways().find(|gateway| gateway.is_ipv6() == target.is_ipv6()) {
                let gateway = Gateway { link: network.link, device: network.device.clone(), address };
                targets.entry(gateway).or_default().insert(target);
            }
        }
    }
    targets
}

/// Returns the other hosts' ranges of ingress addresses and their MAC addresses, for all `networks`.
///
/// After a network partition, two hosts can briefly have overlapping ranges in one overlay. Only the first of these
/// hosts is returned.
pub(super) fn hosts(networks: &[IngressNetwork<'_>]) -> Vec<IngressHost> {
    let mut hosts: Vec<IngressHost> = Vec::new();
    for host in networks.iter().flat_map(IngressNetwork::hosts) {
        if !hosts.iter().any(|kept| kept.group == host.group && overlap(kept.addresses, host.addresses)) {
            hosts.push(host);
        }
    }
    hosts
}

/// Returns this host's ingress ports with their target containers. Also returns the problems to report for ports that a
/// network cannot publish because they are taken.
///
/// `held` lists all host ports that local containers publish, with or without ingress.
///
/// Conflicts over a port are decided as follows:
///
/// - If a local container publishes the port without ingress, that container keeps the port.
/// - A network that has targets for the port comes first. Of two such networks, the one whose local containers publish
///   the port gets it. If that does not decide, the network with the lower VNI gets it.
pub(super) fn ports(
    networks: &[IngressNetwork<'_>],
    addresses: &BTreeMap<ContainerAddress, IpAddr>,
    held: &[HeldPort],
) -> (IngressPorts, Vec<Problem>) {
    let mut candidates: Vec<_> = networks
        .iter()
        .flat_map(|network| network.ports(addresses).into_iter().map(move |(port, targets)| (network, port, targets)))
        .collect();
    let by_port = held.iter().into_group_map_by(|mapping| (mapping.protocol, mapping.port));
    let local_mappings = |port| by_port.get(&port).into_iter().flatten();
    candidates.sort_by_cached_key(|(network, port, targets)| {
        let is_local = local_mappings(*port).any(|mapping| mapping.ingress && mapping.device == network.device);
        (targets.targets.is_empty(), !is_local, network.vni)
    });

    let mut ports = IngressPorts::new();
    // The port numbers that each conflict affects.
    let mut conflicts: BTreeMap<Conflict<'_>, Vec<u16>> = BTreeMap::new();
    let mut network_by_port: BTreeMap<(Protocol, u16), &str> = BTreeMap::new();
    for (network, port, targets) in candidates {
        let (protocol, number) = port;
        let taken_by = match network_by_port.get(&port) {
            Some(name) => format!("the network {name}, too"),
            None if local_mappings(port).next().is_some() && local_mappings(port).all(|mapping| !mapping.ingress) => {
                "a container of this host".to_owned()
            }
            None => {
                network_by_port.insert(port, network.name());
                ports.insert(port, targets);
                continue;
            }
        };

        // Report a taken port only if this network has containers to which it would forward the port.
        if !targets.targets.is_empty() {
            let conflict = Conflict { vni: network.vni, name: network.name(), protocol, taken_by };
            conflicts.entry(conflict).or_default().push(number);
        }
    }

    let problems = conflicts.into_iter().map(|(Conflict { vni, name, protocol, taken_by }, numbers)| {
        let more = and_more(numbers.len() - 1);
        let verb = if numbers.len() > 1 { "belong" } else { "belongs" };
        let what = format!("port {}/{protocol}{more} of this host {verb} to {taken_by}", numbers[0]);
        let advice = format!(
            "the port is taken, so this host cannot forward it to the containers of {name}; publish another port"
        );
        Problem { host: None, ..network_problem(vni, name, "", &what, advice) }
    });
    (ports, problems.collect())
}

/// A network that cannot publish some ports on this host, because another network or a container has them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Conflict<'a> {
    vni: Vni,
    name: &'a str,
    protocol: Protocol,
    /// The part of the error message that says who already uses the ports, such as "a container of this host".
    taken_by: String,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use model::Mac;

    use super::*;
    use crate::networks::LinkSettings;

    const HTTP: (Protocol, u16) = (Protocol::Tcp, 8080);

    fn port(target: &str) -> IngressPort {
        IngressPort { protocol: 6, port: 8080, target: target.parse().unwrap(), closed: false }
    }

    fn local(name: &str, targets: &[&str]) -> LocalNetwork {
        let endpoint = |(number, target): (usize, &&str)| {
            let ports = BTreeSet::from([port(target)]);
            (
                Mac([2, 0, 0, 0, 0, number as u8]),
                EndpointDetails { ports, names: vec!["id".into()], ..EndpointDetails::default() },
            )
        };
        let definition =
            LinkSettings { name: name.into(), port: 4789, mtu: 1450, subnets: BTreeSet::new(), encrypted: false };
        let endpoints = targets.iter().enumerate().map(endpoint).collect();
        LocalNetwork { definition, is_internal: false, vtep: "192.0.2.1".parse().unwrap(), endpoints }
    }

    fn remote(targets: &[&str]) -> RemoteNetwork {
        let vtep = "192.0.2.2".parse().unwrap();
        let endpoint = |names: Vec<String>, ports| RemoteEndpoint {
            vtep,
            endpoint: EndpointDetails { names, ports, ..EndpointDetails::default() },
        };
        let containers = targets.iter().enumerate().map(|(number, target)| {
            (Mac([2, 0, 0, 0, 1, number as u8]), endpoint(vec!["id".into()], BTreeSet::from([port(target)])))
        });
        let gateway = (Mac([2, 0, 0, 0, 2, 2]), endpoint(vec![], BTreeSet::new()));
        RemoteNetwork {
            vteps: BTreeSet::from([vtep]),
            endpoints: containers.chain([gateway]).collect(),
            ingress: BTreeMap::from([(vtep, "240.32.0.0/12".parse().unwrap())]),
        }
    }

    fn network<'a>(vni: Vni, local: &'a LocalNetwork, remote: &'a RemoteNetwork) -> IngressNetwork<'a> {
        IngressNetwork {
            vni,
            device: format!("ov{vni}"),
            link: vni,
            local,
            remote,
            unreachable: RemoteNetwork::default(),
        }
    }

    fn held(device: &str, ingress: bool) -> HeldPort {
        HeldPort {
            protocol: HTTP.0,
            port: HTTP.1,
            target: "10.1.0.9:80".parse().unwrap(),
            device: device.into(),
            ingress,
        }
    }

    #[test]
    fn connections_go_to_the_containers_of_all_hosts() {
        let (local, remote) = (local("web", &["10.1.0.2:80"]), remote(&["10.1.2.2:80", "10.1.2.3:80"]));
        let networks = [network(7, &local, &remote)];
        let targets: Vec<ContainerAddress> = networks[0].remote_targets().collect();
        assert_eq!(targets.len(), 2);
        // There is no address left for the other one.
        let addresses = BTreeMap::from([(targets[0], "240.16.0.1".parse().unwrap())]);
        let (ports, problems) = ports(&networks, &addresses, &[held("ov7", true)]);
        let targets: Vec<String> = ports[&HTTP].targets.iter().map(ToString::to_string).collect();
        assert_eq!((&*ports[&HTTP].device, targets), ("ov7", vec!["10.1.0.2:80".into(), "240.16.0.1:80".into()]));
        assert_eq!(problems, []);

        let hosts = hosts(&networks);
        let addresses: Vec<String> = hosts.iter().map(|host| host.addresses.to_string()).collect();
        assert_eq!(addresses, ["240.32.0.0/12", "fd4f:d378:53ed::f020:0/108"]);
        assert!(hosts.iter().all(|host| host.mac == Mac([2, 0, 0, 0, 2, 2])));
    }

    #[test]
    fn new_connections_go_to_the_most_ready_containers_of_each_family() {
        use Rank::{Closed, Unreachable};
        let [ready, drained, paused] = [Readiness::Ready, Readiness::Drained, Readiness::Paused].map(Rank::Listening);
        // The containers, then how many are targets, standby and unreachable, and whether refusals are retried.
        for (v4, v6, expected) in [
            (&[ready][..], &[ready][..], (2, 0, 0, false)),
            (&[ready, ready, drained, Closed, Unreachable], &[], (2, 2, 1, true)),
            (&[drained, Closed], &[], (1, 1, 0, true)),
            (&[ready, paused], &[], (1, 1, 0, true)),
            (&[paused, drained], &[], (1, 1, 0, true)),
            (&[paused, Closed], &[], (1, 1, 0, true)),
            (&[Closed, Closed], &[], (2, 0, 0, false)),
            (&[ready, Unreachable], &[], (1, 0, 1, false)),
            (&[Unreachable], &[], (0, 0, 1, false)),
            (&[ready, Closed], &[Closed, Closed], (3, 1, 0, true)),
        ] {
            let v4 = v4.iter().zip(1..).map(|(rank, number)| (([10, 1, 0, number], 80).into(), *rank));
            let v6 = v6.iter().zip(1..).map(|(rank, number)| (([number; 16], 80).into(), *rank));
            let containers: BTreeMap<SocketAddr, Rank> = v4.chain(v6).collect();
            let port = select_targets("ov7", &containers);
            let counts = (port.targets.len(), port.standby.len(), port.unreachable.len(), port.retries);
            assert_eq!(counts, expected, "{containers:?}");
        }
    }

    #[test]
    fn only_ports_with_several_containers_are_probed() {
        let local = local("web", &["10.1.0.2:80"]);
        assert_eq!(network(7, &local, &remote(&[])).ports_to_probe(), BTreeSet::new());
        assert_eq!(network(7, &local, &remote(&["[fd00::2]:80"])).ports_to_probe(), BTreeSet::new());
        assert_eq!(
            network(7, &local, &remote(&["10.1.2.2:81"])).ports_to_probe(),
            ["10.1.0.2:80".parse().unwrap()].into()
        );
    }

    #[test]
    fn a_port_has_one_network_and_containers_of_this_host_keep_theirs() {
        let (one, two, remote) = (local("one", &["10.1.0.2:80"]), local("two", &["10.2.0.2:80"]), remote(&[]));
        let networks = [network(1, &one, &remote), network(2, &two, &remote)];
        let device = |held: &[HeldPort]| {
            let (ports, problems) = ports(&networks, &BTreeMap::new(), held);
            (ports.get(&HTTP).map(|port| port.device.clone()), problems.len())
        };
        assert_eq!(device(&[]), (Some("ov1".into()), 1));
        assert_eq!(device(&[held("ov2", true)]), (Some("ov2".into()), 1));
        assert_eq!(device(&[held("cni0", false)]), (None, 2));
        // A container in both networks has published the port in both: `ov1` keeps it.
        assert_eq!(device(&[held("cni0", false), held("ov1", true)]), (Some("ov1".into()), 1));
    }
}
