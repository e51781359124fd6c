//! The upgrade of hosts on which podman's containers use the drivers of a release.

use crate::upgrade::{Engine, assert_containers_survive_the_upgrade};

#[test]
fn containers_of_0_1_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.1.0");
}

#[test]
fn containers_of_0_2_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.2.0");
}

#[test]
fn containers_of_0_3_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.3.0");
}

#[test]
fn containers_of_0_4_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.4.0");
}

#[test]
fn containers_of_0_5_0_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Podman, "0.5.0");
}
