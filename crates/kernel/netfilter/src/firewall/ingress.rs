//! The functions by which `overlay-agent` manages ingress ports.

use model::{Family, KernelError, Protocol, Publication};
use nf_tables::definition::INET;
use nf_tables::wire::{Nft, Request};

use crate::conntrack;
use crate::firewall::host::HostFirewall;
use crate::foreign::iptables_legacy;
use crate::foreign::marker_chains::{accepts, marker_chains_of};
use crate::nftables::ingress::addresses_chain;
use crate::nftables::ingress::hosts::{self, IngressHost};
use crate::nftables::ingress::ports;
use crate::nftables::ingress::targets::IngressPorts;
use crate::nftables::layout;
use crate::nftables::ports::{HeldPort, list};

impl HostFirewall {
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
