//! Tests the VXLAN ports of all other hosts for `cnm status`, and describes what it finds.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use agent_protocol::VXLAN_PORT;
use agent_protocol::status::{Status, TestedPort};
use model::{ENCRYPTED_UNDERLAY, Vxlan};

use crate::cluster::Members;
use crate::networks::{Definition, LocalNetworks, Vni};
use crate::problem::{Problem, network_problem};
use crate::transport::Port;
use crate::{port_test, upgrade};

/// The networks that use each VXLAN port, by that port and the address of its host's agent.
type Targets = BTreeMap<(SocketAddr, SocketAddr), Vec<(Vni, Definition)>>;

/// What is to be tested.
pub(crate) struct Plan {
    port: Port,
    targets: Targets,
}

/// The results, in the order of the targets.
pub(crate) struct Results(Targets, Vec<TestedPort>);

impl Plan {
    pub(crate) fn new(members: &Members, local: &LocalNetworks) -> Self {
        let mut targets = Targets::new();
        let alive = members.others().filter(|host| members.is_alive(host));
        for host in alive.filter(|host| !upgrade::is_first_version(host.record.version.as_deref())) {
            let count = targets.len();
            for (vni, network) in local {
                if let Some(record) = host.networks.get(vni) {
                    let address = SocketAddr::new(record.vtep, network.definition.port);
                    targets.entry((address, host.address)).or_default().push((*vni, network.definition.clone()));
                }
            }
            if targets.len() == count {
                targets.insert((SocketAddr::new(host.address.ip(), VXLAN_PORT), host.address), Vec::new());
            }
        }
        Self { port: members.port().clone(), targets }
    }

    pub(crate) async fn run(self) -> Results {
        let addresses: Vec<_> = self.targets.keys().copied().collect();
        Results(self.targets, port_test::test(&self.port, &addresses).await.unwrap_or_default())
    }
}

impl Results {
    /// Adds the ports to their hosts, and the problems that the agent has not noticed by itself yet.
    pub(crate) fn add_to(self, status: &mut Status) {
        for (((_, agent), networks), tested) in self.0.into_iter().zip(self.1) {
            let Some(host) = status.hosts.iter_mut().find(|host| host.alive && host.address == agent) else { continue };
            for (vni, definition) in &networks {
                let is_known =
                    |problem: &Problem| problem.vni == Some(*vni) && problem.host.as_ref() == Some(&host.name);
                if !status.problems.iter().any(is_known) {
                    status.problems.extend(find_problem(*vni, definition, &host.name, &tested));
                }
            }
            host.round_trip_seconds = host.round_trip_seconds.or(tested.round_trip_seconds);
            host.ports.push(tested);
        }
    }
}

fn find_problem(vni: Vni, network: &Definition, host: &str, tested: &TestedPort) -> Option<Problem> {
    let (address, port) = (tested.address.ip(), tested.address.port());
    if !tested.open {
        let what = format!("VXLAN packets do not pass between this host and {host} ({address})");
        let advice = if network.encrypted {
            format!(
                "open the UDP port of WireGuard (4795) on both hosts, and UDP port {port} for the interface \
                 {ENCRYPTED_UNDERLAY}"
            )
        } else {
            format!("open UDP port {port} in the firewalls of both hosts and between them")
        };
        return Some(network_problem(vni, &network.name, host, &what, advice));
    }

    let size = network.mtu + Vxlan::overhead(address);
    let mtu = tested.path_mtu.filter(|mtu| *mtu < size.min(port_test::MAX_MTU.into()))?;
    let what = format!("packets to {host} may have {mtu} bytes, but those of the network have up to {size}");
    let advice = format!(
        "increase the MTU between the hosts to {size}, or set `mtu` to {} in the network configuration on all hosts, then \
         recreate the containers",
        mtu.saturating_sub(Vxlan::overhead(address))
    );
    Some(network_problem(vni, &network.name, host, &what, advice))
}
