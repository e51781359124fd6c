//! Creates, compares and deletes the accept rules in the iptables chain `FORWARD`. The module `iptables_legacy`
//! compares and creates them in `iptables-legacy`.
//!
//! Normally, some accept rules come before the host's own rules in `FORWARD`, and some come after them:
//!
//! - Before the host's rules, cnm accepts the subnet's outgoing packets and their responses, as the reference plugin
//!   `firewall` does. The module `subnet_chain` plans those rules.
//! - After the host's rules, cnm accepts new connections to the subnet. The module `iptables_inbound` plans those
//!   rules.
//!
//! The exception is a subnet whose `ForwardAccept::precedes_host_rules` is false. All of its accept rules come after
//! the host's rules.
//!
//! While `FORWARD` of `iptables-nft` filters nothing, the rules are [on standby](super::iptables_standby).
//!
//! For `iptables-nft`, this module does not apply its changes. It returns them as steps, which the caller sends in its
//! nf_tables transaction. Changes to `iptables-legacy` are applied at once.

use model::{Family, KernelError};
use nf_tables::definition::INET;
use nf_tables::wire::{Nft, Reply, Request, Step};

use crate::foreign::forward_accept::{CNI_FORWARD, DOCKER_CHAIN, FORWARD, ForwardAccept, UFW_CHAIN, UFW6_CHAIN};
use crate::foreign::iptables_inbound::{self, ForwardManager, INBOUND, IptablesForward, is_forbidden};
use crate::foreign::iptables_standby::{self, choose_responses};
use crate::foreign::marker_chains::{setting_requests, with_settings_from_replies};
use crate::foreign::subnet_chain::{self, Responses, SubnetChain};
use crate::iptables::change::Change;
use crate::iptables::cni_forward::entry_rules;
use crate::iptables::nf_tables_variant::{self, Encoding, nft_table};
use crate::iptables::programs::{self, Program, Variant};
use crate::iptables::tables::{FILTER, Iptables, Tables};
use crate::nftables::features::forward_filter::MARK_CHAIN;

/// Groups accept rules by address family, and omits a family without rules.
pub(super) fn by_family(accepts: &[ForwardAccept]) -> impl Iterator<Item = (Family, Vec<&ForwardAccept>)> {
    let of_family = |family| (family, accepts.iter().filter(|accept| accept.family() == family).collect::<Vec<_>>());
    Family::BOTH.map(of_family).into_iter().filter(|(_, family_accepts)| !family_accepts.is_empty())
}

/// Returns the netlink requests whose replies [`create`] needs. They look up, in this order:
///
/// 1. The chains that store the option `acceptPublishedPorts`.
/// 2. ufw's chains for IPv4 and IPv6, which show whether the host uses ufw.
/// 3. For each address family: `FORWARD`, Docker's chain, and for each container subnet its marker chain and its chain
///    in iptables.
pub(crate) fn requests(accepts: &[ForwardAccept]) -> Vec<Request<'_>> {
    let mut requests = setting_requests(accepts);
    requests.push(Request::Chain(nft_table(Family::V4, FILTER), UFW_CHAIN));
    requests.push(Request::Chain(nft_table(Family::V6, FILTER), UFW6_CHAIN));
    for (family, family_accepts) in by_family(accepts) {
        let table = nft_table(family, FILTER);
        requests.push(Request::Chain(table, FORWARD));
        requests.push(Request::Chain(table, DOCKER_CHAIN));
        for accept in family_accepts {
            requests.push(Request::Chain(INET, accept.marker_chain()));
            requests.push(Request::Chain(table, &accept.chain));
        }
    }
    requests
}

/// How closely the subnets' chains are examined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// For ADD: an existing subnet's chain counts as complete if its use count is right, which saves listing its rules.
    UseCounts,
    Rules,
}

/// The state of the accept rules of one address family in `iptables-nft`.
struct FamilyState {
    family: Family,
    accepts: Vec<ForwardAccept>,
    /// How the host's rules must recognise responses.
    responses: Responses,
    findings: Findings,
}

/// Compares the accept rules in `iptables-nft` with the rules that the host needs. `replies` are the kernel's replies
/// to [`requests`].
///
/// Omits a family for which the host has neither the iptables binaries nor the chain `FORWARD`.
fn examine(
    nft: &mut Nft,
    accepts: &[ForwardAccept],
    replies: &[Reply],
    admin_chain: &str,
    depth: Depth,
) -> Result<Vec<FamilyState>, KernelError> {
    let mut replies = replies.iter();
    let accepts = with_settings_from_replies(nft, accepts, &mut replies)?;
    let mut chains = replies.map(Reply::chain);
    let has_ufw4 = chains.next().flatten().is_some();
    let has_ufw6 = chains.next().flatten().is_some();

    let mut states = Vec::new();
    for (family, family_accepts) in by_family(&accepts) {
        let forward_state = chains.next().flatten();
        let has_docker = chains.next().flatten().is_some();
        let mut has_new_subnet = false;
        let mut use_counts = Vec::new();
        for _ in &family_accepts {
            has_new_subnet |= chains.next().flatten().is_none();
            use_counts.push(chains.next().flatten().unwrap_or_default().use_count as usize);
        }
        if forward_state.is_none() && programs::check(family).is_err() {
            continue;
        }

        let tables = &mut Tables::Netlink { nft, family };
        let mut forward = match forward_state {
            Some(state) => IptablesForward::read_with_policy(tables, family, state.has_policy_drop)?,
            None => IptablesForward::absent(family)?,
        };
        forward.manager = Some(if has_ufw4 || has_ufw6 {
            ForwardManager::Ufw
        } else if has_docker {
            ForwardManager::Docker
        } else {
            ForwardManager::Administrator
        });
        let responses = choose_responses(&forward, admin_chain);

        let trusts_counts = depth == Depth::UseCounts && !has_new_subnet;
        let trusted_form = trusts_counts.then_some(responses);
        let mut findings = find_differences(tables, &forward, &family_accepts, use_counts, trusted_form)?;
        findings.differences.extend(compare_marking(nft, &findings.complete)?);

        let accepts = family_accepts.into_iter().cloned().collect();
        states.push(FamilyState { family, accepts, responses, findings });
    }
    Ok(states)
}

/// Returns a message for each subnet whose standby rules wait for a sign that no rule sets.
fn compare_marking(nft: &mut Nft, complete: &[(ForwardAccept, Responses)]) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    for (accept, responses) in complete {
        if *responses != Responses::Tracked && !iptables_standby::has_marking(nft, accept, *responses)? {
            let ForwardAccept { chain, subnet, .. } = accept;
            differences.push(format!("chain {chain} needs the rules for {subnet} in chain {MARK_CHAIN} of {INET}"));
        }
    }
    Ok(differences)
}

/// Returns a message for each accept rule or chain that is missing or wrong in `iptables-nft`.
pub(crate) fn compare(nft: &mut Nft, accepts: &[ForwardAccept], admin_chain: &str) -> Result<Vec<String>, KernelError> {
    let replies = nft.ask(&requests(accepts))?.replies;
    let mut differences = Vec::new();
    for FamilyState { family, findings, .. } in examine(nft, accepts, &replies, admin_chain, Depth::Rules)? {
        let table = nft_table(family, FILTER);
        differences.extend(findings.differences.iter().map(|difference| format!("{table}: {difference}")));
    }
    Ok(differences)
}

/// The result of [`find_differences`].
#[derive(Default)]
pub(super) struct Findings {
    /// A message for each missing or wrong accept rule.
    pub(super) differences: Vec<String>,
    /// The subnets whose chains were read and are complete, each with the form of its chain.
    complete: Vec<(ForwardAccept, Responses)>,
}

/// Examines the accept rules in one iptables variant (nft or legacy) and address family.
///
/// `use_counts` has one number for each subnet in `accepts`. A subnet's chain is not read if its use count
/// fits the `trusted_form`.
pub(super) fn find_differences(
    tables: &mut Tables<'_>,
    forward: &IptablesForward,
    accepts: &[&ForwardAccept],
    use_counts: Vec<usize>,
    trusted_form: Option<Responses>,
) -> Result<Findings, KernelError> {
    let mut findings = Findings::default();
    let Findings { differences, complete } = &mut findings;
    if is_forbidden(accepts[0].family())? {
        // The host's setting `forbiddenTables` keeps cnm out of the table `filter`, so report any remaining accept
        // rules.
        if !plan_deletion(tables, accepts)?.is_empty() {
            differences.push(format!(
                "the iptables table `filter` has cnm's accept rules for {}, although forbiddenTables lists that table",
                accepts[0].subnet
            ));
        }
        return Ok(findings);
    }
    if accepts.iter().any(|accept| accept.precedes_host_rules) && forward.jump_index(CNI_FORWARD).is_none() {
        differences.push(format!("the rule of chain {FORWARD} that leads to {CNI_FORWARD} is missing"));
    }
    for (accept, use_count) in accepts.iter().zip(use_counts).filter(|(accept, _)| accept.precedes_host_rules) {
        if trusted_form.is_some_and(|form| use_count == subnet_chain::use_count(accept, form)) {
            continue;
        }
        match SubnetChain::read(tables, accept, use_count)? {
            SubnetChain::Complete(responses) => complete.push(((*accept).clone(), responses)),
            SubnetChain::Faulty(problem) => {
                differences.push(format!("chain {}, which accepts {}, {problem}", accept.chain, accept.subnet));
            }
        }
    }
    differences.extend(forward.plan_correction(tables, accepts)?.differences);
    Ok(findings)
}

/// Returns the nf_tables changes that create the missing accept rules in `iptables-nft`. `replies` are the kernel's
/// replies to [`requests`].
pub(crate) fn create(
    nft: &mut Nft,
    accepts: &[ForwardAccept],
    replies: &[Reply],
    admin_chain: &str,
    depth: Depth,
) -> Result<Vec<Step>, KernelError> {
    let mut steps = Vec::new();
    for state in examine(nft, accepts, replies, admin_chain, depth)? {
        let needs_conversion = state.findings.complete.iter().any(|(_, responses)| *responses < state.responses);
        if state.findings.differences.is_empty() && !needs_conversion {
            continue;
        }

        // Never replace the usual rules by standby rules: another network may have asked for them.
        let mut accepts = Vec::from_iter(&state.accepts);
        let mut responses = state.responses;
        let has_conntrack =
            |accept: &ForwardAccept| state.findings.complete.contains(&(accept.clone(), Responses::Tracked));
        if state.accepts.iter().all(has_conntrack) {
            responses = Responses::Tracked;
        } else if responses != Responses::Tracked {
            accepts.retain(|accept| !has_conntrack(accept));
        }
        steps.extend(plan_family(nft, state.family, &accepts, responses, admin_chain)?);
    }
    Ok(steps)
}

/// Returns the nf_tables changes that give the subnets of one address family their rules.
fn plan_family(
    nft: &mut Nft,
    family: Family,
    accepts: &[&ForwardAccept],
    responses: Responses,
    admin_chain: &str,
) -> Result<Vec<Step>, KernelError> {
    let (mut steps, encoding) = if responses == Responses::Tracked || is_forbidden(family)? {
        (iptables_standby::plan_marking_deletion(nft, family, accepts)?, Encoding::of_filter_table(nft, family)?)
    } else {
        let mut unmarked = Vec::new();
        for accept in accepts.iter().filter(|accept| accept.precedes_host_rules) {
            if !iptables_standby::has_marking(nft, accept, responses)? {
                unmarked.push(*accept);
            }
        }
        let mut steps = vec![iptables_standby::create_table(family)];
        steps.extend(iptables_standby::plan_marking(nft, family, &unmarked, responses)?);
        (steps, Encoding::Native)
    };
    let changes = plan_creation(&mut Tables::Netlink { nft, family }, accepts, responses, admin_chain)?;
    steps.extend(nf_tables_variant::steps(nft, family, &changes, encoding)?);
    Ok(steps)
}

/// Plans the changes that create the subnets' missing accept rules. If the host's setting `forbiddenTables` forbids cnm
/// to add rules to the table `filter`, plans to delete the accept rules instead.
pub(super) fn plan_creation(
    tables: &mut Tables<'_>,
    accepts: &[&ForwardAccept],
    responses: Responses,
    admin_chain: &str,
) -> Result<Vec<Change>, KernelError> {
    if is_forbidden(accepts[0].family())? {
        return plan_deletion(tables, accepts);
    }
    let needs_cni_forward = accepts.iter().any(|accept| accept.precedes_host_rules);
    let shared_jumps = if needs_cni_forward { entry_rules(admin_chain).into() } else { Vec::new() };
    let mut changes = IptablesForward::read(tables, accepts[0].family())?.plan_correction(tables, accepts)?.changes;
    let mut missing = tables.missing(shared_jumps)?;
    for accept in accepts.iter().filter(|accept| accept.precedes_host_rules) {
        missing.extend(subnet_chain::plan_correction(tables, accept, responses, &mut changes)?);
    }
    changes.extend(tables.create(missing)?);
    // Move the deletions to the end, because they would shift the positions of new rules.
    Change::move_deletions_to_end(&mut changes);
    Ok(changes)
}

/// Returns the `--comment` texts of the jump rules in `CNI-FORWARD` and `CNM-INBOUND`. These jumps lead to the chains
/// with each container subnet's accept rules.
pub(crate) fn list_comments(tables: &mut Tables<'_>) -> Result<Vec<String>, KernelError> {
    let mut comments = Vec::new();
    for chain in [CNI_FORWARD, INBOUND] {
        let jumps = tables.rules(FILTER, chain, &|rule| rule.jump().is_some())?;
        comments.extend(jumps.iter().filter_map(|jump| jump.rule.comment()).map(str::to_owned));
    }
    Ok(comments)
}

/// Deletes the subnets' accept rules from `iptables-legacy` at once. For `iptables-nft`, returns the deletions as steps
/// for the caller's transaction.
pub(crate) fn delete(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    for (family, family_accepts) in by_family(accepts) {
        let mut iptables = Iptables::new(Program { variant: Variant::Legacy, family }, None);
        iptables.change(&[FILTER], &mut |tables| plan_deletion(tables, &family_accepts))?;
    }

    let mut steps = Vec::new();
    for (family, family_accepts) in by_family(accepts) {
        steps.extend(iptables_standby::plan_marking_deletion(nft, family, &family_accepts)?);
        let changes = plan_deletion(&mut Tables::Netlink { nft, family }, &family_accepts)?;
        steps.extend(nf_tables_variant::steps(nft, family, &changes, Encoding::Xtables)?);
    }
    Ok(steps)
}

/// Plans the changes that delete all accept rules of the subnets, both before and after the host's own rules.
fn plan_deletion(tables: &mut Tables<'_>, accepts: &[&ForwardAccept]) -> Result<Vec<Change>, KernelError> {
    let mut changes = iptables_inbound::plan_deletion(tables, accepts)?;
    for ForwardAccept { chain, .. } in accepts {
        if tables.has_chain(FILTER, chain)? {
            let jumps = tables.jumps(FILTER, CNI_FORWARD, chain)?.into_iter();
            changes.extend(jumps.map(|jump| Change::Delete(FILTER, jump)));
            changes.push(Change::DeleteChain(FILTER, chain.clone()));
        }
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::foreign::forward_accept::InboundConnections;

    #[test]
    fn accept_rules_of_a_subnet_are_created_once() {
        let accept = |subnet: &str| {
            ForwardAccept::new(subnet, Some("cni0".into()), subnet.parse().unwrap(), InboundConnections::Redirected)
        };
        let accepts = ["10.1.2.0/24", "10.1.3.0/24"].map(accept);
        let accepts: Vec<&ForwardAccept> = accepts.iter().collect();
        let mut tables = Tables::parse("");
        let changes = plan_creation(&mut tables, &accepts, Responses::Tracked, "MINE").unwrap();
        tables.apply(changes);
        assert!(tables.has_chain(FILTER, "MINE").unwrap() && tables.texts(FILTER, CNI_FORWARD).len() == 5);
        assert_eq!(plan_creation(&mut tables, &accepts, Responses::Tracked, "MINE").unwrap(), []);
        let changes = plan_deletion(&mut tables, &accepts[..1]).unwrap();
        tables.apply(changes);
        assert!(!tables.has_chain(FILTER, &accepts[0].chain).unwrap());
        assert_eq!(tables.texts(FILTER, &accepts[1].chain).len(), 2);
        assert_eq!(plan_deletion(&mut tables, &accepts[..1]).unwrap(), []);
    }
}
