//! Lets `overlay-agent` restore the rules that check the senders of VXLAN packets. Without these rules, any machine
//! that reaches the host's VXLAN port can send frames into an overlay.

use model::{
    ControlPlane, ENCRYPTED_UNDERLAY, HostLock, Intent, KernelError, Link, LinkKind, LockMode, LockableKernel, Owner,
    Vxlan, VxlanSenders,
};

use super::HostFirewall;
use crate::nftables::vxlan_senders;

impl HostFirewall {
    /// Restores the rules that check an overlay's VXLAN senders, if another program has deleted them.
    ///
    /// The restored rules are for an overlay that uses `overlay-agent`, so they would be wrong for an overlay that uses
    /// EVPN. cnm's nftables table records which overlays use EVPN, but that information may have been deleted together
    /// with the rules. So this function restores the rules only if the overlay is known to use the agent: either
    /// `uses_agent` is true, or an earlier call has found the agent's rules intact.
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

        // The last container's DEL deletes the rules and then the VXLAN device, while it holds the host lock. Wait for
        // that lock before looking for the device, so that the rules of a deleted overlay do not return.
        let mut lock = HostLock::take(kernel, LockMode::Shared)?;
        let is_device =
            |link: &Link| link.kind == LinkKind::Vxlan(vxlan) && Owner::network_of_alias(&link.alias) == Some(network);
        if lock.kernel().select_links(&is_device)?.is_empty()
            || self.overlays_of_other_control_planes()?.contains(&vxlan.vni)
        {
            self.agent_overlays.retain(|name| name != network);
            return Ok(());
        }

        // Like ADD, let an encrypted overlay accept packets from the WireGuard device.
        let is_wireguard = |link: &Link| link.index == vxlan.underlay && link.name == ENCRYPTED_UNDERLAY;
        let devices = lock.kernel().select_links(&is_wireguard)?.into_iter().map(|link| link.name).collect();
        vxlan_senders::install(self.required_nft()?, network, &[filter_intent(vxlan, devices)])
    }
}

/// Describes the VXLAN filter of an overlay that uses `overlay-agent`. Until the agent has listed the overlay's hosts,
/// the filter accepts VXLAN packets from any host that is reached through the interfaces in `devices`.
const fn filter_intent(vxlan: Vxlan, devices: Vec<String>) -> Intent {
    let from = VxlanSenders::Dynamic { control_plane: ControlPlane::OverlayAgent, devices };
    Intent::Vxlan { port: vxlan.port, vni: vxlan.vni, from }
}
