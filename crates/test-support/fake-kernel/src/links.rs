//! Creates, changes and deletes links, and everything that the kernel deletes with a link.

use model::{CreatedLink, LinkKind, LinkName, LinkSpec, Mac, Peer, PortFlags, PortVlan};

use crate::device::{Bridge, Device, NsId, Port};
use crate::fake_kernel::KernelState;
use crate::refusal::Refusal;
use crate::{EADDRNOTAVAIL, EBUSY, EINVAL, ELOOP, ENODEV, EOPNOTSUPP, EPERM, ERANGE};

/// `ETH_MIN_MTU` and `ETH_MAX_MTU`.
const MTU: std::ops::RangeInclusive<u32> = 68..=65535;
/// `ETH_DATA_LEN`.
const DEFAULT_MTU: u32 = 1500;
/// `IFALIASZ` without the NUL.
const ALIAS_LENGTH: usize = 255;

/// Returns the index of the next new link in a namespace.
pub(crate) fn next_index(state: &KernelState, ns: NsId) -> u32 {
    state.namespaces.get(&ns).map_or(0, crate::namespace::Namespace::next_index)
}

impl KernelState {
    /// Creates a link (`RTM_NEWLINK` with `NLM_F_EXCL`). If that fails, nothing has changed. The link or its peer may
    /// be created in `sandbox`.
    pub(crate) fn create(&mut self, ns: NsId, sandbox: Option<NsId>, spec: &LinkSpec) -> Result<CreatedLink, Refusal> {
        let master = self.find_master(ns, spec)?;
        let exists = |name| self.namespaces.get(&ns).is_some_and(|namespace| namespace.by_name(name).is_some());
        if spec.attached_to().is_some_and(|name| !exists(name)) {
            return Err((ENODEV, "the parent or bridge does not exist"));
        }
        if spec.mac.is_some_and(|mac| !mac.is_assignable()) {
            return Err((EADDRNOTAVAIL, ""));
        }
        if matches!(spec.kind, LinkKind::Veth | LinkKind::Vxlan(_)) && spec.mtu.is_some_and(|mtu| !MTU.contains(&mtu)) {
            return Err((EINVAL, ""));
        }
        let sandbox_or =
            |netns| if netns == spec.requested_in() { Ok(ns) } else { sandbox.ok_or((EINVAL, "there is no sandbox")) };
        let created_in = sandbox_or(spec.netns)?;
        self.check_new_name(created_in, &spec.name)?;
        if self.before_6_15 && spec.temporary_name.is_none() {
            self.check_new_name(ns, &spec.name)?;
        }
        if self.missing_kinds.contains(spec.kind.name()) {
            return Err((EOPNOTSUPP, "Unknown device type"));
        }
        if spec.mtu.is_some_and(|mtu| !MTU.contains(&mtu)) {
            return Err((EINVAL, "mtu out of bounds"));
        }
        let created = match (&spec.kind, &spec.peer) {
            (LinkKind::Bridge { vlan_filtering: true }, _) if !self.vlan_filtering => return Err((EOPNOTSUPP, "")),
            (LinkKind::Bridge { .. }, _) if master.is_some() => {
                return Err((ELOOP, "Can not enslave a bridge to a bridge"));
            }
            (LinkKind::Bridge { .. }, _) => self.create_bridge(ns, spec),
            (LinkKind::Veth, Some(peer)) => {
                let peer_ns = sandbox_or(peer.netns)?;
                self.check_new_name(peer_ns, &peer.name)?;
                if peer_ns == ns && peer.name == spec.name {
                    return Err((crate::EEXIST, ""));
                }
                if master.is_some_and(|master| self.device(ns, master).is_none_or(|link| link.bridge.is_none())) {
                    return Err((EOPNOTSUPP, ""));
                }
                self.create_veth(ns, peer_ns, spec, peer)
            }
            (LinkKind::Vxlan(vxlan), _) => self.create_vxlan(ns, spec, *vxlan)?,
            (LinkKind::Macvlan { .. } | LinkKind::Ipvlan { .. } | LinkKind::Vlan { .. }, _) => {
                self.create_on_parent(ns, created_in, spec)?
            }
            (
                LinkKind::Ifb
                | LinkKind::Dummy
                | LinkKind::Tap(_)
                | LinkKind::Vrf { .. }
                | LinkKind::Veth
                | LinkKind::Moved { .. }
                | LinkKind::Other(_),
                _,
            ) => {
                let mac = spec.mac.unwrap_or_else(|| self.random_mac());
                self.add(created_in, Device::new(&spec.name, spec.kind.clone(), mac, spec.mtu.unwrap_or(DEFAULT_MTU)))
            }
        };
        if let Some(device) = self.device_mut(created_in, created.index) {
            device.group = spec.group;
            device.promisc = spec.promisc;
        }
        if spec.up {
            self.bring_up(created_in, created.index);
        }
        if let Some(master) = master {
            self.enslave(ns, created.index, master);
        }
        self.run_background_work();
        Ok(created)
    }

    fn find_master(&self, ns: NsId, spec: &LinkSpec) -> Result<Option<u32>, Refusal> {
        let Some(name) = &spec.master else { return Ok(None) };
        let found = self.namespaces.get(&ns).and_then(|namespace| namespace.by_name(name));
        found.map(Some).ok_or((ENODEV, "no such master"))
    }

    fn check_new_name(&self, ns: NsId, name: &str) -> Result<(), Refusal> {
        self.namespaces.get(&ns).map_or(Err((ENODEV, "")), |namespace| namespace.check_new_name(name))
    }

    fn create_bridge(&mut self, ns: NsId, spec: &LinkSpec) -> CreatedLink {
        let mac = spec.mac.unwrap_or_else(|| self.random_mac());
        // If the MAC address is set, Linux checks at once whether a port forwards.
        let carrier = spec.mac.map(|_| false);
        let mut device = Device::new(&spec.name, spec.kind.clone(), mac, spec.mtu.unwrap_or(DEFAULT_MTU));
        device.bridge = Some(Bridge { carrier, mac_set: spec.mac.is_some(), mtu_set: false });
        self.add(ns, device)
    }

    /// Creates a veth pair. The peer gets the first index, as in Linux.
    fn create_veth(&mut self, ns: NsId, peer_ns: NsId, spec: &LinkSpec, peer: &Peer) -> CreatedLink {
        let peer_mac = peer.mac.unwrap_or_else(|| self.random_mac());
        let mac = spec.mac.unwrap_or_else(|| self.random_mac());
        let mtu = spec.mtu.unwrap_or(DEFAULT_MTU);
        let own_index = next_index(self, ns) + u32::from(ns == peer_ns);
        let end = |name, mac, peer| Device { peer: Some(peer), ..Device::new(name, LinkKind::Veth, mac, mtu) };
        let other = end(&peer.name, peer_mac, (ns, own_index));
        let peer_index = self.namespaces.get_mut(&peer_ns).map_or(0, |namespace| namespace.register(other));
        let own = end(&spec.name, mac, (peer_ns, peer_index));
        let index = self.namespaces.get_mut(&ns).map_or(0, |namespace| namespace.register(own));
        CreatedLink { index, peer_index, mac: Some(mac), mtu }
    }

    /// Makes a link a port of a bridge or VRF.
    fn enslave(&mut self, ns: NsId, index: u32, master: u32) {
        // The bridge's `default_pvid`. A port has it even if VLAN filtering is off.
        let default = PortVlan { id: 1, pvid: true, untagged: true };
        let is_bridge = self.device(ns, master).is_some_and(|device| device.bridge.is_some());
        let vlans = (self.vlan_filtering && is_bridge).then_some((default.id, default)).into_iter().collect();
        if let Some(device) = self.device_mut(ns, index) {
            device.port = Some(Port { master, flags: PortFlags::default(), disabled: false, vlans });
        }
        self.ports_changed(ns, master);
    }

    /// Makes a link a port of a bridge or VRF (`IFLA_MASTER`), or of none if `master` is 0. A port of another master
    /// leaves the old master first.
    pub(crate) fn set_master(&mut self, ns: NsId, name: &LinkName, master: u32) -> Result<(), Refusal> {
        let index = self.index_of(ns, name)?;
        let is_master = |device: &Device| device.bridge.is_some() || matches!(device.kind, LinkKind::Vrf { .. });
        if master != 0 && !self.device(ns, master).is_some_and(is_master) {
            return Err((EINVAL, ""));
        }
        let previous = self.device(ns, index).map_or(0, Device::master);
        if previous == master {
            return Ok(());
        }
        if master != 0 {
            self.enslave(ns, index, master);
        } else if let Some(device) = self.device_mut(ns, index) {
            device.port = None;
        }
        self.ports_changed(ns, previous);
        self.run_background_work();
        Ok(())
    }

    /// Updates the MAC address and MTU of a bridge after a change of its ports, unless a program has set them.
    fn ports_changed(&mut self, ns: NsId, master: u32) {
        let Some(namespace) = self.namespaces.get_mut(&ns) else { return };
        let ports = namespace.ports(master);
        let each = || ports.iter().filter_map(|port| namespace.devices.get(port));
        let lowest = each().map(|port| port.mac.0).min().unwrap_or_default();
        let smallest = each().map(|port| port.mtu).min().unwrap_or(DEFAULT_MTU);
        let Some(bridge) = namespace.devices.get_mut(&master) else { return };
        let Some(state) = bridge.bridge.as_mut() else { return };
        let mtu_set = state.mtu_set;
        if !state.mac_set {
            // With a new MAC address, Linux checks whether a port forwards.
            state.carrier = state.carrier.or(Some(false));
            bridge.mac = Mac(lowest);
        }
        if !mtu_set {
            namespace.set_mtu(master, smallest);
            self.lower_mtu_of_children(ns, master, smallest);
        }
    }

    /// Deletes a link (`RTM_DELLINK`).
    pub(crate) fn delete(&mut self, ns: NsId, name: &LinkName) -> Result<(), Refusal> {
        let index = self.index_of(ns, name)?;
        match self.device(ns, index) {
            Some(device) if device.is_hardware_or_lo() => Err((EOPNOTSUPP, "")),
            Some(_) => {
                self.remove(ns, index);
                self.run_background_work();
                Ok(())
            }
            None => Err((ENODEV, "")),
        }
    }

    /// Deletes all links of a group (`RTM_DELLINK` with `IFLA_GROUP`).
    pub(crate) fn delete_group(&mut self, ns: NsId, group: u32) -> Result<(), Refusal> {
        if group == 0 {
            return Err((EPERM, ""));
        }
        let devices = self.namespaces.get(&ns).map(|namespace| &namespace.devices).into_iter().flatten();
        let members: Vec<(u32, bool)> = devices
            .filter(|(_, device)| device.group == group)
            .map(|(index, device)| (*index, device.is_hardware_or_lo()))
            .collect();
        if members.iter().any(|(_, fixed)| *fixed) {
            return Err((EOPNOTSUPP, ""));
        }
        if members.is_empty() {
            return Err((ENODEV, ""));
        }
        members.into_iter().for_each(|(index, _)| self.remove(ns, index));
        self.run_background_work();
        Ok(())
    }

    /// Renames a link (`IFLA_IFNAME`).
    pub(crate) fn rename(&mut self, ns: NsId, name: &LinkName, new: &str) -> Result<(), Refusal> {
        self.check_new_name(ns, new)?;
        let device = self.device_by_name(ns, name)?;
        if device.up {
            return Err((EBUSY, ""));
        }
        let old = std::mem::replace(&mut device.name, new.to_owned());
        if let Some(namespace) = self.namespaces.get_mut(&ns) {
            namespace.sysctls.rename_link(&old, new);
        }
        Ok(())
    }

    /// Moves a link into another namespace (`IFLA_NET_NS_FD`). It loses its addresses and routes.
    pub(crate) fn move_link(&mut self, ns: NsId, index: u32, to: NsId, name: &str) -> Result<(), Refusal> {
        self.check_new_name(to, name)?;
        let device = self.device(ns, index).cloned().ok_or((ENODEV, ""))?;
        let Device { mac, mtu, group, alias, txqlen, promisc, allmulti, .. } = device.clone();
        self.remove(ns, index);
        let moved = Device { group, alias, txqlen, promisc, allmulti, ..Device::new(name, device.kind, mac, mtu) };
        if let Some(namespace) = self.namespaces.get_mut(&to) {
            namespace.register(moved);
        }
        Ok(())
    }

    /// Removes a link with its routes, its sysctls, its veth peer and the links whose parent it is. Its ports leave the
    /// bridge.
    pub(crate) fn remove(&mut self, ns: NsId, index: u32) {
        let Some(namespace) = self.namespaces.get_mut(&ns) else { return };
        let Some(removed) = namespace.devices.remove(&index) else { return };
        namespace.routes.retain(|route| route.link != index);
        namespace.routers.retain(|(link, _)| *link != index);
        namespace.sysctls.remove_link(&removed.name);
        for port in namespace.ports(index) {
            if let Some(device) = namespace.devices.get_mut(&port) {
                device.port = None;
                device.fdb.retain(|entry| entry.vtep.is_some());
            }
        }
        self.clear_redirects(ns, index);
        if let Some(port) = &removed.port {
            self.ports_changed(ns, port.master);
        }
        // The kernel deletes VXLAN devices with their underlay link (`vxlan_handle_lowerdev_unregister`).
        let sends_by_it = |device: &Device| matches!(&device.kind, LinkKind::Vxlan(vxlan) if vxlan.underlay == index);
        let tunnels = self
            .namespaces
            .get(&ns)
            .map(|namespace| namespace.devices.iter().filter(|(_, device)| sends_by_it(device)));
        let tunnels: Vec<u32> = tunnels.into_iter().flatten().map(|(index, _)| *index).collect();
        tunnels.into_iter().for_each(|tunnel| self.remove(ns, tunnel));
        if let Some((peer_ns, peer)) = removed.peer {
            self.remove(peer_ns, peer);
        }
        for (child_ns, child) in self.links_with_parent(ns, index) {
            self.remove(child_ns, child);
        }
    }

    /// Returns the index of the link that a request names, or `ENODEV`.
    pub(crate) fn index_of(&self, ns: NsId, name: &LinkName) -> Result<u32, Refusal> {
        self.namespaces.get(&ns).map_or(Err((ENODEV, "")), |namespace| namespace.index_of(name))
    }

    /// Returns the link that a request names.
    pub(crate) fn device_by_name(&mut self, ns: NsId, name: &LinkName) -> Result<&mut Device, Refusal> {
        let index = self.index_of(ns, name)?;
        self.device_mut(ns, index).ok_or((ENODEV, ""))
    }

    /// Brings a link and its VLAN interfaces up (`IFF_UP`).
    pub(crate) fn bring_up(&mut self, ns: NsId, index: u32) {
        let Some(namespace) = self.namespaces.get_mut(&ns) else { return };
        let Some(device) = namespace.devices.get_mut(&index).filter(|device| !device.up) else { return };
        device.up = true;
        namespace.netdev_up(index);
        for (vlan_ns, vlan) in self.vlan_interfaces(ns, index) {
            self.bring_up(vlan_ns, vlan);
        }
        self.run_background_work();
    }

    /// Brings a link and its VLAN interfaces down. Its macvlans only lose their carrier.
    pub(crate) fn bring_down(&mut self, ns: NsId, index: u32) {
        let Some(namespace) = self.namespaces.get_mut(&ns) else { return };
        let Some(device) = namespace.devices.get_mut(&index).filter(|device| device.up) else { return };
        device.up = false;
        namespace.netdev_down(index);
        for (vlan_ns, vlan) in self.vlan_interfaces(ns, index) {
            self.bring_down(vlan_ns, vlan);
        }
        self.run_background_work();
    }

    /// Returns the namespace and index of each VLAN interface on a link.
    fn vlan_interfaces(&self, ns: NsId, index: u32) -> Vec<(NsId, u32)> {
        let mut children = self.links_with_parent(ns, index);
        children.retain(|(ns, child)| {
            self.device(*ns, *child).is_some_and(|device| matches!(device.kind, LinkKind::Vlan { .. }))
        });
        children
    }

    pub(crate) fn set_promisc(&mut self, ns: NsId, name: &LinkName, on: bool) -> Result<(), Refusal> {
        self.device_by_name(ns, name).map(|device| device.promisc = on)
    }

    pub(crate) fn set_all_multicast(&mut self, ns: NsId, name: &LinkName, on: bool) -> Result<(), Refusal> {
        self.device_by_name(ns, name).map(|device| device.allmulti = on)
    }

    pub(crate) fn set_queue_length(&mut self, ns: NsId, name: &LinkName, size: u32) -> Result<(), Refusal> {
        self.device_by_name(ns, name).map(|device| device.txqlen = size)
    }

    pub(crate) fn set_mac(&mut self, ns: NsId, name: &LinkName, mac: Mac) -> Result<(), Refusal> {
        let index = self.index_of(ns, name)?;
        let device = self.device_mut(ns, index).ok_or((ENODEV, ""))?;
        if !mac.is_assignable() {
            return Err((EADDRNOTAVAIL, ""));
        }
        let changed = device.mac != mac;
        device.mac = mac;
        if let Some(bridge) = device.bridge.as_mut() {
            bridge.mac_set = true;
            if changed {
                bridge.carrier = bridge.carrier.or(Some(false));
            }
        }
        let master = device.master();
        self.ports_changed(ns, master);
        self.run_background_work();
        Ok(())
    }

    pub(crate) fn change_mtu(&mut self, ns: NsId, name: &LinkName, mtu: u32) -> Result<(), Refusal> {
        let index = self.index_of(ns, name)?;
        let device = self.device_mut(ns, index).ok_or((ENODEV, ""))?;
        if !(MTU.contains(&mtu) || device.is_loopback) {
            return Err((EINVAL, "mtu out of bounds"));
        }
        if device.mtu == mtu {
            return Ok(());
        }
        let parent = device.parent;
        if parent.and_then(|(ns, parent)| self.device(ns, parent)).is_some_and(|parent| mtu > parent.mtu) {
            return Err((EINVAL, ""));
        }
        let device = self.device_mut(ns, index).ok_or((ENODEV, ""))?;
        if let Some(bridge) = device.bridge.as_mut() {
            bridge.mtu_set = true;
        }
        let master = device.master();
        if let Some(namespace) = self.namespaces.get_mut(&ns) {
            namespace.set_mtu(index, mtu);
        }
        self.lower_mtu_of_children(ns, index, mtu);
        self.ports_changed(ns, master);
        self.run_background_work();
        Ok(())
    }

    pub(crate) fn set_alias(&mut self, ns: NsId, name: &LinkName, alias: &str) -> Result<(), Refusal> {
        if alias.len() > ALIAS_LENGTH {
            return Err((ERANGE, "Attribute failed policy validation"));
        }
        self.device_by_name(ns, name).map(|device| alias.clone_into(&mut device.alias))
    }

    pub(crate) fn set_arp_notify(&mut self, ns: NsId, name: &LinkName, on: bool) -> Result<(), Refusal> {
        let link = self.device_by_name(ns, name)?.name.clone();
        let value = if on { "1" } else { "0" };
        self.namespaces.get_mut(&ns).map_or(Err((ENODEV, "")), |namespace| {
            namespace.sysctls.set(&format!("net/ipv4/conf/{link}/arp_notify"), value)
        })
    }

    pub(crate) fn set_group(&mut self, ns: NsId, name: &LinkName, group: u32) -> Result<(), Refusal> {
        self.device_by_name(ns, name).map(|device| device.group = group)
    }
}
