//! Deletes the iptables chains `CNI-FORWARD` and `CNI-ADMIN` when cnm is uninstalled.
//!
//! All networks share these chains, so DEL leaves them in place. Uninstalling keeps them, too, if they still have rules
//! for a container, or rules of the administrator.

use model::{Family, KernelError};
use nf_tables::wire::{Nft, Step};

use crate::foreign::forward_accept::{CNI_FORWARD, FORWARD};
use crate::iptables::change::Change;
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::programs::{Program, Variant};
use crate::iptables::tables::{FILTER, Tables, change_all, find_iptables_variants};

/// Deletes `CNI-FORWARD` and the administrator's chain `admin` from `iptables-nft` and `iptables-legacy`, if the only
/// rule in these chains is the jump between them.
///
/// Also deletes the table `filter` of `iptables-nft` if it is then empty.
pub(crate) fn delete_forward_chains(mut nft: Option<&mut Nft>, admin: &str) -> Result<(), KernelError> {
    let programs = find_iptables_variants(nft.as_deref_mut(), FILTER, Some(CNI_FORWARD))?;
    change_all(nft.as_deref_mut(), &programs, FILTER, |_, tables| plan_deletion(tables, admin))?;
    delete_empty_tables(nft, &programs)
}

/// Deletes each table `filter` of `iptables-nft` among `programs` that filters nothing.
pub(crate) fn delete_empty_tables(nft: Option<&mut Nft>, programs: &[Program]) -> Result<(), KernelError> {
    let Some(nft) = nft else { return Ok(()) };
    let mut nft_programs = programs.iter().filter(|program| program.variant == Variant::Nft);
    nft_programs.try_for_each(|program| delete_empty_table(nft, program.family))
}

/// Plans to delete `CNI-FORWARD`, the jumps to it, and the administrator's chain `admin`.
fn plan_deletion(tables: &mut Tables<'_>, admin: &str) -> Result<Vec<Change>, KernelError> {
    let has_admin = tables.has_chain(FILTER, admin)?;
    if !tables.has_chain(FILTER, CNI_FORWARD)?
        || !tables.rules(FILTER, CNI_FORWARD, &|rule| rule.jump() != Some(admin))?.is_empty()
        || (has_admin && !tables.rules(FILTER, admin, &|_| true)?.is_empty())
    {
        return Ok(Vec::new());
    }

    let jumps = tables.jumps(FILTER, FORWARD, CNI_FORWARD)?;
    let mut changes: Vec<Change> = jumps.into_iter().map(|jump| Change::Delete(FILTER, jump)).collect();
    changes.push(Change::DeleteChain(FILTER, CNI_FORWARD.to_owned()));
    if has_admin {
        changes.push(Change::DeleteChain(FILTER, admin.to_owned()));
    }
    Ok(changes)
}

/// Deletes the table `filter` if its only chain is an empty `FORWARD` that accepts all packets.
fn delete_empty_table(nft: &mut Nft, family: Family) -> Result<(), KernelError> {
    let table = nft_table(family, FILTER);
    nft.transact(|nft| {
        let generation = nft.generation()?;
        let chains = nft.chains(Some(table))?;
        let is_empty = matches!(&chains[..], [chain] if chain.name == FORWARD && !chain.state.has_policy_drop)
            && nft.rules(table, FORWARD)?.is_empty()
            && nft.sets(table)?.is_empty();
        let steps = if is_empty { vec![Step::DeleteTable(table)] } else { Vec::new() };
        // Another program may add a rule before the table is deleted. `generation` lets `transact` notice that and run
        // this check again.
        Ok((Some(generation), steps))
    })
}
