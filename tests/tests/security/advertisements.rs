//! Router advertisements from containers must reach neither other containers nor the host. The host still accepts its
//! own router's advertisements.

use std::net::Ipv6Addr;

use cnm_tests::{Conf, Host, Namespace, Sandbox, eventually};

const FROM_CONTAINER: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xbad, 0, 0, 0, 0, 0, 0);
const FROM_LAN: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x600d, 0, 0, 0, 0, 0, 0);

/// Sends a router advertisement as soon as the namespace has a usable IPv6 address.
fn advertise(router: &Namespace, prefix: Ipv6Addr) {
    eventually("the link-local address is usable", || {
        let addresses = router.run("ip -6 -o address show dev eth0 scope link");
        if addresses.contains("inet6") && !addresses.contains("tentative") { Ok(()) } else { Err(addresses) }
    });
    router.send_router_advertisement("eth0", prefix);
}

/// Checks that a container accepts router advertisements from a LAN router on the same bridge, but not from another
/// container. The LAN router sends last, so that the container's advertisement has had time to arrive.
fn assert_only_lan_router_accepted(conf: &Conf, bridge: &str) {
    let host = Host::new();
    let (victim, _) = host.attach(conf, "victim");
    let (attacker, _) = host.attach(conf, "attacker");
    let lan: Sandbox = host.sandbox("lan");
    host.run(&format!("ip link add uplink master {bridge} type veth peer name eth0 netns lan"));
    host.run("ip link set uplink up");
    lan.run("ip link set eth0 up");
    advertise(&attacker, FROM_CONTAINER);
    advertise(&lan, FROM_LAN);
    eventually("the advertisement of the LAN's router is accepted", || {
        let addresses = victim.run("ip -6 -o address show dev eth0 scope global");
        if addresses.contains("fd00:600d:") { Ok(()) } else { Err(addresses) }
    });
    assert_eq!(victim.run("ip -6 address show dev eth0 to fd00:bad::/64"), "");
    let routers = victim.run("ip -6 route show default");
    assert_eq!(routers.lines().count(), 1, "{routers}");
}

#[test]
fn bridge_networks_drop_router_advertisements_of_containers() {
    assert_only_lan_router_accepted(&Conf::bridge("web").subnet("10.1.2.0/24"), "br-web");
}

#[test]
fn the_host_ignores_router_advertisements_of_containers_if_its_sysctls_are_read_only() {
    let host = Host::new();
    let outside = host.outside();
    host.set_sysctl("net/ipv4/ip_forward", "1");
    host.run("mount --bind -o ro /proc/sys /proc/sys");
    let networks = [Conf::bridge("web").subnet("10.1.2.0/24"), Conf::new("ptp", "direct").subnet("10.1.3.0/24")];
    let containers = networks.map(|conf| host.attach(&conf, conf.name()).0);

    containers.iter().for_each(|container| advertise(container, FROM_CONTAINER));
    advertise(&outside, FROM_LAN);
    eventually("the advertisement of the LAN's router is accepted", || {
        let addresses = host.run("ip -6 -o address show scope global");
        if addresses.contains("fd00:600d:") { Ok(()) } else { Err(addresses) }
    });
    assert_eq!(host.run("ip -6 address show to fd00:bad::/64"), "");
}

#[test]
fn a_repair_restores_the_rule_that_substitutes_for_a_read_only_sysctl() {
    let host = Host::new();
    host.set_sysctl("net/ipv4/ip_forward", "1");
    host.run("mount --bind -o ro /proc/sys /proc/sys");
    let _one = host.sandbox("one");
    let cnm = |line: &str| host.try_run(&format!("{} {line}", host.plugins().program("cnm").display()));
    let _ = cnm("network create -d ptp --disable-dns direct").expect_success();
    let _ = cnm("connect direct one").expect_success();

    host.run("nft delete chain inet cnm router-advertisements-to-host");
    let _ = cnm("repair").expect_success();
    host.run("nft list chain inet cnm router-advertisements-to-host");
}

#[test]
fn overlays_drop_router_advertisements_of_containers() {
    let conf = Conf::new("vxlan-overlay", "blue").version("1.1.0").with("vni", 42).with("local", "127.0.0.1");
    assert_only_lan_router_accepted(&conf.with("mtu", 1450).subnet("10.1.2.0/24"), "ov42");
}

/// The sysctl `accept_ra=0` of cnm's bridge protects neither a device on top of the bridge, nor a program that reads
/// the advertisements itself.
#[test]
fn the_host_accepts_advertisements_of_the_lan_but_not_of_containers() {
    let host = Host::new();
    let (attacker, _) = host.attach(&Conf::bridge("web").subnet("10.1.2.0/24"), "attacker");
    let lan = host.sandbox("lan");
    host.run("ip link add uplink master br-web up type veth peer name eth0 netns lan");
    host.run("ip link add on-top link br-web up type macvlan mode bridge");
    host.run("sysctl -w net.ipv6.conf.br-web.accept_ra=2 net.ipv6.conf.on-top.accept_ra=2");
    lan.run("ip link set eth0 up");

    advertise(&attacker, FROM_CONTAINER);
    advertise(&lan, FROM_LAN);
    eventually("both devices accept the advertisement of the LAN's router", || {
        let addresses = host.run("ip -6 -o address show scope global");
        if addresses.matches("fd00:600d:").count() == 2 { Ok(()) } else { Err(addresses) }
    });
    assert_eq!(host.run("ip -6 address show to fd00:bad::/64"), "");
}

/// At boot, a container may start before the host has received its first advertisement. The container enables
/// forwarding.
#[test]
fn the_host_gets_its_default_route_after_the_first_container() {
    let host = Host::new();
    let router = host.sandbox("router");
    host.run("ip link add up0 type veth peer name eth0 netns router");
    host.run("ip link set up0 up");
    router.run("ip link set eth0 up");
    let (_one, _) = host.attach(&Conf::bridge("web").subnet("fd00:1:2::/64").with("isGateway", true), "one");
    assert_eq!(host.sysctl("net/ipv6/conf/all/forwarding"), "1");
    advertise(&router, FROM_LAN);
    eventually("the host has an IPv6 default route", || {
        let routes = host.run("ip -6 route show default");
        if routes.contains("dev up0") { Ok(()) } else { Err(routes) }
    });
}
