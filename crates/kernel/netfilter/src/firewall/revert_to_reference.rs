//! Helps to hand a running container over from cnm to the CNI reference plugins.
//!
//! The reference plugins do not know `table inet cnm`, so their DEL would leave the container's rules in that table.
//! With the methods in this file, the caller replaces those rules by iptables rules in the reference plugins' format.

use ipnet::IpNet;
use model::{AttachmentId, KernelError, KernelNames};

use super::host::HostFirewall;
use crate::iptables::masquerade::{self, Masqueraded};
use crate::nftables::ports;

impl HostFirewall {
    /// Whether any port of `attachment` is published through `table inet cnm`.
    pub fn has_ports_in_nftables(&mut self, attachment: &AttachmentId) -> Result<bool, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(false) };
        Ok(ports::exist(nft, &attachment.tag())? || ports::direct::has_chain(nft, &attachment.tag())?)
    }

    /// Deletes an attachment's published ports from `table inet cnm`. Keeps its iptables rules and conntrack entries.
    pub fn delete_ports_in_nftables(&mut self, attachment: &AttachmentId) -> Result<(), KernelError> {
        let Some(nft) = self.nft()? else { return Ok(()) };
        ports::delete(nft, &attachment.tag())?;
        ports::direct::remove(nft, &attachment.tag())
    }

    /// Adds iptables rules in the reference plugins' format that masquerade an attachment's addresses. The attachment's
    /// existing rules stay.
    pub fn masquerade_by_iptables(
        &mut self,
        attachment: &AttachmentId,
        addresses: &[IpNet],
    ) -> Result<(), KernelError> {
        let masqueraded = Masqueraded { addresses: addresses.to_vec(), ..Masqueraded::default() };
        masquerade::install(self.nft()?, attachment, &masqueraded)
    }
}
