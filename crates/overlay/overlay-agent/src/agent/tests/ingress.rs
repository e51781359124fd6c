//! Ports that all hosts publish: which host has which ingress addresses, and the ports of containers.

use std::collections::BTreeSet;

use agent_protocol::{AdmitRequest, EndpointDetails, IngressPort};
use ipnet::Ipv4Net;
use tokio::time::sleep;

use super::{SECOND, VNI, connect, with_containers};
use crate::agent::simulation::{Simulation, address, container_address, mac_of, simulate};

#[test]
fn each_host_has_its_own_ingress_addresses_and_knows_the_ports_of_others() {
    simulate(0, 5, async |simulation| {
        sleep(SECOND * 2).await;
        let mut containers = Vec::new();
        for host in 0..5 {
            let request = simulation.add_request(host, VNI, "10.128.0.0/18".parse().unwrap());
            containers.push(simulation.add(host, AdmitRequest { ingress: host != 4, ..request }).await.unwrap());
        }
        let port = IngressPort { protocol: 6, port: 8080, target: (containers[1], 80).into(), closed: true };
        simulation.meshes[1].ports.borrow_mut().insert(containers[1], [port].into());
        simulation.reload(1);
        sleep(SECOND).await;

        let remote_of = |host: usize| simulation.meshes[host].written.borrow().1[&VNI].clone();
        let mut all = remote_of(0).ingress;
        all.extend(remote_of(1).ingress);
        assert_eq!(all.len(), 4, "the last host publishes no ports: {all:?}");
        for (vtep, subnet) in &all {
            let overlaps = |other: &Ipv4Net| other.contains(subnet) || subnet.contains(other);
            assert_eq!(all.values().filter(|other| overlaps(other)).count(), 1, "{vtep}: {all:?}");
        }
        assert_eq!(simulation.meshes[2].written.borrow().0[&VNI], Some(all[&address(2)]));
        assert_eq!(remote_of(3).endpoints[&mac_of(containers[1])].endpoint.ports, BTreeSet::from([port]));
    });
}

/// Returns the endpoints of host 1, as `host` knows them.
async fn endpoints_of_host1(simulation: &Simulation, host: usize) -> Vec<EndpointDetails> {
    let endpoints = simulation.status(host).await.networks.remove(0).endpoints.into_iter();
    endpoints.filter(|listed| listed.host == "host1").map(|listed| listed.endpoint).collect()
}

#[test]
fn an_endpoint_that_is_larger_than_a_message_arrives_and_hides_no_later_one() {
    with_containers(2, async |simulation| {
        let large = container_address(VNI, 1, 0);
        for ((ports, names), later) in [(10_000, 0), (1_200, 3_000), (1_000, 0), (0, 0)].into_iter().zip(1..) {
            let port = |port| IngressPort { protocol: 17, port, target: (large, port).into(), closed: false };
            simulation.meshes[1].ports.borrow_mut().insert(large, (10_000..10_000 + ports).map(port).collect());
            let random_names = (0..names).map(|_| format!("{:032x}", rand::random::<u128>())).collect();
            simulation.names[1].local.borrow_mut().insert(large, random_names);
            simulation.reload(1);
            sleep(SECOND / 10).await;

            connect(simulation, 1, later);
            sleep(SECOND * 2).await;
            assert_eq!(simulation.difference(), None);
            let received = endpoints_of_host1(simulation, 0).await;
            assert!(received == endpoints_of_host1(simulation, 1).await, "{ports} ports, {names} names");
            assert!(received.iter().any(|one| one.ports.len() == usize::from(ports) && one.names.len() == names + 1));
        }
    });
}
