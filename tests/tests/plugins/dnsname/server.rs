//! The resolver as a process, and its sockets.

use std::net::{Ipv4Addr, UdpSocket};

use cnm_tests::{Conf, Host, eventually};

use super::{Container, DIRECTORY, Network, RESOLVER, servers};

/// Kills all resolvers and waits until they have ended.
pub(super) fn kill_servers(host: &Host) {
    host.kill_processes("cnm-resolver");
    assert_no_server(host);
}

/// Waits until the resolver has exited. It responds to the last DEL or GC first, which do not wait for its exit.
#[track_caller]
pub(super) fn assert_no_server(host: &Host) {
    eventually("no resolver runs", || if servers(host).is_empty() { Ok(()) } else { Err(String::new()) });
}

#[test]
fn one_server_runs_while_a_container_is_connected() {
    let (host, red, blue) = (Host::new(), Network::new("red", 1), Network::new("blue", 2));
    for network in [&red, &blue] {
        host.prepare_network(&network.bridge);
        let container = network.attach(&host, network.dns.name(), &[]);
        network.detach(&host, &container);
        container.sandbox.delete();
    }
    assert_no_server(&host);
    let before = host.snapshot();
    let (one, two) = (red.attach(&host, "one", &[]), blue.attach(&host, "two", &[]));
    let running = servers(&host);
    assert_eq!(running.len(), 1);
    red.detach(&host, &one);
    assert_eq!(servers(&host), running);
    two.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());
    blue.detach(&host, &two);
    assert_no_server(&host);
    one.sandbox.delete();
    two.sandbox.delete();
    host.assert_unchanged(&before);
}

#[test]
fn a_disconnected_container_has_no_rule_and_no_socket() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let before = |sandbox: &cnm_tests::Sandbox| (sandbox.run("nft list ruleset"), sandbox.run("ss -Hlntu"));
    let sandbox = host.sandbox("one");
    let state = before(&sandbox);
    let one = web.connect(&host, sandbox, "eth0", &[]);
    assert!(before(&one.sandbox).0.contains("127.0.0.11 . udp . 53"), "{:?}", before(&one.sandbox));
    let two = web.attach(&host, "two", &[]);
    web.detach(&host, &one);
    assert_eq!(before(&one.sandbox), state);
    web.detach(&host, &two);
}

#[test]
fn a_killed_server_is_reported_by_check_and_started_by_the_next_add() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &[]);
    web.check(&host, &one).succeeds_silently();
    kill_servers(&host);
    web.check(&host, &one).fails_with(100, &["cnm-resolver is not running", "cnm repair"]);
    let two = web.attach(&host, "two", &[]);
    one.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());
    web.check(&host, &one).succeeds_silently();
    web.detach(&host, &one);
    web.detach(&host, &two);
}

#[test]
fn the_resolver_reads_an_unreadable_file_again_without_a_request() {
    const SANDBOXES: &str = "/run/cnm-dns/sandboxes";
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &[]);
    let file = format!("{SANDBOXES}/{}", host.list_directory(SANDBOXES)[0]);
    kill_servers(&host);
    host.run(&format!("mv {file} /run/aside"));
    host.run(&format!("ln -s {file} {file}"));
    let two = web.attach(&host, "two", &[]);
    let log = host.read_file("/run/cnm-dns/resolver.log").expect("the log");
    assert!(log.contains(&file) && log.contains("trying again"), "{log}");

    host.run(&format!("mv -T /run/aside {file}"));
    one.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());
}

#[test]
fn check_reports_a_deleted_rule_and_missing_names() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &["db"]);
    one.sandbox.run("nft flush ruleset");
    web.check(&host, &one).fails_with(100, &["firewall rule for DNS queries", "/one"]);
    web.call(&host, "REPAIR", &one.dns, &one.sandbox).run().succeeds_silently();
    web.check(&host, &one).succeeds_silently();
    one.sandbox.assert_resolves(RESOLVER, "db", &one.addresses());
    host.run(&format!("sed -i s/db/other/ {DIRECTORY}/web"));
    web.check(&host, &one).fails_with(100, &["one, db", DIRECTORY]);
    web.detach(&host, &one);
}

#[test]
fn many_containers_can_be_connected_and_disconnected_at_the_same_time() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let connect = |number: usize| web.attach(&host, &format!("c{number}"), &[]);
    let containers: Vec<Container> = std::thread::scope(|scope| {
        let all: Vec<_> = (0..12).map(|number| scope.spawn(move || connect(number))).collect();
        all.into_iter().map(|one| one.join().expect("ADD succeeds")).collect()
    });
    assert_eq!(servers(&host).len(), 1);
    for container in &containers {
        containers[0].sandbox.assert_resolves(RESOLVER, container.sandbox.name(), &container.addresses());
    }
    std::thread::scope(|scope| {
        for container in &containers {
            scope.spawn(|| web.detach(&host, container));
        }
    });
    assert_no_server(&host);
    assert_eq!(host.list_directory(DIRECTORY), [""; 0]);
}

#[test]
fn other_dns_servers_are_not_affected() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    // One DNS server listens on port 53 of all the host's addresses, and another on port 53 in the container.
    let _on_host = host.start_dns_server(Ipv4Addr::new(192, 0, 2, 1));
    let (one, two) = (web.attach(&host, "one", &[]), web.attach(&host, "two", &[]));
    let _in_container = one.sandbox.start_dns_server(Ipv4Addr::new(192, 0, 2, 2));
    one.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());
    host.assert_resolves(Ipv4Addr::LOCALHOST.into(), "two", &["192.0.2.1".parse().expect("an address")]);
    two.sandbox.assert_resolves(one.addresses()[0], "two", &["192.0.2.2".parse().expect("an address")]);
    web.detach(&host, &one);
    web.detach(&host, &two);
}

/// Docker's resolver is in the containers of its own networks.
#[test]
fn another_resolver_in_the_sandbox_stays() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let sandbox = host.sandbox("one");
    sandbox.run("ip link set lo up");
    let _docker = sandbox.enter(|| UdpSocket::bind("127.0.0.11:40000")).expect("a socket");
    let state = |sandbox: &cnm_tests::Sandbox| (sandbox.run("nft list ruleset"), sandbox.run("ip route show dev lo"));
    let before = state(&sandbox);
    let one = web.connect(&host, sandbox, "eth0", &[]);
    let assert_answers_beside_it = || {
        assert!(!state(&one.sandbox).0.contains("127.0.0.11 . udp . 53"), "{:?}", state(&one.sandbox));
        for server in [super::ip("169.254.53.53"), web.servers[0]] {
            one.sandbox.assert_resolves(server, "one", &one.addresses());
        }
        web.check(&host, &one).succeeds_silently();
    };
    assert_answers_beside_it();

    kill_servers(&host);
    web.call(&host, "REPAIR", &one.dns, &one.sandbox).run().succeeds_silently();
    assert_answers_beside_it();
    web.detach(&host, &one);
    assert_eq!(state(&one.sandbox), before);
}

/// A runtime may be killed before it calls DEL.
#[test]
fn a_deleted_namespace_does_not_stay_because_of_the_resolver() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (one, two) = (web.attach(&host, "one", &[]), web.attach(&host, "two", &[]));
    let ports = || host.run("ip -o link show master br-web").lines().count();
    assert_eq!(ports(), 2);
    let call = host.call("DEL", &web.dns, &one.sandbox);
    one.sandbox.delete();
    eventually("the veth pair is deleted", || if ports() == 1 { Ok(()) } else { Err(format!("{} ports", ports())) });
    call.run().succeeds_silently();
    two.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());
    web.detach(&host, &two);
}

#[test]
fn add_and_status_say_how_to_install_the_server() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let (sandbox, attached) = host.attach(&web.bridge, "one");
    host.status(&web.dns).succeeds_silently();
    let program = host.plugins().program("cnm-resolver");
    host.run(&format!("mount --bind /dev/null {}", program.display()));
    let words = ["cnm-resolver", "beside the plugins"];
    host.add_chained(&web.dns, &sandbox, &attached).fails().assert_contains(&words);
    host.status(&web.dns).fails_with(50, &words);
    // DEL must work without the resolver's binary.
    host.del(&web.dns, &sandbox).succeeds_silently();
}

/// Without its own unit, the resolver would end with the session or service of the first container.
#[test]
fn systemd_starts_the_server_in_a_unit_of_its_own() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    host.run("mkdir -p /run/systemd/system");
    // Without systemd's bus, `systemd-run` fails, and the resolver is started directly.
    let one = web.attach(&host, "one", &[]);
    one.sandbox.assert_resolves(RESOLVER, "one", &one.addresses());
    web.detach(&host, &one);
    host.write_file("/run/systemd-run", "#!/bin/sh\necho \"$@\" >/run/arguments\nshift 4\nexec \"$@\"\n");
    host.run("chmod +x /run/systemd-run");
    host.run("mount --bind /run/systemd-run /usr/bin/systemd-run");
    let two = web.attach(&host, "two", &[]);
    two.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());
    let arguments = host.read_file("/run/arguments").expect("systemd-run was called");
    assert!(
        arguments.starts_with("--quiet --collect --scope -pDefaultDependencies=no /")
            && arguments.trim().ends_with("/cnm-resolver"),
        "{arguments}"
    );
    web.detach(&host, &two);
}

#[test]
fn older_versions_of_the_configuration_work() {
    let (host, mut web) = (Host::new(), Network::new("web", 1));
    web.dns = Conf::new("dnsname", "web").version("0.4.0");
    web.bridge = web.bridge.version("0.4.0");
    let one = web.attach(&host, "one", &[]);
    one.sandbox.assert_resolves(RESOLVER, "one", &one.addresses());
    assert_eq!(one.result["dns"]["nameservers"][0], "127.0.0.11");
    web.detach(&host, &one);
}

#[test]
fn sockets_of_clients_are_no_other_dns_server() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let one = web.attach(&host, "one", &[]);
    let _clients = one.sandbox.enter(|| {
        let connected = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).expect("a socket");
        connected.connect((RESOLVER, 53)).expect("connect");
        (connected, UdpSocket::bind((RESOLVER, 0)).expect("a socket"))
    });
    kill_servers(&host);
    let two = web.attach(&host, "two", &[]);
    one.sandbox.assert_resolves(RESOLVER, "two", &two.addresses());
}

#[test]
fn check_reports_that_another_dns_server_has_ended_and_repair_replaces_it() {
    let (host, web) = (Host::new(), Network::new("web", 1));
    let sandbox = host.sandbox("one");
    sandbox.run("ip link set lo up");
    let server = sandbox.enter(|| UdpSocket::bind((RESOLVER, 53)).expect("a socket"));
    let one = web.connect(&host, sandbox, "eth0", &[]);
    web.check(&host, &one).succeeds_silently();

    drop(server);
    web.check(&host, &one).fails_with(100, &["no DNS server answers at 127.0.0.11"]);
    web.call(&host, "REPAIR", &one.dns, &one.sandbox).run().succeeds_silently();
    one.sandbox.assert_resolves(RESOLVER, "one", &one.addresses());
}
