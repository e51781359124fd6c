//! The plugins `none` and `host`, and GC and STATUS of `loopback`.

use cnm_tests::{Conf, Host};
use serde_json::json;

fn none() -> Conf {
    Conf::new("none", "none").version("1.1.0")
}

fn host_network() -> Conf {
    Conf::new("host", "host").version("1.1.0")
}

#[test]
fn none_provides_only_lo() {
    let host = Host::new();
    let (one, result) = host.attach(&none(), "one");
    assert!(one.link("lo").up);
    assert_eq!(one.links().len(), 1);
    assert_eq!(result.interfaces(), ["lo"]);
    assert_eq!(host.links().len(), 1);
    let conf = none().prev_result(&result);
    host.check(&conf, &one).succeeds_silently();
    host.del(&conf, &one).succeeds_silently();
    host.del(&conf, &one).succeeds_silently();
}

#[test]
fn check_of_none_finds_another_interface() {
    let host = Host::new();
    let (one, result) = host.attach(&none(), "one");
    let conf = none().prev_result(&result);
    one.run("ip link add other type veth peer name peer");
    one.run("ip link set other up");
    host.check(&conf, &one).fails().assert_contains(&["other"]);
    one.run("ip link del other");
    host.check(&conf, &one).succeeds_silently();
    one.run("ip link set lo down");
    host.check(&conf, &one).fails().assert_contains(&["lo"]);
}

#[test]
fn del_of_none_works_after_the_namespace_was_deleted() {
    let host = Host::new();
    let before = host.snapshot();
    let (one, _) = host.attach(&none(), "one");
    let call = host.call("DEL", &none(), &one);
    one.delete();
    call.run().succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn host_returns_the_hosts_interfaces_and_changes_nothing() {
    let host = Host::new();
    let _outside = host.outside();
    let before = host.snapshot();
    let call = |verb: &str, conf: &Conf| {
        host.call_plugin("host", verb).conf(conf).container("one").ifname("eth0").netns("/proc/self/ns/net").run()
    };
    let result = call("ADD", &host_network()).result();
    assert!(result.interfaces().contains(&"eth0".to_owned()), "{result:?}");
    assert_eq!(result.mac("eth0"), Some(host.link("eth0").mac));
    let addresses: Vec<String> = result.addresses().iter().map(ToString::to_string).collect();
    for address in ["198.51.100.1/24", "2001:db8:51::1/64"] {
        assert!(addresses.contains(&address.to_owned()), "{addresses:?}");
    }
    for ip in result["ips"].as_array().expect("addresses") {
        let index = ip["interface"].as_u64().expect("an index");
        assert!((index as usize) < result.interfaces().len());
    }
    call("CHECK", &host_network().prev_result(&result)).succeeds_silently();
    call("DEL", &host_network().prev_result(&result)).succeeds_silently();
    host.assert_unchanged(&before);

    // The addresses belong to the host, and may change.
    host.run("ip -6 address flush dev eth0 scope global");
    call("CHECK", &host_network().prev_result(&result)).succeeds_silently();
}

#[test]
fn host_refuses_another_namespace() {
    let host = Host::new();
    let one = host.sandbox("one");
    let before = host.snapshot();
    let failure = host.add(&host_network(), &one).fails();
    failure.assert_contains(&["/run/netns/one"]);
    host.assert_unchanged(&before);
    host.del(&host_network(), &one).succeeds_silently();
    host.assert_unchanged(&before);
}

#[test]
fn gc_and_status_succeed_and_change_nothing() {
    let host = Host::new();
    let (one, _) = host.attach(&Conf::new("loopback", "lo").version("1.1.0"), "one");
    let before = host.snapshot();
    for conf in [none(), host_network(), Conf::new("loopback", "lo").version("1.1.0")] {
        host.status(&conf).succeeds_silently();
        host.gc(&conf.clone().with("cni.dev/valid-attachments", json!(null))).succeeds_silently();
        host.assert_unchanged(&before);
    }
    assert!(one.link("lo").up);
}

#[test]
fn a_path_that_is_not_a_network_namespace_is_refused() {
    let host = Host::new();
    host.write_file("/run/plain", "not a namespace");
    for conf in [none(), host_network(), Conf::new("loopback", "lo")] {
        for path in ["/run/plain", "/run/netns/missing"] {
            let call = host.call_plugin(conf.kind(), "ADD").conf(&conf).container("one").ifname("eth0").netns(path);
            call.run().fails().assert_contains(&[path]);
        }
    }
}
