//! Cleans up the host's firewall when cnm is uninstalled: deletes the tables and chains that outlive all containers.

use model::KernelError;
use nf_tables::definition::{BRIDGE, INET};
use nf_tables::wire::{Request, Step};

use super::host::HostFirewall;
use crate::foreign::forward_accept::DEFAULT_ADMIN_CHAIN;
use crate::iptables::unused;
use crate::monitor::admin_rules;
use crate::nftables::features::forward_filter::ADMIN;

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
}
