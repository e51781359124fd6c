//! Which upstream servers the resolver queries, and from which network namespace.

use cnm_tests::dns_messages::{Transport, UpstreamServer, assert_response, describe, exchange, query};
use cnm_tests::{Conf, Host};
use serde_json::json;
use simple_dns::TYPE;

use super::smoke::use_resolver;
use super::{Network, RESOLVER, ip};

/// The address of the host's upstream server, which is also its response.
pub(super) const HOST_SERVER: &str = "127.0.0.53";
const SECOND_SERVER: &str = "127.0.0.54";

/// Creates a host whose `/etc/resolv.conf` names a server that only the host reaches.
pub(super) fn host_with_server() -> (Host, UpstreamServer) {
    let host = Host::new();
    use_resolver(&host, HOST_SERVER);
    let server = UpstreamServer::start(&host, HOST_SERVER);
    (host, server)
}

fn set_host_servers(host: &Host, servers: &[&str]) {
    host.write_file("/run/resolv.conf", servers.iter().map(|ip| format!("nameserver {ip}\n")).collect::<String>());
}

/// Returns a macvlan network with the subnet 10.1.1.0/24 and an upstream server of its own.
fn macvlan_with_server(host: &Host, server: &str) -> Network {
    host.run("ip link add lan type veth peer name lan-peer");
    host.ip_batch(&["link set lan up", "link set lan-peer up"]);
    let macvlan = Conf::new("macvlan", "web").version("1.1.0").with("master", "lan").subnet("10.1.1.0/24");
    let bridge = macvlan.routes(&["0.0.0.0/0"]).with("dns", json!({ "nameservers": [server] }));
    Network { bridge, ..Network::new("web", 1) }
}

#[test]
fn the_server_of_a_network_is_asked_from_the_container() {
    let (host, host_server) = host_with_server();
    let web = macvlan_with_server(&host, "10.1.1.2");
    let (blocker, app) = (web.attach(&host, "blocker", &[]), web.attach(&host, "app", &[]));
    let server = UpstreamServer::start(&blocker.sandbox, "10.1.1.2");

    assert_response(&app.sandbox, "www.example.com", TYPE::A, "10.1.1.2");
    assert!(server.clients().iter().all(|client| *client == ip("10.1.1.3")), "{:?}", server.clients());
    assert_response(&blocker.sandbox, "www.example.com", TYPE::A, "10.1.1.2");
    assert!(host_server.clients().is_empty());
}

#[test]
fn the_server_of_a_network_is_asked_from_the_host_if_it_is_the_host() {
    let host = Host::new();
    let web = macvlan_with_server(&host, "10.1.1.200");
    host.run("ip address add 10.1.1.200/24 dev lan");
    let _server = UpstreamServer::start(&host, "10.1.1.200");
    assert_response(&web.attach(&host, "app", &[]).sandbox, "www.example.com", TYPE::A, "10.1.1.200");
}

#[test]
fn a_server_without_a_route_from_the_container_is_asked_from_the_host_unless_the_network_is_internal() {
    let host = Host::new();
    let outside = host.outside();
    let server = UpstreamServer::start(&outside, cnm_tests::OUTSIDE[0]);
    for (name, number, internal, expected) in
        [("closed", 1, true, "NameError"), ("open", 2, false, cnm_tests::OUTSIDE[0])]
    {
        assert!(server.clients().is_empty());
        let mut network = Network::new(name, number);
        let bridge = network.bridge.without("isDefaultGateway").with("isGateway", true).with("internal", internal);
        network.bridge = bridge.with("dns", json!({ "nameservers": [cnm_tests::OUTSIDE[0]] }));
        assert_response(&network.attach(&host, name, &[]).sandbox, "www.example.com", TYPE::A, expected);
    }
}

#[test]
fn the_host_does_not_ask_a_server_that_the_lan_of_a_macvlan_does_not_reach() {
    let host = Host::new();
    let outside = host.outside();
    let server = UpstreamServer::start(&outside, cnm_tests::OUTSIDE[0]);
    let mut web = macvlan_with_server(&host, cnm_tests::OUTSIDE[0]);
    web.bridge = web.bridge.routes(&["192.0.2.0/24"]);
    web.dns = web.dns.with("internal", false);

    assert_response(&web.attach(&host, "app", &[]).sandbox, "www.example.com", TYPE::A, "ServerFailure");
    assert!(server.clients().is_empty(), "{:?}", server.clients());
}

#[test]
fn a_default_route_via_a_container_does_not_make_the_host_forward_for_an_internal_network() {
    let (host, server) = host_with_server();
    for (name, number, internal) in [("closed", 1, true), ("open", 2, false)] {
        let mut network = Network::new(name, number);
        let routes = json!([{"dst": "0.0.0.0/0", "gw": format!("10.1.{number}.9")}]);
        let bridge = network.bridge.without("isDefaultGateway").with("isGateway", true);
        network.bridge = bridge.with("internal", internal).ipam("routes", routes);
        let app = network.attach(&host, name, &[]);
        assert!(app.sandbox.has_route("default", &format!("10.1.{number}.9")));
        exchange(&app.sandbox, RESOLVER, Transport::Udp, &query("www.example.com", TYPE::A)).expect("a response");
        assert_eq!(server.clients().is_empty(), internal);
    }
}

#[test]
fn the_host_does_not_repeat_a_query_that_the_server_has_refused_to_the_container() {
    let (host, mut web) = (Host::new(), Network::new("web", 1));
    web.bridge = web.bridge.with("dns", json!({ "nameservers": ["10.1.1.2"] }));
    let (blocker, app) = (web.attach(&host, "blocker", &[]), web.attach(&host, "app", &[]));
    let server = UpstreamServer::start(&blocker.sandbox, "10.1.1.2");
    assert_response(&app.sandbox, "www.example.com", TYPE::A, "10.1.1.2");

    let before = server.clients().len();
    assert_response(&app.sandbox, "refused2.example.com", TYPE::A, "Refused");
    assert!(server.clients()[before..].iter().all(|client| *client == ip("10.1.1.3")), "{:?}", server.clients());
}

#[test]
fn an_internal_network_can_have_a_server_in_one_of_its_containers() {
    let (host, mut web) = (Host::new(), Network::new("web", 1));
    web.bridge = web.bridge.with("internal", true).with("dns", json!({ "nameservers": ["10.1.1.2"] }));
    let (consul, app) = (web.attach(&host, "consul", &[]), web.attach(&host, "app", &[]));
    let _server = UpstreamServer::start(&consul.sandbox, "10.1.1.2");
    assert_response(&app.sandbox, "db.service.consul", TYPE::A, "10.1.1.2");
}

#[test]
fn the_response_of_a_slow_upstream_server_is_used() {
    let ((host, _server), web) = (host_with_server(), Network::new("web", 1));
    let app = web.attach(&host, "app", &[]);
    let response = exchange(&app.sandbox, RESOLVER, Transport::Udp, &query("slow.example.com", TYPE::A));
    assert_eq!(describe(&response.expect("a response")), HOST_SERVER);
}

#[test]
fn the_next_upstream_server_is_queried_if_one_fails() {
    let ((host, _first), web) = (host_with_server(), Network::new("web", 1));
    let _second = UpstreamServer::start(&host, SECOND_SERVER);
    let app = web.attach(&host, "app", &[]);
    assert_response(&app.sandbox, "refused53.example.com", TYPE::A, "Refused");

    // Nobody listens at the first address.
    set_host_servers(&host, &["127.0.0.52", HOST_SERVER, SECOND_SERVER]);
    for name in ["refused53.example.com", "servfail53.example.com", "silent53.example.com"] {
        assert_response(&app.sandbox, name, TYPE::A, SECOND_SERVER);
    }
}

#[test]
fn the_resolver_is_not_its_own_upstream_server() {
    let (host, _server) = host_with_server();
    let (front, back) = (Network::new("front", 1), Network::new("back", 2));
    let (app, _db) = (front.attach(&host, "app", &[]), back.attach(&host, "db", &[]));
    set_host_servers(&host, &["10.1.1.1", "10.1.2.1", HOST_SERVER]);

    // The gateway of the other network would know the second name.
    for name in ["www.example.com", "db"] {
        assert_response(&app.sandbox, name, TYPE::A, HOST_SERVER);
    }
    set_host_servers(&host, &["10.1.1.1", "10.1.2.1"]);
    assert_response(&app.sandbox, "www.example.com", TYPE::A, "ServerFailure");
}
