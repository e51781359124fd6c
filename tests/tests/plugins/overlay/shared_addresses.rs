//! With `peers` or `group`, nothing but the configuration keeps two hosts from assigning the same address.

use serde_json::json;

use super::{HERE, Site, THERE, V4, V6, minimal_overlay};

#[test]
fn a_subnet_that_is_not_divided_between_the_hosts_is_refused() {
    let site = Site::new();
    for (key, hosts) in [("peers", json!([HERE, THERE])), ("peers", json!([THERE])), ("group", json!("239.1.1.1"))] {
        let overlay = minimal_overlay("blue", 42).with(key, hosts);
        site.assert_add_fails(&overlay.clone().subnet(V4), 7, &[V4, "\"hostPrefix\": 28"]);
        site.assert_add_fails(&overlay.clone().host_range(V4).subnet(V6), 7, &[V6, "\"hostPrefix\": 72"]);
        site.assert_add_fails(&overlay.subnet("10.1.2.0/28"), 7, &["rangeStart"]);
    }
}

#[test]
fn a_container_starts_if_it_requests_an_address_in_each_such_subnet() {
    let site = Site::new();
    let overlay = minimal_overlay("blue", 42).with("peers", json!([HERE, THERE])).subnet(V4).subnet(V6);
    let requesting = |ips: &[&str]| overlay.clone().with("runtimeConfig", json!({ "ips": ips }));

    site.assert_add_fails(&requesting(&["10.1.2.7"]), 7, &[V6]);
    let (_one, result) = site.attach(&requesting(&["10.1.2.7", "fd00:1:2::7"]), "one");
    assert_eq!(result.ip().to_string(), "10.1.2.7");
}

#[test]
fn a_container_that_runs_in_such_a_subnet_is_checked_repaired_and_deleted() {
    let site = Site::new();
    let overlay = minimal_overlay("blue", 42).with("peers", json!([HERE, THERE])).subnet(V4);
    let (one, result) = site.attach(&overlay.clone().with("runtimeConfig", json!({"ips": ["10.1.2.7"]})), "one");
    let overlay = overlay.prev_result(&result);

    site.run("ip link delete vx42");
    site.call("REPAIR", &overlay, &one).run().succeeds_silently();
    site.check(&overlay, &one).succeeds_silently();
    site.del(&overlay, &one).succeeds_silently();
    assert_eq!(site.reserved_addresses("blue"), Vec::<String>::new());
}
