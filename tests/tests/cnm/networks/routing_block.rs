//! A host on which cnm enables IP forwarding does not become a router between its own interfaces.

use cnm_tests::{Sandbox, Watcher, eventually};

use crate::test_host::TestHost;

const SETTINGS: &str = "/etc/cni/cnm-firewall.json";
const SUBNETS: &str = "--subnet 10.80.0.0/24 --subnet fd00:80::/64";
const CLOSED: [bool; 2] = [false; 2];
const OPEN: [bool; 2] = [true; 2];

/// A host with a machine in its LAN, and a database in a private network behind `eth1`.
struct Site {
    host: TestHost,
    outside: Sandbox,
    database: Sandbox,
    web: Sandbox,
}

impl Site {
    fn new() -> Self {
        let host = TestHost::new();
        host.set_sysctl("net/ipv6/conf/default/accept_dad", "0");
        let outside = host.outside();
        outside.ip_batch(&["route add default via 198.51.100.1", "route add default via 2001:db8:51::1"]);
        let database = add_machine(&host, "database", "eth1", 1);
        add_gateway(&host, "eth1", 1);
        let web = host.sandbox("web");
        Self { host, outside, database, web }
    }

    fn with_container() -> Self {
        let site = Self::new();
        site.connect();
        site
    }

    fn connect(&self) {
        self.host.cnm(&format!("network create {SUBNETS} shop"));
        self.host.cnm("connect shop web");
    }

    /// Whether the LAN reaches the machine in the private network `number`, by IPv4 and by IPv6.
    fn reaches(&self, number: u8) -> [bool; 2] {
        [format!("172.31.{number}.5"), format!("fd00:31:{number}::5")].map(|address| self.outside.ping(address))
    }
}

/// Connects a machine of the private network `number` to the host's new interface `link`.
fn add_machine(host: &TestHost, name: &str, link: &str, number: u8) -> Sandbox {
    let machine = host.sandbox(name);
    host.ip_batch(&[format!("link add {link} type veth peer name eth0 netns {name}"), format!("link set {link} up")]);
    machine.ip_batch(&[
        format!("address add 172.31.{number}.5/24 dev eth0"),
        format!("address add fd00:31:{number}::5/64 dev eth0 nodad"),
        "link set eth0 up".to_owned(),
        format!("route add default via 172.31.{number}.1"),
        format!("route add default via fd00:31:{number}::1"),
    ]);
    machine
}

fn add_gateway(host: &TestHost, link: &str, number: u8) {
    host.run(&format!("ip address add 172.31.{number}.1/24 dev {link}"));
    host.run(&format!("ip address add fd00:31:{number}::1/64 dev {link} nodad"));
}

#[test]
fn the_block_outlives_the_network_and_spares_its_containers() {
    let site = Site::with_container();
    assert_eq!(site.reaches(1), CLOSED);
    site.database.assert_cannot_reach("198.51.100.2");
    for address in ["198.51.100.2", "2001:db8:51::2", "172.31.1.5", "fd00:31:1::5"] {
        site.web.assert_reaches(address);
    }

    site.host.cnm("network rm --force shop");
    site.host.cnm("repair");
    assert_eq!(site.reaches(1), CLOSED);
}

#[test]
fn every_kind_of_own_network_blocks() {
    for options in
        ["-o isolate=false", "-d ptp", "-d vxlan-overlay -o vni=7 -o isGateway=true -o peers=[\"198.51.100.1\"]", ""]
    {
        let site = Site::new();
        if options.is_empty() {
            site.host.cnm("connect bridge web");
        } else {
            site.host.cnm(&format!("network create {options} --subnet 10.80.0.0/24 shop"));
            site.host.cnm("connect shop web");
        }
        assert_eq!(site.host.sysctl("net/ipv4/ip_forward"), "1", "{options}");
        assert!(!site.outside.ping("172.31.1.5"), "{options}");
    }
}

#[test]
fn a_file_for_the_reference_plugins_makes_the_host_a_router() {
    let site = Site::new();
    site.host.add_bridge_network("pods");
    site.host.cnm("connect pods web");
    site.outside.assert_reaches("172.31.1.5");
}

#[test]
fn a_host_or_an_interface_that_has_forwarded_goes_on() {
    let site = Site::new();
    site.host.set_sysctl("net/ipv6/conf/all/forwarding", "1");
    let printer = add_machine(&site.host, "printer", "eth2", 2);
    add_gateway(&site.host, "eth2", 2);
    for link in ["eth0", "eth1"] {
        site.host.set_sysctl(&format!("net/ipv4/conf/{link}/forwarding"), "1");
    }
    site.connect();
    assert_eq!(site.reaches(1), OPEN);
    printer.assert_cannot_reach("172.31.1.5");
}

#[test]
fn other_bridges_tunnels_later_interfaces_and_redirected_connections_pass() {
    let site = Site::new();
    let _guest = add_machine(&site.host, "guest", "vnet0", 2);
    site.host.ip_batch(&["link add virbr0 type bridge", "link set vnet0 master virbr0", "link set virbr0 up"]);
    add_gateway(&site.host, "virbr0", 2);
    for (place, remote, last) in [(&**site.host, "198.51.100.2", 1), (&*site.outside, "198.51.100.1", 2)] {
        place.run(&format!("ip link add vpn0 type vxlan id 9 dstport 4790 remote {remote}"));
        place.ip_batch(&[format!("address add 100.64.0.{last}/24 dev vpn0"), "link set vpn0 up".to_owned()]);
    }
    site.connect();
    let _later = add_machine(&site.host, "later", "eth3", 3);
    add_gateway(&site.host, "eth3", 3);
    site.host.cnm("repair");
    assert_eq!([1, 2, 3].map(|number| site.reaches(number)), [CLOSED, OPEN, OPEN]);

    site.host.run("nft add table ip t ; add chain ip t c { type nat hook prerouting priority -100 ; }");
    site.host.run("nft add rule ip t c tcp dport 5432 dnat to 172.31.1.5");
    let _server = site.database.echo_on(5432);
    assert!(site.outside.query_tcp("198.51.100.1:5432").is_some());

    site.outside.run("ip route add 172.31.1.0/24 via 100.64.0.1");
    site.outside.assert_reaches("172.31.1.5");
}

#[test]
fn an_uplink_that_is_a_bridge_is_blocked_but_still_bridges() {
    let site = Site::new();
    let neighbour = add_machine(&site.host, "neighbour", "port1", 2);
    neighbour.run("ip address add 198.51.100.7/24 dev eth0");
    site.host.ip_batch(&[
        "link add br0 type bridge nf_call_iptables 1",
        "address flush dev eth0",
        "link set eth0 master br0",
        "link set port1 master br0",
        "address add 198.51.100.1/24 dev br0",
        "link set br0 up",
        "route add default via 198.51.100.2",
    ]);
    site.connect();
    site.outside.assert_reaches("198.51.100.7");
    site.outside.assert_cannot_reach("172.31.1.5");
}

#[test]
fn a_repair_the_next_container_and_the_watcher_restore_the_block() {
    let site = Site::with_container();
    let host = &site.host;
    host.run("nft flush ruleset");
    assert_eq!(site.reaches(1), OPEN);
    let _second = host.sandbox("second");
    host.cnm("connect shop second");
    assert_eq!(site.reaches(1), CLOSED);

    host.cnm("network rm --force shop");
    host.run("nft flush ruleset");
    let status = host.run_cnm("status");
    assert!(!status.status.success() && status.text().contains("the host routes between"), "{}", status.text());
    assert!(host.cnm("repair").contains("restored table ip6 cnm-forwarding"));
    assert_eq!(site.reaches(1), CLOSED);

    let watcher = Watcher::start(host, "/run/conf");
    host.run("nft flush ruleset");
    watcher.wait_for("restored table ip6 cnm-forwarding");
    assert_eq!(site.reaches(1), CLOSED);
}

#[test]
fn the_trace_names_the_setting_that_lifts_the_block() {
    let site = Site::with_container();
    let remedy = format!("\"routeBetweenInterfaces\": true in {SETTINGS}");
    site.host.assert_refuses("trace 198.51.100.2 172.31.1.5:80", &remedy);

    site.host.write_file(SETTINGS, r#"{"routeBetweenInterfaces": true}"#);
    site.host.cnm("repair");
    let _second = site.host.sandbox("second");
    site.host.cnm("connect shop second");
    assert_eq!(site.reaches(1), OPEN);

    let _watcher = Watcher::start(&site.host, "/run/conf");
    site.host.write_file(SETTINGS, "{}");
    eventually("the block is back", || if site.reaches(1) == CLOSED { Ok(()) } else { Err("open".to_owned()) });
}

#[test]
fn a_saved_ruleset_does_not_block_a_router_after_a_boot() {
    let site = Site::with_container();
    site.host.cnm("network rm --force shop");
    site.host.write_file("/run/saved.nft", site.host.run("nft list ruleset"));
    site.host.run("nft flush ruleset");
    site.host.run("rm -r /run/cnm-forwarding");
    site.host.run("nft -f /run/saved.nft");
    assert!(site.host.cnm("repair").contains("deleted table ip cnm-forwarding"));
    assert_eq!(site.reaches(1), OPEN);
}
