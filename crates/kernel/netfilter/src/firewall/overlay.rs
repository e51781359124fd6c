//! The methods by which `overlay-agent` manages its part of the firewall: the ingress ports, and each overlay's *VXLAN
//! filter*, which drops VXLAN packets from unknown senders. Without the filter, any machine that reaches the host's
//! VXLAN port can send frames into the overlay.

use std::net::IpAddr;

use model::{
    ControlPlane, ENCRYPTED_UNDERLAY, Family, HostLock, Intent, KernelError, Link, LinkKind, LockMode, LockableKernel,
    Protocol, Publication, Vxlan, VxlanSenders, network_of_alias,
};
use nf_tables::definition::INET;
use nf_tables::wire::{Nft, Request};

use crate::conntrack;
use crate::firewall::host::HostFirewall;
use crate::foreign::iptables_legacy;
use crate::foreign::marker_chains::{accepts, marker_chains_of};
use crate::nftables::ingress::hosts::{self, IngressHost};
use crate::nftables::ingress::targets::IngressPorts;
use crate::nftables::ingress::{addresses_chain, ports};
use crate::nftables::ports::{HeldPort, list};
use crate::nftables::vxlan::Overlay;
use crate::nftables::{layout, vxlan_senders};

impl HostFirewall {
    /// Returns the VNIs of the overlays that `overlay-agent` does not manage, because they use another control plane,
    /// such as EVPN.
    pub fn overlays_of_other_control_planes(&mut self) -> Result<Vec<u32>, KernelError> {
        vxlan_senders::of_other_control_planes(self.required_nft()?)
    }

    /// Makes the firewall accept an overlay's VXLAN packets only from `hosts`.
    ///
    /// The call has an effect only if the overlay's hosts are discovered at run time, for example by `overlay-agent`
    /// (`VxlanSenders::Dynamic`). The caller need not hold the host lock.
    pub fn set_vxlan_hosts(&mut self, network: &str, port: u16, vni: u32, hosts: &[IpAddr]) -> Result<(), KernelError> {
        vxlan_senders::set_hosts(self.required_nft()?, network, Overlay { port, vni }, hosts)
    }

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

    /// Returns the published ports of all containers on this host.
    pub fn held_ports(&mut self) -> Result<Vec<HeldPort>, KernelError> {
        self.nft()?.map_or(Ok(Vec::new()), list)
    }

    /// Returns this host's ingress ports.
    pub fn ingress_ports(&mut self) -> Result<Vec<(Protocol, u16)>, KernelError> {
        self.nft()?.map_or(Ok(Vec::new()), ports::list)
    }

    /// Returns a message for each accept rule of an overlay's `bridge` that is missing or wrong in `iptables-legacy`.
    /// Unlike CHECK, this works on a host that has no container in the overlay.
    pub fn compare_legacy_accepts(&mut self, bridge: &str) -> Result<Vec<String>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(Vec::new()) };
        let marked = accepts(&marker_chains_of(nft, Some(bridge))?);
        if marked.is_empty() { Ok(Vec::new()) } else { iptables_legacy::compare(nft, &marked) }
    }

    /// Publishes the ingress ports on this host. `wanted` holds the ports to publish, and `earlier` holds the ports
    /// from the previous call.
    ///
    /// If a container has stopped serving a port since that call, also deletes the conntrack entries that still lead
    /// the port's clients to this container.
    pub fn set_ingress_ports(&mut self, earlier: &IngressPorts, wanted: &IngressPorts) -> Result<(), KernelError> {
        layout::require_known(self.required_nft()?)?;
        let mut changed = ports::set(self.required_nft()?, earlier, wanted)?;
        changed.extend(earlier.keys().chain(wanted.keys()).filter(|port| earlier.get(port) != wanted.get(port)));
        conntrack::delete_without_target(&changed, earlier, wanted, self.is_own_address)
    }

    /// Writes the nftables maps for the return path of connections through an overlay's routing mesh.
    ///
    /// A client may connect to host A while the container runs on host B. With these maps, the overlay's bridge on B
    /// sends the container's responses back to A, because only A can undo its DNAT.
    pub fn set_ingress_hosts(&mut self, hosts: &[IngressHost]) -> Result<(), KernelError> {
        layout::require_known(self.required_nft()?)?;
        hosts::set(self.required_nft()?, hosts)
    }
}

/// Checks that the container's network has `"ingress": true`, which allows publishing a port on all hosts of the
/// overlay. Such a network is recognised by the `ingress-addresses-…` chain for its bridge.
pub(super) fn check_ingress_enabled(nft: &mut Nft, publication: &Publication) -> Result<(), KernelError> {
    let device = publication.device.as_deref().unwrap_or_default();
    let chain = addresses_chain(device, Family::of(publication.target.addr())).name();
    if nft.ask(&[Request::Chain(INET, &chain)])?.replies[0].exists() {
        return Ok(());
    }
    let message = "ingress is disabled for this network; set \"ingress\": true in the entry of vxlan-overlay \
                   in the network's list of plugins";
    Err(KernelError::other("publish ports on every host", message))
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
