//! Comparison with the reference plugin: results, saved values and interfaces must be the same.

use cnm_tests::{Conf, Host, Plugins};
use serde_json::{Value, json};

use crate::tuning::{DIRECTORY, network, tuning};

/// Runs ADD and DEL on a new host. Returns result, saved values and interface, with the random MAC address replaced.
fn run(plugins: &Plugins, conf: &Conf) -> Vec<String> {
    let host = Host::new();
    let (one, attached) = host.attach(&network(), "one");
    one.wait_until_up("eth0");
    let random = one.link("eth0").mac;
    let outcome = host.call("ADD", &conf.clone().prev_result(&attached), &one).with_plugins(plugins).run();
    if !outcome.status.success() {
        return vec![outcome.fails().msg];
    }
    let result: Value = serde_json::from_str(&outcome.stdout).expect("a result");
    let link = one.link("eth0");
    let saved: Option<Value> = host.read_file(&format!("{DIRECTORY}/one_eth0.json")).map(|text| {
        let mut saved: Value = serde_json::from_str(&text).expect("JSON");
        // Only cnm's plugin writes this key.
        saved.as_object_mut().expect("an object").remove("cnm");
        saved
    });
    let inner = &result["interfaces"][2];
    let mut all = vec![
        format!("{inner} {}", result["ips"]),
        format!("{saved:?}"),
        format!("{} {} {}", link.mac, link.mtu, link.json["flags"]),
    ];
    all.push(one.sysctl("net/core/somaxconn"));
    all.push(one.sysctl("net/ipv4/conf/eth0/arp_filter"));
    host.call("DEL", conf, &one).with_plugins(plugins).run().succeeds_silently();
    let link = one.link("eth0");
    all.push(format!("{} {} {}", link.mac, link.mtu, link.json["flags"]));
    all.push(format!("{:?}", host.list_directory(DIRECTORY)));
    all.into_iter().map(|text| text.replace(&random, "<random>")).collect()
}

#[test]
fn results_and_interfaces_match_the_reference_plugin() {
    let (ours, reference) = (Plugins::under_test(), Plugins::reference());
    let sysctls = json!({ "net.core.somaxconn": "517", "net.ipv4.conf.IFNAME.arp_filter": "1" });
    for conf in [
        tuning(),
        tuning().with("sysctl", sysctls.clone()),
        tuning().with("mac", "02:00:00:00:00:77"),
        tuning().with("mtu", 1400),
        tuning().with("promisc", true),
        tuning().with("allmulti", true),
        tuning().with("allmulti", false),
        tuning().with("mtu", 0).with("mac", ""),
        tuning().with("mac", "02:00:00:00:00:77").with("mtu", 1400).with("promisc", true).with("allmulti", true),
        tuning()
            .with("sysctl", sysctls)
            .with("args", json!({ "cni": { "mtu": 1300, "sysctl": { "net.core.somaxconn": "7" } } })),
    ] {
        assert_eq!(run(&ours, &conf), run(&reference, &conf), "{conf}");
    }
}

#[test]
fn errors_contain_the_reference_plugins_messages() {
    let (ours, reference) = (Plugins::under_test(), Plugins::reference());
    for conf in [tuning().with("sysctl", json!({ "kernel.hostname": "x" })), tuning().with("runtimeConfig", 7)] {
        let (own, theirs) = (run(&ours, &conf), run(&reference, &conf));
        assert!(own.len() == 1 && theirs.len() == 1, "{own:?} {theirs:?}");
        let words = ["invalid net sysctl key"];
        let same = words.iter().filter(|word| theirs[0].contains(**word)).all(|word| own[0].contains(word));
        assert!(same, "{own:?}: {theirs:?}");
    }
}
