//! Tests of the plugin `vxlan-overlay` on one host. Tests with several hosts are in `overlay_cluster`.
//!
//! This file has the fixture: a host with an interface `up0`, which leads to another machine.

mod bad_input;
mod check;
mod control_plane;
mod crash;
mod existing;
mod fdb;
mod isolation;
mod keys;

mod lifetime;
mod mtu;
mod parallel;
mod ports;
mod shared_addresses;
mod smoke;
mod status;

use cnm_tests::{Conf, Host, Sandbox};
use serde_json::{Value, json};

/// The subnets of the test networks.
const V4: &str = "10.1.2.0/24";
const V6: &str = "fd00:1:2::/64";

/// The addresses of the host and of the other machine.
const HERE: &str = "192.0.2.1";
const THERE: &str = "192.0.2.2";
const HERE6: &str = "2001:db8::1";
const THERE6: &str = "2001:db8::2";

/// A host with the interface `up0`, and the machine behind it.
struct Site {
    host: Host,
    far: Sandbox,
}

impl Site {
    fn new() -> Self {
        let host = Host::new();
        let far = host.sandbox("far");
        far.run("ip link set lo up");
        host.run("ip link add up0 type veth peer name eth0 netns far");
        for (place, device, v4, v6) in [(&*host, "up0", HERE, HERE6), (&*far, "eth0", THERE, THERE6)] {
            place.run(&format!("ip link set {device} up"));
            place.run(&format!("ip addr add {v4}/24 dev {device}"));
            place.run(&format!("ip addr add {v6}/64 dev {device} nodad"));
        }
        Self { host, far }
    }

    /// Makes the other machine a host of the overlay with this VNI and these addresses.
    fn join_overlay(&self, vni: u32, addresses: &[&str]) {
        self.far.run(&format!("ip link add vx{vni} type vxlan id {vni} dstport 4789 local {THERE} dev eth0"));
        self.far.run(&format!("bridge fdb append 00:00:00:00:00:00 dev vx{vni} dst {HERE}"));
        self.far.run(&format!("ip link set vx{vni} mtu 1450 up"));
        for address in addresses {
            let nodad = if address.contains(':') { "nodad" } else { "" };
            self.far.run(&format!("ip addr add {address} dev vx{vni} {nodad}"));
        }
    }
}

impl std::ops::Deref for Site {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

/// Returns an overlay without addresses and peers.
fn minimal_overlay(name: &str, vni: u32) -> Conf {
    Conf::new("vxlan-overlay", name).version("1.1.0").with("vni", vni).with("underlay", "up0").with("peers", json!([]))
}

/// Returns an overlay with IPv4 and one peer.
fn blue() -> Conf {
    minimal_overlay("blue", 42).with("peers", json!([HERE, THERE])).host_range(V4)
}

/// Returns an overlay with IPv4 and IPv6 whose containers reach other networks by NAT.
fn nat_overlay() -> Conf {
    blue().host_range(V6).with_nat()
}

/// Returns the VXLAN parameters of a device, as `ip` prints them.
fn vxlan(host: &Host, device: &str) -> Value {
    host.link(device).json["linkinfo"]["info_data"].clone()
}

/// Returns the static entries of a device's forwarding table: `<mac> dst <host>` or `<mac> master`, sorted.
fn forwarding(host: &Host, device: &str) -> Vec<String> {
    let Value::Array(list) = host.json(&format!("bridge -j fdb show dev {device}")) else { return Vec::new() };
    let is_static = |entry: &&Value| entry["state"] == "static";
    let text = |entry: &Value| {
        let mac = entry["mac"].as_str().unwrap_or_default();
        entry["dst"].as_str().map_or_else(|| format!("{mac} master"), |dst| format!("{mac} dst {dst}"))
    };
    let mut entries: Vec<String> = list.iter().filter(is_static).map(text).collect();
    entries.sort();
    entries
}
