//! The upgrade of hosts on which Docker's containers use the drivers of a release.

use crate::upgrade::{Engine, assert_containers_survive_the_upgrade};

#[test]
fn containers_of_the_last_release_stay_connected() {
    assert_containers_survive_the_upgrade(Engine::Docker);
}
