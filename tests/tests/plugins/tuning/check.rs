//! CHECK of changed values.

use cnm_tests::Host;
use serde_json::json;

use crate::tuning::{network, tuning};

#[test]
fn check_finds_each_changed_value() {
    for (damage, words) in [
        (
            "sysctl -q -w net.core.somaxconn=9",
            &["Tuning configured value of", "somaxconn is 517, current value is 9"][..],
        ),
        ("ip link set eth0 address 02:00:00:00:00:99", &["Tuning configured Ethernet of eth0", "02:00:00:00:00:99"]),
        ("ip link set eth0 mtu 1350", &["Tuning configured MTU of eth0 is 1400, current value is 1350"]),
        ("ip link set eth0 promisc off", &["Tuning link eth0 configured promisc is true, current value is 0"]),
        ("ip link set eth0 allmulticast off", &["Tuning configured all-multicast mode of eth0"]),
        ("ip link del eth0", &["Cannot find container link eth0"]),
    ] {
        let (host, one, attached) = Host::with_container(&network());
        let conf = tuning()
            .with("sysctl", json!({ "net.core.somaxconn": "517" }))
            .with("mac", "02:00:00:00:00:77")
            .with("mtu", 1400)
            .with("promisc", true)
            .with("allmulti", true);
        let result = host.add_chained(&conf, &one, &attached).result();
        let conf = conf.prev_result(&result);
        host.check(&conf, &one).succeeds_silently();
        // `sysctl` would need the sandbox's /proc.
        match damage.strip_prefix("sysctl -q -w net.core.somaxconn=") {
            Some(value) => one.set_sysctl("net/core/somaxconn", value),
            None => drop(one.run(damage)),
        }
        host.check(&conf, &one).fails().assert_contains(words);
    }
}

#[test]
fn add_and_check_fail_without_prev_result() {
    let (host, one, _) = Host::with_container(&network());
    host.check(&tuning(), &one).fails().assert_contains(&["Required prevResult missing"]);
    host.add(&tuning(), &one).fails().assert_contains(&["Required prevResult missing"]);
}
