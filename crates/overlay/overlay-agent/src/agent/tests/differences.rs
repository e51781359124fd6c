//! Hosts with different configurations of the same network.

use std::net::IpAddr;

use agent_protocol::{AdmitRequest, LinkSettings};
use ipnet::IpNet;
use tokio::time::sleep;

use super::files::find;
use super::{NONE, SECOND, VNI, connect, disconnect, problems, with_containers};
use crate::agent::simulation::{OverlayLinks, RemoteTables, Simulation, address, check_request, gateway, subnet};

/// Creates the network of a host again, with a container, and without asking the agent.
async fn recreate(simulation: &Simulation, host: usize, links: OverlayLinks) {
    simulation.kernels[host].disconnect_all(VNI);
    simulation.kernels[host].create_overlay(VNI, links);
    connect(simulation, host, 0);
    sleep(SECOND).await;
}

#[test]
fn a_host_with_another_definition_exchanges_no_endpoints_and_all_report_it() {
    with_containers(3, async |simulation| {
        recreate(simulation, 2, OverlayLinks { port: 8472, ..OverlayLinks::new(VNI, 2) }).await;
        let prefix = "network network7 (VNI 7): the port is";
        assert_eq!(problems(&simulation.status(0).await), [format!("{prefix} 4789 on this host and 8472 on host2")]);
        assert_eq!(
            problems(&simulation.status(2).await),
            ["host0", "host1"].map(|host| format!("{prefix} 8472 on this host and 4789 on {host}"))
        );
        assert_eq!(simulation.tables(2, VNI), RemoteTables::default());
        assert_eq!(simulation.tables(0, VNI).senders, [address(1)].into());

        recreate(simulation, 2, OverlayLinks::new(VNI, 2)).await;
        assert_eq!(simulation.difference(), None);
        assert_eq!(problems(&simulation.status(0).await), NONE);
    });
}

#[test]
fn a_new_mtu_and_a_larger_subnet_can_be_introduced_on_one_host_after_the_other() {
    with_containers(3, async |simulation| {
        for prefix in [subnet(VNI).prefix_len(), 10] {
            for host in 0..3 {
                let gateway = IpNet::new(gateway(VNI, host).addr(), prefix).ok();
                recreate(simulation, host, OverlayLinks { mtu: 1400, gateway, ..OverlayLinks::new(VNI, host) }).await;
                assert_eq!(simulation.difference(), None);

                let old: Vec<String> = (host + 1..3).map(|host| format!("on host{host}")).collect();
                let messages = problems(&simulation.status(0).await);
                assert_eq!(messages.len(), old.len(), "{messages:?}");
                assert!(messages.iter().zip(&old).all(|(message, host)| message.ends_with(host)), "{messages:?}");
            }
        }
    });
}

#[test]
fn a_host_without_addresses_in_the_network_is_accepted_with_any_subnet() {
    with_containers(3, async |simulation| {
        disconnect(simulation, 2, 0);
        simulation.kernels[2].create_overlay(VNI, OverlayLinks { gateway: None, ..OverlayLinks::new(VNI, 2) });
        sleep(SECOND).await;
        assert_eq!(simulation.difference(), None);
        assert_eq!(problems(&simulation.status(0).await), NONE);
    });
}

#[test]
fn a_network_is_checked_before_the_first_container_gets_an_address() {
    with_containers(4, async |simulation| {
        disconnect(simulation, 3, 0);
        sleep(SECOND).await;
        assert_eq!(find(simulation, 3).await.0.unwrap().vni, VNI);
        let settings = simulation.add_request(3, VNI, subnet(VNI)).definition;
        let range_of = |host| IpNet::new(gateway(VNI, host).addr(), 24).unwrap().trunc();
        let check = async |vni, settings: &LinkSettings, range: IpNet, local: IpAddr| {
            let request = AdmitRequest { host_subnets: vec![range], ..check_request(vni, settings.clone(), local) };
            simulation.admit(3, request).await.map(drop)
        };
        let (range, own) = (range_of(3), address(3));
        assert_eq!(check(7, &settings, range, own).await, Ok(()));
        assert_eq!(check(9, &LinkSettings { name: "other".into(), ..settings.clone() }, range, own).await, Ok(()));

        let error = |text: &str| Err(format!("network {text}"));
        let other = LinkSettings { port: 8472, ..settings.clone() };
        assert_eq!(
            check(7, &other, range, own).await,
            error("network7 (VNI 7): the port is 8472 on this host and 4789 on host0")
        );
        let larger = LinkSettings { subnets: ["10.0.0.0/7".parse().unwrap()].into(), mtu: 1400, ..settings.clone() };
        assert_eq!(check(7, &larger, range, own).await, Ok(()));
        let other = LinkSettings { subnets: ["11.0.0.0/8".parse().unwrap()].into(), ..settings.clone() };
        assert_eq!(
            check(7, &other, range, own).await,
            error("network7 (VNI 7): the subnet is 11.0.0.0/8 on this host and 10.224.0.0/11 on host0")
        );
        assert_eq!(
            check(9, &settings, range, own).await,
            error("network7 (VNI 9): the VNI is 9 on this host and 7 on host0")
        );
        assert_eq!(
            check(7, &settings, range_of(1), own).await,
            error("network7 (VNI 7): host1 assigns addresses from 10.224.16.0/24, too")
        );
        assert_eq!(
            check(7, &settings, range, address(2)).await,
            error("network7 (VNI 7): host2 and this host both use the tunnel address 192.0.2.3")
        );
    });
}

#[test]
fn two_hosts_with_one_tunnel_address_are_reported_on_both() {
    with_containers(3, async |simulation| {
        simulation.kernels[2].state().second_address = Some(address(0));
        recreate(simulation, 2, OverlayLinks::new(VNI, 2)).await;
        for (host, other) in [(0, 2), (2, 0)] {
            assert_eq!(
                problems(&simulation.status(host).await),
                [format!("network network7 (VNI 7): host{other} and this host both use the tunnel address 192.0.2.1")]
            );
        }
    });
}
