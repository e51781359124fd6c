//! The accept rules of subnets ([`ForwardAccept`]) in both variants of iptables.

use model::{Family, KernelError};

use crate::forward_accept::{CNI_FORWARD, FORWARD, ForwardAccept};
use crate::iptables::change::Change;
use crate::iptables::cni_forward::{FILTER, entry_rules};
use crate::iptables::nf_tables_variant;
use crate::iptables::nf_tables_variant::nft_table;
use crate::iptables::programs::{self, Program, Variant, has_legacy_table};
use crate::iptables::rule::{comment, quote};
use crate::iptables::tables::{Iptables, RequiredRule, Tables};
use crate::wire::{Answer, ChainState, Nft, Question, Step};

/// The accept rules of each family that has some.
fn by_family(accepts: &[ForwardAccept]) -> impl Iterator<Item = (Family, Vec<&ForwardAccept>)> {
    let of_family = |family| (family, accepts.iter().filter(|accept| accept.family() == family).collect::<Vec<_>>());
    Family::BOTH.map(of_family).into_iter().filter(|(_, some)| !some.is_empty())
}

/// The rules of some subnets, and those that lead to them.
fn rules(accepts: &[&ForwardAccept], admin: &str) -> Vec<RequiredRule> {
    let mut rules = Vec::from(entry_rules(admin));
    for ForwardAccept { device, subnet, chain, inbound, comment: text } in accepts {
        let device =
            |option: &str| device.as_ref().map(|device| format!(" {option} {}", quote(device))).unwrap_or_default();
        rules.push(RequiredRule::last(FILTER, chain, &format!("-s {subnet}{} -j ACCEPT", device("-i"))));
        let answers = if *inbound { "" } else { " -m conntrack --ctstate RELATED,ESTABLISHED" };
        for condition in [answers, " -m conntrack --ctstate DNAT"] {
            let rule = format!("-d {subnet}{}{condition} -j ACCEPT", device("-o"));
            rules.push(RequiredRule::last(FILTER, chain, &rule));
        }
        rules.push(RequiredRule::last(FILTER, CNI_FORWARD, &format!("{} -j {chain}", comment(text))));
    }
    rules
}

/// The questions whose answers [`compare`] needs.
pub(crate) fn questions(accepts: &[ForwardAccept]) -> Vec<Question<'_>> {
    let questions = by_family(accepts).flat_map(|(family, some)| {
        let chains = std::iter::once(FORWARD).chain(some.into_iter().map(|accept| accept.chain.as_str()));
        chains.map(move |chain| Question::Chain(nft_table(family, FILTER), chain))
    });
    questions.collect()
}

/// One sentence for each object that the nf_tables variant lacks.
///
/// A host without iptables and its table `filter` needs nothing: without iptables, nft(8) could not load what it lists
/// of these rules.
pub(crate) fn compare(
    nft: &mut Nft,
    accepts: &[ForwardAccept],
    answers: &[Answer],
) -> Result<Vec<String>, KernelError> {
    /// The rules of a chain, and the one that jumps to it.
    const USES: u32 = ForwardAccept::RULES as u32 + 1;
    let mut states = answers.iter().map(Answer::chain);
    let mut differences = Vec::new();
    for (family, some) in by_family(accepts) {
        let table = nft_table(family, FILTER);
        let forward = states.next().flatten();
        let states: Vec<_> = states.by_ref().take(some.len()).collect();
        if forward.is_none() && programs::check(family).is_err() {
            continue;
        }
        let has_rules = forward.is_some_and(|state| state.uses > 0);
        if !has_rules || !nft.rules(table, FORWARD)?.iter().any(|rule| rule.target() == Some(CNI_FORWARD)) {
            differences.push(format!("the rule of chain {FORWARD} of {table} that leads to {CNI_FORWARD} is missing"));
        }
        for (ForwardAccept { chain, subnet, .. }, state) in some.into_iter().zip(states) {
            let problem = match state {
                None => "is missing",
                Some(ChainState { uses, .. }) if uses < USES => "has lost rules",
                Some(_) => continue,
            };
            differences.push(format!("chain {chain} of {table}, which accepts {subnet}, {problem}"));
        }
    }
    Ok(differences)
}

/// One sentence for each subnet that the legacy variant does not accept, although it may drop forwarded packets.
pub(crate) fn compare_legacy(accepts: &[ForwardAccept]) -> Result<Vec<String>, KernelError> {
    let mut differences = Vec::new();
    for (family, some) in by_family(accepts) {
        Iptables::new(Program { variant: Variant::Legacy, family }, None).read(&[FILTER], |tables| {
            let may_drop = tables.may_drop(FILTER, FORWARD);
            for ForwardAccept { chain, subnet, .. } in some.into_iter().filter(|_| may_drop) {
                if tables.rules(FILTER, chain, &|_| true)?.len() < ForwardAccept::RULES {
                    let chain = format!("chain {chain} of the legacy iptables, which accepts {subnet}");
                    differences.push(format!("{chain}, is missing or has lost rules"));
                }
            }
            Ok(())
        })?;
    }
    Ok(differences)
}

/// The steps that create missing rules in the nf_tables variant. `answers` are those to the [`questions`]. Programs
/// that drop packets may add their rules later, so the accept rules must exist in any case.
pub(crate) fn create(
    nft: &mut Nft,
    accepts: &[ForwardAccept],
    answers: &[Answer],
    admin: &str,
) -> Result<Vec<Step>, KernelError> {
    if compare(nft, accepts, answers)?.is_empty() {
        return Ok(Vec::new());
    }
    plan(nft, accepts, &|tables, some| create_missing(tables, some, admin))
}

/// The steps in the nf_tables variant for the changes of both families.
fn plan(nft: &mut Nft, accepts: &[ForwardAccept], changes: &PlanSubnets<'_>) -> Result<Vec<Step>, KernelError> {
    let mut steps = Vec::new();
    for (family, some) in by_family(accepts) {
        let changes = changes(&mut Tables::Netlink { nft, family }, &some)?;
        steps.extend(nf_tables_variant::steps(nft, family, &changes)?);
    }
    Ok(steps)
}

type PlanSubnets<'a> = dyn Fn(&mut Tables<'_>, &[&ForwardAccept]) -> Result<Vec<Change>, KernelError> + 'a;

/// Creates missing rules in the legacy variant if it may drop forwarded packets. If it is the host's `iptables`, the
/// first endpoint of a subnet (`is_first`) creates them in any case.
pub(crate) fn create_in_legacy(accepts: &[ForwardAccept], admin: &str, is_first: bool) -> Result<(), KernelError> {
    by_family(accepts).try_for_each(|(family, some)| {
        let program = Program { variant: Variant::Legacy, family };
        let always = is_first && Program::default(family) == program;
        if !always && !has_legacy_table(family, FILTER) {
            return Ok(());
        }
        Iptables::new(program, None).change(&[FILTER], &mut |tables| {
            let is_needed = always || tables.may_drop(FILTER, FORWARD);
            if is_needed { create_missing(tables, &some, admin) } else { Ok(Vec::new()) }
        })
    })
}

fn create_missing(
    tables: &mut Tables<'_>,
    accepts: &[&ForwardAccept],
    admin: &str,
) -> Result<Vec<Change>, KernelError> {
    let missing = tables.missing(rules(accepts, admin))?;
    tables.create(missing)
}

/// Deletes the rules from the legacy variant, and returns the steps that delete them from the nf_tables variant.
pub(crate) fn delete(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<Step>, KernelError> {
    for (family, some) in by_family(accepts) {
        let mut iptables = Iptables::new(Program { variant: Variant::Legacy, family }, None);
        iptables.change(&[FILTER], &mut |tables| delete_chains(tables, &some))?;
    }
    plan(nft, accepts, &delete_chains)
}

fn delete_chains(tables: &mut Tables<'_>, accepts: &[&ForwardAccept]) -> Result<Vec<Change>, KernelError> {
    let mut changes = Vec::new();
    for ForwardAccept { chain, .. } in accepts {
        if tables.has_chain(FILTER, chain)? {
            let jumps = tables.jumps(FILTER, &[CNI_FORWARD], chain)?.into_iter();
            changes.extend(jumps.map(|jump| Change::Delete(FILTER, jump)));
            changes.push(Change::DeleteChain(FILTER, chain.clone()));
        }
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_rules_of_a_subnet_are_created_once() {
        let accept = |subnet: &str| ForwardAccept::new(subnet, Some("cni0".into()), subnet.parse().unwrap(), false);
        let accepts = ["10.1.2.0/24", "10.1.3.0/24"].map(accept);
        let accepts: Vec<&ForwardAccept> = accepts.iter().collect();
        let mut tables = Tables::parse("");
        let changes = create_missing(&mut tables, &accepts, "MINE").unwrap();
        tables.apply(changes);
        assert!(tables.has_chain(FILTER, "MINE").unwrap() && tables.texts(FILTER, CNI_FORWARD).len() == 3);
        assert_eq!(create_missing(&mut tables, &accepts, "MINE").unwrap(), []);
        let changes = delete_chains(&mut tables, &accepts[..1]).unwrap();
        tables.apply(changes);
        assert!(!tables.has_chain(FILTER, &accepts[0].chain).unwrap());
        assert_eq!(tables.texts(FILTER, &accepts[1].chain).len(), ForwardAccept::RULES);
        assert_eq!(delete_chains(&mut tables, &accepts[..1]).unwrap(), []);
    }
}
