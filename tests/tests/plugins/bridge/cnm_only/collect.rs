//! GC deletes attachments that are not listed as valid.

use cnm_tests::{Conf, Host};
use serde_json::{Value, json};

use super::assert_no_firewall_rules;
use crate::bridge::nat_network;

fn current(backend: &str) -> Conf {
    nat_network().version("1.1.0").with("ipMasqBackend", backend).with("macspoofchk", true)
}

#[test]
fn gc_keeps_the_valid_attachments() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        let outside = host.outside();
        let conf = current(backend);
        let all: Vec<_> = (0..4).map(|n| host.attach(&conf, &format!("s{n}"))).collect();
        host.gc(&conf.clone().valid_attachments(&[("s1", "eth0"), ("s3", "eth0")])).succeeds_silently();
        for (n, (sandbox, result)) in all.iter().enumerate() {
            let kept = n % 2 == 1;
            assert_eq!(sandbox.has_link("eth0"), kept, "{backend} s{n}");
            let is_reserved = host.reserved_addresses("web").contains(&result.ip().to_string());
            assert_eq!(is_reserved, kept, "{backend} reservation of s{n}");
            let rules = host.ruleset();
            assert_eq!(!rules.mentions(&format!("if: eth0, id: s{n}")).is_empty(), kept, "{backend} rules of s{n}");
            let chain = rules.mentions(&format!("-s {}/32", result.ip()));
            assert_eq!(!chain.is_empty(), kept && backend == "iptables", "{backend} masquerading of s{n}");
            if kept {
                sandbox.assert_reaches("198.51.100.2");
                host.check(&conf.clone().prev_result(result), sandbox).succeeds_silently();
            }
        }
        drop(outside);
    }
}

/// Deleting links takes the kernel 20 ms for each message, however many links the message names.
#[test]
fn gc_deletes_all_links_by_one_message() {
    let deletions = [3, 30].map(|count| {
        let host = Host::new();
        let conf = current("nftables");
        for number in 0..count {
            let _ = host.attach(&conf, &format!("s{number}"));
        }
        let log = "/run/gc.strace";
        let call = host.call("GC", &conf, &host.sandbox("unused"));
        call.with_wrapper(&format!("strace -qq -e trace=sendto -o {log}")).run().succeeds_silently();
        assert!(!host.run("ip -o link").contains("master br-web"));
        host.read_file(log).expect("strace writes its log").matches("RTM_DELLINK").count()
    });
    assert_eq!(deletions[0], deletions[1]);
    assert!(deletions[0] > 0);
}

#[test]
fn without_a_list_gc_deletes_all_attachments() {
    for list in [json!([]), Value::Null, json!("absent")] {
        let host = Host::new();
        let conf = current("nftables");
        let attached: Vec<_> = (0..3).map(|n| host.attach(&conf, &format!("s{n}"))).collect();
        let call = if list == "absent" { conf.clone() } else { conf.clone().with("cni.dev/valid-attachments", list) };
        host.gc(&call).succeeds_silently();
        for (sandbox, _) in &attached {
            assert!(!sandbox.has_link("eth0"));
        }
        assert_no_firewall_rules(&host);
        assert_eq!(host.reserved_addresses("web"), Vec::<String>::new());
    }
}

#[test]
fn gc_accepts_the_old_key_cni_dev_attachments() {
    let host = Host::new();
    let conf = current("nftables");
    let (one, _) = host.attach(&conf, "one");
    let (two, _) = host.attach(&conf, "two");
    let list = json!([{ "containerID": "one", "ifname": "eth0" }]);
    host.gc(&conf.with("cni.dev/attachments", list)).succeeds_silently();
    assert!(one.has_link("eth0") && !two.has_link("eth0"));
}

#[test]
fn gc_distinguishes_interfaces_of_one_container() {
    let host = Host::new();
    let conf = current("nftables");
    let (one, _) = host.attach(&conf, "one");
    let plain = conf.clone().without("isDefaultGateway").with("isGateway", true);
    host.call("ADD", &plain, &one).ifname("net1").run().succeeds();
    host.gc(&conf.valid_attachments(&[("one", "net1")])).succeeds_silently();
    assert!(!one.has_link("eth0") && one.has_link("net1"));
}

#[test]
fn gc_keeps_other_networks_and_unknown_links() {
    let host = Host::new();
    let conf = current("nftables");
    let (_one, _) = host.attach(&conf, "one");
    let other = Conf::bridge("web").version("1.1.0").with("name", "other").subnet("10.9.9.0/24");
    let (two, _) = host.attach(&other, "two");
    host.run("ip link add mine type veth peer name yours");
    host.run("ip link set mine master br-web up");
    host.run("ip link add vethabcdefghijk type veth peer name peer0");
    host.gc(&conf).succeeds_silently();
    assert!(two.has_link("eth0"));
    assert!(host.has_link("mine") && host.has_link("vethabcdefghijk"));
    assert!(host.has_link("br-web"), "it still has ports");
}

#[test]
fn gc_deletes_an_unused_bridge_only_if_the_plugin_has_created_it() {
    let host = Host::new();
    let conf = current("nftables");
    host.prepare_network(&conf);
    assert!(host.has_link("br-web"));
    host.gc(&conf).succeeds_silently();
    assert!(!host.has_link("br-web"), "created by the plugin");
    host.run("ip link add br-web type bridge");
    host.prepare_network(&conf);
    host.gc(&conf).succeeds_silently();
    assert!(host.has_link("br-web"), "created by `ip`");
}

#[test]
fn gc_releases_addresses_and_rules_of_deleted_sandboxes() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        let conf = current(backend);
        for n in 0..3 {
            let (sandbox, _) = host.attach(&conf, &format!("s{n}"));
            sandbox.delete();
        }
        let (kept, _) = host.attach(&conf, "kept");
        host.gc(&conf.clone().valid_attachments(&[("kept", "eth0")])).succeeds_silently();
        let reserved = host.reserved_addresses("web");
        assert_eq!(reserved.iter().filter(|address| address.starts_with("10.")).count(), 1, "{reserved:?}");
        for n in 0..3 {
            assert_eq!(host.ruleset().mentions(&format!("id: s{n}")), Vec::<String>::new());
        }
        host.del(&conf, &kept).succeeds_silently();
        assert_no_firewall_rules(&host);
    }
}

#[test]
fn gc_of_an_empty_network_changes_nothing() {
    let host = Host::new();
    let conf = current("nftables");
    host.gc(&conf).succeeds_silently();
    let before = host.snapshot();
    host.gc(&conf).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn gc_fails_with_version_1_0_0() {
    let host = Host::new();
    host.gc(&nat_network()).fails_with(1, &["config version does not allow GC"]);
}
