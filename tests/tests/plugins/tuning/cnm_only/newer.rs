//! Keys of newer reference plugins, and input with which the reference plugin fails.

use cnm_tests::Host;
use serde_json::json;

use super::NEWEST;
use crate::tuning::{network, tuning};

#[test]
fn tx_q_len_is_set_checked_and_restored() {
    let (host, one, attached) = Host::with_container(&network());
    let length = || one.link("eth0").json["txqlen"].clone();
    let original = length();
    let conf = tuning().with("txQLen", 200).with("args", json!({ "cni": { "txQLen": 300 } }));
    let result = host.add_chained(&conf, &one, &attached).result();
    assert_eq!(length(), 300);
    let conf = conf.prev_result(&result);
    host.check(&conf, &one).succeeds_silently();
    one.run("ip link set eth0 txqueuelen 7");
    host.check(&conf, &one).fails().assert_contains(&["TxQLen", "300", "7"]);
    host.del(&conf, &one).succeeds_silently();
    assert_eq!(length(), original);
}

/// The reference plugin crashes if sysctls are only in `args.cni`.
#[test]
fn sysctls_can_be_only_in_args_cni() {
    let (host, one, attached) = Host::with_container(&network());
    let args = json!({ "cni": { "sysctl": { "net.core.somaxconn": "600" } } });
    host.add_chained(&tuning().with("args", args), &one, &attached).succeeds();
    assert_eq!(one.sysctl("net/core/somaxconn"), "600");
}

#[test]
fn interface_names_can_have_dots() {
    let host = Host::new();
    let one = host.sandbox("one");
    let attached = host.call("ADD", &network(), &one).ifname("net1.7").run().result();
    let sysctls = json!({ "net.ipv4.conf.IFNAME.arp_filter": "1", "net.ipv4.conf.net1.7.log_martians": "1",
        "net/ipv6/conf/net1.7/hop_limit": "33" });
    let conf = tuning().with("sysctl", sysctls);
    let call = |verb: &str| host.call(verb, &conf.clone().prev_result(&attached), &one).ifname("net1.7").run();
    call("ADD").succeeds();
    for (key, value) in [
        ("ipv4/conf/net1.7/arp_filter", "1"),
        ("ipv4/conf/net1.7/log_martians", "1"),
        ("ipv6/conf/net1.7/hop_limit", "33"),
    ] {
        assert_eq!(one.sysctl(&format!("net/{key}")), value);
    }
    call("CHECK").succeeds_silently();
}

#[test]
fn the_result_of_version_1_1_0_has_the_new_mtu() {
    let host = Host::new();
    let (one, attached) = host.attach(&network().version(NEWEST), "one");
    assert_eq!(attached["interfaces"][2]["mtu"], 1500);
    let conf = tuning().version(NEWEST).with("mtu", 1400);
    let result = host.add_chained(&conf, &one, &attached).result();
    assert_eq!(result["interfaces"][2]["mtu"], 1400);
    assert_eq!(result["interfaces"][1], attached["interfaces"][1]);
}

/// The kernel prints lists with tabs. CHECK of the reference plugin fails.
#[test]
fn check_ignores_white_space_in_lists() {
    let (host, one, attached) = Host::with_container(&network());
    let conf = tuning().with("sysctl", json!({ "net.ipv4.ip_local_port_range": "20000 30000" }));
    let result = host.add_chained(&conf, &one, &attached).result();
    host.check(&conf.prev_result(&result), &one).succeeds_silently();
}

#[test]
fn no_child_process_is_started() {
    let (host, one, attached) = Host::with_container(&network());
    let conf = tuning().with("mtu", 1400).with("mac", "02:00:00:00:00:77").prev_result(&attached);
    for verb in ["ADD", "CHECK", "DEL"] {
        let (calls, outcome) = cnm_tests::SystemCalls::count(host.call(verb, &conf, &one));
        outcome.succeeds();
        calls.assert_starts_no_program();
    }
}

#[test]
fn only_sysctls_of_the_allowlist_are_accepted() {
    let (host, one, attached) = Host::with_container(&network());
    host.write_file("/etc/cni/tuning/allowlist.conf", "^net\\.core\\.\n\n  rp_filter  \n");
    let conf = |key: &str| tuning().with("sysctl", json!({ key: "1" }));
    host.add_chained(&conf("net.core.somaxconn"), &one, &attached).succeeds();
    // The pattern matches anywhere in the key as it is written, before IFNAME is replaced.
    host.add_chained(&conf("net.ipv4.conf.IFNAME.rp_filter"), &one, &attached).succeeds();
    for key in ["net/core/somaxconn", "net.ipv4.conf.all.log_martians"] {
        let failure = host.add_chained(&conf(key), &one, &attached).fails();
        failure.assert_contains(&[&format!(
            "Sysctl {key} is not allowed. Only the following sysctls are allowed: [^net\\.core\\. rp_filter]"
        )]);
    }
    // DEL ignores the list.
    host.del(&conf("net.ipv4.conf.all.log_martians"), &one).succeeds_silently();
}

#[test]
fn repair_restores_everything_except_the_sysctls_that_the_allowlist_forbids() {
    let (host, one, attached) = Host::with_container(&network());
    let sysctls = json!({ "net.core.somaxconn": "600", "net.ipv4.ip_nonlocal_bind": "1" });
    let conf = tuning().with("sysctl", sysctls).with("mtu", 1400);
    let result = host.add_chained(&conf, &one, &attached).result();
    host.write_file("/etc/cni/tuning/allowlist.conf", "somaxconn\n");
    one.set_sysctl("net/core/somaxconn", "7");
    one.set_sysctl("net/ipv4/ip_nonlocal_bind", "0");
    one.run("ip link set eth0 mtu 1300");

    host.call("REPAIR", &conf.prev_result(&result), &one).run().succeeds();
    assert_eq!(one.sysctl("net/ipv4/ip_nonlocal_bind"), "0");
    assert_eq!(one.sysctl("net/core/somaxconn"), "600");
    assert_eq!(one.link("eth0").mtu, 1400);
}

#[test]
fn duplicate_sysctls_are_refused() {
    let (host, one, attached) = Host::with_container(&network());
    let conf = tuning().with("sysctl", json!({ "net.core.somaxconn": "1" })).prev_result(&attached).to_string();
    let twice = conf.replace(r#""net.core.somaxconn":"1""#, r#""net.core.somaxconn":"1","net.core.somaxconn":"2""#);
    assert_ne!(conf, twice);
    let call = host.call("ADD", &tuning(), &one).stdin(twice);
    call.run().fails().assert_contains(&["duplicated sysctl keys are not allowed"]);
}
