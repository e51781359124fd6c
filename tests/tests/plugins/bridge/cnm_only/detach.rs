//! DEL after the sandbox, the interface or the configuration has changed. The reference plugin fails or leaves rules.

use cnm_tests::{Conf, Host, Sandbox};

use super::assert_no_firewall_rules;
use crate::bridge::{dual_stack_network, nat_network};

/// Returns a network whose endpoints have firewall rules.
fn filtered_network(backend: &str) -> Conf {
    nat_network().with("ipMasqBackend", backend).with("macspoofchk", true)
}

/// Runs ADD and then `detach`, which must restore the state before ADD.
#[track_caller]
fn assert_del_removes_everything(conf: &Conf, detach: impl FnOnce(&Host, Sandbox)) {
    let host = Host::new();
    host.prepare_network(conf);
    let before = host.snapshot();
    let (one, _) = host.attach(conf, "one");
    detach(&host, one);
    assert_no_firewall_rules(&host);
    host.assert_unchanged(&before);
}

#[test]
fn del_without_netns_removes_everything() {
    for backend in ["nftables", "iptables"] {
        let conf = filtered_network(backend);
        assert_del_removes_everything(&conf, |host, one| {
            host.call("DEL", &conf, &one).netns("").run().succeeds_silently();
            assert!(!one.has_link("eth0"), "the veth pair is deleted at the host's end");
        });
    }
}

#[test]
fn del_removes_the_firewall_rules_after_the_namespace_was_deleted() {
    for backend in ["nftables", "iptables"] {
        let conf = filtered_network(backend);
        assert_del_removes_everything(&conf, |host, one| {
            let call = host.call("DEL", &conf, &one);
            one.delete();
            call.run().succeeds_silently();
        });
    }
}

#[test]
fn del_accepts_a_plain_file_at_the_namespaces_path() {
    let conf = filtered_network("nftables");
    assert_del_removes_everything(&conf, |host, one| {
        one.unmount();
        host.del(&conf, &one).succeeds_silently();
        host.run("rm /run/netns/one");
    });
}

#[test]
fn del_works_after_the_interface_was_deleted() {
    for backend in ["nftables", "iptables"] {
        let conf = filtered_network(backend);
        assert_del_removes_everything(&conf, |host, one| {
            one.run("ip link del eth0");
            host.del(&conf, &one).succeeds_silently();
        });
    }
}

#[test]
fn del_works_after_the_interface_was_renamed_and_the_bridge_deleted() {
    let conf = filtered_network("nftables");
    let host = Host::new();
    host.prepare_network(&conf);
    let (one, _) = host.attach(&conf, "one");
    one.run("ip link set eth0 down");
    one.run("ip link set eth0 name other");
    host.run("ip link del br-web");
    host.del(&conf, &one).succeeds_silently();
    assert_eq!(one.links().len(), 1, "only lo");
    assert_no_firewall_rules(&host);
}

#[test]
fn del_ignores_a_wrong_prev_result() {
    let conf = filtered_network("nftables");
    for previous in [
        serde_json::json!({}),
        serde_json::json!({ "cniVersion": "1.0.0", "interfaces": [], "ips": [] }),
        serde_json::json!({ "cniVersion": "1.0.0", "ips": [{ "address": "10.7.7.7/24" }] }),
        serde_json::json!({ "cniVersion": "0.2.0", "ip4": { "ip": "10.7.7.7/24" } }),
    ] {
        assert_del_removes_everything(&conf, |host, one| {
            host.del(&conf.clone().prev_result(&previous), &one).succeeds_silently();
        });
    }
}

#[test]
fn if_ipam_fails_del_still_removes_the_rest() {
    let host = Host::new();
    let conf = filtered_network("nftables");
    let (one, _) = host.attach(&conf, "one");
    host.call("DEL", &conf, &one).env("CNI_PATH", "/nonexistent").run().fails().assert_contains(&["host-local"]);
    assert!(!one.has_link("eth0"));
    assert_no_firewall_rules(&host);
    host.del(&conf, &one).succeeds_silently();
    assert_eq!(host.reserved_addresses("web"), Vec::<String>::new());
}

#[test]
fn del_works_after_the_configuration_has_changed() {
    let host = Host::new();
    let conf = filtered_network("iptables");
    host.prepare_network(&conf);
    let before = host.snapshot();
    let (one, _) = host.attach(&conf, "one");
    // The new configuration has another backend, no masquerading and no macspoofchk.
    host.del(&dual_stack_network(), &one).succeeds_silently();
    one.delete();
    assert_no_firewall_rules(&host);
    host.assert_unchanged(&before);
}

#[test]
fn del_with_the_hosts_namespace_does_not_delete_the_hosts_eth0() {
    let host = Host::new();
    host.prepare_network(&nat_network());
    let before = host.snapshot();
    let one = host.sandbox("one");
    host.run("ip link add eth0 type veth peer name far netns one");
    let eth0 = host.link("eth0");
    let call = host.call_plugin("bridge", "DEL").conf(&nat_network()).container("one").ifname("eth0");
    call.netns("/proc/self/ns/net")
        .run()
        .fails_with(8, &["plugin's netns and netns from CNI_NETNS should not be the same"]);
    assert_eq!(host.link("eth0").index, eth0.index);
    one.delete();
    host.assert_unchanged(&before);
}
