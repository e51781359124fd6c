//! `ipMasqBackend`: nftables and iptables.

use cnm_tests::{Host, OUTSIDE, UPLINK};

use super::assert_no_firewall_rules;
use crate::bridge::nat_network;

#[test]
fn both_backends_masquerade_and_leave_no_rules() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        let outside = host.outside();
        let echo = outside.echo();
        let conf = nat_network().with("ipMasqBackend", backend).with("macspoofchk", true);
        host.prepare_network(&conf);
        let (one, two) = (host.sandbox("one"), host.sandbox("two"));
        let before = host.snapshot();
        let first = host.add(&conf, &one).result();
        let second = host.add(&conf, &two).result();
        for (family, uplink) in UPLINK.iter().enumerate() {
            assert_eq!(one.source_address_at(OUTSIDE[family], &echo).to_string(), *uplink, "{backend}");
            assert_eq!(two.source_address_at(OUTSIDE[family], &echo).to_string(), *uplink, "{backend}");
            let (own, other) = (first.addresses()[family].addr(), second.addresses()[family].addr());
            let in_two = two.echo();
            assert_eq!(
                one.source_address_at(other, &in_two),
                own,
                "{backend}: traffic in the subnet is not masqueraded"
            );
        }
        host.del(&conf, &one).succeeds_silently();
        two.assert_reaches(OUTSIDE[0]);
        two.assert_reaches(OUTSIDE[1]);
        host.del(&conf, &two).succeeds_silently();
        assert_no_firewall_rules(&host);
        host.assert_unchanged(&before);
    }
}

#[test]
fn nftables_is_the_default_and_starts_no_program() {
    let host = Host::new();
    let one = host.sandbox("one");
    let conf = nat_network().with("macspoofchk", true);
    let calls = host.call("ADD", &conf, &one);
    let (counted, outcome) = cnm_tests::SystemCalls::count(calls);
    outcome.succeeds();
    counted.assert_starts_no_program();
    assert!(host.ruleset().iptables.is_empty());
    assert!(!host.ruleset().mentions("net: web, if: eth0, id: one").is_empty());
}

#[test]
fn iptables_rules_match_the_reference_plugin() {
    let host = Host::new();
    let conf = nat_network().with("ipMasqBackend", "iptables");
    let _ = host.attach(&conf, "one");
    let chain = "CNI-dfac37d0de8eb9e854547b4e";
    // The reference plugin derives this name from the network `web` and the container `a`.
    let (_a, result) = host.attach(&conf, "a");
    let v4 = result.addresses()[0].addr();
    let rules = host.ruleset();
    for rule in [
        format!(
            "iptables-save: -A POSTROUTING -s {v4}/32 -m comment --comment \"name: \\\"web\\\" id: \\\"a\\\"\" -j {chain}"
        ),
        format!(
            "iptables-save: -A {chain} -d 10.1.2.0/24 -m comment --comment \"name: \\\"web\\\" id: \\\"a\\\"\" -j ACCEPT"
        ),
        format!(
            "iptables-save: -A {chain} ! -d 224.0.0.0/4 -m comment --comment \"name: \\\"web\\\" id: \\\"a\\\"\" -j MASQUERADE"
        ),
        format!(
            "ip6tables-save: -A {chain} ! -d ff00::/8 -m comment --comment \"name: \\\"web\\\" id: \\\"a\\\"\" -j MASQUERADE"
        ),
    ] {
        assert!(rules.iptables.contains(&rule), "{rule} is not in {:#?}", rules.iptables);
    }
}

#[test]
fn an_unknown_backend_is_refused() {
    let host = Host::new();
    let one = host.sandbox("one");
    let before = host.snapshot();
    let outcome = host.add(&nat_network().with("ipMasqBackend", "ebtables"), &one);
    outcome.fails_with(7, &["ipMasqBackend", "unknown ipmasq backend", "ebtables"]);
    host.assert_unchanged(&before);
}

#[test]
fn more_endpoints_add_no_firewall_rules() {
    let host = Host::new();
    let _ = host.attach(&nat_network(), "one");
    let first = host.ruleset();
    let attached: Vec<_> = (0..9).map(|n| host.attach(&nat_network(), &format!("s{n}"))).collect();
    assert_eq!(host.ruleset().objects, first.objects);
    drop(attached);
}
