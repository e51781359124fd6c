//! VXLAN devices, forwarding tables and neighbours.

use std::net::IpAddr;

use model::{CreatedLink, FdbEntry, LinkKind, LinkName, LinkSpec, Neighbour, Vxlan};

use crate::device::{Device, NsId};
use crate::fake_kernel::KernelState;
use crate::refusal::Refusal;
use crate::{EAFNOSUPPORT, EEXIST, EINVAL, ENODEV, ENOENT, EOPNOTSUPP};

/// Bytes of the outer headers (`VXLAN_HEADROOM`, `VXLAN6_HEADROOM`).
const fn headroom(local: IpAddr) -> u32 {
    if local.is_ipv4() { 50 } else { 70 }
}

impl KernelState {
    /// Creates a VXLAN device. There can be only one for each VNI and UDP port.
    pub(crate) fn create_vxlan(&mut self, ns: NsId, spec: &LinkSpec, vxlan: Vxlan) -> Result<CreatedLink, Refusal> {
        let namespace = self.namespaces.get(&ns).ok_or((ENODEV, ""))?;
        let same = |other: &Device| {
            matches!(&other.kind, LinkKind::Vxlan(other) if (other.vni, other.port) == (vxlan.vni, vxlan.port)
                && other.local.is_ipv4() == vxlan.local.is_ipv4())
        };
        let underlay_mtu = match vxlan.underlay {
            0 => None,
            index => Some(namespace.devices.get(&index).ok_or((ENODEV, "Invalid local interface"))?.mtu),
        };
        if vxlan.group.is_some_and(|group| group.is_ipv4() != vxlan.local.is_ipv4()) {
            return Err((EINVAL, "Local and remote address families do not match"));
        }
        if namespace.devices.values().any(same) {
            return Err((EEXIST, "A VXLAN device with the specified VNI already exists"));
        }
        let max_mtu = underlay_mtu.map(|mtu| mtu - headroom(vxlan.local));
        let mtu = spec.mtu.map(|mtu| max_mtu.map_or(mtu, |max| mtu.min(max))).or(max_mtu).unwrap_or(1500);
        let mac = spec.mac.unwrap_or_else(|| self.random_mac());
        let device = Device::new(&spec.name, LinkKind::Vxlan(vxlan), mac, mtu);
        Ok(self.add(ns, device))
    }

    /// Returns the link to whose forwarding table an entry belongs, or `EOPNOTSUPP` if the link has none.
    fn table_of(&mut self, ns: NsId, name: &LinkName, entry: FdbEntry) -> Result<&mut Device, Refusal> {
        let device = self.device_by_name(ns, name)?;
        match (entry.vtep, &device.kind) {
            (Some(_), LinkKind::Vxlan(_)) => Ok(device),
            (None, _) if device.port.is_some() => Ok(device),
            (Some(_) | None, _) => Err((EOPNOTSUPP, "")),
        }
    }

    pub(crate) fn set_fdb(&mut self, ns: NsId, name: &LinkName, entry: FdbEntry) -> Result<(), Refusal> {
        let device = self.table_of(ns, name, entry)?;
        if let (Some(vtep), LinkKind::Vxlan(vxlan)) = (entry.vtep, &device.kind)
            && vtep.is_ipv4() != vxlan.local.is_ipv4()
        {
            return Err((EAFNOSUPPORT, ""));
        }
        device.fdb.retain(|old| {
            let same_table = old.mac == entry.mac && old.vtep.is_some() == entry.vtep.is_some();
            !same_table || (entry.floods_to().is_some() && *old != entry)
        });
        device.fdb.push(entry);
        let master = device.master();
        let index = self.index_of(ns, name)?;
        if entry.vtep.is_none() {
            // A bridge has one table for all ports. The entry of another port for this MAC address is replaced.
            let ports = self.namespaces.get(&ns).map(|namespace| namespace.ports(master)).unwrap_or_default();
            for port in ports.into_iter().filter(|port| *port != index) {
                if let Some(device) = self.device_mut(ns, port) {
                    device.fdb.retain(|old| *old != entry);
                }
            }
        }
        Ok(())
    }

    /// Deletes a forwarding entry. If the table has this MAC address with another host, that is no error, and the entry
    /// stays (`__vxlan_fdb_delete`).
    pub(crate) fn delete_fdb(&mut self, ns: NsId, name: &LinkName, entry: FdbEntry) -> Result<(), Refusal> {
        let table = &mut self.table_of(ns, name, entry)?.fdb;
        let same = |old: &&FdbEntry| old.mac == entry.mac && old.vtep.is_some() == entry.vtep.is_some();
        table.iter().find(same).ok_or((ENOENT, ""))?;
        table.retain(|old| *old != entry);
        Ok(())
    }

    pub(crate) fn set_neighbour(&mut self, ns: NsId, name: &LinkName, entry: Neighbour) -> Result<(), Refusal> {
        self.device_by_name(ns, name).map(|device| {
            device.neighbours.insert(entry.ip, entry.mac);
        })
    }

    pub(crate) fn delete_neighbour(&mut self, ns: NsId, name: &LinkName, entry: Neighbour) -> Result<(), Refusal> {
        self.device_by_name(ns, name)?.neighbours.remove(&entry.ip).map(drop).ok_or((ENOENT, ""))
    }
}
