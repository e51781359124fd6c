//! The links, routes and traffic of a `ptp` network.

use cnm_tests::{Conf, Host, OUTSIDE, del_tests};
use serde_json::json;

use super::network;

#[test]
fn the_result_has_both_ends_of_the_veth() {
    let host = Host::new();
    let (one, result) = host.attach(&network(), "one");
    assert_eq!(result.interfaces().len(), 2);
    assert_eq!(
        (result["interfaces"][1]["name"].as_str(), result["interfaces"][1]["sandbox"].as_str()),
        (Some("eth0"), Some(one.path()))
    );
    assert_eq!((result["ips"][0]["interface"].as_u64(), result["ips"][1]["interface"].as_u64()), (Some(1), Some(1)));
    assert_eq!(one.address_texts("eth0"), ["10.1.2.2/24", "fd00:1:2::2/64"]);
    assert!(host.has_link(&result.interfaces()[0]));
}

#[test]
fn containers_reach_each_other_the_host_and_the_outside() {
    let host = Host::new();
    let outside = host.outside();
    let (one, first) = host.attach(&network(), "one");
    let (two, second) = host.attach(&network(), "two");
    let other = Conf::new("ptp", "db").subnet("10.1.3.0/24").routes(&["0.0.0.0/0"]);
    let (three, third) = host.attach(&other, "three");
    for address in second.addresses() {
        one.assert_reaches(address.addr());
        host.assert_reaches(address.addr());
    }
    one.assert_reaches(third.ip());
    three.assert_reaches(first.ip());
    two.assert_reaches("10.1.2.1");
    for address in OUTSIDE {
        one.assert_reaches(address);
    }
    drop(outside);
}

#[test]
fn check_succeeds_after_add_and_fails_without_the_link() {
    let host = Host::new();
    let (one, result) = host.attach(&network(), "one");
    let conf = network().prev_result(&result);
    host.check(&conf, &one).succeeds_silently();
    one.run("ip link del eth0");
    let _ = host.check(&conf, &one).fails();
}

#[test]
fn del_removes_everything() {
    del_tests::undoes_add(&Host::new(), &network());
}

#[test]
fn del_is_idempotent() {
    del_tests::is_idempotent(&Host::new(), &network());
}

#[test]
fn the_routes_to_the_gateway_and_the_subnet_have_a_preferred_source() {
    let host = Host::new();
    let (one, _) = host.attach(&network(), "one");
    let routes = one.routes();
    for (destination, source) in [
        ("10.1.2.1", "10.1.2.2"),
        ("10.1.2.0/24", "10.1.2.2"),
        ("fd00:1:2::1", "fd00:1:2::2"),
        ("fd00:1:2::/64", "fd00:1:2::2"),
    ] {
        assert!(routes.iter().any(|route| route.to == destination && route.json["prefsrc"] == source), "{routes:?}");
    }
}

#[test]
fn a_route_may_have_another_gateway_of_the_subnet() {
    let host = Host::new();
    let routes = json!([{ "dst": "192.0.2.0/24", "gw": "10.1.2.9" }, { "dst": "fd00:9::/64", "gw": "fd00:1:2::9" }]);
    let (one, _) = host.attach(&network().ipam("routes", routes), "one");
    assert!(one.has_route("192.0.2.0/24", "10.1.2.9") && one.has_route("fd00:9::/64", "fd00:1:2::9"));
}
