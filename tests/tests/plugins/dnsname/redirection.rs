//! How queries in a sandbox reach the resolver: without connection tracking where the kernel allows that, else by NAT.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use cnm_tests::{Host, Sandbox, eventually};

use super::server::kill_servers;
use super::{Container, Network, RESOLVER};

/// Whether the sandbox tracks a connection that has nothing to do with DNS.
fn tracks_connections(sandbox: &Sandbox) -> bool {
    sandbox.enter(|| {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let _client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count").expect("a number").trim() != "0"
    })
}

#[track_caller]
fn assert_answers(container: &Container, servers: impl IntoIterator<Item = IpAddr>) {
    let Container { sandbox, .. } = container;
    for server in servers.into_iter().chain([RESOLVER]) {
        sandbox.assert_resolves(server, sandbox.name(), &container.addresses());
        assert!(sandbox.resolve_by_tcp(server, sandbox.name()).is_ok_and(|found| !found.is_empty()), "{server}");
    }
}

#[test]
fn a_sandbox_tracks_no_connections_and_its_own_firewall_sees_queries_as_connections() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    // No query may leave the sandbox. The `ct` rule loads the conntrack module, whose counter this test reads.
    host.write_file(
        "/run/host.nft",
        "table inet fw { chain in { type filter hook input priority 0; th dport 53 drop; ct state new accept; }; }",
    );
    host.run("nft -f /run/host.nft");
    let one = web.attach(&host, "one", &[]);
    assert_answers(&one, web.servers);
    assert!(!tracks_connections(&one.sandbox));

    let rules = "table inet fw { chain in { type filter hook input priority 0; policy drop; ct state established accept; \
                 ct state new iif lo th dport < 1024 accept; }; \
                 chain out { type filter hook output priority 0; ct state invalid drop; }; }";
    one.sandbox.write_file("/run/sandbox.nft", rules);
    one.sandbox.run("nft -f /run/sandbox.nft");
    assert_answers(&one, web.servers);
    web.detach(&host, &one);
}

/// The rules imitate a service mesh. No proxy listens, so only queries that bypass it are answered.
#[test]
fn queries_by_tcp_bypass_a_transparent_proxy() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &[]);
    for (iptables, localhost) in [("iptables", "127.0.0.1"), ("ip6tables", "::1")] {
        one.sandbox.run(&format!("{iptables} -t nat -A OUTPUT -p tcp ! -d {localhost} -j REDIRECT --to-port 15001"));
    }
    assert_answers(&one, web.servers);
    web.detach(&host, &one);
}

#[test]
fn queries_are_refused_while_the_resolver_is_not_running() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &[]);
    kill_servers(&host);

    for server in web.servers.into_iter().chain([RESOLVER]) {
        let any = if server.is_ipv6() { IpAddr::from(Ipv6Addr::UNSPECIFIED) } else { Ipv4Addr::UNSPECIFIED.into() };
        eventually(&format!("{server} refuses a query"), || {
            let client = one.sandbox.enter(|| UdpSocket::bind((any, 0))).expect("a socket");
            client.set_read_timeout(Some(Duration::from_secs(1))).expect("a timeout");
            let answer =
                client.connect((server, 53)).and_then(|()| client.send(b"?")).and_then(|_| client.recv(&mut [0]));
            match answer {
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        let connected = one.sandbox.enter(|| TcpStream::connect_timeout(&(server, 53).into(), Duration::from_secs(20)));
        assert_eq!(connected.map(drop).map_err(|error| error.kind()), Err(ErrorKind::ConnectionRefused));
    }
}

#[test]
fn every_gateway_answers_and_nat_is_used_only_for_more_than_four() {
    let host = Host::new();
    let networks: Vec<Network> = (1..=5).map(|number| Network::new(&format!("net{number}"), number)).collect();
    let mut sandbox = host.sandbox("one");
    for (index, network) in networks.iter().enumerate() {
        sandbox = network.connect(&host, sandbox, &format!("eth{index}"), &[]).sandbox;
        for server in networks[..=index].iter().flat_map(|network| network.servers).chain([RESOLVER]) {
            eventually(&format!("{server} answers"), || sandbox.resolve(server, "one"));
        }
        assert_eq!(tracks_connections(&sandbox), index == 4, "{} networks", index + 1);
    }
}

#[test]
fn a_sandbox_in_a_user_namespace_uses_nat() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let process = host.start("unshare", &["--user", "--net", "sleep", "600"]);
    let path = format!("/proc/{}/ns/net", process.pid());
    eventually("the process has its namespace", || match host.read_file(&format!("/proc/{}/comm", process.pid())) {
        Some(name) if name == "sleep\n" => Ok(()),
        name => Err(format!("{name:?}")),
    });

    let one = web.connect(&host, host.open_sandbox("one", &path), "eth0", &[]);
    assert_answers(&one, web.servers);
    assert!(one.sandbox.run("nft list table inet cnm-resolver").contains("dnat"));
}

#[test]
fn check_reports_a_flushed_chain_and_repair_restores_it() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &[]);
    for chain in ["redirect-dns", "restore-dns", "queries", "responses"] {
        one.sandbox.run(&format!("nft flush chain inet cnm-resolver {chain}"));
        web.check(&host, &one).fails_with(100, &["firewall rule for DNS queries"]);
        web.call(&host, "REPAIR", &one.dns, &one.sandbox).run().succeeds_silently();
        assert_answers(&one, web.servers);
    }
    web.detach(&host, &one);
}

/// The rules would take the queries for podman's or Docker's own server from a container that goes on running.
#[test]
fn the_last_del_of_a_sandbox_deletes_its_rules_while_no_resolver_runs() {
    let (host, web, shop) = (Host::new(), Network::new("web", 1), Network::new("shop", 2));
    let has_rules = |sandbox: &Sandbox| sandbox.run("nft list tables").contains("cnm-resolver");
    let other = web.attach(&host, "other", &[]);
    let one = web.attach(&host, "one", &[]);
    let one = shop.connect(&host, one.sandbox, "eth1", &[]);
    kill_servers(&host);

    host.call("DEL", &shop.dns, &one.sandbox).ifname("eth1").run().succeeds_silently();
    assert!(has_rules(&one.sandbox));
    web.detach(&host, &one);
    assert!(!has_rules(&one.sandbox));
    assert!(has_rules(&other.sandbox));
}
