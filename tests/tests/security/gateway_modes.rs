//! Docker's gateway modes: which ports of a container are reachable for a machine that has a route to the container's
//! subnet.

use cnm_tests::{AddResult, Conf, EchoServer, Host, Sandbox};
use serde_json::{Value, json};

/// The published port of the host.
const PUBLISHED: &str = "198.51.100.1:8080";

/// A container with one published port and one that is not published.
struct Container {
    host: Host,
    outside: Sandbox,
    web: Sandbox,
    result: AddResult,
    published: EchoServer,
    unpublished: EchoServer,
}

/// Creates a network with these keys, and a container on it. `rules` are commands that change the host's firewall
/// first.
fn container(keys: &[(&str, Value)], rules: &[&str]) -> Container {
    let host = Host::new();
    let outside = host.outside();
    host.allow_accept_rules(&[]);
    rules.iter().for_each(|line| drop(host.run(line)));
    let conf = Conf::bridge("web").version("1.0.0").subnet("10.1.2.0/24").subnet("fd00:1:2::/64").with_nat();
    let conf = keys.iter().fold(conf, |conf, (key, value)| conf.with(key, value.clone()));
    let (web, result) = host.attach(&conf, "web");
    let (published, unpublished) = (web.echo(), web.echo());
    let ports = json!([{"hostPort": 8080, "containerPort": published.port(), "protocol": "tcp"}]);
    let portmap = Conf::new("portmap", "web").version("1.0.0").with("runtimeConfig", json!({"portMappings": ports}));
    host.add(&portmap.prev_result(&result), &web).succeeds();
    outside.run("ip route add 10.1.2.0/24 via 198.51.100.1");
    outside.run("ip route add fd00:1:2::/64 via 2001:db8:51::1");
    Container { host, outside, web, result, published, unpublished }
}

impl Container {
    /// Whether a client reaches the published port, the other port and ICMP at the container's own address.
    fn reachable_from(&self, client: &Sandbox, family: usize) -> [bool; 3] {
        let address = self.result.addresses()[family].addr();
        let ports = [&self.published, &self.unpublished].map(|echo| client.query_tcp((address, echo.port())).is_some());
        [ports[0], ports[1], client.ping(address)]
    }
}

#[test]
fn without_a_gateway_mode_all_ports_are_reachable() {
    let container = container(&[("ipMasq", json!(true))], &[]);
    assert_eq!(container.reachable_from(&container.outside, 0), [true, true, true]);
}

#[test]
fn nat_makes_only_published_ports_of_the_host_reachable() {
    let container = container(&[("gatewayModeIPv4", json!("nat")), ("gatewayModeIPv6", json!("nat"))], &[]);
    for family in 0..2 {
        assert_eq!(container.reachable_from(&container.outside, family), [false, false, false], "family {family}");
    }
    assert!(container.outside.query_tcp(PUBLISHED).is_some(), "the published port");
    // Connections to the outside are masqueraded.
    let outside = container.outside.echo();
    let seen = container.web.query_tcp(("198.51.100.2", outside.port()));
    assert_eq!(seen, Some("198.51.100.1".parse().expect("an address")));
    // The host and containers of the same network reach all ports. Containers of another network do not.
    let address = container.result.ip();
    assert!(container.host.query_tcp((address, container.unpublished.port())).is_some());
    let conf = Conf::bridge("web").version("1.0.0").subnet("10.1.2.0/24").with("gatewayModeIPv4", "nat");
    let (neighbour, _) = container.host.attach(&conf.with_nat(), "neighbour");
    assert!(neighbour.query_tcp((address, container.unpublished.port())).is_some());
    let (other, _) = container.host.attach(&Conf::bridge("db").subnet("10.1.3.0/24").with_nat(), "other");
    assert_eq!(container.reachable_from(&other, 0), [false, false, false]);
}

#[test]
fn nat_unprotected_makes_all_ports_reachable() {
    let container = container(&[("gatewayModeIPv4", json!("nat-unprotected"))], &[]);
    assert_eq!(container.reachable_from(&container.outside, 0), [true, true, true]);
    let outside = container.outside.echo();
    let seen = container.web.query_tcp(("198.51.100.2", outside.port()));
    assert_eq!(seen, Some("198.51.100.1".parse().expect("an address")));
}

#[test]
fn routed_makes_published_ports_reachable_at_the_containers_address() {
    let keys = [("gatewayModeIPv4", json!("routed")), ("gatewayModeIPv6", json!("routed")), ("ipMasq", json!(true))];
    let container = container(&keys, &[]);
    for family in 0..2 {
        assert_eq!(container.reachable_from(&container.outside, family), [true, false, true], "family {family}");
        let server = container.outside.echo();
        let address = ["198.51.100.2", "2001:db8:51::2"][family];
        assert_eq!(
            container.web.query_tcp((address, server.port())),
            Some(container.result.addresses()[family].addr())
        );
    }
}

#[test]
fn routed_works_on_a_host_that_drops_forwarded_packets() {
    let drops = ["iptables -P FORWARD DROP", "ip6tables -P FORWARD DROP"];
    let container = container(&[("gatewayModeIPv4", json!("routed")), ("gatewayModeIPv6", json!("routed"))], &drops);
    for family in 0..2 {
        assert_eq!(container.reachable_from(&container.outside, family), [true, false, true], "family {family}");
    }
}

#[test]
fn with_isolated_the_host_has_no_address_in_an_internal_network() {
    let host = Host::new();
    let conf = Conf::bridge("web").subnet("10.1.2.0/24").with_nat().with("internal", true);
    let conf = conf.with("gatewayModeIPv4", "isolated");
    let (one, first) = host.attach(&conf, "one");
    let (two, _) = host.attach(&conf, "two");
    two.assert_reaches(first.ip());
    one.assert_cannot_reach("10.1.2.1");
    assert!(!host.run("ip -o address show dev br-web").contains("inet"));
    host.check(&conf.prev_result(&first), &one).succeeds_silently();
}

#[test]
fn with_isolated_the_host_has_a_link_local_address_only_as_the_ipv6_gateway() {
    for (ipv6_mode, is_gateway) in [("isolated", false), ("nat", true)] {
        let host = Host::new();
        let conf = Conf::bridge("web").subnet("10.1.2.0/24").subnet("fd00:1:2::/64").with_nat().with("internal", true);
        let conf = conf.with("gatewayModeIPv4", "isolated").with("gatewayModeIPv6", ipv6_mode);
        let (one, first) = host.attach(&conf, "one");
        let (two, _) = host.attach(&conf, "two");
        two.assert_reaches(first.addresses()[1].addr());

        let addresses = host.run("ip -o -6 address show dev br-web");
        assert_eq!(addresses.contains("fe80::"), is_gateway, "{addresses}");
        if is_gateway {
            one.assert_reaches("fd00:1:2::1");
        }
        host.check(&conf.prev_result(&first), &one).succeeds_silently();
    }
}
