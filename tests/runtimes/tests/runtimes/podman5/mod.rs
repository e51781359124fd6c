//! podman 5 with netavark and cnm's network drivers, on Debian 13. The reference plugins have no such drivers.
//!
//! `cnm-bridge`, `cnm-macvlan` and `overlay` as drivers of podman's networks.
//!
//! Do not give a network a name of only hexadecimal digits, like `db`. podman refuses such a name if another network's
//! random id happens to start with it.

mod allow_lists;
mod calls;
mod comparison;
mod compose;
mod containers;
mod dns_servers;
mod engine;
mod isolation;
mod killed;
mod listed_names;
mod macvlan;
mod mixed;
mod networks;
mod options;
mod overlay;
mod ports;
mod released;
mod restarts;
mod rootless;
mod services;

use cnm_runtime_tests::Podman;
use cnm_tests::{Host, Root, Sandbox, Snapshot};
use serde_json::Value;

/// Prepares podman with a network of the driver `cnm-bridge`. The snapshot is taken after a first container was
/// removed.
fn with_bridge(options: &str) -> (Podman, Sandbox, Snapshot) {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    let outside = podman.outside();
    podman.command(&format!("network create -d cnm-bridge {options} web"));
    podman.run_container("first", "--network web -p 8080:80 -p 8080:80/udp");
    podman.remove_container("first");
    // The DNS server deletes its files after it has answered the last DEL.
    podman.assert_no_processes(&[]);
    let before = podman.snapshot();
    (podman, outside, before)
}

/// Returns what `podman inspect` shows of a container's network.
fn attachment(podman: &Podman, container: &str, network: &str) -> Value {
    podman.inspect(container)["NetworkSettings"]["Networks"][network].clone()
}
