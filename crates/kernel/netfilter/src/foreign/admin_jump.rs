//! Compares and restores the jump from `CNI-FORWARD` to the administrator's chain (`iptablesAdminChainName`), for the
//! `firewall` plugin's backends nftables and firewalld.
//!
//! The jump is created with a subnet's accept rules. Without it, these rules would accept what the administrator drops.

use model::{Family, Forwarding, KernelError};
use nf_tables::wire::{Effect, Nft};

use crate::foreign::forward_accept::CNI_FORWARD;
use crate::iptables::cni_forward::entry_rules;
use crate::iptables::nf_tables_variant::{self, Encoding, nft_table};
use crate::iptables::programs::{Program, Variant};
use crate::iptables::rule::Rule;
use crate::iptables::tables::{FILTER, Iptables, RequiredRule, Tables, find_iptables_variants};

/// Returns the variants of iptables that may have accept rules for the container's addresses.
fn find_programs(nft: &mut Nft, forwarding: &Forwarding) -> Result<Vec<Program>, KernelError> {
    let mut programs = find_iptables_variants(Some(nft), FILTER, Some(CNI_FORWARD))?;
    programs.retain(|program| forwarding.addresses.iter().any(|address| Family::of(address.addr()) == program.family));
    Ok(programs)
}

/// Returns the jump if it is missing although `CNI-FORWARD` leads to the accept rules of a subnet.
fn find_missing(tables: &mut Tables<'_>, forwarding: &Forwarding) -> Result<Vec<RequiredRule>, KernelError> {
    let leads_to_subnet = |rule: &Rule| rule.jump().is_some_and(|chain| chain.starts_with("CNM-"));
    if tables.rules(FILTER, CNI_FORWARD, &leads_to_subnet)?.is_empty() {
        return Ok(Vec::new());
    }
    let [jump, _] = entry_rules(&forwarding.admin_chain);
    tables.missing(vec![jump])
}

/// Returns a message for each variant and family of iptables that lacks the jump.
pub(crate) fn compare(nft: &mut Nft, forwarding: &Forwarding) -> Result<Vec<String>, KernelError> {
    let mut missing = Vec::new();
    for program in find_programs(nft, forwarding)? {
        // Look at the cached rules first, because a repair compares the jump for each container.
        if program.variant == Variant::Nft {
            let rules = nft.shared_rules(nft_table(program.family, FILTER), CNI_FORWARD)?;
            if rules.iter().any(|rule| matches!(&rule.effect, Effect::Jump(chain) if *chain == forwarding.admin_chain))
            {
                continue;
            }
        }
        missing.extend(Iptables::new(program, Some(nft)).read(&[FILTER], |tables| find_missing(tables, forwarding))?);
    }
    Ok(missing.iter().map(RequiredRule::to_string).collect())
}

/// Creates the jump where it is missing.
pub(crate) fn restore(nft: &mut Nft, forwarding: &Forwarding) -> Result<(), KernelError> {
    let mut plan = |tables: &mut Tables<'_>| {
        let missing = find_missing(tables, forwarding)?;
        tables.create(missing)
    };
    for program in find_programs(nft, forwarding)? {
        if program.variant != Variant::Nft {
            Iptables::new(program, None).change(&[FILTER], &mut plan)?;
            continue;
        }
        // `Iptables::change` would write the comment as an iptables extension, which a standby table must not have.
        let family = program.family;
        nft.transact(|nft| {
            let generation = nft.generation()?;
            let changes = plan(&mut Tables::Netlink { nft, family })?;
            Ok((Some(generation), nf_tables_variant::steps(nft, family, &changes, Encoding::Native)?))
        })?;
    }
    Ok(())
}
