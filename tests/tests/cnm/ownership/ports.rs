//! A port that is published in two networks, of which the second one has the default route.

use std::net::{TcpListener, TcpStream};

use cnm_tests::{Lan, Sandbox, Watcher, eventually, find_tool};
use serde_json::json;

use crate::test_host::TestHost;

const PORT: &str = "10.1.2.10:8080";

fn write_network_files(host: &TestHost) {
    for number in [1, 2] {
        let routes = json!([{"dst": "0.0.0.0/0", "gw": format!("10.7.{number}.1")}]);
        let ipam = json!({"type": "host-local", "subnet": format!("10.7.{number}.0/24"), "routes": routes});
        let bridge =
            json!({"type": "bridge", "bridge": format!("b{number}"), "isGateway": true, "ipMasq": true, "ipam": ipam});
        let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
        host.add_network(&format!("n{number}"), "1.0.0", json!([bridge, portmap]));
    }
}

fn create_networks(host: &TestHost) {
    for number in [1, 2] {
        let route = format!("--route 0.0.0.0/0,10.7.{number}.1");
        host.cnm(&format!("network create --subnet 10.7.{number}.0/24 {route} -o bridge=b{number} n{number}"));
    }
}

/// Calls the plugins with cnitool, which saves the results like a runtime.
fn connect_without_plan(host: &TestHost) -> Sandbox {
    let web = host.sandbox("web");
    let mappings = json!({"portMappings": [
        {"hostPort": 8080, "containerPort": 80, "protocol": "tcp"},
        {"hostPort": 8080, "containerPort": 81, "protocol": "udp"},
    ]});
    for number in [1, 2] {
        let variables = format!("NETCONFPATH=/run/conf CNI_PATH={} CNI_IFNAME=eth{number}", host.plugins().directory());
        let cnitool = find_tool("cnitool");
        host.run(&format!("env {variables} CAP_ARGS={mappings} {} add n{number} {}", cnitool.display(), web.path()));
    }
    web
}

/// `connect` runs a command line of cnm, which moves the port to the second network.
fn assert_moved_port_stays(connect: impl Fn(&TestHost, &str), damage: &str, first_command: &str) {
    let host = TestHost::new();
    let lan = Lan::new(&host);
    write_network_files(&host);
    let web = host.sandbox("web");
    connect(&host, "connect n1 web -p 8080:80");
    connect(&host, "connect n2 web -p 8080:80 --gw-priority 1");
    let _listener = web.enter(|| TcpListener::bind("10.7.2.2:80")).unwrap();
    host.run(damage);
    host.cnm(first_command);

    for command in ["repair", "upgrade"] {
        host.run("nft flush ruleset");
        host.cnm(command);
        lan.station.enter(|| TcpStream::connect(PORT)).expect(command);
    }
}

#[test]
fn a_port_that_cnm_has_moved_stays_there_after_a_flush() {
    assert_moved_port_stays(|host, line| drop(host.cnm(line)), "true", "ls");
}

#[test]
fn a_port_stays_at_the_ipv4_gateway_if_ipv6_has_another_one() {
    let host = TestHost::new();
    let lan = Lan::new(&host);
    let web = host.sandbox("web");
    for (number, creation, connection) in [(1, "--ipv6", ""), (2, "--ipv6", ""), (3, "", "--gw-priority 1")] {
        host.cnm(&format!("network create --subnet 10.7.{number}.0/24 {creation} n{number}"));
        host.cnm(&format!("connect n{number} web -p 8080:80 {connection}"));
    }
    let _listener = web.enter(|| TcpListener::bind("10.7.3.2:80")).unwrap();
    host.run("nft flush ruleset");
    host.cnm("repair");
    lan.station.enter(|| TcpStream::connect(PORT)).unwrap();
}

/// Modules with this name belong to `make test-slow`, which installs cnitool.
mod slow {
    use super::*;

    #[test]
    fn the_port_stays_in_its_network_through_upgrades_and_repairs_and_answers_there() {
        assert_port_stays(write_network_files);
        assert_port_stays(create_networks);
    }

    fn assert_port_stays(add_networks: fn(&TestHost)) {
        let host = TestHost::new();
        add_networks(&host);
        let lan = Lan::new(&host);
        let web = connect_without_plan(&host);
        // This server listens only in the first network.
        let _listener = web.enter(|| TcpListener::bind("10.7.1.2:80")).unwrap();
        let _udp_server = web.echo_on(81);
        let connect = || {
            let connection = lan.station.enter(|| TcpStream::connect(PORT));
            connection.map(drop).map_err(|error| error.to_string())
        };
        host.cnm("check n1 web -i eth1");
        assert!(host.cnm("status").contains("`cnm repair` adds the routes"));

        let watcher = Watcher::with_path(&host, "/run/conf", host.plugins().directory());
        eventually("UDP gets its responses", || lan.station.query_udp(PORT).ok_or_else(String::new));
        assert_eq!(connect(), Ok(()));
        host.run("nft flush ruleset");
        eventually("the watcher restores the port", connect);
        drop(watcher);

        for (damage, command) in
            [("true", "upgrade"), ("ip address flush dev b2", "repair"), ("nft flush ruleset", "repair")]
        {
            host.run(damage);
            host.cnm(command);
            assert_eq!(connect(), Ok(()), "{damage}, {command}");
        }
        assert!(host.cnm("status").contains("no problems"));
    }
}
