//! The plugin `loopback`.

use cnm_tests::{Conf, Host};
use serde_json::json;

/// Returns the configuration that containerd uses.
fn loopback() -> Conf {
    Conf::new("loopback", "cni-loopback").version("0.3.1")
}

#[test]
fn add_brings_lo_up_and_returns_its_addresses() {
    let host = Host::new();
    let one = host.sandbox("one");
    assert!(!one.link("lo").up);
    let result = host.call("ADD", &loopback(), &one).ifname("lo").run().result();
    assert!(one.link("lo").up);
    assert_eq!(result["interfaces"], json!([{ "name": "lo", "mac": "00:00:00:00:00:00", "sandbox": one.path() }]));
    for (n, address) in ["127.0.0.1/8", "::1/128"].iter().enumerate() {
        assert_eq!(result["ips"][n]["address"], *address);
        // Without the interface, containerd would take this address for the pod's address.
        assert_eq!(result["ips"][n]["interface"], 0);
    }
    one.assert_reaches("127.0.0.1");
}

#[test]
fn the_interface_name_is_ignored() {
    let host = Host::new();
    let one = host.sandbox("one");
    let result = host.add(&loopback(), &one).result();
    assert_eq!(result.interfaces(), ["lo"]);
    assert!(one.link("lo").up);
}

#[test]
fn check_fails_if_lo_is_down() {
    let host = Host::new();
    let conf = loopback().version("1.0.0");
    let (one, result) = host.attach(&conf, "one");
    let conf = conf.prev_result(&result);
    host.check(&conf, &one).succeeds_silently();
    one.run("ip link set lo down");
    let _ = host.check(&conf, &one).fails();
}

#[test]
fn del_sets_lo_down_and_is_idempotent() {
    let host = Host::new();
    let (one, _) = host.attach(&loopback(), "one");
    host.del(&loopback(), &one).succeeds_silently();
    assert!(!one.link("lo").up);
    host.del(&loopback(), &one).succeeds_silently();
    host.call("DEL", &loopback(), &one).netns("").run().succeeds_silently();
    let call = host.call("DEL", &loopback(), &one);
    one.delete();
    call.run().succeeds_silently();
}

#[test]
fn as_a_chained_plugin_loopback_returns_prev_result() {
    let host = Host::new();
    let one = host.sandbox("one");
    let before = json!({ "cniVersion": "0.3.1", "interfaces": [{ "name": "eth9", "mac": "02:00:00:00:00:01", "sandbox": one.path() }], "ips": [], "dns": { "nameservers": ["192.0.2.53"] } });
    let result = host.add(&loopback().prev_result(&before), &one).result();
    assert_eq!(result.interfaces(), ["eth9"]);
    assert_eq!(result["dns"], before["dns"]);
}

#[test]
fn another_address_on_lo_is_refused() {
    let host = Host::new();
    let one = host.sandbox("one");
    one.run("ip addr add 192.0.2.1/32 dev lo");
    host.add(&loopback(), &one)
        .fails()
        .assert_contains(&["loopback interface found with non-loopback address", "192.0.2.1"]);
}

#[test]
fn loopback_and_bridge_work_in_parallel() {
    let host = Host::new();
    let web = Conf::bridge("web").with_nat().subnet("10.1.2.0/24").subnet("fd00::/64");
    for n in 0..4 {
        let one = host.sandbox(&format!("s{n}"));
        let lo = host.call("ADD", &loopback(), &one).ifname("lo").start();
        let eth0 = host.call("ADD", &web, &one).start();
        lo.finish().succeeds();
        eth0.finish().succeeds();
        assert!(one.link("lo").up && one.link("eth0").up);
    }
}
