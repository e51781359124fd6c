//! A container's address is used on another host.

use cnm_tests::cluster::{Cluster, Family, Overlay};
use cnm_tests::eventually;

use super::nat_overlay;

/// Deletes the first container on h1 and creates one with its address on h2, which sends nothing. A container on h3
/// that knows the old one must reach it.
#[track_caller]
fn assert_reachable_after_move(web: &Overlay, family: usize) {
    let cluster = Cluster::with_hosts(3);
    let (one, two, three) = (cluster.host(1), cluster.host(2), cluster.host(3));
    let (first, result) = web.attach(&cluster, one);
    let address = result.addresses()[family].addr();
    let (peer, _) = web.attach(&cluster, three);
    peer.assert_reaches(address);
    let old = peer.neighbour(&address.to_string());
    assert_eq!(old, result.mac("eth0"));
    // The peer must not delete its neighbour entry by itself.
    let protocol = ["ipv4", "ipv6"][family];
    peer.set_sysctl(&format!("net/{protocol}/neigh/eth0/base_reachable_time_ms"), "86400000");
    peer.run(&format!("ip neigh replace {address} lladdr {} dev eth0 nud reachable", old.expect("an address")));

    one.del(&web.conf(&cluster, one).prev_result(&result), &first).succeeds_silently();
    drop(first);
    let (_second, moved) = two.attach(&web.conf_with_address(&cluster, two, address), "moved");
    let mac = moved.mac("eth0").expect("a MAC");
    assert_eq!(moved.ip(), address);
    // ADD announces the address.
    eventually("the peer knows the new MAC address", || match peer.neighbour(&address.to_string()) {
        Some(known) if known == mac => Ok(()),
        other => Err(format!("it knows {other:?}, not {mac}")),
    });
    let vtep = two.vtep(Family::V4).to_string();
    eventually("the peer's host knows the new host", || {
        let entries = three.run(&format!("bridge fdb show dev {}", web.device()));
        let place = entries.lines().any(|line| line.starts_with(&mac) && line.contains(&format!("dst {vtep} ")));
        if place { Ok(()) } else { Err(format!("{mac} should be behind {vtep}:\n{entries}")) }
    });
    assert!(peer.ping(address), "reachable at once");
}

#[test]
fn a_moved_ipv4_address_is_reachable_at_once() {
    assert_reachable_after_move(&super::web(), 0);
}

#[test]
fn a_moved_ipv6_address_is_reachable_at_once() {
    assert_reachable_after_move(&nat_overlay(), 1);
}
