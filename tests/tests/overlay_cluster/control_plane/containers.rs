//! Containers and hosts that reach each other.

use std::net::IpAddr;
use std::time::Instant;

use cnm_tests::cluster::percentiles;
use cnm_tests::{Frame, Sandbox, eventually};

use super::{ControlPlane, Fabric};

/// The Ethernet type of ARP.
const ARP: [u8; 2] = [8, 6];

super::test_with_each_control_plane!(
    hosts_and_containers_reach_each_other,
    the_bridge_answers_arp_requests_for_containers_on_other_hosts,
    broadcasts_reach_containers_on_other_hosts,
    a_silent_container_stays_reachable_after_the_ageing_time,
    a_container_that_moves_to_another_host_with_its_address_stays_reachable,
    a_container_can_move_to_a_host_that_had_no_container,
    a_container_of_a_dead_host_can_be_started_on_another_host_at_once,
    a_container_cannot_take_over_the_mac_address_of_another,
);

fn hosts_and_containers_reach_each_other<P: ControlPlane>() {
    let fabric = Fabric::<P>::with_hosts(4);
    let containers = fabric.attach_everywhere();
    for container in &containers {
        for number in 1..=4 {
            fabric.host(number).assert_reaches(container.ip);
            container.sandbox.assert_reaches(fabric.gateway(number));
        }
        for other in containers.iter().filter(|other| other.ip != container.ip) {
            container.sandbox.assert_reaches(other.ip);
        }
    }
}

fn the_bridge_answers_arp_requests_for_containers_on_other_hosts<P: ControlPlane>() {
    let fabric = Fabric::<P>::with_hosts(3);
    let (client, server) = (fabric.attach(1, "client"), fabric.attach(3, "server"));
    fabric.assert_tables_exact(&[1, 2, 3]);
    let mut capture = fabric.cluster.router().capture();
    client.sandbox.assert_reaches(server.ip);
    assert_eq!(client.sandbox.neighbour(&server.ip.to_string()), Some(server.mac));
    let inner: Vec<Frame> = capture.frames().iter().filter_map(|frame| frame.vxlan(4789)).map(|it| it.inner).collect();
    assert!(!inner.is_empty(), "the ping was captured");
    let requests: Vec<&Frame> = inner.iter().filter(|frame| frame.bytes.get(12..14) == Some(&ARP)).collect();
    assert!(requests.is_empty(), "ARP packets between the hosts: {requests:?}");
}

fn broadcasts_reach_containers_on_other_hosts<P: ControlPlane>() {
    let fabric = Fabric::<P>::with_hosts(3);
    let containers = fabric.attach_everywhere();
    let mut captures: Vec<_> = containers[1..].iter().map(|container| container.sandbox.capture()).collect();
    // Nobody answers, so ping fails.
    let _ = containers[0].sandbox.try_run("ping -b -n -c 1 -W 1 10.94.255.255");
    let target: IpAddr = "10.94.255.255".parse().expect("an address");
    for capture in &mut captures {
        capture.wait_for("the broadcast", |frame| frame.addresses() == Some((containers[0].ip, target)));
    }
}

fn a_silent_container_stays_reachable_after_the_ageing_time<P: ControlPlane>() {
    let fabric = Fabric::<P>::with_hosts(3);
    let containers = fabric.attach_everywhere();
    let bridge = fabric.network.bridge();
    for number in [1, 2, 3] {
        let host = fabric.host(number);
        // `ageing_time` is in hundredths of a second, so this is one second.
        host.run(&format!("ip link set {bridge} type bridge ageing_time 100"));
        host.run(&format!("bridge fdb add 02:00:00:00:00:01 dev {} master dynamic", fabric.network.device()));
    }
    for number in [1, 2, 3] {
        eventually("the ageing time is over", || {
            let entries = fabric.host(number).run(&format!("bridge fdb show br {bridge}"));
            if entries.contains("02:00:00:00:00:01") { Err(entries) } else { Ok(()) }
        });
    }
    fabric.assert_tables_exact(&[1, 2, 3]);
    containers[0].sandbox.assert_reaches(containers[1].ip);
    fabric.host(3).assert_reaches(containers[1].ip);
}

fn a_container_that_moves_to_another_host_with_its_address_stays_reachable<P: ControlPlane>() {
    let fabric = Fabric::<P>::with_hosts(4);
    let others = fabric.attach_everywhere();
    let client = &others[3].sandbox;
    let mut moving = fabric.attach(1, "moving0");
    let address = moving.ip;
    client.assert_reaches(address);
    let mut times = Vec::new();
    // After 5 moves within 3 minutes FRR regards the address as a duplicate. That must have no effect.
    for (step, (from, to)) in [1, 2, 3, 1, 3, 2, 1, 2].into_iter().zip([2, 3, 1, 3, 2, 1, 2, 3]).enumerate() {
        fabric.delete_to_move(from, moving, &[1, 2, 3, 4]);
        let start = Instant::now();
        moving = fabric.attach_with_address(to, &format!("moving{}", step + 1), address);
        wait_for_answer(client, address);
        times.push(start.elapsed());
        fabric.assert_tables_exact(&[1, 2, 3, 4]);
    }
    eprintln!("a container answers on its new host: {}", percentiles(times));
}

fn a_container_can_move_to_a_host_that_had_no_container<P: ControlPlane>() {
    let fabric = Fabric::<P>::with_hosts(4);
    let (client, old) = (fabric.attach(4, "client"), fabric.attach(1, "old"));
    let address = old.ip;
    client.sandbox.assert_reaches(address);
    fabric.delete_to_move(1, old, &[4]);
    let _new = fabric.attach_with_address(3, "new", address);
    wait_for_answer(&client.sandbox, address);
}

fn a_container_of_a_dead_host_can_be_started_on_another_host_at_once<P: ControlPlane>() {
    let fabric = Fabric::<P>::with_hosts(4);
    let others = fabric.attach_everywhere();
    let client = &others[3].sandbox;
    let old = fabric.attach(3, "old");
    client.assert_reaches(old.ip);
    fabric.cluster.unplug(3, 0);
    let new = fabric.attach_with_address(2, "new", old.ip);
    wait_for_answer(client, old.ip);
    if !P::MOVES_AT_ONCE {
        // FRR may delete the new neighbour entry when it forgets the dead host.
        let host = fabric.host(2);
        eventually("the dead host is forgotten", || match host.run("bridge fdb show dev vx94") {
            entries if entries.contains("00:00:00:00:00:00 dst 192.0.2.3 ") => Err(entries),
            _ => Ok(()),
        });
        host.call("REPAIR", &fabric.conf.clone().prev_result(&new.result), &new.sandbox).run().succeeds_silently();
    }
    fabric.assert_tables_exact(&[1, 2, 4]);
}

fn a_container_cannot_take_over_the_mac_address_of_another<P: ControlPlane>() {
    let fabric = Fabric::<P>::with_hosts(3);
    let containers = fabric.attach_everywhere();
    let [thief, victim, client] = containers.as_slice() else { panic!("three hosts") };
    thief.sandbox.run(&format!("ip link set eth0 address {}", victim.mac));
    // Without `macspoofchk`, FRR would tell all hosts that the MAC address has moved. Nobody answers, so ping fails.
    let _ = thief.sandbox.try_run("ping -b -n -c 5 -i 0.2 -W 1 10.94.255.255");
    fabric.assert_tables_exact(&[1, 2, 3]);
    client.sandbox.assert_reaches(victim.ip);
}

/// Waits until `address` answers a ping. Measures more precisely than `assert_reaches`.
#[track_caller]
fn wait_for_answer(client: &Sandbox, address: IpAddr) {
    eventually("the container answers on its new host", || {
        let output = client.try_run(&format!("ping -n -q -c 1 -W 0.1 {address}"));
        if output.status.success() { Ok(()) } else { Err(output.text()) }
    });
}
