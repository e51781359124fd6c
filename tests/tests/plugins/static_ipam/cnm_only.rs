//! Behaviour that the reference plugin does not have.

use cnm_tests::Host;
use serde_json::json;

use crate::static_ipam::network;

#[test]
fn errors_name_the_key_and_leave_nothing() {
    let host = Host::new();
    let ipam = json!({ "type": "static", "addresses": [{ "address": "10.1.2.7" }] });
    host.prepare_network(&network());
    host.assert_add_fails(&network().with("ipam", ipam), 7, &["ipam.addresses[0].address", "prefix length"]);
    host.assert_add_fails(&network().with("ipam", json!({ "type": "static" })), 999, &["missing IP config"]);
}

#[test]
fn gc_and_status_succeed() {
    let host = Host::new();
    let network = network().version("1.1.0");
    host.status(&network).succeeds_silently();
    let _ = host.attach(&network, "one");
    host.gc(&network).succeeds_silently();
}

/// Debian 12's `bridge` replaces the IPAM plugin's DNS settings with the network's settings.
#[test]
fn the_dns_setting_of_the_ipam_plugin_stays() {
    let (_host, _one, result) = Host::with_container(&network());
    assert_eq!(result["dns"], json!({ "nameservers": ["192.0.2.53"] }));
}
