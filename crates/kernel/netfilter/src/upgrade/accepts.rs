//! Upgrades the accept rules of cnm versions before 0.3.0.
//!
//! Those versions put the accept rules for published ports at the top of a forward chain. There the rules accept a
//! client even if the administrator has banned that client further down in the chain. This module moves the accept
//! rules, so that they come after the administrator's rules. It runs just before cnm upgrades its own table,
//! `inet cnm`.
//!
//! One transaction both deletes a subnet's old rules and adds the new ones, so the ports stay open throughout.

use std::collections::HashSet;

use ipnet::IpNet;
use model::{Family, KernelError};
use nf_tables::wire::Nft;

use crate::errors::Errors;
use crate::foreign::forward_accept::{CNI_FORWARD, ForwardAccept, SUBNETS_PER_TRANSACTION};
use crate::foreign::iptables_inbound::IptablesForward;
use crate::foreign::marker_chains::existing_accepts;
use crate::foreign::subnet_chain::Responses;
use crate::foreign::{iptables_accept, other_tables};
use crate::iptables::change::Change;
use crate::iptables::cni_forward;
use crate::iptables::tables::{FILTER, Tables, change_all, find_iptables_variants};
use crate::upgrade::outdated_rules::{outdated_address_rules, outdated_subnet_rules};

/// Upgrades the accept rules that cnm versions before 0.3.0 have added to iptables and to other programs' nftables
/// tables.
pub(crate) fn upgrade_accepts(nft: &mut Nft) -> Result<(), KernelError> {
    let programs = find_iptables_variants(Some(nft), FILTER, Some(CNI_FORWARD))?;
    let mut errors = Errors::default();
    for chunk in existing_accepts(nft)?.chunks(SUBNETS_PER_TRANSACTION) {
        errors.add(nft.transact(|nft| Ok((Some(nft.generation()?), other_tables::plan_correction(nft, chunk)?))));
        errors.add(change_all(Some(nft), &programs, FILTER, |program, tables| {
            plan_subnet_upgrade(tables, program.family, chunk)
        }));
    }
    errors.into_result()?;

    let mut has_more = true;
    while has_more {
        has_more = false;
        change_all(Some(nft), &programs, FILTER, |_, tables| {
            plan_address_upgrade(tables, SUBNETS_PER_TRANSACTION).inspect(|changes| has_more |= !changes.is_empty())
        })?;
    }
    Ok(())
}

/// Plans the iptables changes that upgrade the accept rules for the subnets in `accepts`. Skips subnets of another IP
/// family than `family`, and subnets that have no rules from a version before 0.3.0.
fn plan_subnet_upgrade(
    tables: &mut Tables<'_>,
    family: Family,
    accepts: &[ForwardAccept],
) -> Result<Vec<Change>, KernelError> {
    let mut outdated = Vec::new();
    for accept in accepts.iter().filter(|accept| accept.family() == family) {
        if !outdated_subnet_rules(tables, accept)?.is_empty() {
            outdated.push(accept);
        }
    }
    if outdated.is_empty() {
        Ok(Vec::new())
    } else {
        iptables_accept::plan_correction(tables, &outdated, Responses::Tracked, Vec::new())
    }
}

/// Plans the iptables changes that replace at most `count` old accept rules for single container addresses.
///
/// To open a container's published ports, versions before 0.3.0 added a rule for the container's address to
/// `CNI-FORWARD` ([`outdated_address_rules`]). Such a rule is replaced only if its address is listed in the chain
/// `CNM-FORWARD`, where cnm lists the addresses of the containers that it has connected.
fn plan_address_upgrade(tables: &mut Tables<'_>, count: usize) -> Result<Vec<Change>, KernelError> {
    let owned: HashSet<IpNet> = cni_forward::list_owners(tables)?.into_iter().map(|(_, address)| address).collect();
    let mut outdated = outdated_address_rules(tables)?;
    outdated.retain(|(address, _)| owned.contains(address));
    outdated.truncate(count);
    if outdated.is_empty() {
        return Ok(Vec::new());
    }

    let addresses: HashSet<IpNet> = outdated.iter().map(|(address, _)| *address).collect();
    let accepts = Vec::from_iter(addresses.into_iter().map(ForwardAccept::of_address));
    // `tables` is either IPv4 or IPv6, so the first address gives the family of all.
    let mut changes =
        IptablesForward::read(tables, accepts[0].family())?.plan_correction(tables, &Vec::from_iter(&accepts))?.changes;
    changes.extend(outdated.into_iter().map(|(_, rule)| Change::Delete(FILTER, rule)));
    Ok(changes)
}
