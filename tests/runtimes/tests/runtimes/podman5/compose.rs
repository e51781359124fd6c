//! `docker compose` with podman's Docker-compatible API.

use cnm_runtime_tests::Podman;
use cnm_tests::{Host, Root, eventually};

use crate::compose::check_project;

const SOCKET: &str = "/run/podman.sock";

#[test]
fn services_of_docker_compose_use_cnm_bridge() {
    // Declare the service first, so that the machine is dropped before it and ends all processes.
    let _service;
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::debian_13())));
    _service = podman.start_command(&format!("system service --time 0 unix://{SOCKET}"));
    eventually("podman has a socket", || {
        let asked = podman.try_run(&format!("test -S {SOCKET}"));
        if asked.status.success() { Ok(()) } else { Err(asked.error_text()) }
    });
    let network = "    driver: cnm-bridge\n    ipam:\n      config: [{subnet: 10.94.0.0/16}]\n";
    check_project(&podman, (SOCKET, "localhost/local/busybox"), network, |name| podman.container(name));
}
