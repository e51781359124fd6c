//! Links that have a parent: macvlans, ipvlans and VLANs.

use model::{CreatedLink, LinkKind, LinkSpec, MacvlanMode};

use crate::device::{Device, NsId};
use crate::fake_kernel::KernelState;
use crate::links::next_index;
use crate::refusal::Refusal;
use crate::{EADDRINUSE, EBUSY, EEXIST, EINVAL, ENETDOWN, ENODEV};

impl KernelState {
    /// Returns the macvlans, ipvlans and VLANs of a parent, in all namespaces: (namespace, index).
    pub(crate) fn links_with_parent(&self, ns: NsId, index: u32) -> Vec<(NsId, u32)> {
        let mut children = Vec::new();
        for (child_ns, namespace) in &self.namespaces {
            let has_parent = |(_, device): &(&u32, &Device)| device.parent == Some((ns, index));
            children.extend(namespace.devices.iter().filter(has_parent).map(|(child, _)| (*child_ns, *child)));
        }
        children
    }

    /// Returns the actual parent of a new link for which the parent `index` is requested. A macvlan on a macvlan, or an
    /// ipvlan on an ipvlan, is attached to the underlying link instead.
    fn real_parent(&self, ns: NsId, index: u32, kind: &LinkKind) -> (NsId, u32) {
        if matches!(kind, LinkKind::Vlan { .. }) {
            return (ns, index);
        }
        let requested = self.device(ns, index).filter(|device| device.kind.name() == kind.name());
        requested.and_then(|device| device.parent).unwrap_or((ns, index))
    }

    /// Creates a macvlan, ipvlan or VLAN (`macvlan_common_newlink`, `ipvlan_link_new`, `vlan_newlink`). `ns` is the
    /// parent's namespace.
    pub(crate) fn create_on_parent(
        &mut self,
        ns: NsId,
        created_in: NsId,
        spec: &LinkSpec,
    ) -> Result<CreatedLink, Refusal> {
        let name = spec.attached_to().unwrap_or_default();
        let requested = self.namespaces.get(&ns).and_then(|namespace| namespace.by_name(name)).ok_or((ENODEV, ""))?;
        let parent = self.real_parent(ns, requested, &spec.kind);
        let device = self.device(parent.0, parent.1).ok_or((ENODEV, ""))?;
        let parent_mac = device.mac;
        let parent_mtu = device.mtu;
        let is_port = device.port.is_some();
        let siblings: Vec<LinkKind> = self
            .links_with_parent(parent.0, parent.1)
            .iter()
            .filter_map(|at| Some(self.device(at.0, at.1)?.kind.clone()))
            .collect();
        let is_vlan = matches!(spec.kind, LinkKind::Vlan { .. });
        if is_vlan && siblings.contains(&spec.kind) {
            return Err((EEXIST, "VLAN device already exists"));
        }
        if spec.mtu.is_some_and(|mtu| mtu > parent_mtu) || (!is_vlan && device.is_loopback) {
            return Err((EINVAL, ""));
        }
        // A link can have only one receive handler: for a bridge, for macvlans or for ipvlans.
        let uses_handler = |kind: &LinkKind| matches!(kind, LinkKind::Macvlan { .. } | LinkKind::Ipvlan { .. });
        let other_handler = siblings.iter().any(|other| uses_handler(other) && other.name() != spec.kind.name());
        if !is_vlan && (is_port || other_handler) {
            return Err((EBUSY, ""));
        }
        let is_passthru = |kind: &LinkKind| matches!(kind, LinkKind::Macvlan { mode: MacvlanMode::Passthru, .. });
        let macvlans = || siblings.iter().filter(|other| matches!(other, LinkKind::Macvlan { .. }));
        if macvlans().any(is_passthru) || (is_passthru(&spec.kind) && macvlans().next().is_some()) {
            return Err((EINVAL, ""));
        }
        let mac = match &spec.kind {
            kind if is_passthru(kind) => parent_mac,
            LinkKind::Ipvlan { .. } => parent_mac,
            LinkKind::Vlan { .. } => spec.mac.unwrap_or(parent_mac),
            _ => spec.mac.unwrap_or_else(|| self.random_mac()),
        };
        let device = Device::new(&spec.name, spec.kind.clone(), mac, spec.mtu.unwrap_or(parent_mtu));
        Ok(self.add(created_in, Device { parent: Some(parent), ..device }))
    }

    /// Adds a link that has no peer.
    pub(crate) fn add(&mut self, ns: NsId, device: Device) -> CreatedLink {
        let mac = Some(device.mac);
        let mtu = device.mtu;
        let index = next_index(self, ns);
        if let Some(namespace) = self.namespaces.get_mut(&ns) {
            namespace.register(device);
        }
        CreatedLink { index, peer_index: 0, mac, mtu }
    }

    /// Checks that a link can be brought up. The parent of a VLAN must be up. A macvlan needs a MAC address that no
    /// other macvlan on its parent, nor the parent, has.
    pub(crate) fn check_can_come_up(&self, ns: NsId, index: u32) -> Result<(), Refusal> {
        let Some(device) = self.device(ns, index).filter(|device| !device.up) else { return Ok(()) };
        let Some((parent_ns, parent)) = device.parent else { return Ok(()) };
        let parent_device = self.device(parent_ns, parent);
        match device.kind {
            LinkKind::Vlan { .. } if !parent_device.is_some_and(|parent| parent.up) => Err((ENETDOWN, "")),
            LinkKind::Macvlan { mode, .. } if mode != MacvlanMode::Passthru => {
                let siblings = self.links_with_parent(parent_ns, parent);
                let mut siblings = siblings.iter().filter_map(|at| self.device(at.0, at.1));
                let taken = parent_device.is_some_and(|parent| parent.mac == device.mac)
                    || siblings.any(|other| other.up && other.mac == device.mac);
                if taken { Err((EADDRINUSE, "")) } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    /// Lowers the MTU of the links on a parent whose MTU was lowered.
    pub(crate) fn lower_mtu_of_children(&mut self, ns: NsId, index: u32, mtu: u32) {
        for (child_ns, child) in self.links_with_parent(ns, index) {
            if self.device(child_ns, child).is_some_and(|device| device.mtu > mtu) {
                if let Some(namespace) = self.namespaces.get_mut(&child_ns) {
                    namespace.set_mtu(child, mtu);
                }
                self.lower_mtu_of_children(child_ns, child, mtu);
            }
        }
    }
}
