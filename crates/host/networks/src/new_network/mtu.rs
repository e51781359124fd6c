//! Gives new bridge networks the MTU of the host's uplink, as podman does for its own networks.
//!
//! A fixed MTU of 1500 would be too large if the uplink is a VPN. In rootless podman's network namespace, the uplink
//! has an MTU of 65520, and an MTU of 1500 would make transfers take ten times as long.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cni_runtime::plugin_kind::PluginKind;
use linux::Linux;
use model::keys::bridge::{BRIDGE, MTU};
use model::{Kernel, LinkName, Netns};
use serde_json::{Value, json};

use super::document::{Conflist, kind_of};

/// The destinations of the route lookup that finds the uplink. They are reserved for documentation (RFC 5737 and RFC
/// 3849), and no packet is sent to them.
const INTERNET_ADDRESSES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// The MTU that the kernel chooses for a bridge and a veth pair.
pub(crate) const DEFAULT: u32 = 1500;

impl Conflist {
    /// Chooses the MTU of a bridge network that has no key `mtu`.
    pub fn choose_missing_mtu(&mut self) {
        if self.main_plugin()[MTU.name].is_null() {
            choose_bridge_mtu(self.main_plugin_mut());
        }
    }

    /// Chooses the MTU of a bridge network whose `mtu` is 0, which postpones the choice until a container starts.
    pub(crate) fn choose_postponed_mtu(&mut self) {
        if self.main_plugin()[MTU.name] == 0 {
            choose_bridge_mtu(self.main_plugin_mut());
        }
    }
}

/// Sets the key `mtu` in the configuration of the plugin `bridge`.
///
/// If containers are already connected to the bridge, uses their MTU. Otherwise uses the uplink's MTU. Removes the key
/// if that MTU is the default of 1500, or cannot be determined.
fn choose_bridge_mtu(plugin: &mut Value) {
    if kind_of(plugin) != PluginKind::Bridge {
        return;
    }
    let bridge = plugin[BRIDGE.name].as_str().unwrap_or_default().to_owned();
    let find = |mut host: Linux| mtu_of_ports(&mut host, bridge).or_else(|| mtu_of_uplink(&mut host));
    match Linux::open(None).ok().and_then(find).filter(|mtu| *mtu != DEFAULT) {
        Some(mtu) => plugin[MTU.name] = json!(mtu),
        None => drop(plugin.as_object_mut().and_then(|keys| keys.remove(MTU.name))),
    }
}

/// Returns the smallest MTU among a bridge's ports, or `None` if the bridge is missing or has no ports.
fn mtu_of_ports(host: &mut Linux, bridge: String) -> Option<u32> {
    let bridge = host.link(Netns::Host, &LinkName::Name(bridge)).ok()??;
    host.links(Netns::Host, bridge.index).ok()?.iter().map(|port| port.mtu).min()
}

/// Returns the MTU of the host's route to the internet.
///
/// Reading the default route would not be enough, because a VPN may override it with more specific routes. So this
/// function asks the kernel which route it would use for an internet address.
fn mtu_of_uplink(host: &mut Linux) -> Option<u32> {
    let route = INTERNET_ADDRESSES.iter().find_map(|address| host.route_to(Netns::Host, *address).ok().flatten())?;
    let link = host.link(Netns::Host, &LinkName::Index(route.link)).ok()??;
    // The value 0 means that the route has no MTU of its own.
    Some(if route.mtu == 0 { link.mtu } else { route.mtu })
}
