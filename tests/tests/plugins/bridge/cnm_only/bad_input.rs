//! Invalid input is refused with an error that names the key and the value. Nothing is created.

use cnm_tests::{Conf, Host};
use serde_json::{Value, json};

use crate::bridge::{V4, ipv4_network, nat_network};

#[test]
fn invalid_values_are_refused() {
    let host = Host::new();
    for (key, value, words) in [
        ("mtu", json!(-1), &["mtu", "-1"][..]),
        ("mtu", json!(67), &["mtu", "67"]),
        ("mtu", json!(65536), &["mtu", "65536"]),
        ("vlan", json!(-1), &["invalid VLAN ID -1 (must be between 0 and 4094)"]),
        ("vlan", json!(4095), &["invalid VLAN ID 4095 (must be between 0 and 4094)"]),
        ("bridge", json!("../etc"), &["bridge", "../etc"]),
        ("bridge", json!("a-very-long-name-of-a-bridge"), &["bridge", "a-very-long-name-of-a-bridge"]),
        ("bridge", json!("a b"), &["bridge", "a b"]),
        ("bridge", json!("."), &["bridge"]),
        ("ipMasqBackend", json!("ebtables"), &["ipMasqBackend", "unknown ipmasq backend", "ebtables"]),
        ("runtimeConfig", json!({ "mac": "xx" }), &["runtimeConfig.mac", "xx"]),
        ("runtimeConfig", json!({ "mac": "01:00:5e:00:00:01" }), &["runtimeConfig.mac", "01:00:5e:00:00:01"]),
        ("args", json!({ "cni": { "mac": "00:00:00:00:00:00" } }), &["args.cni.mac", "00:00:00:00:00:00"]),
        ("vlanTrunk", json!([{ "id": 0 }]), &["vlanTrunk[0]", "incorrect trunk id parameter"]),
        (
            "vlanTrunk",
            json!([{ "id": 5 }, { "minID": 4095, "maxID": 1 }]),
            &["vlanTrunk[1]", "incorrect trunk minID parameter"],
        ),
        ("vlanTrunk", json!([{ "minID": 9, "maxID": 8 }]), &["minID is greater than maxID in trunk parameter"]),
        (
            "vlanTrunk",
            json!([{ "minID": 9 }]),
            &["minID and maxID should be configured simultaneously, maxID is missing"],
        ),
        (
            "vlanTrunk",
            json!([{ "maxID": 9 }]),
            &["minID and maxID should be configured simultaneously, minID is missing"],
        ),
    ] {
        host.assert_add_fails(&ipv4_network().with(key, value), 7, words);
    }
    let both = ipv4_network().with("hairpinMode", true).with("promiscMode", true);
    host.assert_add_fails(&both, 7, &["cannot set hairpin mode and promiscuous mode at the same time"]);
    let down = ipv4_network().with("disableContainerInterface", true);
    host.assert_add_fails(&down, 7, &["cannot use IPAM when DisableContainerInterface flag is set"]);
}

#[test]
fn values_of_the_wrong_type_are_refused() {
    let host = Host::new();
    for (key, value) in [
        ("mtu", json!("1500")),
        ("mtu", json!(1500.5)),
        ("vlan", json!("7")),
        ("isGateway", json!("true")),
        ("ipMasq", json!(1)),
        ("hairpinMode", json!([])),
        ("bridge", json!(7)),
        ("ipam", json!("host-local")),
        ("vlanTrunk", json!({ "id": 1 })),
        ("internal", json!("no")),
        ("icc", json!(0)),
        ("dns", json!([])),
        ("runtimeConfig", json!([])),
    ] {
        host.assert_add_fails(&ipv4_network().with(key, value), 6, &[key]);
    }
}

#[test]
fn invalid_routes_are_refused() {
    let host = Host::new();
    for (routes, words) in [
        (json!([{ "dst": "10.0.0.0/33" }]), &["ipam.routes[0].dst", "10.0.0.0/33"][..]),
        (json!([{ "dst": "0.0.0.0/0" }, { "dst": "nowhere" }]), &["ipam.routes[1].dst", "nowhere"]),
        (json!([{ "dst": "0.0.0.0/0", "gw": "10.1.2" }]), &["ipam.routes[0].gw", "10.1.2"]),
    ] {
        let conf = ipv4_network().ipam("routes", routes);
        let one = host.sandbox("one");
        let before = host.snapshot();
        host.add(&conf, &one).fails().assert_contains(words);
        // A failed ADD keeps the bridge, because other endpoints may use it.
        let shared = &[
            "host link br-web",
            "host sysctl net/ipv4/conf/br-web",
            "host sysctl net/ipv6/conf/br-web",
            "host address br-web",
            "host route",
            "file /var/lib/cni",
        ];
        let after = host.snapshot().without(shared);
        assert_eq!(before.without(shared).compare(&after), Ok(()));
        one.delete();
    }
}

#[test]
fn a_path_that_is_not_a_network_namespace_is_refused() {
    let host = Host::new();
    host.prepare_network(&nat_network());
    host.write_file("/run/plain", "not a namespace");
    let before = host.snapshot();
    for (path, words) in [
        ("/run/plain", &["/run/plain"][..]),
        ("/run", &["/run"]),
        ("/run/netns/none", &["/run/netns/none", "no such file or directory"]),
        ("/proc/self/ns/mnt", &["/proc/self/ns/mnt"]),
        ("relative/path", &["relative/path"]),
    ] {
        let call = host.call_plugin("bridge", "ADD").conf(&nat_network()).container("one").ifname("eth0");
        call.netns(path).run().fails().assert_contains(words);
        host.assert_unchanged(&before);
    }
}

#[test]
fn the_hosts_own_namespace_is_refused() {
    let host = Host::new();
    let before = host.snapshot();
    for path in ["/proc/self/ns/net", "/proc/thread-self/ns/net"] {
        for verb in ["ADD", "CHECK"] {
            let call =
                host.call_plugin("bridge", verb).conf(&nat_network().prev_result(&json!({ "cniVersion": "1.0.0" })));
            let outcome = call.container("one").ifname("eth0").netns(path).run();
            outcome.fails_with(8, &["plugin's netns and netns from CNI_NETNS should not be the same"]);
            host.assert_unchanged(&before);
        }
    }
}

#[test]
fn container_ids_and_network_names_are_checked() {
    let host = Host::new();
    let long = "x".repeat(255);
    let one = host.sandbox("one");
    for name in ["../web", "a/b", "", ".hidden"] {
        let conf = nat_network().with("name", name);
        host.add(&conf, &one).fails_with(7, &["network name"]);
    }
    assert_eq!(host.list_directory("/var/lib/cni"), Vec::<String>::new());
    host.prepare_network(&nat_network());
    let before = host.snapshot();
    host.call("ADD", &nat_network(), &one)
        .container("../../one")
        .run()
        .fails_with(4, &["invalid characters in containerID"]);
    host.assert_unchanged(&before);
    // A container id may have any length.
    host.call("ADD", &nat_network(), &one).container(&long).run().succeeds();
    host.call("DEL", &nat_network(), &one).container(&long).run().succeeds_silently();
    host.assert_unchanged(&before);
    // A network's name is also the name of a directory, which has at most 255 bytes.
    let named = Conf::bridge("web").with("name", long.as_str()).subnet(V4);
    let result = host.add(&named, &one).result();
    assert_eq!(host.reserved_addresses(&long), ["10.1.2.2"]);
    host.del(&named.prev_result(&result), &one).succeeds_silently();
    assert!(!one.has_link("eth0"));
}

#[test]
fn an_invalid_prev_result_is_refused() {
    let host = Host::new();
    let (one, _) = host.attach(&ipv4_network(), "one");
    for previous in [
        json!("text"),
        json!([]),
        json!({ "cniVersion": "1.0.0", "ips": [{ "address": "x" }] }),
        json!({ "cniVersion": "9.9.9" }),
    ] {
        let outcome = host.check(&ipv4_network().with("prevResult", previous.clone()), &one);
        let failure = outcome.fails();
        assert_ne!(failure.code, Some(999), "{previous}: {failure:?}");
    }
    host.check(&ipv4_network().with("prevResult", Value::Null), &one)
        .fails()
        .assert_contains(&["Required prevResult missing"]);
}
