//! `NAME.vip.internal`: it is never forwarded, and has an address before its service has a replica.

use cnm_tests::dns_messages::{UpstreamServer, assert_response};

use super::*;

#[track_caller]
fn assert_refused(client: &Namespace, address: IpAddr) {
    eventually("a connection is refused", || match ask(client, SocketAddr::new(address, PORT), false) {
        answer if answer.contains("refused") => Ok(()),
        answer => Err(answer),
    });
}

#[test]
fn a_client_can_start_before_its_service_and_no_upstream_server_is_asked() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    host.write_file("/etc/resolv.conf", "nameserver 127.0.0.53\n");
    let upstream = UpstreamServer::start(&host, "127.0.0.53");
    let client = shop.attach(&host, "client", &[]);

    let addresses = resolve(&client.sandbox, "api.vip.internal");
    assert_eq!(addresses, [ip("251.168.66.65"), ip("fd4f:d378:53ee::fba8:4241")]);
    addresses.into_iter().for_each(|address| assert_refused(&client.sandbox, address));
    assert_eq!(client.sandbox.resolve_address(RESOLVER, addresses[0]), Ok(vec!["api.vip.internal".to_owned()]));
    assert_response(&client.sandbox, "api.vip.internal", TYPE::MX, "");
    assert_response(&client.sandbox, "vip.internal", TYPE::A, "");
    assert_response(&client.sandbox, "*.vip.internal", TYPE::A, "NameError");
    // The host has no rules, and so gets no address that would hang.
    assert_eq!(host.resolve(shop.servers[0], "api.vip.internal"), Ok(Vec::new()));
    assert_eq!(upstream.clients(), Vec::<IpAddr>::new());
    shop.check(&host, &client).succeeds_silently();

    let a = start_replica(&host, &shop, "a");
    addresses.into_iter().for_each(|address| assert_answers(&client.sandbox, address, &["a"]));
    for name in ["API.vip.internal", "api.shop.vip.internal", "api.dns.podman.vip.internal", "vip.api"] {
        assert_eq!(resolve(&client.sandbox, name), addresses, "{name}");
    }
    host.assert_resolves(shop.servers[0], "api.vip.internal", &a.container.addresses());

    resolve(&client.sandbox, "other.vip.internal");
    shop.detach(&host, &client);
    assert_eq!(client.sandbox.run("nft list ruleset"), "");
    assert_eq!(host.list_directory("/run/cnm-dns/services"), [""; 0]);
}

#[test]
fn a_name_belongs_to_the_network_that_gets_its_first_replica() {
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let mut back = Network::new("back", 2);
    back.bridge = back.bridge.with("isDefaultGateway", false).with("isGateway", true);
    let in_shop = shop.attach(&host, "client", &[]);
    let _in_back = back.connect(&host, host.open_sandbox("client", in_shop.sandbox.path()), "eth1", &[]);
    let client = &in_shop.sandbox;
    let addresses = resolve(client, "api.vip.internal");
    let only_back = resolve(client, "api2.back.vip.internal");
    let unqualified = resolve(client, "api2.vip.internal");

    kill_servers(&host);
    let a = shop.attach(&host, "a", &["api", "api2"]);
    let _server = NamedServer::start(&a.sandbox, PORT, "a");
    for (address, own) in addresses.into_iter().zip(in_shop.addresses()) {
        assert_answers(client, address, &["a"]);
        assert_eq!(ask(client, SocketAddr::new(address, PORT), false), format!("a {own}"));
    }
    assert_eq!(resolve(client, "api.vip.internal"), addresses);
    assert_refused(client, only_back[0]);
    assert_answers(client, unqualified[0], &["a"]);
    shop.check(&host, &in_shop).succeeds_silently();

    // Another network's service does not stand in for the stopped one.
    shop.detach(&host, &a);
    let _b = start_replica(&host, &back, "b");
    assert_answers(client, resolve(client, "api.back.vip.internal")[0], &["b"]);
    addresses.into_iter().for_each(|address| assert_refused(client, address));
    kill_servers(&host);
    shop.call(&host, "REPAIR", &in_shop.dns, client).run().succeeds_silently();
    assert_eq!(resolve(client, "api.vip.internal"), addresses);
}

#[test]
fn names_without_a_replica_make_room_at_the_limit() {
    const LIMIT: usize = 1024;
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let _a = start_replica(&host, &shop, "a");
    let stopped = shop.attach(&host, "stopped", &[]);
    let client = shop.attach(&host, "client", &[]);
    let [used, of_stopped, oldest] =
        ["api", "stopped", "oldest"].map(|name| resolve(&client.sandbox, &format!("{name}.vip.internal")));
    shop.detach(&host, &stopped);

    (0..LIMIT).for_each(|number| _ = resolve(&client.sandbox, &format!("name{number}.vip.internal")));
    let rules = client.sandbox.run("nft list table inet cnm-services");
    let routes = client.sandbox.run("ip route show table all");
    assert_eq!(rules.matches("chain service-").count(), LIMIT);
    for state in [rules, routes] {
        let has = |addresses: [IpAddr; 2]| addresses.map(|address| state.contains(&format!("{address} ")));
        assert_eq!((has(of_stopped)[0], has(oldest)), (true, [false; 2]));
    }
    assert_answers(&client.sandbox, used[0], &["a"]);
    shop.check(&host, &client).succeeds_silently();
}

#[test]
fn a_file_that_is_overwritten_because_run_is_full_is_read_again() {
    const FILE: &str = "/run/cnm-dns/hosts/shop/10.1.9.0";
    let (host, shop) = (Host::new(), Network::new("shop", 1));
    let client = shop.attach(&host, "client", &[]);
    let stays = "@192.0.2.2/one 10.1.9.2  one,api\n";
    host.write_file(FILE, format!("{stays}@192.0.2.2/two 10.1.9.3  two,api\n"));
    // An old modification time is trusted.
    host.run(&format!("touch -d @1000000000 {FILE} /run/cnm-dns/hosts/shop"));
    client.sandbox.assert_resolves(RESOLVER, "api", &[ip("10.1.9.2"), ip("10.1.9.3")]);

    host.run(&format!("truncate --size {} {FILE}", stays.len()));
    client.sandbox.assert_resolves(RESOLVER, "api", &[ip("10.1.9.2")]);
}
