//! cnm's chains for netavark's iptables driver. Each bridge has rules instead of a set's element.

use model::{Family, KernelError};
use nf_tables::wire::Nft;

use super::{Bridge, ISOLATION_CHAIN, Isolation, OPEN_CHAIN, Selection, comment_of, exemptions};
use crate::errors::Errors;
use crate::foreign::forward_accept::{CNI_FORWARD, FORWARD};
use crate::iptables::change::{Change, ListedRule};
use crate::iptables::nf_tables_variant::Encoding;
use crate::iptables::programs::{self, Program, Variant};
use crate::iptables::rule::{Match, Rule, comment, quote};
use crate::iptables::tables::{FILTER, Iptables, RequiredRule, Tables, change_all, find_iptables_variants};
use crate::iptables::unused::delete_empty_tables;

/// netavark's chain that selects one of the next two for the packets from its isolated bridges.
const FROM_ISOLATED: &str = "NETAVARK_ISOLATION_1";
/// netavark's chain that drops the packets to its isolated bridges.
pub(super) const TO_ISOLATED: &str = "NETAVARK_ISOLATION_2";
/// netavark's chain that drops the packets to all its bridges.
const TO_ALL: &str = "NETAVARK_ISOLATION_3";
/// A chain that only netavark creates.
const NETAVARK_FORWARD: &str = "NETAVARK_FORWARD";

/// How the rules recognise the packets that are exempt: responses, and the connections to published ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    /// By conntrack. nft(8) cannot save and load such rules.
    Tracked,
    /// By the tags of [`exemptions`].
    Tagged,
}

pub(super) fn is_intact(mut nft: Option<&mut Nft>, bridge: &Bridge) -> Result<bool, KernelError> {
    for program in list_programs(bridge)? {
        let form = choose_form(nft.as_deref_mut(), program)?;
        if let (Form::Tagged, Some(nft)) = (form, nft.as_deref_mut())
            && !exemptions::is_intact(nft, bridge)?
        {
            return Ok(false);
        }
        let mut iptables = Iptables::new(program, nft.as_deref_mut());
        if !iptables.read(&[FILTER], |tables| plan(tables, bridge, program.family, form))?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(super) fn add(mut nft: Option<&mut Nft>, bridge: &Bridge) -> Result<(), KernelError> {
    let mut errors = Errors::default();
    for program in list_programs(bridge)? {
        let form = choose_form(nft.as_deref_mut(), program)?;
        let mut encoding = Encoding::Xtables;
        if let (Form::Tagged, Some(nft)) = (form, nft.as_deref_mut()) {
            errors.add(exemptions::add(nft, bridge));
            encoding = Encoding::Native;
        }
        let mut iptables = Iptables::new(program, nft.as_deref_mut()).with_encoding(encoding);
        errors.add(iptables.change(&[FILTER], &mut |tables| plan(tables, bridge, program.family, form)));
    }
    errors.into_result()
}

/// Chooses tags unless nft(8) cannot save the table anyway: it is a legacy table, or has netavark's own rules. Rules
/// that use tags already stay as they are when netavark starts.
fn choose_form(nft: Option<&mut Nft>, program: Program) -> Result<Form, KernelError> {
    let (Some(nft), Variant::Nft) = (nft, program.variant) else { return Ok(Form::Tracked) };
    let mut tables = Tables::Netlink { nft, family: program.family };
    if !tables.has_chain(FILTER, NETAVARK_FORWARD)? {
        return Ok(Form::Tagged);
    }

    let uses_tags = |rule: &Rule| rule.matches.contains(&Match::OtherMark(exemptions::MARK));
    for chain in [ISOLATION_CHAIN, OPEN_CHAIN] {
        if !tables.rules(FILTER, chain, &uses_tags)?.is_empty() {
            return Ok(Form::Tagged);
        }
    }
    Ok(Form::Tracked)
}

/// Returns the installed programs that netavark runs for the bridge's address families.
fn list_programs(bridge: &Bridge) -> Result<Vec<Program>, KernelError> {
    let mut installed = Vec::new();
    for family in Family::BOTH.into_iter().filter(|family| bridge.families.contains(family)) {
        match programs::check(family) {
            Ok(()) => installed.push(Program::default(family)),
            Err(error) if error.is_temporary() => return Err(error),
            Err(_) => {}
        }
    }
    Ok(installed)
}

fn list_rules(bridge: &Bridge, family: Family, form: Form) -> Vec<RequiredRule> {
    let mut rules = Vec::new();
    let mut leaving = Rule::parse(&format!("-i {}", quote(&bridge.name)));
    let mut entering = Rule::parse(&format!("-o {}", quote(&bridge.name)));
    let all_entering = entering.clone();
    match form {
        Form::Tracked => {
            let published = "-m conntrack --ctstate DNAT -j RETURN";
            rules.extend([
                RequiredRule::last(FILTER, ISOLATION_CHAIN, "-m conntrack --ctstate RELATED,ESTABLISHED -j RETURN"),
                RequiredRule::last(FILTER, ISOLATION_CHAIN, published),
                RequiredRule::first(FILTER, OPEN_CHAIN, published),
            ]);
        }
        // iptables before 1.8.9 omits these matches when it saves the rules, which then drop too much, not too little.
        Form::Tagged => {
            leaving.matches = vec![Match::OtherMark(exemptions::MARK), Match::NotMaxTtl(family)];
            entering.matches = vec![Match::OtherMark(exemptions::MARK)];
        }
    }
    rules.push(RequiredRule::first(FILTER, TO_ALL, &format!("-j {OPEN_CHAIN}")));

    let comment = comment(&comment_of(&bridge.network));
    let text = |packets: &Rule, target: &str| format!("{packets} {comment} -j {target}");
    match bridge.isolation {
        Isolation::Normal => rules.push(RequiredRule::last(FILTER, ISOLATION_CHAIN, &text(&leaving, TO_ISOLATED))),
        Isolation::Strict => rules.push(RequiredRule::last(FILTER, ISOLATION_CHAIN, &text(&leaving, TO_ALL))),
        Isolation::Open => {
            rules.push(RequiredRule::last(FILTER, OPEN_CHAIN, &text(&entering, "DROP")));
            // netavark drops the responses of a strict network, but `CNI-FORWARD` may accept them before that.
            rules.push(RequiredRule::first(FILTER, ISOLATION_CHAIN, &text(&all_entering, FROM_ISOLATED)));
        }
    }
    rules
}

fn plan(tables: &mut Tables<'_>, bridge: &Bridge, family: Family, form: Form) -> Result<Vec<Change>, KernelError> {
    let required = list_rules(bridge, family, form);
    let mut missing = tables.missing(required.clone())?;
    let mut deleted = Vec::new();

    // The jump must come before the one to `CNI-FORWARD`, which accepts the containers' packets.
    let mut jumps =
        tables.rules(FILTER, FORWARD, &|rule| matches!(rule.jump(), Some(ISOLATION_CHAIN | CNI_FORWARD)))?;
    if jumps.first().is_none_or(|first| first.rule.jump() != Some(ISOLATION_CHAIN)) {
        jumps.retain(|jump| jump.rule.jump() == Some(ISOLATION_CHAIN));
        deleted.extend(jumps);
        missing.push(RequiredRule::first(FILTER, FORWARD, &format!("-j {ISOLATION_CHAIN}")));
    }

    // The network may have had another bridge or option, and the chains another form.
    let comment = comment_of(&bridge.network);
    let is_outdated = |rule: &Rule| {
        // nft(8) omits a comment that iptables has written when it saves the rules.
        let is_own = rule.comment().map_or_else(|| is_shared_or_for(rule, bridge), |other| other == comment);
        is_own && required.iter().all(|one| one.rule != *rule)
    };
    for chain in [ISOLATION_CHAIN, OPEN_CHAIN] {
        deleted.extend(tables.rules(FILTER, chain, &is_outdated)?);
    }
    // A rule that only lacks its comment has not counted as missing.
    for one in required {
        let is_deleted = |old: &ListedRule| old.chain == one.chain && old.rule == one.rule.without_comments();
        if deleted.iter().any(is_deleted) && !missing.contains(&one) {
            missing.push(one);
        }
    }

    // Delete first, because `iptables-restore` deletes the first rule with the same text.
    let mut changes = Vec::from_iter(deleted.into_iter().map(|rule| Change::Delete(FILTER, rule)));
    changes.extend(tables.create(missing)?);
    Ok(changes)
}

/// Whether a rule reads conntrack for all bridges, or names `bridge`.
fn is_shared_or_for(rule: &Rule, bridge: &Bridge) -> bool {
    matches!(rule.matches[..], [Match::Established | Match::Redirected])
        || [&rule.in_interface, &rule.out_interface].into_iter().flatten().any(|device| device.value == bridge.name)
}

pub(super) fn remove(mut nft: Option<&mut Nft>, is_selected: Selection<'_>) -> Result<(), KernelError> {
    let programs = find_iptables_variants(nft.as_deref_mut(), FILTER, Some(ISOLATION_CHAIN))?;
    change_all(nft.as_deref_mut(), &programs, FILTER, |_, tables| plan_removal(tables, is_selected))?;
    delete_empty_tables(nft, &programs)
}

fn plan_removal(tables: &mut Tables<'_>, is_selected: Selection<'_>) -> Result<Vec<Change>, KernelError> {
    if !tables.has_chain(FILTER, ISOLATION_CHAIN)? {
        return Ok(Vec::new());
    }
    let mut bridge_rules = Vec::new();
    for chain in [ISOLATION_CHAIN, OPEN_CHAIN] {
        bridge_rules.extend(tables.rules(FILTER, chain, &|rule| rule.comment().is_some())?);
    }
    let count = bridge_rules.len();
    bridge_rules.retain(|listed| listed.rule.comment().is_some_and(is_selected));
    if bridge_rules.len() < count {
        return Ok(bridge_rules.into_iter().map(|rule| Change::Delete(FILTER, rule)).collect());
    }

    let mut jumps = tables.jumps(FILTER, FORWARD, ISOLATION_CHAIN)?;
    jumps.extend(tables.jumps(FILTER, TO_ALL, OPEN_CHAIN)?);
    let mut changes = Vec::from_iter(jumps.into_iter().map(|jump| Change::Delete(FILTER, jump)));
    let mut chains = vec![ISOLATION_CHAIN, OPEN_CHAIN];
    if !tables.has_chain(FILTER, NETAVARK_FORWARD)? {
        for chain in [FROM_ISOLATED, TO_ISOLATED, TO_ALL] {
            if tables.rules(FILTER, chain, &|rule| rule.jump() != Some(OPEN_CHAIN))?.is_empty() {
                chains.push(chain);
            }
        }
    }
    for chain in chains {
        if tables.has_chain(FILTER, chain)? {
            changes.push(Change::DeleteChain(FILTER, chain.into()));
        }
    }
    Ok(changes)
}
