//! CHECK names what has changed.

use cnm_tests::cluster::{Cluster, Family, Node, Overlay};
use cnm_tests::{Conf, Sandbox};
use serde_json::json;

use super::{nat_overlay, web};

/// Checks that CHECK succeeds after ADD, and fails after `damage` with a message that contains all `words`. `complete`
/// changes the configuration.
#[track_caller]
fn assert_check_fails_after(
    damage: impl Fn(&Node, &Sandbox),
    web: &Overlay,
    complete: impl Fn(&Node, Conf) -> Conf,
    words: &[&str],
) {
    let cluster = Cluster::with_hosts(2);
    let host = cluster.host(1);
    let conf = complete(host, web.conf(&cluster, host));
    let (container, result) = host.attach(&conf, "one");
    let conf = conf.prev_result(&result);
    host.check(&conf, &container).succeeds_silently();
    damage(host, &container);
    host.check(&conf, &container).fails().assert_contains(words);
}

fn unchanged(_: &Node, conf: Conf) -> Conf {
    conf
}

/// Replaces `peers` by an entry for a container on h2.
fn with_fdb(_: &Node, conf: Conf) -> Conf {
    conf.without("peers")
        .with("fdb", json!([{ "mac": "02:00:00:00:00:02", "vtep": "198.18.2.1" }]))
        .with("neighbours", json!([{ "ip": "10.1.2.16", "mac": "02:00:00:00:00:02" }]))
}

#[test]
fn check_finds_a_missing_vxlan_device() {
    assert_check_fails_after(|host, _| drop(host.run("ip link del vx100")), &web(), unchanged, &["vx100"]);
}

#[test]
fn check_finds_a_missing_bridge() {
    assert_check_fails_after(|host, _| drop(host.run("ip link del br-web")), &web(), unchanged, &["br-web"]);
}

#[test]
fn check_finds_a_vxlan_device_that_is_down() {
    assert_check_fails_after(|host, _| drop(host.run("ip link set vx100 down")), &web(), unchanged, &["vx100"]);
}

#[test]
fn check_finds_a_vxlan_device_that_is_not_in_the_bridge() {
    assert_check_fails_after(|host, _| drop(host.run("ip link set vx100 nomaster")), &web(), unchanged, &["vx100"]);
}

#[test]
fn check_finds_a_vxlan_device_with_another_vni() {
    let replace = |host: &Node, _: &Sandbox| {
        let local = host.vtep(Family::V4);
        host.run("ip link del vx100");
        host.ip_batch(&[
            format!("link add vx100 mtu 1450 type vxlan id 101 local {local} dstport 4789"),
            "link set vx100 master br-web".into(),
            "link set vx100 up".into(),
        ]);
    };
    assert_check_fails_after(replace, &web(), unchanged, &["vx100", "101"]);
}

#[test]
fn check_finds_a_missing_forwarding_entry_of_a_peer() {
    let del = |host: &Node, _: &Sandbox| {
        host.run("bridge fdb del 00:00:00:00:00:00 dev vx100 dst 198.18.2.1");
    };
    assert_check_fails_after(del, &web(), unchanged, &["vx100", "198.18.2.1"]);
}

#[test]
fn check_finds_a_missing_forwarding_entry_of_a_container() {
    let del = |host: &Node, _: &Sandbox| {
        host.run("bridge fdb del 02:00:00:00:00:02 dev vx100 dst 198.18.2.1 self");
    };
    assert_check_fails_after(del, &web(), with_fdb, &["vx100", "02:00:00:00:00:02", "198.18.2.1"]);
}

#[test]
fn check_finds_a_missing_neighbour_entry() {
    let del = |host: &Node, _: &Sandbox| {
        let table = host.run("ip neigh show nud all");
        let entry = table.lines().find(|line| line.starts_with("10.1.2.16 ")).unwrap_or_else(|| panic!("{table}"));
        let device = entry.split(' ').skip_while(|word| *word != "dev").nth(1).expect("a device");
        host.run(&format!("ip neigh del 10.1.2.16 dev {device}"));
    };
    assert_check_fails_after(del, &web(), with_fdb, &["10.1.2.16"]);
}

#[test]
fn check_finds_disabled_neigh_suppress() {
    let off = |host: &Node, _: &Sandbox| drop(host.run("bridge link set dev vx100 neigh_suppress off"));
    assert_check_fails_after(off, &web(), with_fdb, &["vx100"]);
}

#[test]
fn check_finds_a_missing_route_of_the_container() {
    let del = |_: &Node, container: &Sandbox| drop(container.run("ip route del default"));
    assert_check_fails_after(del, &nat_overlay(), unchanged, &["0.0.0.0/0"]);
}

#[test]
fn check_finds_a_missing_gateway_address() {
    let del = |host: &Node, _: &Sandbox| drop(host.run("ip addr del 10.1.2.1/24 dev br-web"));
    assert_check_fails_after(del, &nat_overlay(), unchanged, &["10.1.2.1", "br-web"]);
}
