//! Cleans up the host's firewall when cnm is uninstalled: hands running containers over to the CNI reference plugins,
//! and deletes the tables and chains that outlive all containers.
//!
//! The reference plugins do not know `table inet cnm`, so their DEL would leave a container's rules in that table. With
//! the methods in this file, the caller replaces those rules by iptables rules in the reference plugins' format.

use ipnet::IpNet;
use model::{AttachmentId, KernelError, KernelNames};
use nf_tables::definition::{BRIDGE, INET};
use nf_tables::wire::{Request, Step};

use super::host::HostFirewall;
use crate::foreign::forward_accept::DEFAULT_ADMIN_CHAIN;
use crate::iptables::masquerade::{self, Masqueraded};
use crate::iptables::unused;
use crate::monitor::admin_rules;
use crate::nftables::features::forward_filter::ADMIN;
use crate::nftables::ports;

impl HostFirewall {
    /// Deletes cnm's nftables tables, and the `firewall` plugin's unused iptables chains. Call it only when no
    /// container is connected.
    ///
    /// The chain `admin` in `table inet cnm` is for the administrator's own rules. If that chain has rules, the table
    /// is kept and the result is `false`.
    pub fn delete_tables(&mut self) -> Result<bool, KernelError> {
        // The table `inet cnm` has the only list of the subnets that must still leave a firewalld zone.
        self.finish_zone_removals()?;
        admin_rules::give_up()?;
        self.remove_isolation_if(&|_| true)?;
        unused::delete_forward_chains(self.nft()?, DEFAULT_ADMIN_CHAIN)?;
        // `None` means that this kernel has no nf_tables, so there are no tables to delete.
        let Some(nft) = self.nft()? else { return Ok(true) };

        let view = nft.ask(&[Request::Table(INET), Request::Table(BRIDGE), Request::Chain(INET, ADMIN)])?;
        let has_admin_rules = view.replies[2].exists() && !nft.rules(INET, ADMIN)?.is_empty();
        let mut steps = Vec::new();
        if view.replies[0].exists() && !has_admin_rules {
            steps.push(Step::DeleteTable(INET));
        }
        if view.replies[1].exists() {
            steps.push(Step::DeleteTable(BRIDGE));
        }
        if !steps.is_empty() {
            nft.commit(&steps)?;
        }
        Ok(!has_admin_rules)
    }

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
