//! What agents of the released version 0.1.0-beta send, and what they can read.

use serde::Deserialize;

use crate::cluster::announcements::{EndpointAnnouncement, HostAnnouncement, NetworkAnnouncement};
use crate::transport::released::values;

/// Returns an announcement that 0.1.0-beta has sent.
fn find<T: for<'de> Deserialize<'de>>(instance: u32) -> T {
    let values = values();
    let found = values.iter().filter(|(of, _)| *of == instance);
    found.clone().find_map(|(_, value)| serde_json::from_str(value).ok()).unwrap_or_else(|| panic!("{values:#?}"))
}

#[test]
fn announcements_of_0_1_0_beta_are_understood() {
    let host: HostAnnouncement = find(0);
    assert_eq!((host.name.as_str(), host.epoch, host.id, host.version), ("h1", 1, None, None));
    let network: NetworkAnnouncement = find(0);
    assert_eq!((network.definition.name.as_str(), network.definition.mtu), ("shop", 1450));
    assert_eq!(
        (network.vtep.to_string(), network.gateways),
        ("192.0.2.1".into(), ["10.94.1.1".parse().unwrap()].into())
    );
    let endpoint: EndpointAnnouncement = find(94);
    assert_eq!(endpoint.sequence, 1);
    assert!(endpoint.endpoint.addresses.iter().all(|address| address.to_string().starts_with("10.94.1.")));
}

/// Agents of 0.1.0-beta ignore fields that they do not know, but need all of theirs.
#[test]
fn announcements_have_the_fields_that_0_1_0_beta_needs() {
    let host: HostAnnouncement = find(0);
    let network: NetworkAnnouncement = find(0);
    let endpoint: EndpointAnnouncement = find(94);
    let announcements = [serde_json::to_value(host), serde_json::to_value(network), serde_json::to_value(endpoint)];
    let fields = [
        &["name", "epoch"][..],
        &["name", "port", "mtu", "subnets", "vtep", "gateways", "generation"],
        &["claim", "addresses", "names"],
    ];
    for (announcement, fields) in announcements.into_iter().zip(fields) {
        let announcement = announcement.unwrap();
        assert!(fields.iter().all(|field| !announcement[field].is_null()), "{announcement}");
    }
}
