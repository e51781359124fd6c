//! Invalid input is refused with an error that names the key. Nothing is changed.

use cnm_tests::Host;
use serde_json::json;

use crate::tuning::{network, tuning};

#[test]
fn invalid_values_are_refused() {
    let (host, one, attached) = Host::with_container(&network());
    let before = host.snapshot();
    let sysctl = |key: &str| tuning().with("sysctl", json!({ key: "1" }));
    for (code, conf, words) in [
        (7, sysctl("kernel.hostname"), &["sysctl.kernel.hostname: invalid net sysctl key"][..]),
        (7, sysctl("net/../kernel/hostname"), &["invalid net sysctl key: \"net/../kernel/hostname\""]),
        (7, sysctl("/net/core/somaxconn"), &["invalid net sysctl key"]),
        (7, sysctl("net..core.somaxconn"), &["invalid net sysctl key"]),
        (7, sysctl("net"), &["invalid net sysctl key"]),
        (7, sysctl("net.core.no_such_variable"), &["net/core/no_such_variable", "No such file"]),
        (
            6,
            tuning().with("sysctl", json!({ "net.core.somaxconn": 1 })),
            &["sysctl.net.core.somaxconn: expected a string"],
        ),
        (6, tuning().with("sysctl", json!(["net.core.somaxconn"])), &["sysctl: expected an object"]),
        (
            7,
            tuning().with("sysctl", json!({ "net.core.somaxconn": "1", "net/core/somaxconn": "2" })),
            &["duplicated sysctl keys are not allowed"],
        ),
        (7, tuning().with("mac", "02:00"), &["mac: not a MAC address"]),
        (7, tuning().with("mac", "01:00:5e:00:00:01"), &["mac: an interface cannot have"]),
        (7, tuning().with("args", json!({ "cni": { "mac": "xx" } })), &["args.cni.mac", "xx"]),
        (7, tuning().with("mtu", 7), &["mtu", "7"]),
        (7, tuning().with("mtu", -1400), &["mtu", "-1400"]),
        (6, tuning().with("mtu", "1400"), &["mtu", "1400"]),
        (6, tuning().with("promisc", "yes"), &["promisc"]),
        (6, tuning().with("allmulti", 1), &["allmulti"]),
        (7, tuning().with("txQLen", -1), &["txQLen", "-1"]),
        (7, tuning().with("txQLen", 1u64 << 40), &["txQLen"]),
        (6, tuning().with("dataDir", 7), &["dataDir"]),
    ] {
        host.add_chained(&conf, &one, &attached).fails_with(code, words);
        host.assert_unchanged(&before);
    }
    let call = host.call("ADD", &tuning().prev_result(&attached), &one).args("SOMETHING=1");
    call.run().fails_with(4, &["unknown args"]);
    let call = host.call("ADD", &tuning().with("mtu", 1400).prev_result(&attached), &one).ifname("eth9");
    call.run().fails_with(7, &["Cannot find container link eth9"]);
    host.add(&tuning(), &one).fails_with(7, &["Required prevResult missing", "plugins"]);
    host.assert_unchanged(&before);
}

#[test]
fn with_an_invalid_or_empty_allowlist_no_sysctl_is_accepted() {
    let (host, one, attached) = Host::with_container(&network());
    host.write_file("/etc/cni/tuning/allowlist.conf", "net\\.core\\.\n(");
    let conf = tuning().with("sysctl", json!({ "net.core.somaxconn": "7" }));
    host.add_chained(&conf, &one, &attached).fails_with(7, &["allowlist.conf", "(", "not a regular expression"]);
    host.write_file("/etc/cni/tuning/allowlist.conf", "");
    host.add_chained(&conf, &one, &attached).fails_with(7, &["is not allowed"]);
    assert_ne!(one.sysctl("net/core/somaxconn"), "7");
    // Without sysctls the list is not read.
    host.add_chained(&tuning().with("mtu", 1400), &one, &attached).succeeds();
}
