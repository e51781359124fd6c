//! From where a published port is reachable, and which source address the container sees.

use std::net::IpAddr;

use cnm_tests::{Conf, Host, OUTSIDE, UPLINK};

use crate::portmap::{address, mapping, network, portmap, wait_for_outside};

/// Whether bridged frames pass the iptables rules, as on hosts with Docker or Kubernetes (`br_netfilter`).
fn set_bridge_nf_call_iptables(host: &Host, on: bool) {
    // Without the module, bridged frames never pass these rules.
    if !on && host.read_file("/proc/sys/net/bridge/bridge-nf-call-iptables").is_none() {
        return;
    }
    for family in ["iptables", "ip6tables"] {
        host.set_sysctl(&format!("net/bridge/bridge-nf-call-{family}"), if on { "1" } else { "0" });
    }
}

#[test]
fn published_ports_are_reachable_from_everywhere() {
    assert_reachable_from_everywhere(&Host::new(), false, &|conf| conf);
}

/// `change` sets the backend in the configuration.
pub(crate) fn assert_reachable_from_everywhere(host: &Host, bridge_nf: bool, change: &dyn Fn(Conf) -> Conf) {
    set_bridge_nf_call_iptables(host, bridge_nf);
    let outside = host.outside();
    let web = network("web", 2);
    let (one, first) = host.attach(&web, "one");
    let (two, second) = host.attach(&web, "two");
    wait_for_outside(&one);
    let echo = one.echo();
    let ports = [mapping(8080, echo.port(), "tcp"), mapping(8080, echo.port(), "udp")];
    let conf = change(portmap(&web, &ports));
    assert_eq!(outside.query_tcp((UPLINK[0], 8080)), None, "nothing is published yet");
    let result = host.add_chained(&conf, &one, &first).result();
    assert_eq!(result, first, "the result of the previous plugin");
    for (family, server) in UPLINK.into_iter().enumerate() {
        let client: IpAddr = OUTSIDE[family].parse().expect("an address");
        let target = (server, 8080);
        assert_eq!(outside.query_tcp(target), Some(client), "the outside's address is not changed");
        assert_eq!(outside.query_udp(target), Some(client), "the outside's address is not changed");
        assert_eq!(host.query_tcp(target), server.parse().ok(), "the host");
        assert_eq!(host.query_udp(target), server.parse().ok(), "the host");
        // Connections from the container's own network are masqueraded, so that the answers come back through the host.
        let gateway = first.gateway(family);
        for (client, name) in [(&two, "a neighbour"), (&one, "the container itself")] {
            assert_eq!(client.query_tcp(target), Some(gateway), "{name}");
            assert_eq!(client.query_udp(target), Some(gateway), "{name}");
            assert_eq!(client.query_tcp((gateway, 8080)), Some(gateway), "{name}, at the gateway");
        }
        // Direct connections are not masqueraded.
        let direct = (address(&first, family), echo.port());
        assert_eq!(two.query_tcp(direct), Some(address(&second, family)));
    }
    assert_eq!(host.query_tcp(("127.0.0.1", 8080)), Some(first.gateway(0)), "the loopback address");
    assert_eq!(host.query_udp(("127.0.0.1", 8080)), Some(first.gateway(0)), "the loopback address");
    assert_eq!(host.sysctl("net/ipv4/conf/br-web/route_localnet"), "1");
    host.del(&conf.prev_result(&first), &one).succeeds_silently();
    for target in UPLINK.map(|address| (address, 8080)) {
        assert_eq!(outside.query_tcp(target), None);
        assert_eq!(host.query_udp(target), None);
        assert_eq!(two.query_tcp(target), None);
    }
    assert_eq!(host.query_tcp(("127.0.0.1", 8080)), None);
}

#[test]
fn without_snat_containers_of_the_network_cannot_use_the_port() {
    assert_without_snat(&|conf| conf);
}

pub(crate) fn assert_without_snat(change: &dyn Fn(Conf) -> Conf) {
    let host = Host::new();
    set_bridge_nf_call_iptables(&host, false);
    let outside = host.outside();
    let web = network("web", 2);
    let (one, first) = host.attach(&web, "one");
    let (two, _) = host.attach(&web, "two");
    let echo = one.echo();
    let conf = change(portmap(&web, &[mapping(8080, echo.port(), "tcp")]).with("snat", false));
    host.add_chained(&conf, &one, &first).succeeds();
    assert!(outside.query_tcp((UPLINK[0], 8080)).is_some());
    assert_eq!(two.query_tcp((UPLINK[0], 8080)), None, "the answer does not come back through the host");
    assert_eq!(host.query_tcp(("127.0.0.1", 8080)), None);
    assert_eq!(host.sysctl("net/ipv4/conf/br-web/route_localnet"), "0");
}

#[test]
fn a_port_with_host_ip_is_reachable_only_at_this_address() {
    let host = Host::new();
    let outside = host.outside();
    host.run("ip addr add 198.51.100.7/24 dev eth0");
    let web = network("web", 2);
    let (one, first) = host.attach(&web, "one");
    let echo = one.echo();
    let mut only = mapping(8080, echo.port(), "tcp");
    only["hostIP"] = "198.51.100.7".into();
    let conf = portmap(&web, &[only]);
    host.add_chained(&conf, &one, &first).succeeds();
    assert!(outside.query_tcp(("198.51.100.7", 8080)).is_some());
    assert!(host.query_tcp(("198.51.100.7", 8080)).is_some());
    assert!(one.query_tcp(("198.51.100.7", 8080)).is_some());
    for other in [UPLINK[0], UPLINK[1]] {
        assert_eq!(outside.query_tcp((other, 8080)), None, "{other}");
        assert_eq!(host.query_tcp((other, 8080)), None, "{other}");
    }
}

/// GHSA-jv3w-x3r3-g6rm: packets to other hosts must not be redirected.
#[test]
fn only_packets_to_the_host_are_redirected() {
    let host = Host::new();
    let outside = host.outside();
    let server = outside.echo();
    let web = network("web", 2);
    let (one, first) = host.attach(&web, "one");
    let (two, _) = host.attach(&web, "two");
    wait_for_outside(&two);
    let _same_port = one.echo_on(server.port());
    let port = server.port();
    let conf = portmap(&web, &[mapping(port, port, "tcp"), mapping(port, port, "udp")]);
    host.add_chained(&conf, &one, &first).succeeds();
    for (address, uplink) in OUTSIDE.into_iter().zip(UPLINK) {
        let uplink: IpAddr = uplink.parse().expect("an address");
        assert_eq!(two.query_tcp((address, port)), Some(uplink), "a container to the outside");
        assert_eq!(two.query_udp((address, port)), Some(uplink), "a container to the outside");
        assert_eq!(host.query_tcp((address, port)), Some(uplink), "the host to the outside");
    }
}
