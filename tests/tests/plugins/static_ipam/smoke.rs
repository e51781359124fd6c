//! The addresses that `static` assigns.

use cnm_tests::Host;
use serde_json::json;

use super::network;

#[test]
fn a_container_gets_the_addresses_of_the_configuration() {
    let host = Host::new();
    let (one, result) = host.attach(&network(), "one");
    assert_eq!(one.address_texts("eth0"), ["10.1.2.7/24", "fd00:1:2::7/64"]);
    assert!(one.has_route("default", "10.1.2.1"));
    one.assert_reaches("10.1.2.1");
    host.check(&network().prev_result(&result), &one).succeeds_silently();
    host.del(&network(), &one).succeeds_silently();
}

#[test]
fn the_runtime_can_replace_the_addresses() {
    let host = Host::new();
    let (one, _) = host.attach(&network().with("runtimeConfig", json!({ "ips": ["10.1.2.9/24"] })), "one");
    assert_eq!(one.address_texts("eth0"), ["10.1.2.9/24"]);
    let two = host.sandbox("two");
    let args = "IgnoreUnknown=1;IP=10.1.2.10/24;GATEWAY=10.1.2.1";
    let conf = network().with("ipam", json!({ "type": "static" }));
    let result = host.call("ADD", &conf, &two).args(args).run().result();
    assert_eq!((result.ip().to_string().as_str(), &result["ips"][0]["gateway"]), ("10.1.2.10", &json!("10.1.2.1")));
    two.assert_reaches("10.1.2.9");
}
