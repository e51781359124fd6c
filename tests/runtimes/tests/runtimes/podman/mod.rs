//! podman 4 with its CNI backend.

mod cnm_only;
mod networks;
mod ports;

use cnm_runtime_tests::Podman;
use cnm_tests::{Sandbox, Snapshot};

/// Options that publish the container's port 80 on the host's port 8080.
const PUBLISHED: &str = "-p 8080:80 -p 8080:80/udp";

/// Prepares podman. The snapshot is taken after a first container on the default network was removed, when the
/// network's shared objects exist.
fn start_podman() -> (Podman, Sandbox, Snapshot) {
    let podman = Podman::new();
    let outside = podman.outside();
    prepare_network(&podman, "podman");
    let before = podman.snapshot();
    (podman, outside, before)
}

/// Prepares podman with these networks and subnets.
fn with_networks(networks: &[(&str, &str)]) -> (Podman, Sandbox, Snapshot) {
    let podman = Podman::new();
    let outside = podman.outside();
    for (name, subnet) in networks {
        podman.command(&format!("network create --subnet {subnet} {name}"));
        prepare_network(&podman, name);
    }
    let before = podman.snapshot();
    (podman, outside, before)
}

/// Runs and removes a container on a network, so that the network's shared objects exist.
#[track_caller]
fn prepare_network(podman: &Podman, network: &str) {
    podman.run_container("first", &format!("--network {network} {PUBLISHED}"));
    podman.remove_container("first");
    // The DNS server deletes its files after it has answered the last DEL.
    podman.assert_no_processes(&[]);
}
