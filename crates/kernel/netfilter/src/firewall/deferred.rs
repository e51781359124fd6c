//! The watcher's part in [deferring the accept rules in iptables](crate::foreign::iptables_standby).
//!
//! These methods work from the marker chains, so they also serve containers that the watcher cannot repair.

use model::{Family, KernelError, LockMode};
use system::lock::lock_host;

use super::host::HostFirewall;
use crate::foreign::forward_accept::{DEFAULT_ADMIN_CHAIN, FORWARD, SUBNETS_PER_TRANSACTION};
use crate::foreign::iptables_accept::{self, Depth};
use crate::foreign::iptables_inbound::IptablesForward;
use crate::foreign::iptables_standby::{MarkingRules, Need, TABLE_COMMENT, deferral_chain, has_only_subnet_chains};
use crate::foreign::marker_chains::accepts_with_subnet_chain;
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::tables::{FILTER, Tables};
use crate::nftables::definition::INET;
use crate::wire::{Nft, Reply, Request, Step};

impl HostFirewall {
    /// Deletes the iptables table `filter` if cnm has created it and nothing else uses it, and defers its rules. Only
    /// the running watcher may call this.
    pub fn defer_accept_rules(&mut self) -> Result<(), KernelError> {
        self.upgrade()?;
        let Some(nft) = self.nft()? else { return Ok(()) };
        for family in Family::BOTH {
            nft.transact(|nft| Ok((Some(nft.generation()?), plan_deferral(nft, family)?)))?;
        }
        Ok(())
    }

    /// Adds the deferred accept rules if the host needs them, and replaces the standby rules if `FORWARD` filters
    /// packets. Returns whether any subnet has got rules.
    pub fn complete_accept_rules(&mut self) -> Result<bool, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(false) };
        let mut has_added_rules = false;
        for family in Family::BOTH {
            has_added_rules |= complete(nft, family)?;
        }
        Ok(has_added_rules)
    }
}

fn plan_deferral(nft: &mut Nft, family: Family) -> Result<Vec<Step>, KernelError> {
    let table = nft_table(family, FILTER);
    let replies = nft.ask(&[Request::Table(table), Request::Table(INET)])?.replies;
    let is_own = matches!(&replies[0], Reply::Table { comment, .. } if comment == TABLE_COMMENT);
    if !is_own || !replies[1].exists() || !has_only_subnet_chains(nft, family)? {
        return Ok(Vec::new());
    }

    let accepts = accepts_with_subnet_chain(nft, family)?;
    let mut steps = MarkingRules::read(nft)?.plan_deletion(&Vec::from_iter(&accepts));
    steps.push(Step::DeleteTable(table));
    steps.push(Step::EnsureChain(INET, deferral_chain(family).into()));
    Ok(steps)
}

fn complete(nft: &mut Nft, family: Family) -> Result<bool, KernelError> {
    let is_deferred = nft.ask(&[Request::Chain(INET, deferral_chain(family))])?.replies[0].exists();
    let marking_rules = MarkingRules::read(nft)?;
    if !is_deferred && marking_rules.is_empty() {
        return Ok(false);
    }
    let is_due = match find_need(nft, family)? {
        Need::Deferred => false,
        Need::Standby => is_deferred,
        Need::Full => true,
    };
    if !is_due {
        return Ok(false);
    }

    // Keep a concurrent DEL from removing a subnet, which would then get rules that nothing deletes.
    let _lock = lock_host(LockMode::Exclusive)?;
    let mut accepts = accepts_with_subnet_chain(nft, family)?;
    accepts.retain(|accept| is_deferred || marking_rules.contains(accept));
    let mut has_added_rules = false;
    for accepts in accepts.chunks(SUBNETS_PER_TRANSACTION) {
        nft.transact(|nft| {
            let view = nft.ask(&iptables_accept::requests(accepts))?;
            let steps = iptables_accept::create(nft, accepts, &view.replies, DEFAULT_ADMIN_CHAIN, Depth::Rules)?;
            has_added_rules |= !steps.is_empty();
            Ok((Some(view.generation), steps))
        })?;
    }

    nft.transact(|nft| {
        let view = nft.ask(&[Request::Chain(INET, deferral_chain(family))])?;
        let mut steps = Vec::new();
        // Another program may have deleted the table `filter` again.
        if view.replies[0].exists() && find_need(nft, family)? != Need::Deferred {
            steps.push(Step::DeleteChain(INET, deferral_chain(family).into()));
        }
        Ok((Some(view.generation), steps))
    })?;
    Ok(has_added_rules)
}

fn find_need(nft: &mut Nft, family: Family) -> Result<Need, KernelError> {
    let tables = &mut Tables::Netlink { nft, family };
    let has_admin_chain = tables.has_chain(FILTER, DEFAULT_ADMIN_CHAIN)?;
    let forward = if tables.has_chain(FILTER, FORWARD)? { Some(IptablesForward::read(tables, family)?) } else { None };
    Need::find(forward.as_ref(), DEFAULT_ADMIN_CHAIN, has_admin_chain)
}
