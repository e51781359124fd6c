//! Virtual addresses on one host: the rules in the client, and what happens to them when replicas and the resolver
//! change. These tests use the name `vip.NAME`, and the submodules use `NAME.vip.internal`.

mod clients;
mod names;
mod threads;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use cnm_tests::connectivity::{NamedServer, ask, ask_patiently};
use cnm_tests::damage::assert_table_is_restored;
use cnm_tests::dns_messages::{UpstreamServer, assert_response};
use cnm_tests::{Host, Namespace, Sandbox, eventually};
use simple_dns::TYPE;

use super::server::kill_servers;
use super::{Container, DIRECTORY, Network, RESOLVER, ip};

const PORT: u16 = 80;
const TABLE: &str = "cnm-services";

struct Replica {
    container: Container,
    server: Option<NamedServer>,
}

fn start_replica(host: &Host, network: &Network, name: &str) -> Replica {
    let container = network.attach(host, name, &["api"]);
    Replica { server: Some(NamedServer::start(&container.sandbox, PORT, name)), container }
}

/// Returns the IPv4 and the IPv6 address of a name.
#[track_caller]
fn resolve(client: &Sandbox, name: &str) -> [IpAddr; 2] {
    let mut addresses = client.resolve(RESOLVER, name).expect("a response");
    addresses.sort();
    addresses.try_into().expect("one address of each family")
}

/// Waits until exactly the `expected` servers answer at `address`, by TCP and by UDP.
#[track_caller]
fn assert_answers(client: &Namespace, address: IpAddr, expected: &[&str]) {
    for udp in [false, true] {
        eventually(&format!("{expected:?} answer at {address}"), || {
            let answers = Vec::from_iter((0..40).map(|_| ask(client, SocketAddr::new(address, PORT), udp)));
            let names = BTreeSet::from_iter(answers.iter().filter_map(|answer| answer.split(' ').next()));
            if names.iter().eq(expected) { Ok(()) } else { Err(format!("{:?}", BTreeSet::from_iter(&answers))) }
        });
    }
}

/// Writes why a container is not ready into its line, as the watcher does.
fn set_causes(host: &Host, network: &str, name: &str, causes: &str) {
    let path = format!("{DIRECTORY}/{network}");
    let change = |line: &str| match line.split_once(' ') {
        Some((id, fields)) if fields.contains(&format!(" {name},")) => {
            format!("{}{causes} {fields}\n", id.split('!').next().unwrap_or(id))
        }
        _ => format!("{line}\n"),
    };
    host.write_file(
        "/run/cnm-dns/test",
        host.read_file(&path).expect("the names").lines().map(change).collect::<String>(),
    );
    host.run(&format!("mv /run/cnm-dns/test {path}"));
}

fn read_name(stream: &mut TcpStream) -> String {
    let mut buffer = [0; 64];
    let length = stream.write_all(b"?").and_then(|()| stream.read(&mut buffer)).expect("an answer");
    String::from_utf8_lossy(&buffer[..length]).into_owned()
}

#[test]
fn connections_are_balanced_and_keep_the_clients_address() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let (a, _b) = (start_replica(&host, &shop, "a"), start_replica(&host, &shop, "b"));
    let client = shop.attach(&host, "client", &[]);
    assert!(!client.sandbox.run("nft list tables").contains(TABLE), "a container that has not asked has no rule");

    let addresses = resolve(&client.sandbox, "vip.api");
    assert_eq!(addresses, [ip("251.168.66.65"), ip("fd4f:d378:53ee::fba8:4241")]);
    for name in ["vip.api.shop", "VIP.API.dns.podman"] {
        assert_eq!(resolve(&client.sandbox, name), addresses, "{name}");
    }
    assert_eq!(client.sandbox.resolve_address(RESOLVER, addresses[0]), Ok(vec!["vip.api.shop".to_owned()]));
    assert_eq!(resolve(&a.container.sandbox, "vip.api"), addresses);

    for (address, own) in addresses.into_iter().zip(client.addresses()) {
        assert_answers(&client.sandbox, address, &["a", "b"]);
        assert_answers(&a.container.sandbox, address, &["a", "b"]);
        let answer = ask(&client.sandbox, SocketAddr::new(address, PORT), false);
        assert!(answer.ends_with(&format!(" {own}")), "{answer}");
        client.sandbox.assert_reaches(address);
    }

    // A container's own firewall may save and restore the rules.
    client.sandbox.write_file("/run/saved.nft", format!("flush ruleset\n{}", client.sandbox.run("nft list ruleset")));
    client.sandbox.run("nft --check --file /run/saved.nft");
}

#[test]
fn the_name_of_a_former_service_is_not_forwarded() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    host.write_file("/etc/resolv.conf", "nameserver 127.0.0.53\n");
    let upstream = UpstreamServer::start(&host, "127.0.0.53");
    let _neighbour = shop.attach(&host, "neighbour", &[]);
    shop.detach(&host, &start_replica(&host, &shop, "a").container);
    kill_servers(&host);

    // Neither this client nor this resolver has seen the service.
    let client = shop.attach(&host, "client", &[]);
    let addresses = resolve(&client.sandbox, "vip.api");
    assert_eq!(resolve(&client.sandbox, "vip.api.shop"), addresses);
    assert!(!upstream.was_asked_for("api"));
    assert_response(&client.sandbox, "vip.example", TYPE::A, "127.0.0.53");

    let _b = start_replica(&host, &shop, "b");
    assert_answers(&client.sandbox, addresses[0], &["b"]);
}

#[test]
fn the_address_outlives_all_replicas() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let a = start_replica(&host, &shop, "a");
    let client = shop.attach(&host, "client", &[]);
    let addresses = resolve(&client.sandbox, "vip.api");

    shop.detach(&host, &a.container);
    for address in addresses {
        eventually("a connection is refused", || match ask(&client.sandbox, SocketAddr::new(address, PORT), false) {
            answer if answer.contains("refused") => Ok(()),
            answer => Err(answer),
        });
        assert_ne!(ask(&client.sandbox, SocketAddr::new(address, PORT), true), "no answer");
    }
    assert_eq!(resolve(&client.sandbox, "vip.api"), addresses);

    let _b = start_replica(&host, &shop, "b");
    addresses.into_iter().for_each(|address| assert_answers(&client.sandbox, address, &["b"]));
}

#[test]
fn names_and_virtual_addresses_use_the_most_ready_replicas() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let replicas = ["a", "b"].map(|name| start_replica(&host, &shop, name));
    let [a, b] = replicas.each_ref().map(|replica| replica.container.addresses());
    let client = shop.attach(&host, "client", &[]);
    let [address, _] = resolve(&client.sandbox, "vip.api");

    for (causes_of_a, causes_of_b, best) in [
        ("!starting", "", "b"),
        ("!drained", "!unhealthy", "a"),
        ("!drained!paused", "!stopping", "b"),
        ("", "!drained", "a"),
    ] {
        set_causes(&host, "shop", "a", causes_of_a);
        set_causes(&host, "shop", "b", causes_of_b);
        assert_answers(&client.sandbox, address, &[best]);
        client.sandbox.assert_resolves(RESOLVER, "api", if best == "a" { &a } else { &b });
        client.sandbox.assert_resolves(RESOLVER, "tasks.api", &[a.clone(), b.clone()].concat());
        client.sandbox.assert_resolves(RESOLVER, "a", &a);
        client.sandbox.assert_resolves(RESOLVER, "b", &b);
        shop.check(&host, &replicas[0].container).succeeds_silently();
    }
}

#[test]
fn open_connections_stay_while_udp_clients_and_unanswered_attempts_move() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let a = start_replica(&host, &shop, "a");
    let client = shop.attach(&host, "client", &[]);
    let target = SocketAddr::new(resolve(&client.sandbox, "vip.api")[0], PORT);
    let mut open = client.sandbox.enter(|| TcpStream::connect(target)).unwrap();
    let udp = client.sandbox.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    udp.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let ask_by_udp = || {
        let mut buffer = [0; 64];
        udp.send_to(b"?", target).and_then(|_| udp.recv(&mut buffer)).map(|_| buffer[0] as char).unwrap()
    };
    assert_eq!(ask_by_udp(), 'a');

    let b = start_replica(&host, &shop, "b");
    set_causes(&host, "shop", "a", "!drained");
    eventually("the UDP client moves", || if ask_by_udp() == 'b' { Ok(()) } else { Err(String::new()) });
    assert!(read_name(&mut open).starts_with("a "));

    // The only ready replica falls silent, like one on a host that has crashed.
    b.container.sandbox.run("ip link set eth0 down");
    std::thread::scope(|scope| {
        let attempt =
            scope.spawn(|| client.sandbox.enter(|| TcpStream::connect_timeout(&target, Duration::from_secs(20))));
        eventually("the SYN is sent", || match client.sandbox.run("ss -Htn state syn-sent") {
            sockets if sockets.is_empty() => Err(sockets),
            _ => Ok(()),
        });
        shop.detach(&host, &b.container);
        assert!(read_name(&mut attempt.join().unwrap().expect("a connection")).starts_with("a "));
    });
    drop(a);
}

#[test]
fn a_connection_that_a_stopping_replica_refuses_reaches_another() {
    assert_refusal_is_retried(0);
}

/// `family` is the position of the address in the result of [`resolve`].
fn assert_refusal_is_retried(family: usize) {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let (mut a, _b) = (start_replica(&host, &shop, "a"), start_replica(&host, &shop, "b"));
    let client = shop.attach(&host, "client", &[]);
    set_causes(&host, "shop", "b", "!starting");
    let address = resolve(&client.sandbox, "vip.api")[family];
    assert_answers(&client.sandbox, address, &["a"]);
    let target = SocketAddr::new(address, PORT);

    a.server = None;
    assert!(ask_patiently(&client.sandbox, target, false).contains("refused"), "only one refusal is hidden");
    a.server = Some(NamedServer::start(&a.container.sandbox, PORT, "a"));
    assert_answers(&client.sandbox, address, &["a"]);
    a.server = None;
    std::thread::scope(|scope| {
        let attempt = scope.spawn(|| ask_patiently(&client.sandbox, target, false));
        eventually("the refusal is dropped", || match client.sandbox.run("ss -Htn state syn-sent") {
            sockets if sockets.is_empty() => Err(sockets),
            _ => Ok(()),
        });
        set_causes(&host, "shop", "a", "!stopping");
        assert!(attempt.join().expect("an answer").starts_with("b "));
    });
}

#[test]
fn a_connection_that_the_last_replica_refuses_while_it_stops_reaches_its_successor() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let _old = shop.attach(&host, "old", &["api"]);
    let new = shop.attach(&host, "new", &["other"]);
    let _server = NamedServer::start(&new.sandbox, PORT, "new");
    set_causes(&host, "shop", "old", "!stopping");
    let client = shop.attach(&host, "client", &[]);
    let target = SocketAddr::new(resolve(&client.sandbox, "vip.api")[0], PORT);

    std::thread::scope(|scope| {
        let attempt = scope.spawn(|| ask_patiently(&client.sandbox, target, false));
        eventually("the refusal is dropped", || match client.sandbox.run("ss -Htn state syn-sent") {
            sockets if sockets.is_empty() => Err(sockets),
            _ => Ok(()),
        });
        host.run(&format!("sed -i s/,other/,api/g {DIRECTORY}/shop"));
        assert!(attempt.join().unwrap().starts_with("new "));
    });
}

#[test]
fn a_new_resolver_and_a_repair_restore_the_address() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let _a = start_replica(&host, &shop, "a");
    let client = shop.attach(&host, "client", &[]);
    let addresses = resolve(&client.sandbox, "vip.api");
    let mut open = client.sandbox.enter(|| TcpStream::connect((addresses[0], PORT))).unwrap();

    kill_servers(&host);
    assert_answers(&client.sandbox, addresses[0], &["a"]);
    let _b = start_replica(&host, &shop, "b");
    assert_answers(&client.sandbox, addresses[0], &["a", "b"]);
    assert!(read_name(&mut open).starts_with("a "));

    for damage in [
        "nft flush ruleset".to_owned(),
        format!("nft flush table inet {TABLE}"),
        format!("nft flush chain inet {TABLE} service-{}", addresses[0]),
        format!("nft flush map inet {TABLE} services6"),
        format!("ip route del {}", addresses[0]),
        format!("ip route del {} table local", addresses[1]),
    ] {
        shop.check(&host, &client).succeeds_silently();
        client.sandbox.run(&damage);
        let checked = shop.check(&host, &client);
        assert!(!checked.status.success(), "{damage}");
        // Without any table, CHECK finds the missing rule for DNS first.
        let cause = if damage == "nft flush ruleset" { "rule for DNS queries" } else { "virtual address" };
        checked.fails().assert_contains(&[cause]);
        shop.call(&host, "REPAIR", &client.dns, &client.sandbox).run().succeeds_silently();
        addresses.into_iter().for_each(|address| assert_answers(&client.sandbox, address, &["a", "b"]));
    }
}

#[test]
fn check_notices_all_damage_to_the_resolvers_tables() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let _replicas = ["a", "b"].map(|name| start_replica(&host, &shop, name));
    let client = shop.attach(&host, "client", &[]);
    let addresses = resolve(&client.sandbox, "vip.api");
    let repair = || {
        let is_damaged = !shop.check(&host, &client).status.success();
        if is_damaged {
            shop.call(&host, "REPAIR", &client.dns, &client.sandbox).run().succeeds_silently();
        }
        is_damaged
    };

    assert_table_is_restored(&client.sandbox, TABLE, repair);
    assert_table_is_restored(&client.sandbox, "cnm-resolver", repair);
    assert_table_is_restored(&host, "cnm-gateway-dns", repair);
    assert_eq!(resolve(&client.sandbox, "vip.api"), addresses);
    addresses.into_iter().for_each(|address| assert_answers(&client.sandbox, address, &["a", "b"]));
}

#[test]
fn each_network_has_its_own_address_which_del_removes() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let mut back = Network::new("back", 2);
    back.bridge = back.bridge.with("isDefaultGateway", false).with("isGateway", true);
    let _replicas = [start_replica(&host, &shop, "a"), start_replica(&host, &back, "b")];
    let in_shop = shop.attach(&host, "client", &[]);
    let in_back = back.connect(&host, host.open_sandbox("client", in_shop.sandbox.path()), "eth1", &[]);
    let client = &in_shop.sandbox;

    let [of_shop, of_back] = ["vip.api.shop", "vip.api.back"].map(|name| resolve(client, name));
    for (address, own) in of_back.into_iter().zip(in_back.addresses()) {
        assert_eq!(ask(client, SocketAddr::new(address, PORT), false), format!("b {own}"));
    }

    for conf in [&back.dns, &back.bridge] {
        host.call("DEL", conf, client).ifname("eth1").run().succeeds_silently();
    }
    assert!(!client.run("nft list ruleset").contains(&of_back[0].to_string()));
    assert_answers(client, of_shop[0], &["a"]);

    shop.detach(&host, &in_shop);
    assert_eq!(client.run("nft list ruleset"), "");
    assert_eq!(host.list_directory("/run/cnm-dns/services"), [""; 0]);
}

#[test]
fn other_names_that_begin_with_vip_resolve_as_before() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    host.write_file("/etc/resolv.conf", "nameserver 127.0.0.53\n");
    let _upstream = UpstreamServer::start(&host, "127.0.0.53");
    let web = shop.attach(&host, "web", &["example.com"]);
    let named = shop.attach(&host, "named", &["vip.web"]);

    web.sandbox.assert_resolves(RESOLVER, "vip.web", &named.addresses());
    for name in ["vip.com", "vip.example.com", "vip.unknown"] {
        assert_response(&web.sandbox, name, TYPE::A, "127.0.0.53");
    }
    assert!(!web.sandbox.run("nft list tables").contains(TABLE));
    // The host has no rules, so it gets the replicas.
    host.assert_resolves(shop.servers[0], "vip.named", &named.addresses());
}

#[test]
fn with_the_endpoint_mode_vip_only_aliases_get_virtual_addresses() {
    let (host, mut shop) = (Host::new(), Network::new("shop", 1));
    shop.dns = shop.dns.with("endpointMode", "vip");
    let a = start_replica(&host, &shop, "a");
    let client = shop.attach(&host, "client", &[]);

    let addresses = resolve(&client.sandbox, "api");
    assert_answers(&client.sandbox, addresses[0], &["a"]);
    for name in ["vip.api", "api.shop", "api.dns.podman"] {
        assert_eq!(resolve(&client.sandbox, name), addresses, "{name}");
    }
    for name in ["a", "a.dns.podman", "tasks.api"] {
        client.sandbox.assert_resolves(RESOLVER, name, &a.container.addresses());
    }

    shop.detach(&host, &a.container);
    assert_eq!(resolve(&client.sandbox, "api"), addresses);
    shop.detach(&host, &client);
    assert_eq!(host.list_directory("/run/cnm-dns/vip"), [""; 0]);
}

#[test]
fn colliding_names_get_different_addresses_up_to_the_limit() {
    const LIMIT: usize = 1024;
    // These two names have the same hash in the network `shop`.
    const COLLIDING: [&str; 2] = ["s7930", "s12396"];
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let names = Vec::from_iter((COLLIDING.len()..=LIMIT).map(|number| format!("name{number}")));
    let _many = shop.attach(&host, "many", &Vec::from_iter(names.iter().map(String::as_str)));
    let replicas = COLLIDING.map(|name| shop.attach(&host, name, &[]));
    let _servers = [0, 1].map(|index| NamedServer::start(&replicas[index].sandbox, PORT, COLLIDING[index]));
    let client = shop.attach(&host, "client", &[]);

    let [second, first] = [COLLIDING[1], COLLIDING[0]].map(|name| resolve(&client.sandbox, &format!("vip.{name}"))[0]);
    assert_eq!(resolve(&replicas[0].sandbox, &format!("vip.{}", COLLIDING[0]))[0], second, "the hashes collide");
    assert_answers(&client.sandbox, first, &[COLLIDING[0]]);
    assert_answers(&client.sandbox, second, &[COLLIDING[1]]);

    let (last, allowed) = names.split_last().unwrap();
    allowed.iter().for_each(|name| _ = resolve(&client.sandbox, &format!("vip.{name}")));
    assert_response(&client.sandbox, &format!("vip.{last}"), TYPE::A, "ServerFailure");
    assert!(host.read_file("/run/cnm-dns/resolver.log").unwrap().contains("1024 virtual addresses"));

    kill_servers(&host);
    shop.call(&host, "REPAIR", &client.dns, &client.sandbox).run().succeeds_silently();
    assert_eq!(resolve(&client.sandbox, &format!("vip.{}", COLLIDING[0]))[0], first);
    // The new resolver has written both services in one transaction.
    assert_answers(&client.sandbox, first, &[COLLIDING[0]]);
    assert_answers(&client.sandbox, second, &[COLLIDING[1]]);
}
