//! Lets `overlay-agent` restore an overlay's *VXLAN filter*: the firewall rules that drop VXLAN packets from unknown
//! senders. Without the filter, any machine that reaches the host's VXLAN port can send frames into the overlay.

use model::{
    ControlPlane, ENCRYPTED_UNDERLAY, HostLock, Intent, KernelError, Link, LinkKind, LockMode, LockableKernel, Owner,
    Vxlan, VxlanSenders,
};

use super::HostFirewall;
use crate::nftables::vxlan_senders;

impl HostFirewall {
    /// Restores an overlay's VXLAN filter (the rules that drop VXLAN packets from unknown senders), if another program
    /// has deleted it.
    ///
    /// This function can only write the filter for overlays that `overlay-agent` manages. That filter would be wrong
    /// for an overlay that uses EVPN. cnm's nftables table records which overlays use EVPN, but this information may
    /// have been deleted together with the filter. So the filter is restored only if the overlay is known to use the
    /// agent: either `uses_agent` is true, or an earlier call has found the agent's filter intact.
    pub fn restore_vxlan_filter(
        &mut self,
        kernel: &mut dyn LockableKernel,
        network: &str,
        vxlan: Vxlan,
        uses_agent: bool,
    ) -> Result<(), KernelError> {
        self.upgrade()?;
        let was_intact = self.agent_overlays.iter().any(|name| name == network);
        if !vxlan_senders::needs_install(self.required_nft()?, network, &[filter_intent(vxlan, Vec::new())])? {
            // The rules are intact. Remember this overlay, so that a later call restores the rules if they get deleted.
            if !was_intact {
                self.agent_overlays.push(network.to_owned());
            }
            return Ok(());
        }
        if !uses_agent && !was_intact {
            return Ok(());
        }

        // The filter may be missing because the DEL of the overlay's last container is running. That DEL holds the host
        // lock while it deletes first the filter and then the VXLAN device. So wait for the lock, and restore the
        // filter only if the device still exists.
        let mut lock = HostLock::take(kernel, LockMode::Shared)?;
        let is_device =
            |link: &Link| link.kind == LinkKind::Vxlan(vxlan) && Owner::network_of_alias(&link.alias) == Some(network);
        if lock.kernel().select_links(&is_device)?.is_empty()
            || self.overlays_of_other_control_planes()?.contains(&vxlan.vni)
        {
            self.agent_overlays.retain(|name| name != network);
            return Ok(());
        }

        // An encrypted overlay receives its VXLAN packets through the WireGuard device. Allow that device in the
        // filter, as ADD does. For an unencrypted overlay, `devices` is empty.
        let is_wireguard = |link: &Link| link.index == vxlan.underlay && link.name == ENCRYPTED_UNDERLAY;
        let devices = lock.kernel().select_links(&is_wireguard)?.into_iter().map(|link| link.name).collect();
        vxlan_senders::install(self.required_nft()?, network, &[filter_intent(vxlan, devices)])
    }
}

/// Returns the `Intent` from which the firewall builds the VXLAN filter of an overlay that uses `overlay-agent`.
///
/// The filter accepts VXLAN packets from a list of hosts, which the agent supplies later. Until then, the filter
/// accepts them from any host that is reached through the interfaces in `devices`.
const fn filter_intent(vxlan: Vxlan, devices: Vec<String>) -> Intent {
    let from = VxlanSenders::Dynamic { control_plane: ControlPlane::OverlayAgent, devices };
    Intent::Vxlan { port: vxlan.port, vni: vxlan.vni, from }
}
