//! Addresses of the subnet that machines on the host's side of the LAN have.

use cnm_tests::{Conf, Host, Lan};
use serde_json::json;

/// Returns a network whose containers get addresses from `.start` on. The gateway is not the LAN's router.
fn network_from(name: &str, start: u8) -> Conf {
    let v4 =
        json!([{ "subnet": crate::macvlan::V4, "rangeStart": format!("10.1.2.{start}"), "gateway": "10.1.2.254" }]);
    let v6 = json!([{ "subnet": crate::macvlan::V6, "rangeStart": format!("fd00:1:2::{start}"), "gateway": "fd00:1:2::fe" }]);
    Conf::macvlan(name).range_set(v4).range_set(v6)
}

#[test]
fn containers_do_not_get_the_addresses_of_the_host_and_its_router() {
    let host = Host::new();
    let _lan = Lan::new(&host);
    for (name, taken, next) in
        [("router", 1, ["10.1.2.2/24", "fd00:1:2::2/64"]), ("host", 10, ["10.1.2.11/24", "fd00:1:2::11/64"])]
    {
        let conf = network_from(name, taken);
        let (_one, result) = host.attach(&conf, &format!("beside-{name}"));
        assert_eq!(result.addresses().iter().map(ToString::to_string).collect::<Vec<_>>(), next);
        let requested = conf.with("runtimeConfig", json!({ "ips": [format!("10.1.2.{taken}")] }));
        let words = if name == "host" { "the host has it" } else { "the host's router has it" };
        host.add(&requested, &host.sandbox(&format!("other-{name}"))).fails().assert_contains(&[words]);
    }
}
