//! The option `host_binding_ipv4` in a container with a second network.

use cnm_tests::{Conf, Sandbox};
use serde_json::json;

use crate::test_host::TestHost;

const BINDING: &str = "-o com.docker.network.bridge.host_binding_ipv4=127.0.0.1";

#[track_caller]
fn assert_only_at_loopback(host: &TestHost, outside: &Sandbox) {
    assert!(host.query_tcp("127.0.0.1:8080").is_some());
    assert!(outside.query_tcp("198.51.100.1:8080").is_none());
    assert!(outside.query_tcp("[2001:db8:51::1]:8080").is_none());
}

#[test]
fn the_binding_holds_in_either_order() {
    for order in [["admin", "back"], ["back", "admin"]] {
        let host = TestHost::new();
        let outside = host.outside();
        outside.run("ip route add 10.8.0.0/24 via 198.51.100.1");
        host.cnm(&format!("network create {BINDING} admin"));
        host.cnm("network create --subnet 10.8.0.0/24 --subnet fd00:8::/64 -o gatewayModeIPv4=routed back");
        let web = host.sandbox("web");
        let _servers = (web.echo_on(80), web.echo_on(81));
        for network in order {
            let public_port = if network == "back" { "-p 8081:81" } else { "" };
            host.cnm(&format!("connect {network} web -p 8080:80 {public_port}"));
        }

        for _ in ["connected", "repaired"] {
            assert_only_at_loopback(&host, &outside);
            assert!(outside.query_tcp("10.8.0.2:80").is_none(), "{order:?}");
            assert!(outside.query_tcp("198.51.100.1:8081").is_some(), "{order:?}");
            host.cnm("status");
            host.run("nft flush ruleset");
            host.cnm("repair");
        }
        host.cnm("disconnect admin web");
        assert_only_at_loopback(&host, &outside);
    }
}

/// podman 4 and nerdctl call the plugins of each network themselves.
#[test]
fn the_binding_holds_for_other_runtimes_and_backends() {
    for (order, backend) in [([0, 1], "nftables"), ([1, 0], "nftables"), ([1, 0], "iptables")] {
        let host = TestHost::new();
        let outside = host.outside();
        let web = host.sandbox("web");
        let _server = web.echo_on(80);
        let networks = [
            ("admin", json!([[{"subnet": "10.7.0.0/24"}]]), json!({"defaultHostIP": "127.0.0.1"})),
            ("back", json!([[{"subnet": "10.8.0.0/24"}], [{"subnet": "fd00:8::/64"}]]), json!({"backend": backend})),
        ];
        let mut calls = Vec::new();
        for index in order {
            let (name, ranges, keys) = networks[index].clone();
            let ifname = format!("eth{index}");
            let bridge = Conf::bridge(name).with("bridge", json!(name)).with("isGateway", json!(true));
            let bridge = bridge.with("isDefaultGateway", json!(index == 1));
            let bridge = bridge.with("ipam", json!({"type": "host-local", "ranges": ranges}));
            let result = host.call("ADD", &bridge, &web).ifname(&ifname).run().result();
            let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
            let mut portmap = Conf::new("portmap", name).with("runtimeConfig", ports).prev_result(&result);
            for (key, value) in keys.as_object().unwrap() {
                portmap = portmap.with(key, value.clone());
            }
            let _ = host.call("ADD", &portmap, &web).ifname(&ifname).run().result();
            calls.push((index, portmap, ifname));
        }
        assert_only_at_loopback(&host, &outside);

        for (_, portmap, ifname) in &calls {
            host.call("CHECK", portmap, &web).ifname(ifname).run().succeeds_silently();
        }
        let (_, portmap, ifname) = calls.iter().find(|(index, ..)| *index == 0).unwrap();
        host.call("DEL", portmap, &web).ifname(ifname).run().succeeds_silently();
        assert!(outside.query_tcp("198.51.100.1:8080").is_some(), "{order:?} {backend}");
    }
}

#[test]
fn other_containers_and_programs_can_use_the_port_at_other_addresses() {
    let host = TestHost::new();
    let outside = host.outside();
    host.run("ip address add 198.51.100.3/24 dev eth0");
    host.cnm(&format!("network create {BINDING} admin"));
    let (_web, public) = (host.sandbox("web"), host.sandbox("public"));
    let _server = public.echo_on(80);
    host.cnm("connect admin web -p 8080:80");
    host.cnm("connect admin public -p 198.51.100.1:8080:80");
    assert!(outside.query_tcp("198.51.100.1:8080").is_some());

    let _program = host.enter(|| std::net::TcpListener::bind("198.51.100.3:8080").unwrap());
    let address = "198.51.100.3:8080".parse().unwrap();
    outside.enter(|| std::net::TcpStream::connect_timeout(&address, std::time::Duration::from_secs(5))).unwrap();
}
