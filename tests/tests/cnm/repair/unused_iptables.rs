//! A host on which iptables is installed, but filters nothing until a firewall starts later.

use std::net::IpAddr;

use cnm_tests::{Conf, Host, OUTSIDE, Plugins, Sandbox, UPLINK, Watcher};
use nix::sys::signal::Signal;
use serde_json::json;

use crate::test_host::TestHost;

const CONTAINER: [&str; 2] = ["10.1.2.2", "fd00:1:2::2"];

fn bridge() -> Conf {
    let bridge = Conf::bridge("web").version("1.0.0").subnet("10.1.2.0/24").subnet("fd00:1:2::/64");
    bridge.with("isDefaultGateway", true).with("ipMasq", true).with("hairpinMode", true)
}

/// A host with a container, and a machine that has routes to the container's subnets.
struct Site<'a> {
    host: &'a Host,
    outside: Sandbox,
    container: Sandbox,
    firewall: Conf,
}

impl<'a> Site<'a> {
    /// Connects the container by calling the plugins directly. The watcher cannot repair such a container, because no
    /// runtime has saved its result.
    fn new(host: &'a Host) -> Self {
        Self::with_plugins(host, host.plugins())
    }

    fn with_plugins(host: &'a Host, plugins: &Plugins) -> Self {
        let outside = host.outside();
        outside.run(&format!("ip route add 10.1.2.0/24 via {}", UPLINK[0]));
        outside.run(&format!("ip route add fd00:1:2::/64 via {}", UPLINK[1]));
        let container = host.sandbox("one");
        let result = host.call("ADD", &bridge(), &container).with_plugins(plugins).run().result();
        let firewall = Conf::new("firewall", "web").version("1.0.0").prev_result(&result);
        host.call("ADD", &firewall, &container).with_plugins(plugins).run().succeeds();
        Self { host, outside, container, firewall }
    }

    fn start_firewall(&self) {
        self.host.run("iptables -P FORWARD DROP");
        self.host.run("ip6tables -P FORWARD DROP");
    }

    /// Asserts that the container reaches the other machine, and that the firewall keeps that machine out.
    #[track_caller]
    fn assert_only_outgoing_passes(&self) {
        for (outside, container) in OUTSIDE.into_iter().zip(CONTAINER) {
            self.container.assert_reaches(outside);
            self.outside.assert_cannot_reach(container.parse::<IpAddr>().unwrap());
        }
    }

    /// Marks all packets from the other machine, as a host with several uplinks does.
    fn mark_incoming_packets(&self, mark: &str) {
        self.host.run("nft add table inet own; add chain inet own early { type filter hook prerouting priority 0; }");
        self.host.run(&format!("nft add rule inet own early iifname eth0 meta mark set {mark}"));
    }

    /// Connects another container to the bridge, and publishes its port 80 as 8080.
    fn connect_neighbour(&self) -> Sandbox {
        let (neighbour, result) = self.host.attach(&bridge(), "neighbour");
        let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
        let portmap = Conf::new("portmap", "web").with("runtimeConfig", ports);
        for conf in [portmap, Conf::new("firewall", "web")] {
            self.host.add(&conf.version("1.0.0").prev_result(&result), &neighbour).succeeds();
        }
        neighbour
    }

    /// Sets whether bridged frames pass the forward hook.
    fn set_bridge_netfilter(&self, value: &str) {
        self.host.set_sysctl("net/bridge/bridge-nf-call-iptables", value);
        self.host.set_sysctl("net/bridge/bridge-nf-call-ip6tables", value);
    }

    /// Drops the packets between containers if they have a mark.
    fn drop_marked_bridged_packets(&self) {
        self.host.run("nft add table inet own; add chain inet own late { type filter hook forward priority 1; }");
        self.host.run("nft add rule inet own late iifname br-web oifname br-web meta mark != 0 drop");
    }

    fn iptables_rules(&self) -> String {
        self.host.run("iptables -S") + &self.host.run("ip6tables -S")
    }
}

#[test]
fn standby_rules_let_only_the_containers_connections_pass() {
    let host = Host::new();
    let site = Site::new(&host);
    site.start_firewall();
    site.assert_only_outgoing_passes();
    assert!(!host.run("iptables -S").contains("conntrack"));

    // The next ADD sees that `FORWARD` filters, and replaces the standby rules.
    host.add(&site.firewall, &site.container).succeeds();
    assert_eq!(site.iptables_rules().matches("RELATED,ESTABLISHED").count(), 2);
    assert!(!host.run("nft list chain inet cnm mark-responses").contains("daddr"));
    site.assert_only_outgoing_passes();
}

#[test]
fn check_reports_standby_rules_that_cannot_work_and_a_repair_corrects_them() {
    let host = Host::new();
    let site = Site::new(&host);
    let intact = host.run("iptables -S");
    // Old versions of iptables lose the mark when they save and restore the rules.
    let without_mark = "iptables-save | sed 's/-m mark ! --mark 0x106c//' | iptables-restore";
    let without_return = "iptables-save | grep -v RETURN | iptables-restore";
    for damage in ["nft flush chain inet cnm mark-responses", "iptables -D CNI-FORWARD 3", without_mark, without_return]
    {
        host.write_file("/run/damage", damage);
        host.assert_check_fails_after("sh /run/damage", &site.firewall, &site.container, &["CNM-"]);
        host.call("REPAIR", &site.firewall, &site.container).run().succeeds_silently();
        host.check(&site.firewall, &site.container).succeeds_silently();
        assert_eq!(host.run("iptables -S"), intact, "{damage}");
    }
    site.start_firewall();
    site.assert_only_outgoing_passes();
}

#[test]
fn a_repeated_jump_does_not_hide_a_missing_one() {
    let host = Host::new();
    let site = Site::new(&host);
    host.write_file("/run/damage", "iptables-save | sed 's/CNI-FORWARD -d/CNI-FORWARD -s/' | iptables-restore");
    host.assert_check_fails_after("sh /run/damage", &site.firewall, &site.container, &["CNM-"]);
    host.call("REPAIR", &site.firewall, &site.container).run().succeeds_silently();
    site.start_firewall();
    site.assert_only_outgoing_passes();
}

#[test]
fn responses_with_the_mark_of_another_program_pass_and_keep_that_mark() {
    for mark in ["1", "0xca6c", "0x80000", "0xffffffff"] {
        let host = Host::new();
        let site = Site::new(&host);
        site.mark_incoming_packets(mark);
        for hook in ["forward", "postrouting"] {
            host.run(&format!("nft add chain inet own in-{hook} {{ type filter hook {hook} priority 0; }}"));
            host.run(&format!("nft add rule inet own in-{hook} iifname eth0 oifname br-web meta mark != {mark} drop"));
        }

        site.start_firewall();
        site.assert_only_outgoing_passes();
        for address in OUTSIDE {
            site.container.assert_transfers_to(&site.outside, address.parse().unwrap(), 100_000);
        }
    }
}

#[test]
fn a_ban_of_a_mark_holds_for_responses() {
    let host = Host::new();
    let site = Site::new(&host);
    site.mark_incoming_packets("1");
    host.run("iptables -A CNI-ADMIN -m mark --mark 1 -j DROP");
    site.container.assert_cannot_reach(OUTSIDE[0]);
    site.container.assert_reaches(OUTSIDE[1]);
}

#[test]
fn a_routed_packet_with_the_highest_ttl_is_no_response() {
    let host = Host::new();
    let site = Site::new(&host);
    site.outside.set_sysctl("net/ipv4/ip_default_ttl", "255");
    site.outside.set_sysctl("net/ipv6/conf/eth0/hop_limit", "255");
    site.mark_incoming_packets("1");
    site.start_firewall();
    site.assert_only_outgoing_passes();
}

#[test]
fn a_bridged_frame_with_the_highest_ttl_is_no_response() {
    let host = Host::new();
    let site = Site::new(&host);
    host.set_sysctl("net/bridge/bridge-nf-call-iptables", "1");
    let neighbour = host.sandbox("neighbour");
    host.run("ip link add port master br-web up type veth peer name eth0 netns neighbour");
    neighbour.ip_batch(&["link set eth0 up", "addr add 10.7.0.2/24 dev eth0", "route add 10.1.2.0/24 dev eth0"]);
    neighbour.set_sysctl("net/ipv4/ip_default_ttl", "255");
    site.container.run("ip route add 10.7.0.0/24 dev eth0");
    neighbour.assert_reaches(CONTAINER[0]);

    site.start_firewall();
    neighbour.assert_cannot_reach(CONTAINER[0]);
}

#[test]
fn packets_between_containers_pass_without_a_mark() {
    for bridge_netfilter in ["0", "1"] {
        let host = Host::new();
        let site = Site::new(&host);
        site.set_bridge_netfilter(bridge_netfilter);
        let neighbour = site.connect_neighbour();
        let _server = neighbour.echo_on(80);
        site.drop_marked_bridged_packets();
        assert!(site.outside.query_tcp((UPLINK[0], 8080)).is_some());

        site.start_firewall();
        site.assert_only_outgoing_passes();
        for (container, uplink) in CONTAINER.into_iter().zip(UPLINK) {
            neighbour.assert_reaches(container);
            for client in [&site.container, &neighbour] {
                assert!(client.query_tcp((uplink, 8080)).is_some(), "{uplink}, {bridge_netfilter}");
            }
        }
    }
}

/// A container that routes for other machines, as a VPN gateway does, sends responses from their addresses.
#[test]
fn a_bridged_response_from_another_subnet_passes() {
    let host = Host::new();
    let site = Site::new(&host);
    site.set_bridge_netfilter("1");
    let router = site.connect_neighbour();
    router.run("ip addr add 10.7.0.1/32 dev lo");
    site.container.run("ip route add 10.7.0.1 via 10.1.2.3");

    site.start_firewall();
    site.container.assert_reaches("10.7.0.1");
}

#[test]
fn a_response_from_an_address_of_the_subnet_on_another_interface_passes() {
    let host = Host::new();
    let site = Site::new(&host);
    site.outside.run("ip addr add 10.1.2.200/32 dev lo");
    host.run(&format!("ip route add 10.1.2.200 via {}", OUTSIDE[0]));
    site.container.run("ip route add 10.1.2.200 via 10.1.2.1");

    site.start_firewall();
    site.container.assert_reaches("10.1.2.200");
}

#[test]
fn check_reports_a_single_missing_marking_rule() {
    for words in ["mark set", " return "] {
        let host = Host::new();
        let site = Site::new(&host);
        let rules = host.run("nft --handle list chain inet cnm mark-responses4-br-web");
        let (_, handle) = rules.lines().find(|rule| rule.contains(words)).unwrap().rsplit_once(' ').unwrap();
        let damage = format!("nft delete rule inet cnm mark-responses4-br-web handle {handle}");
        host.assert_check_fails_after(&damage, &site.firewall, &site.container, &["mark-responses"]);
    }
}

#[test]
fn standby_rules_stay_intact_when_iptables_saves_and_restores_them() {
    let host = Host::new();
    let site = Site::new(&host);
    host.write_file("/run/reload", "iptables-save | iptables-restore; ip6tables-save | ip6tables-restore");
    host.run("sh -e /run/reload");
    host.check(&site.firewall, &site.container).succeeds_silently();

    site.mark_incoming_packets("1");
    site.start_firewall();
    site.assert_only_outgoing_passes();
}

#[test]
fn the_rules_are_the_same_whether_the_watcher_runs_or_not() {
    let list_rules = |host: &Host| host.run("nft --stateless list ruleset");
    let unwatched = TestHost::new();
    let _site = Site::new(&unwatched);
    let expected = list_rules(&unwatched);
    let _late_watcher = Watcher::start(&unwatched, "/run/conf");
    assert_eq!(list_rules(&unwatched), expected);

    let watched = TestHost::new();
    let watcher = Watcher::start(&watched, "/run/conf");
    let _site = Site::new(&watched);
    assert_eq!(list_rules(&watched), expected);
    watcher.process.signal(Signal::SIGTERM);
    assert!(!watcher.process.finish().status.success());
    assert_eq!(list_rules(&watched), expected);
}

#[test]
fn the_administrators_bans_hold_while_the_watcher_runs() {
    for ban in ["-A CNI-ADMIN", "-I FORWARD"] {
        let host = TestHost::new();
        let _outside = host.outside();
        let watcher = Watcher::start(&host, "/run/conf");
        host.cnm("network create --disable-dns --subnet 10.80.0.0/24 web");
        let container = super::connect(&host, "one", 8080);
        container.assert_reaches(OUTSIDE[0]);

        host.run(&format!("iptables {ban} -d {} -j DROP", OUTSIDE[0]));
        // Damage makes the watcher log the round that follows the ban.
        host.run("nft flush chain inet cnm ipmasq-postrouting");
        watcher.wait_for("repaired 1 connection");
        container.assert_cannot_reach(OUTSIDE[0]);
    }
}

#[test]
fn a_network_with_its_own_admin_chain_gets_its_conntrack_rule() {
    let host = Host::new();
    let site = Site::new(&host);
    let (other, result) = host.attach(&Conf::bridge("db").version("1.0.0").subnet("10.1.3.0/24"), "two");
    let firewall = Conf::new("firewall", "db").version("1.0.0").with("iptablesAdminChainName", "MINE");
    host.add(&firewall.prev_result(&result), &other).succeeds();

    let rules = host.run("iptables -S");
    assert!(rules.contains("-s 10.1.2.0/24") && rules.contains("-d 10.1.3.0/24 -o br-db -m conntrack"), "{rules}");
    host.check(&site.firewall, &site.container).succeeds_silently();
}

/// With the programs of several Debian releases.
mod slow {
    use cnm_tests::Root;

    use super::*;

    fn roots() -> [Root; 3] {
        [Root::debian_12(), Root::debian_13(), Root::debian_sid()]
    }

    fn save_and_load(host: &Host) {
        host.write_file("/run/nftables.conf", format!("flush ruleset\n{}", host.run("nft list ruleset")));
        host.run("nft -f /run/nftables.conf");
    }

    #[test]
    fn a_saved_ruleset_loads_and_iptables_works_afterwards() {
        for root in roots() {
            let host = Host::with_root(&root);
            let site = Site::new(&host);
            let rules = host.run("iptables -S") + &host.run("ip6tables -S");
            save_and_load(&host);
            assert_eq!(host.run("iptables -S") + &host.run("ip6tables -S"), rules);
            host.check(&site.firewall, &site.container).succeeds_silently();
            site.mark_incoming_packets("1");
            site.start_firewall();
            site.assert_only_outgoing_passes();
        }
    }

    /// `iptables-restore-translate` writes such rulesets.
    #[test]
    fn a_saved_ruleset_loads_if_nft_has_written_the_table_of_iptables() {
        for root in roots() {
            let host = Host::with_root(&root);
            for family in ["ip", "ip6"] {
                host.run(&format!("nft add table {family} filter"));
                host.run(&format!("nft add chain {family} filter INPUT {{ type filter hook input priority 0 ; }}"));
                host.run(&format!("nft add rule {family} filter INPUT ct state invalid drop"));
                let forward = "FORWARD { type filter hook forward priority 0 ; policy drop ; }";
                host.run(&format!("nft add chain {family} filter {forward}"));
            }
            let site = Site::new(&host);
            save_and_load(&host);
            host.check(&site.firewall, &site.container).succeeds_silently();
            site.assert_only_outgoing_passes();
        }
    }
}
