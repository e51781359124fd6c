//! Explicit rules of other firewalls take precedence over cnm's accept rules.

use cnm_tests::{OUTSIDE, UPLINK, Watcher};
use serde_json::json;

use super::{Firewall, Site};

#[test]
fn a_host_rule_takes_precedence_whenever_it_was_added() {
    for site in Site::all() {
        site.drop_by_policy();
        site.ban();
        let (_server, container) = site.start("one", 8080);
        site.assert_only_the_ban_holds("before");

        site.run("-F FORWARD", "flush chain inet filter forward");
        site.host.cnm("repair");
        site.ban();
        let error = site.host.cnm_error("check web one");
        assert!(error.contains(" before "), "{error}");
        site.host.cnm("repair");
        site.assert_only_the_ban_holds("after");

        site.run("-F FORWARD", "flush chain inet filter forward");
        site.ban();
        site.host.cnm("repair");
        site.assert_only_the_ban_holds("after a flush");
        container.assert_reaches(OUTSIDE[0]);

        site.host.cnm("disconnect web one");
        assert!(!site.rules().contains("CNM-") && !site.rules().contains("\"cnm "), "{}", site.rules());
    }
}

/// No watcher is needed, because cnm has nothing to override.
#[test]
fn a_rule_that_is_appended_to_a_chain_without_a_default_of_drop_holds_at_once() {
    for site in Site::all().filter(|site| site.firewall != Firewall::Nftables) {
        let _container = site.start("one", 8080);
        site.ban();
        site.assert_only_the_ban_holds("policy accept");

        site.drop_by_policy();
        let _second = site.start("two", 8081);
        site.outside.run(&format!("ip route delete {}/32", UPLINK[0]));
        assert!(site.outside.query_tcp((UPLINK[0], 8081)).is_some(), "{}", site.rules());
    }
}

#[test]
fn the_watcher_follows_the_policy_and_appended_rules() {
    for firewall in [Firewall::Iptables, Firewall::Nftables] {
        let site = Site::new(firewall, json!({}));
        let _container = site.start("one", 8080);
        let watcher = Watcher::start(&site.host, "/run/conf");
        site.drop_by_policy();
        watcher.wait_for("missing");
        site.ban();
        watcher.wait_for(" before ");
        site.assert_only_the_ban_holds("watcher");
    }
}

#[test]
fn final_log_and_reject_rules_count_as_the_chains_default() {
    for firewall in [Firewall::Iptables, Firewall::Legacy, Firewall::Nftables] {
        let site = Site::new(firewall, json!({}));
        let chains = "add table inet filter ; add chain inet filter last ; \
                      add chain inet filter forward { type filter hook forward priority 0 ; }";
        site.host.allow_accept_rules(&["inet filter"]);
        site.run("-N last", chains);
        site.run("-A last -j REJECT", "add rule inet filter last reject");
        site.ban();
        site.run("-A FORWARD -m limit --limit 5/min", "add rule inet filter forward limit rate 5/minute counter");
        site.run("-A FORWARD -j last", "add rule inet filter forward jump last");
        let _container = site.start("one", 8080);
        site.assert_only_the_ban_holds("jump");
        let rules = site.rules();
        let own = rules.find("-j CNM-INBOUND").or_else(|| rules.find("\"cnm accept"));
        assert!(own.unwrap() < rules.find("limit").unwrap(), "accepted packets are not logged as refused:\n{rules}");
    }
}

#[test]
fn a_rule_after_the_final_rejection_changes_nothing() {
    for site in Site::all() {
        site.drop_by_policy();
        site.ban();
        site.run("-A FORWARD -j REJECT", "add rule inet filter forward reject with icmp type host-prohibited");
        let _container = site.start("one", 8080);
        site.run("-A FORWARD -i wg0 -j ACCEPT", "add rule inet filter forward iifname wg0 accept");
        site.run("-A FORWARD -p tcp -j DROP", "add rule inet filter forward meta l4proto tcp drop");
        site.assert_only_the_ban_holds("appended");

        site.host.cnm("disconnect web one");
        site.host.cnm("connect web one -p 8080:80");
        site.assert_only_the_ban_holds("connected after the rules were appended");
    }
}

#[test]
fn a_refusal_at_the_top_of_iptables_keeps_the_ports_closed() {
    for site in Site::with_iptables() {
        site.drop_by_policy();
        let _container = site.start("one", 8080);
        site.run("-I FORWARD -j REJECT", "");
        site.host.cnm("repair");
        assert!(!site.is_open_to(super::BANNED), "{}", site.rules());
        site.host.assert_refuses("status web", "between 10.80.0.0/24 and other networks");
    }
}

/// nft adds an implicit match to a `reject with …` rule.
#[test]
fn reject_with_a_type_counts_as_default_but_rejecting_one_family_does_not() {
    let site = Site::new(Firewall::Nftables, json!({}));
    site.drop_by_policy();
    site.ban();
    site.run("", "add rule inet filter forward reject with tcp reset");
    site.run("", "add rule inet filter forward counter reject with icmp type host-prohibited");
    let (_server, container) = site.start("one", 8080);
    site.assert_only_the_ban_holds("reject with");
    container.assert_reaches(OUTSIDE[0]);

    site.run("", "flush chain inet filter forward ; add rule inet filter forward meta nfproto ipv4 reject");
    site.host.cnm("repair");
    assert!(!site.is_open_to(OUTSIDE[0]), "{}", site.rules());
}

#[test]
fn without_accept_published_ports_only_the_hosts_rules_open_a_port() {
    for (firewall, backend) in [(Firewall::Iptables, ""), (Firewall::Iptables, "iptables"), (Firewall::Nftables, "")] {
        let site = Site::new(firewall, json!({"backend": backend, "acceptPublishedPorts": false}));
        site.drop_by_policy();
        let friend = OUTSIDE[0];
        site.run(
            &format!("-A FORWARD -s {friend} -j ACCEPT"),
            &format!("add rule inet filter forward ip saddr {friend} accept"),
        );
        site.run("-A FORWARD -j REJECT", "add rule inet filter forward reject");
        let (_server, container) = site.start("one", 8080);
        site.assert_only_the_ban_holds(backend);
        container.assert_reaches(friend);
        let status = site.host.cnm("status");
        assert!(status.contains("firewall rules open them: 8080/tcp") && !status.contains("cnm opens"), "{status}");
    }
}

#[test]
fn status_and_upgrade_name_the_ports_that_are_open_against_a_default_of_drop() {
    for site in Site::all() {
        let _container = site.start("one", 8080);
        assert!(!site.host.cnm("status").contains("drops by default"));
        site.drop_by_policy();
        for command in ["upgrade", "status"] {
            let text = site.host.cnm(command);
            assert!(text.contains("refuse a client): 8080/tcp") && text.contains("acceptPublishedPorts"), "{text}");
        }
    }
}
