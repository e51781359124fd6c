//! Containers that are in networks of podman's own driver and of cnm's.

use std::net::{IpAddr, Ipv4Addr};

use cnm_runtime_tests::{C_LIBRARIES, LOOKUP_VOLUME, install_lookup_programs};
use cnm_tests::cluster::AGENT_KEY;
use cnm_tests::{DnsReply, FakeDnsServer, Lan, Sandbox, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::engine::Engine;
use crate::services::client::RESOLVER;

const PODMANS_GATEWAY: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 8, 0, 1));
const EDGE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 8, 0, 9));
const EXTERNAL: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const BRIDGE: &str = "cnm-bridge --subnet 10.7.0.0/24";

/// A host with `edge` in podman's network `shared`, and `db` in cnm's network `project`.
struct Site {
    _server: FakeDnsServer,
    lan: Lan,
    podman: Engine,
    db: IpAddr,
}

impl Site {
    fn new(podman: Engine, shared_options: &str, project_driver: &str) -> Self {
        install_lookup_programs(&podman);
        let lan = Lan::new(&podman);
        let server = lan.router.start_dns_server_with(|name, is_ipv4| match name {
            "www.example" if is_ipv4 => DnsReply::Address(EXTERNAL),
            "www.example" => DnsReply::Empty,
            // The name of a container must not leave the host.
            _ if name.starts_with("edge") || name.ends_with("podman") => DnsReply::Address(Ipv4Addr::BROADCAST),
            _ => DnsReply::NoName,
        });
        podman.write_file("/etc/resolv.conf", "nameserver 10.1.2.1\n");
        if project_driver.starts_with("overlay") {
            start_agent(&podman);
        }
        podman.command(&format!("network create --subnet 10.8.0.0/24 --subnet fd00:8::/64 {shared_options} shared"));
        podman.command(&format!("network create -d {project_driver} project"));
        drop(podman.start_container("edge", "--network shared:ip=10.8.0.9,alias=edge.example,alias=twin"));
        drop(podman.start_container("database", "--network project:alias=db,alias=twin"));
        let address = "{{.NetworkSettings.Networks.project.IPAddress}}";
        let db = podman.command(&format!("inspect --format {address} database")).trim().parse().expect("an address");
        Self { _server: server, lan, podman, db }
    }

    /// Returns what a new container's first queries find.
    fn look_up(&self, options: &str, library: &str, names: &str) -> String {
        let group = self.podman.control_group_option();
        let line = format!("run --rm {group} {LOOKUP_VOLUME} {options} local/busybox /lookup/{library} {names}");
        Vec::from_iter(self.podman.command(&line).lines()).join(" ")
    }

    /// podman 5 calls the drivers and lists their servers in a random order, so this starts several containers.
    fn assert_first_queries_resolve(&self, options: &str, external: &str) {
        let db = self.db;
        let expected =
            format!("db={db} edge={EDGE} edge.example={EDGE} twin={db} nobody=unknown www.example={external}");
        for networks in ["shared,project", "project,shared"].repeat(2) {
            for library in C_LIBRARIES {
                let options = format!("--network {networks} {options}");
                let found = self.look_up(&options, library, "db edge edge.example twin nobody www.example");
                assert_eq!(found, expected, "{options}, {library}");
            }
        }
    }

    /// Asks each of the container's servers, as nginx asks the one in its `resolver`.
    fn assert_all_servers_agree(&self, app: &Sandbox) {
        for server in [RESOLVER, PODMANS_GATEWAY, "fd00:8::1".parse().expect("an address")] {
            app.assert_resolves(server, "db", &[self.db]);
            assert_eq!(app.resolve_in_order(server, "edge"), Ok(vec![EDGE]), "{server}");
            assert_eq!(app.resolve_by_tcp(server, "EDGE"), Ok(vec![EDGE]), "{server}");
            assert_eq!(app.resolve(server, "edge").map(|addresses| addresses.len()), Ok(2), "{server}");
            assert!(app.resolve_address(server, EDGE).expect("a response").contains(&"edge".to_owned()), "{server}");
        }
    }
}

/// Starts the agent of a cluster of one host. It ends with the machine's PID namespace.
pub(super) fn start_agent(podman: &Engine) {
    podman.write_file("/run/agent.toml", format!("address = \"10.1.2.10\"\nkey = \"{AGENT_KEY}\"\n"));
    let program = podman.plugins().program("overlay-agent");
    podman.shell(&format!("{} --config /run/agent.toml >/run/agent.log 2>&1 &", program.display()));
    eventually("the agent runs", || {
        let output = podman.try_cnm(&[], "cluster ls");
        if output.status.success() { Ok(()) } else { Err(output.error_text() + &podman.run("cat /run/agent.log")) }
    });
}

fn assert_both_kinds_resolve(podman: Engine) {
    let site = Site::new(podman, "", BRIDGE);
    site.assert_first_queries_resolve("", "192.0.2.1");
    assert_eq!(site.look_up("--network project", "musl", "edge.dns.podman"), "edge.dns.podman=unknown");

    let app = site.podman.start_container("app", "--network project");
    let rules = app.run("nft list ruleset");
    assert!(!rules.contains("10.8.0.1"), "{rules}");
    site.podman.command("network connect shared app");
    site.assert_all_servers_agree(&app);
    site.podman.command("network disconnect shared app");
    app.assert_resolves(RESOLVER, "edge.dns.podman", &[]);
    assert_eq!(app.run("nft list ruleset"), rules);

    site.podman.command("network connect shared app");
    site.podman.command("network disconnect project app");
    assert_eq!(app.run("nft list ruleset"), "");
    assert_eq!(app.resolve_in_order(PODMANS_GATEWAY, "edge"), Ok(vec![EDGE]));
    site.podman.command("network connect project app");
    site.assert_all_servers_agree(&app);
}

#[test]
fn names_of_both_kinds_resolve() {
    assert_both_kinds_resolve(Engine::root());
}

#[test]
fn names_of_both_kinds_resolve_without_root() {
    assert_both_kinds_resolve(Engine::rootless());
}

#[test]
fn names_resolve_beside_a_macvlan() {
    let driver = "cnm-macvlan -o parent=eth0 --subnet 10.1.2.0/24 --ip-range 10.1.2.128/25";
    Site::new(Engine::root(), "", driver).assert_first_queries_resolve("", "192.0.2.1");
}

#[test]
fn names_resolve_beside_an_overlay() {
    Site::new(Engine::root(), "", "overlay --subnet 10.94.0.0/16").assert_first_queries_resolve("", "192.0.2.1");
}

/// With NAT, which a user namespace needs, the resolver's queries and the client's must not share conntrack entries.
#[test]
fn few_source_ports_are_enough_in_a_user_namespace() {
    let site = Site::new(Engine::rootless(), "", BRIDGE);
    let app = site.podman.start_container("app", "--network shared,project");
    app.set_sysctl("net/ipv4/ip_local_port_range", "40000 40003");
    for _ in 0..20 {
        assert_eq!(app.resolve_in_order(PODMANS_GATEWAY, "db"), Ok(vec![site.db]));
        assert_eq!(app.resolve_in_order(PODMANS_GATEWAY, "edge"), Ok(vec![EDGE]));
    }
}

#[test]
fn external_names_resolve_if_either_network_allows_them() {
    for (shared, project, external) in [
        ("--internal", "", "192.0.2.1"),
        ("", "--internal", "192.0.2.1"),
        ("", "-o allowTo=other.example", "192.0.2.1"),
        ("--internal", "-o allowTo=none", "unknown"),
        ("--internal", "-o allowTo=none --dns 10.1.2.20", "unknown"),
        ("--dns 10.1.2.20", "", "192.0.2.20"),
    ] {
        let site = Site::new(Engine::root(), shared, &format!("{BRIDGE} {project}"));
        let _server = site.lan.station.start_dns_server(Ipv4Addr::new(192, 0, 2, 20));
        for library in C_LIBRARIES {
            let found = site.look_up("--network shared,project", library, "www.example edge");
            assert_eq!(found, format!("www.example={external} edge={EDGE}"), "{shared}, {project}, {library}");
        }
    }
}

/// podman keeps the host's server in `resolv.conf` only if the container has started without container DNS.
fn assert_closed_network_leaves_the_hosts_server(podman: Engine, option: &str) {
    let site = Site::new(podman, "--disable-dns", &format!("{BRIDGE} {option}"));
    let options = format!("--dns-search lan {LOOKUP_VOLUME}");
    let _later = site.podman.start_container("later", &format!("--network shared {options}"));
    site.podman.command("network connect project later");
    let _at_once = site.podman.start_container("at-once", &format!("--network shared,project {options}"));

    let look_up = |container: &str, library: &str, name: &str| {
        site.podman.command(&format!("exec {container} /lookup/{library} {name}")).trim().to_owned()
    };
    for library in C_LIBRARIES {
        assert_eq!(look_up("later", library, "www.example"), "www.example=192.0.2.1", "{library}");
        assert_eq!(look_up("at-once", library, "db"), format!("db={}", site.db), "{library}");
    }
    site.podman.command("network disconnect shared later");
    assert_eq!(look_up("later", "musl", "www.example"), "www.example=unknown");
}

#[test]
fn an_internal_network_leaves_the_hosts_server() {
    assert_closed_network_leaves_the_hosts_server(Engine::root(), "--internal");
}

#[test]
fn an_internal_network_leaves_the_hosts_server_without_root() {
    assert_closed_network_leaves_the_hosts_server(Engine::rootless(), "--internal");
}

#[test]
fn a_network_that_allows_nothing_leaves_the_hosts_server() {
    assert_closed_network_leaves_the_hosts_server(Engine::root(), "-o allowTo=none");
}

#[test]
fn an_address_from_podmans_subnet_gains_a_container_nothing() {
    let site = Site::new(Engine::root(), "", &format!("{BRIDGE} -o allowTo=none"));
    let app = site.podman.start_container("app", "--network project");
    app.run("ip address add 10.8.0.77/24 dev eth0");
    app.assert_resolves(PODMANS_GATEWAY, "db", &[site.db]);
    for name in ["edge", "www.example"] {
        assert!(app.resolve_in_order(RESOLVER, name).unwrap_or_default().is_empty(), "{name}");
    }
}

#[test]
fn other_names_resolve_without_podmans_server() {
    let site = Site::new(Engine::root(), "", BRIDGE);
    let _app = site.podman.start_container("app", &format!("--network shared,project {LOOKUP_VOLUME}"));
    site.podman.kill_processes("aardvark-dns");
    let found = site.podman.command("exec app /lookup/glibc db www.example edge");
    assert_eq!(found, format!("db={}\nwww.example=192.0.2.1\nedge=failure\n", site.db));
}

#[test]
fn trace_and_status_name_podmans_server_if_it_is_silent() {
    let site = Site::new(Engine::root(), "", BRIDGE);
    let app = site.podman.start_container("app", "--network shared,project");
    let assert_trace_says = |expected: &str| {
        let trace = site.podman.try_cnm(&[], "trace app edge:80").text();
        let status = site.podman.try_cnm(&[], "status");
        assert_eq!(status.status.success(), !expected.contains("reload"), "{}", status.text());
        for text in [trace, status.text()] {
            assert!(text.contains("(aardvark-dns) of the network shared") && text.contains(expected), "{text}");
        }
    };

    site.podman.run("iptables -I INPUT -i podman+ -p udp --dport 53 -j DROP");
    assert_trace_says("accept port 53 from 10.8.0.0/24 to 10.8.0.1");
    site.podman.run("iptables -R INPUT 1 -s 10.8.0.0/24 -p udp --dport 53 -j DROP");
    assert_trace_says("to 10.8.0.1; or kill aardvark-dns, and run podman network reload app");
    site.podman.run("iptables -D INPUT 1");

    site.podman.kill_processes("aardvark-dns");
    assert_trace_says("podman network reload app");
    assert!(site.podman.try_cnm(&[], "status --json").text().contains(r#""network": "project""#));
    site.podman.command("network reload app");
    assert!(!site.podman.try_cnm(&[], "status").text().contains("aardvark"));
    assert_eq!(app.resolve_in_order(RESOLVER, "edge"), Ok(vec![EDGE]));
}

#[test]
fn the_remedy_for_a_suspended_server_of_podman_works() {
    let site = Site::new(Engine::root(), "", BRIDGE);
    let app = site.podman.start_container("app", "--network shared,project");
    for (id, _) in site.podman.processes().into_iter().filter(|(_, line)| line.contains("aardvark-dns")) {
        kill(Pid::from_raw(id), Signal::SIGSTOP).expect("suspend aardvark-dns");
    }

    let status = site.podman.try_cnm(&[], "status");
    let text = status.text();
    assert!(
        !status.status.success() && text.contains("kill aardvark-dns, and run podman network reload app"),
        "{text}"
    );

    site.podman.kill_processes("aardvark-dns");
    site.podman.command("network reload app");
    assert!(!site.podman.try_cnm(&[], "status").text().contains("aardvark"));
    assert_eq!(app.resolve_in_order(RESOLVER, "edge"), Ok(vec![EDGE]));
}

#[test]
fn a_warning_of_podmans_server_is_not_repeated_and_hides_no_problem_in_a_later_network() {
    let site = Site::new(Engine::root(), "", BRIDGE);
    site.podman.command("network create --subnet 10.9.0.0/24 shared2");
    site.podman.command("network create -d cnm-bridge --subnet 10.6.0.0/24 project2");
    let _app = site.podman.start_container("app", "--network shared,project,project2");
    let _other = site.podman.start_container("other", "--network shared2,project2");
    // The first rule only stops containers, and the second one stops the host, too.
    site.podman.run("iptables -I INPUT -i podman+ -d 10.8.0.1 -p udp --dport 53 -j DROP");
    site.podman.run("iptables -I INPUT -d 10.9.0.1 -p udp --dport 53 -j DROP");

    let status = site.podman.try_cnm(&[], "status");
    let text = status.text();
    assert_eq!(text.matches("of the network shared answers the host, but not app").count(), 1, "{text}");
    assert!(text.contains("of the network shared2 does not respond to other"), "{text}");
    assert!(!status.status.success(), "{text}");
}

/// With equal metrics, the kernel would alternate between the gateways, and the list would refuse connections.
#[test]
fn podmans_bridge_is_the_gateway_beside_a_list_in_both_orders() {
    let site = Site::new(Engine::root(), "", &format!("{BRIDGE} -o allowTo=none"));
    for (name, first, second) in [("one", "project", "shared"), ("two", "shared", "project")] {
        let app = site.podman.start_container(name, &format!("--network {first}"));
        site.podman.command(&format!("network connect {second} {name}"));
        let routes = app.run("ip route show default");
        let metrics = Vec::from_iter(routes.lines().filter_map(|route| route.split_whitespace().last()));
        assert!(routes.starts_with("default via 10.8.0.1 ") && metrics == ["100", "101"], "{routes}");
    }
}

#[test]
fn a_killed_resolver_comes_back_for_a_repair_and_for_a_disconnect() {
    let site = Site::new(Engine::root(), "", BRIDGE);
    let app = site.podman.start_container("app", "--network project");
    site.podman.kill_processes("cnm-resolver");
    site.podman.command("network connect shared app");
    let _ = site.podman.try_cnm(&[], "repair").expect_success();
    site.assert_all_servers_agree(&app);

    site.podman.kill_processes("cnm-resolver");
    site.podman.command("network disconnect project app");
    assert_eq!(app.resolve_in_order(PODMANS_GATEWAY, "edge"), Ok(vec![EDGE]));
}
