//! The examples that need kernel features which this machine may not have.

use cnm_tests::{Feature, require_features};

use super::{connect_and_disconnect, directory};

#[test]
fn the_dummy_example_can_be_connected_and_disconnected() {
    require_features(&[Feature::Dummy]);
    connect_and_disconnect(&directory().join("dummy.conflist"));
}

#[test]
fn the_ipvlan_example_can_be_connected_and_disconnected() {
    require_features(&[Feature::Ipvlan]);
    connect_and_disconnect(&directory().join("ipvlan.conflist"));
}
