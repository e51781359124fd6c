//! Ports that all hosts of an overlay publish, for `overlay-agent`.

use model::{Family, KernelError, Protocol, Publication};

use crate::conntrack;
use crate::firewall::host::HostFirewall;
use crate::nftables::definition::INET;
use crate::nftables::ingress::addresses_chain;
use crate::nftables::ingress::hosts::{self, IngressHost};
use crate::nftables::ingress::ports;
use crate::nftables::ingress::targets::IngressPorts;
use crate::nftables::ports::{HeldPort, list};
use crate::wire::{Nft, Question};

impl HostFirewall {
    /// The published ports of all containers on this host.
    pub fn held_ports(&mut self) -> Result<Vec<HeldPort>, KernelError> {
        self.nft()?.map_or(Ok(Vec::new()), list)
    }

    /// The ports that this host publishes for the containers of all hosts.
    pub fn ingress_ports(&mut self) -> Result<Vec<(Protocol, u16)>, KernelError> {
        self.nft()?.map_or(Ok(Vec::new()), ports::list)
    }

    /// Publishes the ports of overlays. `earlier` are the ports of the last call: connections to containers that only
    /// they have end.
    pub fn set_ingress_ports(&mut self, earlier: &IngressPorts, wanted: &IngressPorts) -> Result<(), KernelError> {
        self.upgrade()?;
        let mut changed = ports::set(self.required_nft()?, earlier, wanted)?;
        changed.extend(earlier.keys().chain(wanted.keys()).filter(|port| earlier.get(port) != wanted.get(port)));
        conntrack::delete_without_target(&changed, earlier, wanted, self.is_own_address)
    }

    /// Tells the bridges which host has which ingress addresses.
    pub fn set_ingress_hosts(&mut self, hosts: &[IngressHost]) -> Result<(), KernelError> {
        self.upgrade()?;
        hosts::set(self.required_nft()?, hosts)
    }
}

/// Checks that the network of a container can publish ports on every host.
pub(super) fn check_network(nft: &mut Nft, publication: &Publication) -> Result<(), KernelError> {
    let device = publication.device.as_deref().unwrap_or_default();
    let chain = addresses_chain(device, Family::of(publication.target.addr())).name();
    if nft.ask(&[Question::Chain(INET, &chain)])?.answers[0].exists() {
        return Ok(());
    }
    let message = "the network does not have \"ingress\": true in the entry of vxlan-overlay";
    Err(KernelError::other("publish ports on every host", message))
}
