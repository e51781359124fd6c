//! Tests the VXLAN ports of all other hosts for `cnm status`, and describes what it finds.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use agent_protocol::VXLAN_PORT;
use agent_protocol::status::{Status, TestedPort};

use super::fault::{Fault, packet_size};
use super::port_test;
use crate::cluster::Members;
use crate::networks::{Definition, LocalNetworks, Vni};
use crate::problem::Problem;
use crate::transport::Port;
use crate::upgrade;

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
                if let Some(fault) = find_fault(definition, &tested).filter(|_| !status.problems.iter().any(is_known)) {
                    status.problems.push(fault.problem(*vni, definition, &host.name, tested.address.ip()));
                }
            }
            host.round_trip_seconds = host.round_trip_seconds.or(tested.round_trip_seconds);
            host.ports.push(tested);
        }
    }
}

fn find_fault(network: &Definition, tested: &TestedPort) -> Option<Fault> {
    if !tested.open {
        return Some(Fault::VxlanIsDropped);
    }
    let size = packet_size(network, tested.address.ip()).min(port_test::MAX_MTU.into());
    tested.path_mtu.map(|mtu| mtu as usize).filter(|mtu| *mtu < size).map(Fault::Mtu)
}
