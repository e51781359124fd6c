//! Compares and creates the [accept rules](super::iptables_accept) in `iptables-legacy`.
//!
//! That variant sends no notifications, and nft(8) does not save its rules. So it always gets the usual rules.

use model::KernelError;
use nf_tables::wire::Nft;

use crate::foreign::forward_accept::{FORWARD, ForwardAccept};
use crate::foreign::iptables_accept::{by_family, find_differences, plan_creation};
use crate::foreign::iptables_inbound::IptablesForward;
use crate::foreign::marker_chains::with_settings;
use crate::foreign::subnet_chain::Responses;
use crate::iptables::programs::{Program, Variant, has_legacy_table};
use crate::iptables::tables::{FILTER, Iptables};

/// Returns a message for each accept rule or chain that is missing or wrong in `iptables-legacy`, if its chain
/// `FORWARD` may drop packets.
pub(crate) fn compare(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    for (family, family_accepts) in by_family(&with_settings(nft, accepts)?) {
        Iptables::new(Program { variant: Variant::Legacy, family }, None).read(&[FILTER], |tables| {
            if tables.may_drop(FILTER, FORWARD) {
                let count_uses = |accept: &&ForwardAccept| tables.count_uses(FILTER, &accept.chain);
                let use_counts = family_accepts.iter().map(count_uses).collect::<Result<_, _>>()?;
                let forward = IptablesForward::read(tables, family)?;
                differences.extend(find_differences(tables, &forward, &family_accepts, use_counts, None)?.differences);
            }
            Ok(())
        })?;
    }
    Ok(differences.iter().map(|difference| format!("legacy iptables: {difference}")).collect())
}

/// Whether an earlier ADD has already set up a subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SubnetState {
    /// The subnet's accept rules may be missing from `iptables-legacy`, for one of two reasons:
    ///
    /// - The subnet is getting its first endpoint.
    /// - `nft -f` has restored the subnet's nftables chains from a saved ruleset. That command does not restore the
    ///   rules of `iptables-legacy`.
    New,
    /// An earlier ADD has set up the subnet.
    Known,
}

/// Creates the missing accept rules in `iptables-legacy` in either of two cases:
///
/// - The legacy chain `FORWARD` may drop packets.
/// - `iptables-legacy` is the host's default `iptables`, and no earlier ADD has set up the subnet's rules
///   ([`SubnetState::New`]).
pub(crate) fn create(
    nft: &mut Nft,
    accepts: &[ForwardAccept],
    admin_chain: &str,
    state: SubnetState,
) -> Result<(), KernelError> {
    by_family(accepts).try_for_each(|(family, family_accepts)| {
        let program = Program { variant: Variant::Legacy, family };
        let is_new_in_default_variant = state == SubnetState::New && Program::default(family) == program;
        if !is_new_in_default_variant && !has_legacy_table(family, FILTER)? {
            return Ok(());
        }
        let family_accepts = with_settings(nft, &Vec::from_iter(family_accepts.into_iter().cloned()))?;
        Iptables::new(program, None).change(&[FILTER], &mut |tables| {
            if !is_new_in_default_variant && !tables.may_drop(FILTER, FORWARD) {
                return Ok(Vec::new());
            }
            plan_creation(tables, &Vec::from_iter(&family_accepts), Responses::Tracked, admin_chain)
        })
    })
}
