//! Docker Engine with cnm's network driver `cnm-overlay`, on Debian 13. The reference plugins have no such driver.
//!
//! Overlays as networks of Docker, without Swarm. The tests start Docker seldom, because that takes long.

mod addresses;
mod compose;
mod dns;
mod dns_comparison;
mod hosts;
mod live_restore;
mod one_host;
mod plain_names;
mod real_programs;
mod released;
mod services;

use std::net::IpAddr;
use std::ops::Deref;

use cnm_runtime_tests::Docker;
use cnm_tests::{Host, Sandbox, eventually};

/// The command that creates the network on each host.
const CREATE: &str = "network create -d cnm-overlay --ipam-driver cnm-overlay --subnet 10.94.0.0/16 shop";
/// The value of `--dns` on every host.
const DNS: &str = "169.254.53.53";

/// Returns the address of a container in the network.
#[track_caller]
fn address<H: Deref<Target = Host>>(docker: &Docker<H>, container: &str) -> IpAddr {
    let endpoint = docker.endpoint(container, "shop");
    endpoint["IPAddress"]
        .as_str()
        .and_then(|text| text.parse().ok())
        .unwrap_or_else(|| panic!("no address: {endpoint}"))
}

#[track_caller]
fn assert_reaches(container: &Sandbox, address: IpAddr) {
    eventually("containers reach each other", || {
        if container.ping(address) { Ok(()) } else { Err(format!("{} does not reach {address}", container.label())) }
    });
}

/// Checks that a container finds another one by its name.
#[track_caller]
fn assert_finds<H: Deref<Target = Host>>(docker: &Docker<H>, container: &str, name: &str, address: IpAddr) {
    eventually("containers find each other by name", || {
        let answer = docker.try_command(&format!("exec {container} nslookup -type=a {name}")).text();
        let found = answer.contains(&format!("Address: {address}"));
        if found { Ok(()) } else { Err(format!("{container} asks for {name}: {answer}")) }
    });
}
