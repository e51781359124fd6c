//! Which queries the resolver answers itself, and which it forwards.

use cnm_tests::dns_messages::assert_response;
use cnm_tests::{Conf, Host};
use serde_json::json;
use simple_dns::TYPE;

use super::forwarding::{HOST_SERVER, host_with_server};
use super::{Container, Network};

/// Returns the first IPv4 address of a container.
fn address(container: &Container) -> String {
    container.addresses()[0].to_string()
}

#[test]
fn an_alias_with_a_dot_hides_only_its_addresses() {
    let ((host, _server), web) = (host_with_server(), Network::new("web", 1));
    let mail = web.attach(&host, "mail", &["mail.example.com", "nxdomain.example.com"]);
    for (name, kind, expected) in [
        ("mail.example.com", TYPE::A, address(&mail).as_str()),
        ("www.example.com", TYPE::A, HOST_SERVER),
        ("x.mail.example.com", TYPE::A, HOST_SERVER),
        ("mail.example.com", TYPE::MX, "mx.example"),
        ("mail", TYPE::MX, ""),
        ("mail.dns.podman", TYPE::MX, ""),
        // The upstream server does not know the name, but it exists as a container's alias.
        ("nxdomain.example.com", TYPE::MX, ""),
        ("nxdomain.example.org", TYPE::MX, "NameError"),
        ("other.dns.podman", TYPE::A, "NameError"),
    ] {
        assert_response(&mail.sandbox, name, kind, expected);
    }
}

#[test]
fn a_network_without_a_domain_forwards_all_unknown_names() {
    let ((host, _server), mut web) = (host_with_server(), Network::new("web", 1));
    web.dns = web.dns.without("domainName");
    let mail = web.attach(&host, "mail", &["mail.example.com"]);
    for name in ["www.example.com", "other.dns.podman"] {
        assert_response(&mail.sandbox, name, TYPE::A, HOST_SERVER);
    }
}

#[test]
fn a_name_in_two_networks_has_the_address_of_one_whatever_the_order_of_add() {
    let (host, mut closed, open) = (Host::new(), Network::new("closed", 1), Network::new("open", 2));
    let last = Network::new("zoo", 3);
    closed.bridge = closed.bridge.with("internal", true);
    let networks = [&closed, &open, &last];
    let servers = networks.map(|network| network.attach(&host, network.dns.name(), &["db"]));
    for (client, order) in [("one", [0, 1, 2]), ("two", [2, 1, 0])] {
        let connect =
            |sandbox, number: usize| networks[number].connect(&host, sandbox, &format!("eth{number}"), &[]).sandbox;
        let sandbox = order.into_iter().fold(host.sandbox(client), connect);
        assert_response(&sandbox, "db", TYPE::A, &address(&servers[1]));
        assert_response(&sandbox, "db.zoo", TYPE::A, &address(&servers[2]));
    }
}

#[test]
fn the_configuration_says_whether_a_network_is_internal() {
    let (host, _server) = host_with_server();
    host.run("ip link add lan type veth peer name lan-peer");
    let bridge =
        |name: &str, number| Network::new(name, number).bridge.without("isDefaultGateway").with("isGateway", true);
    let macvlan =
        |name: &str, number: u8| Conf::new("macvlan", name).version("1.1.0").subnet(&format!("10.1.{number}.0/24"));
    let on_lan = |name, number| macvlan(name, number).with("master", "lan");
    let cases = [
        (bridge("no-routes", 1), None, HOST_SERVER),
        (bridge("closed", 2).with("internal", true).routes(&["0.0.0.0/0"]), None, "NameError"),
        (bridge("stated", 3).routes(&["0.0.0.0/0"]), Some(true), "NameError"),
        (on_lan("office", 4).routes(&["192.168.7.0/24"]), None, HOST_SERVER),
        (on_lan("stated-open", 5), Some(false), HOST_SERVER),
        // The configuration that `cnm network create --internal -o parent=lan` wrote in 0.1.0.
        (on_lan("earlier", 6), None, "NameError"),
        (on_lan("host-access", 7).with("hostAccess", true).with("hostAddress", "10.1.7.1"), None, "NameError"),
    ];
    for (driver, internal, expected) in cases {
        let name = driver.name().to_owned();
        let mut network = Network { bridge: driver, ..Network::new(&name, 0) };
        if let Some(internal) = internal {
            network.dns = network.dns.with("internal", json!(internal));
        }
        let container = network.attach(&host, &name, &["app.example.com"]);
        assert_response(&container.sandbox, &format!("{name}.example.com"), TYPE::A, expected);
        let mail_exchanger = if expected == HOST_SERVER { "mx.example" } else { "" };
        assert_response(&container.sandbox, "app.example.com", TYPE::MX, mail_exchanger);
    }
}

/// After SERVFAIL, a client asks the next server in its resolv.conf, which another program's network may have brought.
#[test]
fn an_internal_network_leaves_unknown_names_to_the_server_of_another_programs_network() {
    let (host, mut closed) = (Host::new(), Network::new("closed", 1));
    closed.bridge = closed.bridge.with("internal", true);
    let app = closed.attach(&host, "app", &[]);
    assert_response(&app.sandbox, "www.example.com", TYPE::A, "NameError");

    app.sandbox.run("ip link add other type veth peer name peer");
    app.sandbox.run("ip address add 10.9.0.2/24 dev other");
    assert_response(&app.sandbox, "www.example.com", TYPE::A, "ServerFailure");
}
