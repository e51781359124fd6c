//! Lets `overlay-agent` restore an overlay's *VXLAN filter*: the firewall rules that drop VXLAN packets from unknown
//! senders. Without the filter, any machine that reaches the host's VXLAN port can send frames into the overlay.

use model::{
    ControlPlane, ENCRYPTED_UNDERLAY, HostLock, Intent, KernelError, Link, LinkKind, LockMode, LockableKernel, Vxlan,
    VxlanSenders, network_of_alias,
};

use super::HostFirewall;
use crate::nftables::{layout, vxlan_senders};

impl HostFirewall {
    /// Whether [`Self::restore_vxlan_filter`] has found an intact filter for `overlay-agent` in an overlay.
    #[must_use]
    pub fn is_agent_overlay(&self, network: &str) -> bool {
        self.agent_overlays.iter().any(|name| name == network)
    }

    /// Restores an overlay's VXLAN filter, if another program has deleted it.
    ///
    /// Restores the filter only if the overlay is known to use `overlay-agent`, because an EVPN overlay needs a
    /// different filter. This is known in two cases:
    ///
    /// - The caller passes `uses_agent = true`.
    /// - An earlier call has found that the overlay has an intact filter for `overlay-agent`.
    ///
    /// cnm's nftables table also stores which overlays use EVPN. But an overlay without that entry may still use
    /// EVPN, because the entry may have been deleted together with the filter.
    pub fn restore_vxlan_filter(
        &mut self,
        kernel: &mut dyn LockableKernel,
        network: &str,
        vxlan: Vxlan,
        uses_agent: bool,
    ) -> Result<(), KernelError> {
        layout::require_known(self.required_nft()?)?;
        let was_intact = self.is_agent_overlay(network);
        if !vxlan_senders::needs_install(self.required_nft()?, network, &[filter_intent(vxlan, Vec::new())])? {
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
            |link: &Link| link.kind == LinkKind::Vxlan(vxlan) && network_of_alias(&link.alias) == Some(network);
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
/// The filter accepts VXLAN packets only from the overlay's hosts, which the agent adds to the filter later. Until
/// then, the filter trusts only the interfaces in `devices`: it accepts packets from any host that is reached through
/// one of them.
const fn filter_intent(vxlan: Vxlan, devices: Vec<String>) -> Intent {
    let from = VxlanSenders::Dynamic { control_plane: ControlPlane::OverlayAgent, devices };
    Intent::Vxlan { port: vxlan.port, vni: vxlan.vni, from }
}
