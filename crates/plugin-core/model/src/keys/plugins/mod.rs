//! The declarations of each plugin's keys, and the list of these plugins.

pub mod bandwidth;
pub mod bridge;
pub mod dhcp;
pub mod dnsname;
pub mod firewall;
pub mod host_device;
pub mod host_local;
pub mod ipvlan;
pub mod macvlan;
pub mod portmap;
pub mod ptp;
pub mod sbr;
pub mod static_ipam;
pub mod tap;
pub mod tuning;
pub mod vlan;
pub mod vrf;
pub mod vxlan_overlay;

use super::declaration::Declaration;

/// Returns the [live](Declaration::is_live) keys, each with its plugin's name.
pub fn live() -> impl Iterator<Item = (&'static str, &'static Declaration)> {
    PLUGINS.iter().flat_map(|(plugin, keys)| keys.iter().filter(|key| key.is_live).map(|key| (*plugin, *key)))
}

/// The name of each plugin that has keys, with the keys that it declares. An IPAM plugin's keys are in `ipam`.
pub const PLUGINS: &[(&str, &[&Declaration])] = &[
    ("bridge", bridge::KEYS),
    ("vxlan-overlay", vxlan_overlay::KEYS),
    ("macvlan", macvlan::KEYS),
    ("ipvlan", ipvlan::KEYS),
    ("ptp", ptp::KEYS),
    ("vlan", vlan::KEYS),
    ("host-device", host_device::KEYS),
    ("tap", tap::KEYS),
    ("portmap", portmap::KEYS),
    ("firewall", firewall::KEYS),
    ("dnsname", dnsname::KEYS),
    ("tuning", tuning::KEYS),
    ("bandwidth", bandwidth::KEYS),
    ("sbr", sbr::KEYS),
    ("vrf", vrf::KEYS),
    ("host-local", host_local::KEYS),
    ("dhcp", dhcp::KEYS),
    ("static", static_ipam::KEYS),
];

/// Returns the keys that a plugin declares. Empty for an unknown plugin.
#[must_use]
pub fn declared_by(plugin: &str) -> &'static [&'static Declaration] {
    PLUGINS.iter().find(|(name, _)| *name == plugin).map_or(&[], |(_, keys)| keys)
}

/// Returns the keys that a plugin reads in addition to [`cni_protocol::COMMON_KEYS`]. `vxlan-overlay` inherits all keys
/// of `bridge`.
#[must_use]
pub fn read_by(plugin: &str) -> Vec<&'static Declaration> {
    let mut keys = if plugin == "vxlan-overlay" { bridge::KEYS.to_vec() } else { Vec::new() };
    for key in declared_by(plugin) {
        // `args` is a common key, and may have any content.
        if key.object != Some("args") && keys.iter().all(|inherited| inherited.name != key.name) {
            keys.push(key);
        }
    }
    keys
}

/// Returns the keys that a plugin declares, in the order of its help and its page: the keys of nested objects are last.
#[must_use]
pub fn documented_for(plugin: &str) -> Vec<&'static Declaration> {
    let mut keys = declared_by(plugin).to_vec();
    keys.sort_by_key(|key| key.object);
    keys
}
