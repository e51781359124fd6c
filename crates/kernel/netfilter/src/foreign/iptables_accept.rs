//! Creates, compares and deletes the accept rules in the iptables chain `FORWARD`. This module handles both
//! `iptables-nft` and `iptables-legacy`.
//!
//! Normally, some accept rules come before the host's own rules in `FORWARD`, and some come after them:
//!
//! - Before the host's rules, cnm accepts the subnet's outgoing packets and their responses, as the reference plugin
//!   `firewall` does. For this, each subnet has a chain `CNM-<hash>`, called the *subnet's chain*. `FORWARD` jumps to
//!   `CNI-FORWARD`, which jumps to the subnet's chain.
//! - After the host's rules, cnm accepts new connections to the subnet. The module `iptables_inbound` plans those
//!   rules.
//!
//! The exception is a subnet whose `ForwardAccept::precedes_host_rules` is false. All of its accept rules come after
//! the host's rules.
//!
//! For `iptables-nft`, this module does not apply its changes. It returns them as steps, which the caller sends in its
//! nf_tables transaction. Changes to `iptables-legacy` are applied at once.

use model::{Family, KernelError};

use crate::foreign::forward_accept::{CNI_FORWARD, FORWARD, ForwardAccept, UFW_CHAIN, UFW6_CHAIN};
use crate::foreign::iptables_inbound::{self, INBOUND, IptablesForward, accept_rule, is_forbidden};
use crate::foreign::marker_chains::{setting_requests, with_settings, with_settings_from_replies};
use crate::iptables::change::Change;
use crate::iptables::cni_forward::entry_rules;
use crate::iptables::nf_tables_variant;
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::programs::{self, Program, Variant, has_legacy_table};
use crate::iptables::rule::{Match, comment, quote};
use crate::iptables::tables::{FILTER, Iptables, Place, RequiredRule, Tables};
use crate::upgrade::outdated_rules::outdated_subnet_rules;
use crate::wire::{Nft, Reply, Request, Step};

/// The use count of a subnet's chain `CNM-<hash>` when no rule is missing. The kernel counts the rules in a chain plus
/// the jumps to it. This chain has two rules (for outgoing packets and for their responses), and one jump leads to it.
const COMPLETE_USE_COUNT: usize = 3;

/// Groups accept rules by address family, and omits a family without rules.
fn by_family(accepts: &[ForwardAccept]) -> impl Iterator<Item = (Family, Vec<&ForwardAccept>)> {
    let of_family = |family| (family, accepts.iter().filter(|accept| accept.family() == family).collect::<Vec<_>>());
    Family::BOTH.map(of_family).into_iter().filter(|(_, family_accepts)| !family_accepts.is_empty())
}

/// Returns the rules that accept a subnet's outgoing packets and their responses. These are two ACCEPT rules in the
/// subnet's chain `CNM-<hash>`, and the jump from `CNI-FORWARD` to that chain.
fn subnet_rules(accept: &ForwardAccept) -> [RequiredRule; COMPLETE_USE_COUNT] {
    let ForwardAccept { device, subnet, chain, .. } = accept;
    let device = device.as_ref().map(|device| format!(" -i {}", quote(device))).unwrap_or_default();
    let responses = accept_rule(accept, Some(Match::Established));
    [
        RequiredRule::last(FILTER, chain, &format!("-s {subnet}{device} -j ACCEPT")),
        RequiredRule { table: FILTER, chain: chain.clone(), place: Place::Last, rule: responses },
        RequiredRule::last(FILTER, CNI_FORWARD, &format!("{} -j {chain}", comment(&accept.comment))),
    ]
}

/// Returns the netlink requests whose replies [`compare`] needs. They look up these chains, in this order:
///
/// 1. The chains that store the option `acceptPublishedPorts`.
/// 2. ufw's chains for IPv4 and IPv6, which show whether the host uses ufw.
/// 3. For each address family, `FORWARD` and the chain of each container subnet.
pub(crate) fn requests(accepts: &[ForwardAccept]) -> Vec<Request<'_>> {
    let requests = by_family(accepts).flat_map(|(family, family_accepts)| {
        let chains = std::iter::once(FORWARD).chain(family_accepts.into_iter().map(|accept| accept.chain.as_str()));
        chains.map(move |chain| Request::Chain(nft_table(family, FILTER), chain))
    });
    let ufw = Request::Chain(nft_table(Family::V4, FILTER), UFW_CHAIN);
    let ufw6 = Request::Chain(nft_table(Family::V6, FILTER), UFW6_CHAIN);
    setting_requests(accepts).into_iter().chain([ufw, ufw6]).chain(requests).collect()
}

/// Returns a message for each accept rule or chain that is missing or wrong in `iptables-nft`.
///
/// Reports nothing for a host that does not use iptables: it has neither the iptables binaries nor the chain `FORWARD`.
/// On such a host, cnm must not create accept rules. They would become part of a saved nftables ruleset, and `nft -f`
/// cannot load iptables rules unless iptables is installed.
pub(crate) fn compare(nft: &mut Nft, accepts: &[ForwardAccept], replies: &[Reply]) -> Result<Vec<String>, KernelError> {
    let mut replies = replies.iter();
    // Read the replies in the order of `requests`.
    let accepts = with_settings_from_replies(nft, accepts, &mut replies)?;
    let has_ufw4 = replies.next().is_some_and(Reply::exists);
    let has_ufw6 = replies.next().is_some_and(Reply::exists);

    // The remaining replies describe, for each family, the chain `FORWARD` (`state`) and then each subnet's chain.
    let mut states = replies.map(Reply::chain);
    let mut differences = Vec::new();
    for (family, family_accepts) in by_family(&accepts) {
        let state = states.next().flatten();
        let use_counts = states
            .by_ref()
            .take(family_accepts.len())
            .map(|state| state.unwrap_or_default().use_count as usize)
            .collect();
        if state.is_none() && programs::check(family).is_err() {
            continue;
        }

        let tables = &mut Tables::Netlink { nft, family };
        let mut forward =
            IptablesForward::read_with_policy(tables, family, state.is_some_and(|state| state.has_policy_drop))?;
        forward.has_ufw = Some(has_ufw4 || has_ufw6);
        let family_differences = find_differences(tables, &forward, &family_accepts, use_counts)?.into_iter();
        differences.extend(family_differences.map(|difference| format!("{}: {difference}", nft_table(family, FILTER))));
    }
    Ok(differences)
}

/// Returns a message for each accept rule or chain that is missing or wrong in `iptables-legacy`, if its chain
/// `FORWARD` may drop packets.
pub(crate) fn compare_legacy(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    for (family, family_accepts) in by_family(&with_settings(nft, accepts)?) {
        Iptables::new(Program { variant: Variant::Legacy, family }, None).read(&[FILTER], |tables| {
            if tables.may_drop(FILTER, FORWARD) {
                let use_counts = family_accepts
                    .iter()
                    .map(|accept| tables.count_uses(FILTER, &accept.chain))
                    .collect::<Result<_, _>>()?;
                let forward = IptablesForward::read(tables, family)?;
                let family_differences = find_differences(tables, &forward, &family_accepts, use_counts)?.into_iter();
                differences.extend(family_differences.map(|difference| format!("legacy iptables: {difference}")));
            }
            Ok(())
        })?;
    }
    Ok(differences)
}

/// Returns a message for each missing or wrong accept rule in one iptables variant (nft or legacy) and address family.
///
/// `use_counts` has one number for each subnet in `accepts`.
fn find_differences(
    tables: &mut Tables<'_>,
    forward: &IptablesForward,
    accepts: &[&ForwardAccept],
    use_counts: Vec<usize>,
) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    if is_forbidden(accepts[0].family())? {
        // The host's setting `forbiddenTables` keeps cnm out of the table `filter`, so report any remaining accept
        // rules.
        if !plan_deletion(tables, accepts)?.is_empty() {
            differences.push(format!(
                "the iptables table `filter` has cnm's accept rules for {}, although forbiddenTables lists that table",
                accepts[0].subnet
            ));
        }
        return Ok(differences);
    }
    if accepts.iter().any(|accept| accept.precedes_host_rules) && forward.jump_index(CNI_FORWARD).is_none() {
        differences.push(format!("the rule of chain {FORWARD} that leads to {CNI_FORWARD} is missing"));
    }
    for (accept, use_count) in accepts.iter().zip(use_counts).filter(|(accept, _)| accept.precedes_host_rules) {
        let problem = match use_count {
            0 => "is missing",
            1..COMPLETE_USE_COUNT => "has lost rules",
            // COMPAT(0.2.0): releases before 0.3.0 put a third rule into the chain, which accepts new connections. So
            // if the use count is too high, look for that outdated rule. Any other extra rule is not reported.
            _ if use_count == COMPLETE_USE_COUNT || outdated_subnet_rules(tables, accept)?.is_empty() => continue,
            _ => "has an outdated rule that opens published ports before the host's own rules can block them",
        };
        differences.push(format!("chain {}, which accepts {}, {problem}", accept.chain, accept.subnet));
    }
    differences.extend(forward.plan_correction(tables, accepts)?.differences);
    Ok(differences)
}

/// Returns the nf_tables changes that create the missing accept rules in `iptables-nft`. `replies` are the kernel's
/// replies to the chain lookups from [`requests`].
///
/// The rules for outgoing packets and their responses, at the beginning of `FORWARD`, are created even if nothing drops
/// packets yet, because a firewall may start later.
pub(crate) fn create(
    nft: &mut Nft,
    accepts: &[ForwardAccept],
    replies: &[Reply],
    admin_chain: &str,
) -> Result<Vec<Step>, KernelError> {
    if compare(nft, accepts, replies)?.is_empty() {
        return Ok(Vec::new());
    }
    let accepts = with_settings(nft, accepts)?;
    plan_steps(nft, &accepts, &|tables, family_accepts| plan_creation(tables, family_accepts, admin_chain))
}

/// Returns the netlink messages that apply iptables changes to `iptables-nft`. The function `plan` computes the
/// changes. It is called once for each address family, with that family's subnets from `accepts`.
fn plan_steps(nft: &mut Nft, accepts: &[ForwardAccept], plan: &PlanSubnets<'_>) -> Result<Vec<Step>, KernelError> {
    let mut steps = Vec::new();
    for (family, family_accepts) in by_family(accepts) {
        let changes = plan(&mut Tables::Netlink { nft, family }, &family_accepts)?;
        steps.extend(nf_tables_variant::steps(nft, family, &changes)?);
    }
    Ok(steps)
}

/// A function that computes the iptables changes for the subnets of one address family.
type PlanSubnets<'a> = dyn Fn(&mut Tables<'_>, &[&ForwardAccept]) -> Result<Vec<Change>, KernelError> + 'a;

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
pub(crate) fn create_in_legacy(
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
            let is_needed = is_new_in_default_variant || tables.may_drop(FILTER, FORWARD);
            if is_needed {
                plan_creation(tables, &Vec::from_iter(&family_accepts), admin_chain)
            } else {
                Ok(Vec::new())
            }
        })
    })
}

/// Plans the changes that create the subnets' missing accept rules. If the host's setting `forbiddenTables` forbids cnm
/// to add rules to the table `filter`, plans to delete the accept rules instead.
fn plan_creation(
    tables: &mut Tables<'_>,
    accepts: &[&ForwardAccept],
    admin_chain: &str,
) -> Result<Vec<Change>, KernelError> {
    if is_forbidden(accepts[0].family())? {
        return plan_deletion(tables, accepts);
    }
    let needs_cni_forward = accepts.iter().any(|accept| accept.precedes_host_rules);
    plan_correction(tables, accepts, if needs_cni_forward { entry_rules(admin_chain).into() } else { Vec::new() })
}

/// Plans the changes that create or correct the subnets' accept rules.
///
/// The rules in `required_rules` are also created if they are missing. The caller can use this for the two jumps that
/// all subnets share:
///
/// - From `FORWARD` to `CNI-FORWARD`.
/// - From `CNI-FORWARD` to the chain for the administrator's own rules, by default `CNI-ADMIN`.
pub(crate) fn plan_correction(
    tables: &mut Tables<'_>,
    accepts: &[&ForwardAccept],
    mut required_rules: Vec<RequiredRule>,
) -> Result<Vec<Change>, KernelError> {
    let mut changes = IptablesForward::read(tables, accepts[0].family())?.plan_correction(tables, accepts)?.changes;
    required_rules
        .extend(accepts.iter().filter(|accept| accept.precedes_host_rules).flat_map(|accept| subnet_rules(accept)));
    let missing = tables.missing(required_rules)?;
    changes.extend(tables.create(missing)?);
    for accept in accepts {
        // COMPAT(0.2.0): versions before 0.3.0 accepted new connections in the subnet's chain. Delete those rules.
        changes.extend(outdated_subnet_rules(tables, accept)?.into_iter().map(|rule| Change::Delete(FILTER, rule)));
    }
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
    plan_steps(nft, accepts, &plan_deletion)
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
        let changes = plan_creation(&mut tables, &accepts, "MINE").unwrap();
        tables.apply(changes);
        assert!(tables.has_chain(FILTER, "MINE").unwrap() && tables.texts(FILTER, CNI_FORWARD).len() == 3);
        assert_eq!(plan_creation(&mut tables, &accepts, "MINE").unwrap(), []);
        let changes = plan_deletion(&mut tables, &accepts[..1]).unwrap();
        tables.apply(changes);
        assert!(!tables.has_chain(FILTER, &accepts[0].chain).unwrap());
        assert_eq!(tables.texts(FILTER, &accepts[1].chain).len(), COMPLETE_USE_COUNT - 1);
        assert_eq!(plan_deletion(&mut tables, &accepts[..1]).unwrap(), []);
    }
}
