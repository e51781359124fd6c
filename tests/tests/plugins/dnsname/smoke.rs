//! Which names containers can resolve.

use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown};
use std::os::unix::net::UnixStream;

use cnm_tests::{Conf, Host, OUTSIDE};
use serde_json::json;

use super::{Container, Network, RESOLVER, ip};

#[test]
fn containers_find_each_other_by_name_alias_and_id() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &[]);
    let two = web.attach(&host, "two", &["Db", "cache.internal"]);
    for server in [RESOLVER, web.servers[0], web.servers[1]] {
        for name in ["two", "TWO", "two.dns.podman", "two.web", "db", "db.dns.podman", "cache.internal"] {
            one.sandbox.assert_resolves(server, name, &two.addresses());
        }
        one.sandbox.assert_resolves(server, "one", &one.addresses());
        one.sandbox.assert_resolves(server, "three.dns.podman", &[]);
    }
    web.detach(&host, &two);
    one.sandbox.assert_resolves(RESOLVER, "two.dns.podman", &[]);
    one.sandbox.assert_resolves(RESOLVER, "one", &one.addresses());
    web.detach(&host, &one);
}

#[test]
fn the_result_has_the_server_and_the_domain() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &[]);
    let servers = ["127.0.0.11", "10.1.1.1", "fd00:1:1::1"];
    let expected = json!({ "nameservers": servers, "domain": "dns.podman", "search": ["dns.podman"] });
    assert_eq!(one.result["dns"], expected);
    web.detach(&host, &one);
}

#[test]
fn addresses_have_the_name_of_the_container_and_its_network() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &["db"]);
    let found =
        one.addresses().iter().map(|address| one.sandbox.resolve_address(RESOLVER, *address)).collect::<Vec<_>>();
    assert_eq!(found, [Ok(vec!["one.web".to_owned()]), Ok(vec!["one.web".to_owned()])]);
    web.detach(&host, &one);
}

#[test]
fn a_name_of_two_containers_has_the_addresses_of_both_in_any_order() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (one, two) = (web.attach(&host, "one", &["app"]), web.attach(&host, "two", &["app"]));
    let both = [one.addresses(), two.addresses()].concat();
    one.sandbox.assert_resolves(RESOLVER, "app", &both);
    // With 100 queries, a wrong result has a probability of 2^-99.
    let first = || one.sandbox.resolve_in_order(RESOLVER, "app").expect("an answer")[0];
    let firsts: std::collections::BTreeSet<IpAddr> = (0..100).map(|_| first()).collect();
    assert_eq!(firsts.len(), 2, "{firsts:?}");
    web.detach(&host, &one);
    two.sandbox.assert_resolves(RESOLVER, "app", &two.addresses());
    web.detach(&host, &two);
}

/// Reports a changed file to the resolver, as the plugin does. Otherwise the resolver may use the old content for 100
/// ms.
fn report_change(host: &Host) {
    let mut stream = host.enter(|| UnixStream::connect("/run/cnm-dns/resolver.sock")).expect("the resolver runs");
    stream.write_all(b"update").and_then(|()| stream.shutdown(Shutdown::Write)).expect("a request");
    assert_eq!(io::read_to_string(stream).expect("a response"), "ok");
}

#[test]
fn a_long_answer_is_complete_by_tcp() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &["app"]);
    let lines = (1..=200).map(|number| format!("@192.0.2.2/c{number} 10.1.2.{number}  app\n")).collect::<String>();
    let file = format!("{}/web", super::DIRECTORY);
    host.write_file(&file, host.read_file(&file).expect("the names") + &lines);
    report_change(&host);
    let by_udp = one.sandbox.resolve_in_order(RESOLVER, "app").expect("an answer");
    assert!(by_udp.len() > 10 && by_udp.len() < 200, "{}", by_udp.len());
    // The container on the client's own host comes first.
    assert!(one.addresses().contains(&by_udp[0]), "{by_udp:?}");
    assert_eq!(one.sandbox.resolve_by_tcp(RESOLVER, "app").expect("an answer").len(), 201);
    web.detach(&host, &one);
}

#[test]
fn a_container_on_two_networks_finds_the_containers_of_both() {
    let (host, red, blue) = (Host::new(), Network::new("red", 1), Network::new("blue", 2));
    let (one, two) = (red.attach(&host, "one", &[]), blue.attach(&host, "two", &[]));
    let both = blue.connect(&host, red.attach(&host, "both", &[]).sandbox, "eth1", &[]);
    for server in [RESOLVER, red.servers[0], blue.servers[0]] {
        both.sandbox.assert_resolves(server, "one", &one.addresses());
        both.sandbox.assert_resolves(server, "two", &two.addresses());
    }
    one.sandbox.assert_resolves(RESOLVER, "two.dns.podman", &[]);
    red.detach(&host, &both);
    both.sandbox.assert_resolves(RESOLVER, "one.dns.podman", &[]);
    both.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());
    red.detach(&host, &one);
    host.call("DEL", &blue.dns, &both.sandbox).ifname("eth1").run().succeeds_silently();
    blue.detach(&host, &two);
}

/// Makes the host use the DNS server at `address`.
pub(super) fn use_resolver(host: &Host, address: &str) {
    host.write_file("/run/resolv.conf", format!("nameserver {address}\n"));
    host.run("mount --bind /run/resolv.conf /etc/resolv.conf");
}

#[test]
fn other_names_are_resolved_by_the_servers_of_the_host() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let outside = host.outside();
    let _server = outside.start_dns_server(Ipv4Addr::new(192, 0, 2, 80));
    use_resolver(&host, OUTSIDE[0]);
    let one = web.attach(&host, "one", &[]);
    one.sandbox.assert_resolves(RESOLVER, "www.example.com", &[ip("192.0.2.80")]);
    web.detach(&host, &one);
}

#[test]
fn a_network_can_have_dns_servers_of_its_own() {
    let (host, mut web) = (Host::new(), Network::new("web", 1));
    let outside = host.outside();
    let _server = outside.start_dns_server(Ipv4Addr::new(192, 0, 2, 80));
    use_resolver(&host, "192.0.2.254");
    web.bridge = web.bridge.with("dns", json!({ "nameservers": [OUTSIDE[0]] }));
    let one = web.attach(&host, "one", &[]);
    // The container reaches the network's DNS servers only through the resolver. Otherwise it could send them queries
    // for container names.
    assert_eq!(one.result["dns"]["nameservers"][0], "127.0.0.11");
    assert!(!one.result["dns"]["nameservers"].to_string().contains(OUTSIDE[0]), "{}", one.result["dns"]);
    one.sandbox.assert_resolves(RESOLVER, "www.example.com", &[ip("192.0.2.80")]);
    web.check(&host, &one).succeeds_silently();
    web.detach(&host, &one);
}

#[test]
fn an_internal_network_has_names_but_no_forwarding() {
    let (host, mut web) = (Host::new(), Network::new("web", 1));
    let outside = host.outside();
    let _server = outside.start_dns_server(Ipv4Addr::new(192, 0, 2, 80));
    use_resolver(&host, OUTSIDE[0]);
    web.bridge = web.bridge.without("isDefaultGateway").with("isGateway", true).with("internal", true);
    let (one, two) = (web.attach(&host, "one", &[]), web.attach(&host, "two", &[]));
    for server in [RESOLVER, web.servers[0]] {
        one.sandbox.assert_resolves(server, "two", &two.addresses());
        one.sandbox.assert_resolves(server, "www.example.com", &[]);
    }
    web.detach(&host, &one);
    web.detach(&host, &two);
}

#[test]
fn networks_without_an_address_of_the_host_have_names() {
    let host = Host::new();
    host.run("ip link add lan type veth peer name lan-peer");
    let bridge = Network::new("web", 1).bridge.without("isDefaultGateway");
    let macvlan = Conf::new("macvlan", "web").version("1.1.0").with("master", "lan").subnet("10.1.1.0/24");
    for conf in [bridge, macvlan] {
        let web = Network { bridge: conf, ..Network::new("web", 1) };
        let (one, two) = (web.attach(&host, "one", &[]), web.attach(&host, "two", &[]));
        one.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());
        assert_eq!(one.result["dns"]["nameservers"], json!(["127.0.0.11"]));
        for Container { sandbox, .. } in [one, two] {
            for conf in [&web.dns, &web.bridge] {
                host.del(conf, &sandbox).succeeds_silently();
            }
            sandbox.delete();
        }
    }
}
