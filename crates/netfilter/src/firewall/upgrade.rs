//! Moves the accept rules of versions before 0.3.0 to their place after other programs' explicit rules.
//!
//! The rules of a subnet are replaced in one transaction, so no packet that is allowed gets lost.

use model::KernelError;

use crate::errors::Errors;
use crate::forward_accept::CNI_FORWARD;
use crate::iptables::tables::{FILTER, change_all, find_programs};
use crate::iptables::{accept, cni_forward};
use crate::nftables::forwarding::existing_accepts;
use crate::nftables::other_tables;
use crate::wire::Nft;

/// The number of subnets or addresses per transaction. A transaction must fit into the socket's buffer.
const SUBNETS: usize = 32;

/// Upgrades the accept rules of all networks, in iptables and in other tables.
pub(super) fn upgrade_accepts(nft: &mut Nft) -> Result<(), KernelError> {
    let programs = find_programs(Some(nft), FILTER, Some(CNI_FORWARD))?;
    let mut errors = Errors::default();
    for some in existing_accepts(nft)?.chunks(SUBNETS) {
        errors.add(nft.transact(|nft| Ok((Some(nft.generation()?), other_tables::correct(nft, some)?))));
        errors.add(change_all(Some(nft), &programs, FILTER, |program, tables| {
            accept::upgrade(tables, program.family, some)
        }));
    }
    errors.into_result()?;

    let mut has_more = true;
    while has_more {
        has_more = false;
        change_all(Some(nft), &programs, FILTER, |_, tables| {
            cni_forward::upgrade(tables, SUBNETS).inspect(|changes| has_more |= !changes.is_empty())
        })?;
    }
    Ok(())
}
