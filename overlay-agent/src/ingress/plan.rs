//! Which containers get the connections to a port of this host, from what all hosts advertise.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use agent_protocol::Problem;
use model::{Family, Protocol, ingress_subnet, network_group};
use netfilter::{HeldPort, IngressHost, IngressPorts, PortTargets};

use super::addresses::Target;
use crate::networks::{LocalNetwork, RemoteNetwork, Vni, overlap};
use crate::problem::network_problem;

/// A network of this host whose ports are published on every host.
pub(super) struct IngressNetwork<'a> {
    pub(super) vni: Vni,
    /// Name and index of the bridge.
    pub(super) device: String,
    pub(super) link: u32,
    pub(super) local: &'a LocalNetwork,
    pub(super) remote: &'a RemoteNetwork,
}

impl IngressNetwork<'_> {
    fn name(&self) -> &str {
        &self.local.definition.name
    }

    /// The addresses of the containers on other hosts that have ports.
    pub(super) fn remote_targets(&self) -> impl Iterator<Item = Target> {
        let ports = self.remote.endpoints.values().flat_map(|remote| &remote.endpoint.ports);
        ports.map(|port| (self.vni, port.target.ip()))
    }

    /// The containers of each port. `addresses` are the ingress addresses of those on other hosts.
    fn ports(&self, addresses: &BTreeMap<Target, IpAddr>) -> BTreeMap<(Protocol, u16), BTreeSet<SocketAddr>> {
        let local = self.local.endpoints.values().flat_map(|endpoint| &endpoint.ports).map(|port| (port, port.target));
        let remote = self.remote.endpoints.values().flat_map(|remote| &remote.endpoint.ports).filter_map(|port| {
            let address = addresses.get(&(self.vni, port.target.ip()))?;
            Some((port, SocketAddr::new(*address, port.target.port())))
        });

        let mut ports: BTreeMap<_, BTreeSet<SocketAddr>> = BTreeMap::new();
        for (port, target) in local.chain(remote) {
            // A newer version may know other protocols.
            if let Some(protocol) = Protocol::of_number(port.protocol) {
                ports.entry((protocol, port.port)).or_default().insert(target);
            }
        }
        ports
    }

    /// The other hosts, with the ingress addresses of each.
    fn hosts(&self) -> impl Iterator<Item = IngressHost> {
        let group = network_group(self.name());
        let gateways = self.remote.endpoints.iter().filter(|(_, remote)| remote.endpoint.is_gateway());
        gateways.flat_map(move |(mac, gateway)| {
            let subnet = self.remote.ingress.get(&gateway.vtep);
            subnet.into_iter().flat_map(move |subnet| {
                Family::BOTH.map(|family| IngressHost { group, addresses: ingress_subnet(family, *subnet), mac: *mac })
            })
        })
    }
}

/// The hosts of all networks. If two hosts have the same addresses for a moment after a partition, the first one is
/// kept.
pub(super) fn hosts(networks: &[IngressNetwork<'_>]) -> Vec<IngressHost> {
    let mut hosts: Vec<IngressHost> = Vec::new();
    for host in networks.iter().flat_map(IngressNetwork::hosts) {
        if !hosts.iter().any(|kept| kept.group == host.group && overlap(kept.addresses, host.addresses)) {
            hosts.push(host);
        }
    }
    hosts
}

/// The ports of this host, and what an administrator should correct.
///
/// A container of this host that has published a port on this host only keeps it. If two networks have a port, the one
/// with containers on this host gets the connections, otherwise that with the lower VNI.
pub(super) fn ports(
    networks: &[IngressNetwork<'_>],
    addresses: &BTreeMap<Target, IpAddr>,
    held: &[HeldPort],
) -> (IngressPorts, Vec<Problem>) {
    let mut candidates: Vec<_> = networks
        .iter()
        .flat_map(|network| network.ports(addresses).into_iter().map(move |(port, targets)| (network, port, targets)))
        .collect();
    candidates.sort_by_key(|(network, port, _)| {
        let is_local = holders(held, *port).any(|holder| holder.ingress && holder.device == network.device);
        (!is_local, network.vni)
    });

    let (mut ports, mut problems) = (IngressPorts::new(), Vec::new());
    let mut owners: BTreeMap<(Protocol, u16), &str> = BTreeMap::new();
    for (network, port, targets) in candidates {
        let (protocol, number) = port;
        let user = match owners.get(&port) {
            Some(owner) => format!("the network {owner}, too"),
            None if holders(held, port).next().is_some() && holders(held, port).all(|holder| !holder.ingress) => {
                "a container of this host".to_owned()
            }
            None => {
                owners.insert(port, network.name());
                ports.insert(port, PortTargets { device: network.device.clone(), targets });
                continue;
            }
        };

        let what = format!("port {number}/{protocol} of this host belongs to {user}");
        let advice = "connections to this host do not reach the containers of the network; publish another port";
        problems.push(Problem { host: None, ..network_problem(network.vni, network.name(), "", &what, advice) });
    }
    (ports, problems)
}

/// The containers of this host that have published a port.
fn holders(held: &[HeldPort], port: (Protocol, u16)) -> impl Iterator<Item = &HeldPort> {
    held.iter().filter(move |holder| (holder.protocol, holder.port) == port)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use model::Mac;

    use super::*;
    use crate::networks::{Definition, Endpoint, IngressPort, RemoteEndpoint};

    const HTTP: (Protocol, u16) = (Protocol::Tcp, 8080);

    fn port(target: &str) -> IngressPort {
        IngressPort { protocol: 6, port: 8080, target: target.parse().unwrap() }
    }

    fn local(name: &str, targets: &[&str]) -> LocalNetwork {
        let endpoint = |(number, target): (usize, &&str)| {
            let ports = BTreeSet::from([port(target)]);
            (Mac([2, 0, 0, 0, 0, number as u8]), Endpoint { ports, names: vec!["id".into()], ..Endpoint::default() })
        };
        let definition =
            Definition { name: name.into(), port: 4789, mtu: 1450, subnets: BTreeSet::new(), encrypted: false };
        let endpoints = targets.iter().enumerate().map(endpoint).collect();
        LocalNetwork { definition, vtep: "192.0.2.1".parse().unwrap(), endpoints }
    }

    fn remote(targets: &[&str]) -> RemoteNetwork {
        let vtep = "192.0.2.2".parse().unwrap();
        let endpoint = |names: Vec<String>, ports| RemoteEndpoint {
            vtep,
            endpoint: Endpoint { names, ports, ..Endpoint::default() },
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
        IngressNetwork { vni, device: format!("ov{vni}"), link: vni, local, remote }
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
        let targets: Vec<Target> = networks[0].remote_targets().collect();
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
    fn a_port_has_one_network_and_containers_of_this_host_keep_theirs() {
        let (one, two, remote) = (local("one", &["10.1.0.2:80"]), local("two", &["10.2.0.2:80"]), remote(&[]));
        let networks = [network(1, &one, &remote), network(2, &two, &remote)];
        let owner = |held: &[HeldPort]| {
            let (ports, problems) = ports(&networks, &BTreeMap::new(), held);
            (ports.get(&HTTP).map(|port| port.device.clone()), problems.len())
        };
        assert_eq!(owner(&[]), (Some("ov1".into()), 1));
        assert_eq!(owner(&[held("ov2", true)]), (Some("ov2".into()), 1));
        assert_eq!(owner(&[held("cni0", false)]), (None, 2));
        // A container in both networks has published the port in both: `ov1` keeps it.
        assert_eq!(owner(&[held("cni0", false), held("ov1", true)]), (Some("ov1".into()), 1));
    }
}
