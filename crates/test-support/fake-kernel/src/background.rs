//! What the kernel does after a change of a link: it updates carriers, and starts and stops IPv6.
//!
//! Linux does a part of this in the background (link watch, duplicate address detection), within milliseconds. The fake
//! kernel does all of it before the request returns.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use model::{LinkKind, Route};

use crate::device::{AddressV4, AddressV6, Device, NsId};
use crate::fake_kernel::KernelState;
use crate::namespace::Namespace;
use crate::routing::link_local;

/// Operational states (RFC 2863).
const IF_OPER_UNKNOWN: u8 = 0;
const IF_OPER_DOWN: u8 = 2;
const IF_OPER_UP: u8 = 6;

impl KernelState {
    /// Whether a link has a carrier. A veth has one if both ends are up, a bridge if one of its ports forwards, and a
    /// macvlan, ipvlan or VLAN if its parent has one.
    pub(crate) fn carrier(&self, device: &Device) -> bool {
        let other_end = device.peer.or(device.parent);
        device.up
            && device.bridge.as_ref().is_none_or(|bridge| bridge.carrier != Some(false))
            && other_end.is_none_or(|(ns, index)| {
                let other = self.device(ns, index);
                other.is_some_and(|other| if device.peer.is_some() { other.up } else { self.carrier(other) })
            })
    }

    /// Returns the operational state (`IFLA_OPERSTATE`). Linux sometimes returns lowerlayerdown (3) instead of down
    /// (2), depending on the indexes of the links.
    pub(crate) fn operstate(&self, device: &Device) -> u8 {
        if !device.up {
            return IF_OPER_DOWN;
        }
        let unknown = match &device.kind {
            LinkKind::Dummy | LinkKind::Vxlan(_) | LinkKind::Ifb => true,
            _ => device.is_loopback || device.bridge.as_ref().is_some_and(|bridge| bridge.carrier.is_none()),
        };
        match (unknown, self.carrier(device)) {
            (true, _) => IF_OPER_UNKNOWN,
            (false, true) => IF_OPER_UP,
            (false, false) => IF_OPER_DOWN,
        }
    }

    /// Updates all bridges and IPv6 on all links after a change.
    pub(crate) fn run_background_work(&mut self) {
        let namespaces: Vec<NsId> = self.namespaces.keys().copied().collect();
        for ns in namespaces {
            let Some(namespace) = self.namespaces.get(&ns) else { continue };
            let bridges: Vec<u32> = namespace
                .devices
                .iter()
                .filter(|(_, device)| device.bridge.as_ref().is_some())
                .map(|(index, _)| *index)
                .collect();
            for bridge in bridges {
                self.update_bridge_carrier(ns, bridge);
            }
            self.start_ipv6(ns);
        }
    }

    /// Updates the carrier of a bridge, and enables disabled ports that have lost their carrier.
    fn update_bridge_carrier(&mut self, ns: NsId, index: u32) {
        let Some(namespace) = self.namespaces.get(&ns) else { return };
        let Some(bridge) = namespace.devices.get(&index) else { return };
        let ports = namespace.ports(index);
        let forwards = |port: &Device| self.carrier(port) && port.port.as_ref().is_some_and(|port| !port.disabled);
        let has_carrier = bridge.up && ports.iter().filter_map(|port| namespace.devices.get(port)).any(forwards);
        let without_carrier: Vec<u32> = ports
            .into_iter()
            .filter(|port| namespace.devices.get(port).is_some_and(|port| !bridge.up || !self.carrier(port)))
            .collect();
        for port in without_carrier {
            if let Some(port) = self.device_mut(ns, port).and_then(|device| device.port.as_mut()) {
                port.disabled = false;
            }
        }
        let bridge = self.namespaces.get_mut(&ns).and_then(|namespace| namespace.devices.get_mut(&index));
        if let Some(state) = bridge.and_then(|device| device.bridge.as_mut())
            && (has_carrier || state.carrier.is_some())
        {
            state.carrier = Some(has_carrier);
        }
    }

    /// Starts IPv6 on links that have a carrier for the first time since they came up: adds the link-local address and
    /// ends duplicate address detection.
    fn start_ipv6(&mut self, ns: NsId) {
        let Some(namespace) = self.namespaces.get(&ns) else { return };
        let ready: Vec<u32> = namespace
            .devices
            .iter()
            .filter(|(_, device)| {
                !device.v6_ready && device.mtu_allows_ipv6() && !namespace.ipv6_is_off(device) && self.carrier(device)
            })
            .map(|(index, _)| *index)
            .collect();
        let Some(namespace) = self.namespaces.get_mut(&ns) else { return };
        for index in ready {
            let added_at = namespace.next_event();
            let Some(device) = namespace.devices.get_mut(&index) else { continue };
            device.v6_ready = true;
            let eui64 = namespace.sysctls.get(&format!("net/ipv6/conf/{}/addr_gen_mode", device.name)) == Some(0);
            let link_local = link_local(device.mac);
            if eui64 && !device.is_loopback && !device.v6.iter().any(|other| other.net == link_local) {
                device.v6.push(AddressV6 {
                    net: link_local,
                    nodad: false,
                    noprefixroute: false,
                    local: true,
                    added_at,
                });
            }
            for address in &mut device.v6 {
                address.local = true;
            }
        }
    }
}

impl Namespace {
    /// What the kernel does when a link comes up (`NETDEV_UP`), before it has a carrier.
    pub(crate) fn netdev_up(&mut self, index: u32) {
        let Some(device) = self.devices.get(&index) else { return };
        let off = self.ipv6_is_off(device) || !device.mtu_allows_ipv6();
        let added_at = self.next_event();
        let Some(device) = self.devices.get_mut(&index) else { return };
        device.up_since = added_at;
        let loopback = device.is_loopback;
        let localhost = Ipv4Net::new_assert(Ipv4Addr::LOCALHOST, 8);
        if loopback && device.v4.is_empty() {
            device.v4.push(AddressV4 { net: localhost, secondary: false, noprefixroute: false, added_at });
        }
        if off {
            return;
        }
        for address in &mut device.v6 {
            address.local |= address.nodad || loopback;
        }
        let localhost = Ipv6Net::new_assert(Ipv6Addr::LOCALHOST, 128);
        if loopback && !device.v6.iter().any(|address| address.net == localhost) {
            device.v6.push(AddressV6 { net: localhost, nodad: true, noprefixroute: false, local: true, added_at });
        }
    }

    /// What the kernel does when a link goes down (`NETDEV_DOWN`).
    pub(crate) fn netdev_down(&mut self, index: u32) {
        self.flush_v4_except_host_scope(index);
        self.stop_ipv6(index);
        // Setting a link down deletes all its neighbours, also permanent ones (`neigh_ifdown`).
        if let Some(device) = self.devices.get_mut(&index) {
            device.neighbours.clear();
        }
    }

    /// Stops IPv6 on a link: deletes its IPv6 routes, and its addresses unless the sysctl `keep_addr_on_down` is set.
    pub(crate) fn stop_ipv6(&mut self, index: u32) {
        self.flush_v6(index);
        let Some(device) = self.devices.get(&index) else { return };
        let name = &device.name;
        let keep = !self.ipv6_is_off(device) && self.sysctls.is_set_for_link_or_all("ipv6", name, "keep_addr_on_down");
        let Some(device) = self.devices.get_mut(&index) else { return };
        device.v6_ready = false;
        device.v6.retain(|address| keep && !address.is_link_local() && address.net.addr() != Ipv6Addr::LOCALHOST);
        for address in &mut device.v6 {
            address.local = false;
        }
    }

    /// Changes the MTU of a link, and starts or stops IPv6 if the MTU allows or forbids it now. The caller has checked
    /// the limits.
    pub(crate) fn set_mtu(&mut self, index: u32, mtu: u32) {
        let Some(device) = self.devices.get_mut(&index) else { return };
        let before = device.mtu_allows_ipv6();
        let old = device.mtu;
        device.mtu = mtu;
        let after = device.mtu_allows_ipv6();
        let name = device.name.clone();
        // The path MTU of an IPv6 route changes with the link's if both were equal, or if it is too large now
        // (`rt6_mtu_change`).
        let follows = |route: &&mut Route| route.link == index && matches!(route.dst, IpNet::V6(_)) && route.mtu != 0;
        for route in self.routes.iter_mut().filter(follows).filter(|route| route.mtu >= mtu || route.mtu == old) {
            route.mtu = mtu;
        }
        if before && !after {
            // With too small an MTU, the addresses are lost in spite of `keep_addr_on_down`.
            device.v6.clear();
            self.stop_ipv6(index);
            self.sysctls.remove_ipv6(&name);
        } else if !before && after {
            self.sysctls.add_ipv6(&name);
            self.netdev_up_if_up(index);
        }
    }

    /// Starts or stops IPv6 on links whose sysctl `disable_ipv6` has changed. `before` is the result of
    /// [`Namespace::ipv6_switches`] before the change.
    pub(crate) fn sysctl_changed(&mut self, before: &[(u32, bool)]) {
        for (index, was_off) in before {
            let Some(device) = self.devices.get(index) else { continue };
            let is_off = self.ipv6_is_off(device);
            if is_off && !was_off {
                self.stop_ipv6(*index);
            } else if !is_off && *was_off {
                self.netdev_up_if_up(*index);
            }
        }
    }

    fn netdev_up_if_up(&mut self, index: u32) {
        if self.devices.get(&index).is_some_and(|device| device.up) {
            self.netdev_up(index);
        }
    }

    /// For each link, whether IPv6 is disabled: (index, disabled).
    pub(crate) fn ipv6_switches(&self) -> Vec<(u32, bool)> {
        self.devices.iter().map(|(index, device)| (*index, self.ipv6_is_off(device))).collect()
    }
}
