//! Sysctls of the sandbox.

use cnm_tests::Host;
use serde_json::json;

use crate::tuning::{network, tuning};

const SOMAXCONN: &str = "net/core/somaxconn";

#[test]
fn sysctls_are_written_only_in_the_sandbox() {
    let (host, one, attached) = Host::with_container(&network());
    let on_host = host.sysctl(SOMAXCONN);
    let sysctls = json!({
        "net.core.somaxconn": "517",
        "net.ipv4.conf.IFNAME.arp_filter": "1",
        "net/ipv4/conf/eth0/log_martians": "1",
        "net.ipv4.ip_local_port_range": "20000 30000",
    });
    host.add_chained(&tuning().with("sysctl", sysctls), &one, &attached).succeeds();
    for (key, value) in [
        (SOMAXCONN, "517"),
        ("net/ipv4/conf/eth0/arp_filter", "1"),
        ("net/ipv4/conf/eth0/log_martians", "1"),
        ("net/ipv4/ip_local_port_range", "20000\t30000"),
    ] {
        assert_eq!(one.sysctl(key), value, "{key}");
    }
    assert_eq!(host.sysctl(SOMAXCONN), on_host);
}

#[test]
fn sysctls_of_args_cni_override_the_configuration() {
    let (host, one, attached) = Host::with_container(&network());
    let args = json!({ "cni": { "sysctl": { "net.core.somaxconn": "600", "net.ipv4.conf.all.log_martians": "1" } } });
    let conf = tuning().with("sysctl", json!({ "net.core.somaxconn": "500" })).with("args", args);
    host.add_chained(&conf, &one, &attached).succeeds();
    assert_eq!(one.sysctl(SOMAXCONN), "600");
    assert_eq!(one.sysctl("net/ipv4/conf/all/log_martians"), "1");
}

#[test]
fn sysctls_outside_net_are_refused() {
    let (host, one, attached) = Host::with_container(&network());
    let before = host.snapshot();
    for key in ["kernel.hostname", "vm/overcommit_memory"] {
        let failure = host.add_chained(&tuning().with("sysctl", json!({ key: "1" })), &one, &attached).fails();
        failure.assert_contains(&["invalid net sysctl key"]);
        host.assert_unchanged(&before);
    }
}
