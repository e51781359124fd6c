//! Changes the settings of bridge ports: flags, state and VLANs.

use model::{LinkName, PortFlags, PortVlan, VlanRange};

use crate::device::{NsId, Port};
use crate::fake_kernel::KernelState;
use crate::refusal::Refusal;
use crate::{EINVAL, ENETDOWN, ENODEV, EOPNOTSUPP};

impl KernelState {
    /// Returns the bridge port that a request names.
    fn port(&mut self, ns: NsId, name: &LinkName) -> Result<&mut Port, Refusal> {
        let index = self.namespaces.get(&ns).and_then(|namespace| namespace.find(name)).ok_or((ENODEV, ""))?;
        self.device_mut(ns, index).and_then(|device| device.port.as_mut()).ok_or((EOPNOTSUPP, ""))
    }

    pub(crate) fn set_port(&mut self, ns: NsId, name: &LinkName, flags: PortFlags) -> Result<(), Refusal> {
        self.port(ns, name).map(|port| port.flags = flags)
    }

    /// Disables a bridge port (`IFLA_BRPORT_STATE`).
    pub(crate) fn disable_port(&mut self, ns: NsId, name: &LinkName) -> Result<(), Refusal> {
        self.port(ns, name)?;
        let index = self.index_of(ns, name)?;
        let device = self.device_mut(ns, index).ok_or((ENODEV, ""))?;
        if !device.up {
            return Err((ENETDOWN, ""));
        }
        let master = device.master();
        if let Some(port) = &mut device.port {
            port.disabled = true;
        }
        let bridge = self.device_mut(ns, master).and_then(|device| device.bridge.as_mut());
        if let Some(bridge) = bridge {
            bridge.carrier = bridge.carrier.or(Some(false));
        }
        self.run_background_work();
        Ok(())
    }

    pub(crate) fn add_vlan(&mut self, ns: NsId, name: &LinkName, range: VlanRange) -> Result<(), Refusal> {
        let supported = self.vlan_filtering;
        let port = self.port(ns, name)?;
        if !supported {
            return Err((EOPNOTSUPP, ""));
        }
        if range.first == 0 || range.last > 4094 || range.first > range.last {
            return Err((EINVAL, ""));
        }
        if range.native {
            port.vlans.values_mut().for_each(|vlan| vlan.pvid = false);
        }
        let vlan = |id| (id, PortVlan { id, pvid: range.native, untagged: range.native });
        port.vlans.extend((range.first..=range.last).map(vlan));
        Ok(())
    }

    pub(crate) fn delete_vlan(&mut self, ns: NsId, name: &LinkName, range: VlanRange) -> Result<(), Refusal> {
        let supported = self.vlan_filtering;
        let port = self.port(ns, name)?;
        if !supported {
            return Err((EOPNOTSUPP, ""));
        }
        // It is no error if the port does not have the VLAN (`br_vlan_info`).
        port.vlans.retain(|id, _| !(range.first..=range.last).contains(id));
        Ok(())
    }
}
