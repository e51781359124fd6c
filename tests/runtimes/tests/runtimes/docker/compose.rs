//! `docker compose`.

use cnm_runtime_tests::Docker;
use cnm_tests::{Host, Root};

use crate::compose::check_project;

#[test]
fn services_of_docker_compose_use_an_overlay() {
    let docker = Docker::start(Box::new(Host::with_root(&Root::with_docker())));
    let network =
        "    driver: cnm-overlay\n    ipam:\n      driver: cnm-overlay\n      config: [{subnet: 10.94.0.0/16}]\n";
    check_project(&docker, ("/run/docker.sock", "busybox"), network, |name| docker.container(name));
}
