//! Upgrade and downgrade: cnm's plugin and the reference plugin can take over each other's containers.

use cnm_tests::{Conf, Host, Plugins};

use super::assert_no_firewall_rules;
use crate::bridge::nat_network;

fn filtered_network() -> Conf {
    nat_network().with("macspoofchk", true).with("hairpinMode", true)
}

#[test]
fn cnm_deletes_containers_of_the_reference_plugin() {
    for with_prev_result in [true, false] {
        let host = Host::new();
        let reference = Plugins::reference();
        let one = host.sandbox("one");
        let result = host.call("ADD", &filtered_network(), &one).with_plugins(&reference).run().result();
        let conf = if with_prev_result { filtered_network().prev_result(&result) } else { filtered_network() };
        host.del(&conf, &one).succeeds_silently();
        assert!(!one.has_link("eth0") && !host.has_link(&result.host_link()));
        assert_no_firewall_rules(&host);
        let left = host.list_directory("/var/lib/cni/networks/web");
        assert!(!left.iter().any(|name| name.starts_with("10.") || name.starts_with("fd00")), "{left:?}");
    }
}

#[test]
fn cnm_cleans_up_after_the_reference_plugin_if_the_namespace_was_deleted() {
    let host = Host::new();
    let one = host.sandbox("one");
    let result = host.call("ADD", &filtered_network(), &one).with_plugins(&Plugins::reference()).run().result();
    let call = host.call("DEL", &filtered_network().prev_result(&result), &one);
    one.delete();
    call.run().succeeds_silently();
    assert_no_firewall_rules(&host);
}

#[test]
fn check_succeeds_for_containers_of_the_reference_plugin() {
    let host = Host::new();
    let one = host.sandbox("one");
    let result = host.call("ADD", &nat_network(), &one).with_plugins(&Plugins::reference()).run().result();
    host.check(&nat_network().prev_result(&result), &one).succeeds_silently();
}

#[test]
fn both_plugins_can_use_the_same_bridge_and_subnet() {
    let host = Host::new();
    let _outside = host.outside();
    let (old, new) = (host.sandbox("old"), host.sandbox("new"));
    let first = host.call("ADD", &nat_network(), &old).with_plugins(&Plugins::reference()).run().result();
    let second = host.add(&nat_network(), &new).result();
    assert_ne!(first.ip(), second.ip());
    old.assert_reaches(second.ip());
    old.assert_reaches("198.51.100.2");
    new.assert_reaches("198.51.100.2");
    host.del(&nat_network(), &old).succeeds_silently();
    new.assert_reaches("198.51.100.2");
    host.del(&nat_network(), &new).succeeds_silently();
    assert_no_firewall_rules(&host);
}

/// After a downgrade, the reference plugin (1.1.1) deletes the interface and releases the addresses. Then it fails,
/// because its iptables chain is missing. The second DEL, which runtimes try, succeeds. cnm's nftables elements stay
/// until the next DEL or GC of cnm's plugin, or a reboot.
#[test]
fn the_reference_plugin_deletes_cnms_containers_except_the_nftables_elements() {
    let host = Host::new();
    host.prepare_network(&nat_network());
    let one = host.sandbox("one");
    let before = host.snapshot();
    let result = host.add(&nat_network(), &one).result();
    let del = host.call("DEL", &nat_network().prev_result(&result), &one).with_plugins(&Plugins::reference());
    del.clone().run().fails().assert_contains(&["CNI-"]);
    del.run().succeeds_silently();
    assert!(!one.has_link("eth0") && !host.has_link(&result.host_link()));
    assert!(
        !host.ruleset().mentions("br-web").is_empty(),
        "the reference plugin has deleted the elements: change this test"
    );
    host.gc(&nat_network().version("1.1.0").valid_attachments(&[("other", "eth0")])).succeeds_silently();
    assert_no_firewall_rules(&host);
    host.assert_unchanged(&before);
}

/// The reference plugin does not know cnm's nftables filter for the subnet.
#[test]
fn with_iptables_the_reference_plugin_deletes_all_rules_of_iptables() {
    let host = Host::new();
    let conf = nat_network().with("ipMasqBackend", "iptables");
    host.prepare_network(&conf);
    let one = host.sandbox("one");
    let before = host.snapshot();
    let result = host.add(&conf, &one).result();
    host.call("DEL", &conf.clone().prev_result(&result), &one)
        .with_plugins(&Plugins::reference())
        .run()
        .succeeds_silently();
    assert!(host.ruleset().iptables.iter().all(|line| !line.contains("CNI-")), "{:?}", host.ruleset().iptables);
    host.del(&conf, &one).succeeds_silently();
    assert_no_firewall_rules(&host);
    host.assert_unchanged(&before);
}
