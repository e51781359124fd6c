//! A host on which iptables is installed, but filters nothing until a firewall starts later.

use std::net::IpAddr;

use cnm_tests::{Conf, Host, OUTSIDE, Sandbox, UPLINK, Watcher, eventually};
use nix::sys::signal::Signal;

use crate::test_host::TestHost;

const CONTAINER: [&str; 2] = ["10.1.2.2", "fd00:1:2::2"];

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
        let outside = host.outside();
        outside.run(&format!("ip route add 10.1.2.0/24 via {}", UPLINK[0]));
        outside.run(&format!("ip route add fd00:1:2::/64 via {}", UPLINK[1]));
        let bridge = Conf::bridge("web").version("1.0.0").subnet("10.1.2.0/24").subnet("fd00:1:2::/64");
        let (container, result) = host.attach(&bridge.with("isDefaultGateway", true).with("ipMasq", true), "one");
        let firewall = Conf::new("firewall", "web").version("1.0.0").prev_result(&result);
        host.add(&firewall, &container).succeeds();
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

    fn has_iptables_table(&self) -> bool {
        self.host.run("nft list tables").contains(" filter")
    }

    fn wait_for_conntrack_rules(&self) {
        eventually("the accept rules match conntrack", || {
            let rules = self.host.run("iptables -S") + &self.host.run("ip6tables -S");
            if rules.matches("RELATED,ESTABLISHED").count() == 2 { Ok(()) } else { Err(rules) }
        });
    }
}

#[test]
fn without_the_watcher_standby_rules_let_only_the_containers_connections_pass() {
    let host = Host::new();
    let site = Site::new(&host);
    site.start_firewall();
    site.assert_only_outgoing_passes();
    assert!(!host.run("iptables -S").contains("conntrack"));

    // The next ADD sees that `FORWARD` filters, and replaces the standby rules.
    host.add(&site.firewall, &site.container).succeeds();
    site.wait_for_conntrack_rules();
    assert!(!host.run("nft list ruleset").contains("0x0000106c"));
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
    for damage in ["nft flush chain inet cnm mark-responses", without_mark, without_return] {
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
fn the_mark_of_another_program_stays() {
    let host = Host::new();
    let site = Site::new(&host);
    host.run("nft add table inet own");
    host.run("nft add chain inet own early { type filter hook prerouting priority 0 ; }");
    host.run("nft add chain inet own late { type filter hook postrouting priority 0 ; }");
    host.run("nft add rule inet own early meta mark set 1");
    host.run("nft add rule inet own late oifname br-web ct direction reply meta mark != 1 drop");
    site.container.assert_reaches(OUTSIDE[0]);
}

#[test]
fn with_the_watcher_iptables_gets_rules_only_when_a_firewall_starts() {
    let host = TestHost::new();
    let watcher = Watcher::start(&host, "/run/conf");
    let site = Site::new(&host);
    assert!(!site.has_iptables_table());
    host.check(&site.firewall, &site.container).succeeds_silently();

    site.start_firewall();
    watcher.wait_for("added the containers' accept rules to iptables after ip");
    site.wait_for_conntrack_rules();
    site.assert_only_outgoing_passes();
    host.check(&site.firewall, &site.container).succeeds_silently();
}

#[test]
fn the_watcher_puts_a_new_chain_of_the_administrator_into_effect() {
    let host = TestHost::new();
    let watcher = Watcher::start(&host, "/run/conf");
    let site = Site::new(&host);
    host.run("iptables -N CNI-ADMIN");
    host.run(&format!("iptables -A CNI-ADMIN -d {} -j DROP", OUTSIDE[0]));
    watcher.wait_for("added the containers' accept rules to iptables");
    site.container.assert_cannot_reach(OUTSIDE[0]);
    site.container.assert_reaches(OUTSIDE[1]);
}

#[test]
fn a_watcher_deletes_the_standby_rules_at_its_start_and_restores_them_when_it_is_stopped() {
    let host = TestHost::new();
    let site = Site::new(&host);
    let standby_rules = host.run("iptables -S");

    for signal in [Signal::SIGTERM, Signal::SIGHUP, Signal::SIGKILL] {
        let watcher = Watcher::start(&host, "/run/conf");
        assert!(!site.has_iptables_table());
        assert!(!host.run("nft list ruleset").contains("0x0000106c"));
        watcher.process.signal(signal);
        assert!(!watcher.process.finish().status.success());
        if signal == Signal::SIGKILL {
            host.check(&site.firewall, &site.container).succeeds_silently();
            host.cnm("repair");
        }
        assert_eq!(host.run("iptables -S"), standby_rules, "{signal}");
    }
    site.start_firewall();
    site.assert_only_outgoing_passes();
}

#[test]
fn a_watcher_keeps_a_table_that_another_program_has_created_or_uses() {
    let cases = [
        ("iptables -N CNI-ADMIN", "true"),
        ("true", "iptables -A CNI-ADMIN -s 192.0.2.99 -j DROP"),
        ("true", "iptables -N MINE"),
        ("true", "nft add counter ip filter mine"),
        ("true", "iptables -P INPUT ACCEPT"),
        ("true", "iptables -A CNI-FORWARD -s 192.0.2.99 -j ACCEPT"),
    ];
    for (before_add, after_add) in cases {
        let host = TestHost::new();
        host.run(before_add);
        let _site = Site::new(&host);
        host.run(after_add);
        let rules = host.run("iptables -S");
        let _watcher = Watcher::start(&host, "/run/conf");
        assert_eq!(host.run("iptables -S"), rules, "{before_add}; {after_add}");
    }
}

#[test]
fn a_network_with_its_own_admin_chain_ends_the_deferral_and_keeps_its_conntrack_rule() {
    let host = TestHost::new();
    let watcher = Watcher::start(&host, "/run/conf");
    let site = Site::new(&host);
    let (other, result) = host.attach(&Conf::bridge("db").version("1.0.0").subnet("10.1.3.0/24"), "two");
    let firewall = Conf::new("firewall", "db").version("1.0.0").with("iptablesAdminChainName", "MINE");
    host.add(&firewall.prev_result(&result), &other).succeeds();

    watcher.wait_for("added the containers' accept rules to iptables");
    let rules = host.run("iptables -S");
    assert!(rules.contains("-s 10.1.2.0/24") && rules.contains("-d 10.1.3.0/24 -o br-db -m conntrack"), "{rules}");
    host.check(&site.firewall, &site.container).succeeds_silently();
}

#[test]
fn a_killed_watcher_defers_no_rules() {
    let host = TestHost::new();
    let watcher = Watcher::start(&host, "/run/conf");
    watcher.process.signal(Signal::SIGKILL);
    assert!(!watcher.process.finish().status.success());
    let site = Site::new(&host);
    site.start_firewall();
    site.assert_only_outgoing_passes();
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
