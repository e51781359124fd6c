//! Converts the iptables rules of cnm 0.4.0 and earlier to [standby rules](crate::foreign::iptables_standby), on a host
//! where nothing else uses the table `filter`. nft(8) can then save and load the host's ruleset.

use model::{Family, KernelError};

use crate::foreign::forward_accept::{DEFAULT_ADMIN_CHAIN, SUBNETS_PER_TRANSACTION};
use crate::foreign::iptables_accept;
use crate::foreign::iptables_standby::{Need, has_only_subnet_chains};
use crate::foreign::marker_chains::accepts_with_subnet_chain;
use crate::iptables::nf_tables_variant::{Encoding, nft_table, to_nft};
use crate::iptables::tables::{FILTER, Tables};
use crate::wire::{Nft, Step};

/// Converts the rules of both address families.
pub(crate) fn convert_to_standby(nft: &mut Nft) -> Result<(), KernelError> {
    for family in Family::BOTH {
        if has_only_subnet_chains(nft, family)? {
            convert_subnet_chains(nft, family)?;
            convert_jumps(nft, family)?;
        }
    }
    Ok(())
}

fn convert_subnet_chains(nft: &mut Nft, family: Family) -> Result<(), KernelError> {
    for accepts in accepts_with_subnet_chain(nft, family)?.chunks(SUBNETS_PER_TRANSACTION) {
        let accepts = Vec::from_iter(accepts);
        nft.transact(|nft| {
            let generation = nft.generation()?;
            let steps = iptables_accept::plan_family(nft, family, &accepts, Need::Standby, DEFAULT_ADMIN_CHAIN)?;
            Ok((Some(generation), steps))
        })?;
    }
    Ok(())
}

/// Writes each jump again, because its comment is an iptables extension.
fn convert_jumps(nft: &mut Nft, family: Family) -> Result<(), KernelError> {
    let table = nft_table(family, FILTER);
    let jumps = Tables::Netlink { nft, family }.all_rules(FILTER, &|rule| rule.jump().is_some())?;
    for jumps in jumps.chunks(SUBNETS_PER_TRANSACTION) {
        let mut steps = Vec::new();
        for jump in jumps {
            let Some(rule) = to_nft(&jump.rule, family, Encoding::Native) else { continue };
            steps.push(Step::AddRuleAfter(table, jump.chain.clone(), jump.handle, rule));
            steps.push(Step::DeleteRule(table, jump.chain.clone(), jump.handle));
        }
        // If another program has deleted one of the jumps meanwhile, the kernel refuses the whole transaction.
        nft.commit(&steps)?;
    }
    Ok(())
}
