//! CHECK names what has changed.

use cnm_tests::{Conf, Host};

use crate::bridge::{ipv4_network, nat_network};

/// Checks that CHECK of a container fails after `command` with a message that contains all `words`. `HOSTLINK` in the
/// command is the veth's end on the host.
#[track_caller]
fn assert_check_fails_after(command: &str, conf: &Conf, words: &[&str]) {
    let host = Host::new();
    host.run("ip link add other type bridge");
    let (one, result) = host.attach(conf, "one");
    let (_two, _) = host.attach(conf, "two");
    host.assert_check_fails_after(
        &command.replace("HOSTLINK", &result.host_link()),
        &conf.clone().prev_result(&result),
        &one,
        words,
    );
}

#[test]
fn check_finds_a_deleted_address() {
    assert_check_fails_after("ip -n one addr del 10.1.2.2/24 dev eth0", &nat_network(), &["10.1.2.2/24", "eth0"]);
    assert_check_fails_after("ip -n one addr del fd00:1:2::2/64 dev eth0", &nat_network(), &["fd00:1:2::2/64", "eth0"]);
}

#[test]
fn check_finds_a_deleted_route() {
    assert_check_fails_after(
        "ip -n one route del default via 10.1.2.1",
        &nat_network(),
        &["route", "0.0.0.0/0", "10.1.2.1"],
    );
    assert_check_fails_after(
        "ip -n one -6 route del default via fd00:1:2::1",
        &nat_network(),
        &["route", "::/0", "fd00:1:2::1"],
    );
}

#[test]
fn check_finds_a_link_that_is_down() {
    assert_check_fails_after("ip -n one link set eth0 down", &ipv4_network(), &["eth0", "down"]);
    assert_check_fails_after("ip link set HOSTLINK down", &ipv4_network(), &["veth", "down"]);
    assert_check_fails_after("ip link set br-web down", &ipv4_network(), &["br-web", "down"]);
}

#[test]
fn check_finds_a_deleted_link() {
    assert_check_fails_after("ip -n one link del eth0", &ipv4_network(), &["veth"]);
    assert_check_fails_after("ip link del br-web", &ipv4_network(), &["br-web"]);
}

#[test]
fn check_finds_a_port_of_another_bridge() {
    assert_check_fails_after("ip link set HOSTLINK nomaster", &ipv4_network(), &["veth", "br-web"]);
    assert_check_fails_after("ip link set HOSTLINK master other", &ipv4_network(), &["veth", "br-web"]);
}

#[test]
fn check_finds_another_mac_address() {
    assert_check_fails_after(
        "ip -n one link set eth0 address 02:00:00:00:00:99",
        &ipv4_network(),
        &["eth0", "02:00:00:00:00:99"],
    );
}

#[test]
fn check_finds_changed_port_flags() {
    assert_check_fails_after(
        "bridge link set dev HOSTLINK hairpin off",
        &ipv4_network().with("hairpinMode", true),
        &["veth", "hairpin"],
    );
    assert_check_fails_after(
        "bridge link set dev HOSTLINK isolated off",
        &ipv4_network().with("portIsolation", true),
        &["veth", "isolated"],
    );
    assert_check_fails_after(
        "ip link set br-web promisc off",
        &ipv4_network().with("promiscMode", true),
        &["br-web", "promisc"],
    );
}

#[test]
fn check_finds_a_deleted_gateway_address_and_disabled_forwarding() {
    assert_check_fails_after("ip addr del 10.1.2.1/24 dev br-web", &nat_network(), &["10.1.2.1/24", "br-web"]);
    assert_check_fails_after("sysctl -q -w net.ipv4.ip_forward=0", &nat_network(), &["ip_forward"]);
}

#[test]
fn check_finds_deleted_firewall_rules() {
    let nft = nat_network().with("ipMasqBackend", "nftables");
    assert_check_fails_after("nft flush map inet cnm ipmasq4", &nft, &["ipmasq4", "10.1.2."]);
    assert_check_fails_after("nft delete table inet cnm", &nft, &["inet cnm"]);
    let iptables = nat_network().with("ipMasqBackend", "iptables");
    assert_check_fails_after("iptables -t nat -F POSTROUTING", &iptables, &["POSTROUTING", "10.1.2.2"]);
    assert_check_fails_after("nft delete table bridge cnm", &ipv4_network().with("macspoofchk", true), &["bridge cnm"]);
    assert_check_fails_after("nft delete table inet cnm", &ipv4_network().with("internal", true), &["inet cnm"]);
}

#[test]
fn check_finds_a_released_address() {
    assert_check_fails_after(
        "rm /var/lib/cni/networks/web/10.1.2.2 /var/lib/cni/networks/web/fd00:1:2::2",
        &nat_network(),
        &["one"],
    );
}

#[test]
fn check_works_without_addresses() {
    let network = Conf::bridge("web");
    assert_check_fails_after("ip -n one link set eth0 down", &network, &["eth0", "down"]);
    assert_check_fails_after("ip link set HOSTLINK nomaster", &network, &["br-web"]);
}

#[test]
fn check_fails_with_the_result_of_another_sandbox() {
    let host = Host::new();
    let (one, result) = host.attach(&ipv4_network(), "one");
    let two = host.sandbox("two");
    let elsewhere = host.call("CHECK", &ipv4_network().prev_result(&result), &one).netns(two.path());
    let _ = elsewhere.run().fails();
}

#[test]
fn check_accepts_more_and_fewer_endpoints() {
    for conf in [ipv4_network(), nat_network(), nat_network().with("icc", false), nat_network().with("internal", true)]
    {
        let host = Host::new();
        let (one, result) = host.attach(&conf, "one");
        let others: Vec<_> = (0..3).map(|n| host.attach(&conf, &format!("s{n}"))).collect();
        host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
        host.del(&conf, &others[0].0).succeeds_silently();
        host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
    }
}

#[test]
fn an_existing_bridge_that_has_the_gateway_address_keeps_its_mac_address() {
    let host = Host::new();
    host.ip_batch(&["link add br-own up type bridge", "address add 10.1.2.1/24 dev br-own"]);
    let conf = Conf::bridge("web").subnet("10.1.2.0/24").with("bridge", "br-own").with("isGateway", true);
    let read_mac = || host.json("ip -j link show br-own")[0]["address"].clone();
    let (one, _) = host.attach(&conf, "one");
    let mac = read_mac();

    let _two = host.attach(&conf, "two");
    host.del(&conf, &one).succeeds_silently();
    host.run("ip link add low address 00:00:00:00:00:02 master br-own type veth peer name other");
    assert_eq!(read_mac(), mac);
}
