//! cnm's chains and sets in `table inet netavark`.
//!
//! netavark parses the whole table, and starts no container if it does not know an expression, such as
//! `ct status ! dnat`. Test every change with each netavark.

use model::KernelError;
use nf_tables::definition::{Chain, set};
use nf_tables::private_table::{PrivateTable, Rewrite};
use nf_tables::wire::{
    DataType, Element, Hook, Key, ListedRule, Nft, Request, Rule, Selector, Set, Step, Table, TableFamily, Verdict,
};

use super::{Bridge, ISOLATION_CHAIN, Isolation, OPEN_CHAIN, Selection, comment_of};

const TABLE: Table = Table { family: TableFamily::Inet, name: "netavark" };
/// netavark's chain that drops the packets to its isolated bridges.
const TO_ISOLATED: &str = "NETAVARK-ISOLATION-2";
/// netavark's chain that drops the packets to all its bridges.
const TO_ALL: &str = "NETAVARK-ISOLATION-3";

static OPEN: Set = Set { table: TABLE, ..set("cnm_false", &[DataType::Ifname]) };
static NORMAL: Set = Set { table: TABLE, ..set("cnm_true", &[DataType::Ifname]) };
static STRICT: Set = Set { table: TABLE, ..set("cnm_strict", &[DataType::Ifname]) };
static SETS: [&Set; 3] = [&OPEN, &NORMAL, &STRICT];

pub(super) fn has_isolation_chains(nft: &mut Nft) -> Result<bool, KernelError> {
    Ok(nft.ask(&[Request::Chain(TABLE, TO_ISOLATED)])?.replies[0].exists())
}

pub(super) fn is_intact(nft: &mut Nft, bridge: &Bridge) -> Result<bool, KernelError> {
    Ok(describe_chains().is_intact(nft)? && plan_links(nft, bridge)?.is_empty())
}

pub(super) fn add(nft: &mut Nft, bridge: &Bridge) -> Result<(), KernelError> {
    nft.transact(|nft| {
        let generation = nft.generation()?;
        let mut steps = describe_chains().plan(nft, Rewrite::Damaged)?.begin(nft)?;
        steps.extend(plan_links(nft, bridge)?);
        if !steps.is_empty() {
            let chains = [TO_ISOLATED, TO_ALL].map(|name| Step::EnsureChain(TABLE, name.into()));
            steps.splice(..0, [Step::AddTable(TABLE, "")].into_iter().chain(chains));
        }
        Ok((Some(generation), steps))
    })
}

fn describe_chains() -> PrivateTable {
    let published = Rule::default().redirected().verdict(Verdict::Return).comment("cnm leaves published ports open");
    let jump =
        |set, chain: &str| Rule::default().lookup(&[Selector::IIFNAME], set).verdict(Verdict::Jump(chain.into()));
    let isolation_rules = vec![
        Rule::default().established().verdict(Verdict::Return).comment("cnm checks only new connections"),
        published.clone(),
        jump(&NORMAL, TO_ISOLATED).comment("cnm network with isolate=true"),
        jump(&STRICT, TO_ALL).comment("cnm network with isolate=strict"),
    ];
    let to_open = Rule::default().lookup(&[Selector::OIFNAME], &OPEN).verdict(Verdict::Drop);
    let open_rules = vec![published, to_open.comment("cnm network with isolate=false, from a strict one")];

    PrivateTable {
        table: TABLE,
        comment: "",
        sets: SETS.to_vec(),
        elements: None,
        chains: vec![
            Chain { table: TABLE, name: ISOLATION_CHAIN.into(), hook: Some(Hook::FORWARD), rules: isolation_rules },
            Chain { table: TABLE, name: OPEN_CHAIN.into(), hook: None, rules: open_rules },
        ],
        is_whole: false,
    }
}

/// Plans the jump to [`OPEN_CHAIN`], and the bridge's element.
fn plan_links(nft: &mut Nft, bridge: &Bridge) -> Result<Vec<Step>, KernelError> {
    let mut steps = Vec::new();
    if !nft.rules(TABLE, TO_ALL)?.iter().any(is_jump_to_open) {
        let jump = Rule::default().verdict(Verdict::Jump(OPEN_CHAIN.into())).comment("cnm networks that are open");
        steps.push(Step::InsertRule(TABLE, TO_ALL.into(), jump));
    }

    let set = match bridge.isolation {
        Isolation::Open => &OPEN,
        Isolation::Normal => &NORMAL,
        Isolation::Strict => &STRICT,
    };
    let wanted =
        Element { comment: comment_of(&bridge.network), ..Element::new(set, Key::default().ifname(&bridge.name)) };
    steps.extend(plan_element(nft, &SETS, wanted)?);
    Ok(steps)
}

/// Plans to make `wanted` the only element of its network in the `sets`.
pub(super) fn plan_element(nft: &mut Nft, sets: &[&'static Set], wanted: Element) -> Result<Vec<Step>, KernelError> {
    let (matching, others): (Vec<Element>, Vec<Element>) =
        nft.elements(sets)?.into_iter().partition(|element| element.set == wanted.set && element.key == wanted.key);
    // The network may have had another bridge or option.
    let outdated = others.into_iter().filter(|element| element.comment == wanted.comment);
    let mut steps = Vec::from_iter(outdated.map(Step::DeleteElement));
    if matching.is_empty() {
        steps.push(Step::AddElement(wanted));
    }
    Ok(steps)
}

fn is_jump_to_open(rule: &ListedRule) -> bool {
    rule.target() == Some(OPEN_CHAIN)
}

pub(super) fn remove(nft: &mut Nft, is_selected: Selection<'_>) -> Result<(), KernelError> {
    remove_elements(nft, Request::Set(&NORMAL), &SETS, is_selected, plan_deletion)
}

/// Deletes the selected elements of the `sets`, if the object `required` exists. If no element would stay, commits the
/// steps of `plan_last` instead.
pub(super) fn remove_elements(
    nft: &mut Nft,
    required: Request<'_>,
    sets: &[&'static Set],
    is_selected: Selection<'_>,
    plan_last: fn(&mut Nft) -> Result<Vec<Step>, KernelError>,
) -> Result<(), KernelError> {
    nft.transact(|nft| {
        if !nft.ask(&[required])?.replies[0].exists() {
            return Ok((None, Vec::new()));
        }

        let generation = nft.generation()?;
        let (selected, others): (Vec<Element>, Vec<Element>) =
            nft.elements(sets)?.into_iter().partition(|element| is_selected(&element.comment));
        if others.is_empty() {
            return Ok((Some(generation), plan_last(nft)?));
        }
        Ok((Some(generation), selected.into_iter().map(Step::DeleteElement).collect()))
    })
}

/// Plans to delete all of cnm's objects, or the whole table if cnm has created all of it.
fn plan_deletion(nft: &mut Nft) -> Result<Vec<Step>, KernelError> {
    let is_own = |name: &str| [ISOLATION_CHAIN, OPEN_CHAIN].contains(&name) || SETS.iter().any(|set| set.name == name);
    let (jumps, other_rules): (Vec<ListedRule>, Vec<ListedRule>) =
        nft.rules(TABLE, TO_ALL)?.into_iter().partition(is_jump_to_open);
    let is_created_by_cnm = |name: &str| is_own(name) || [TO_ISOLATED, TO_ALL].contains(&name);
    if other_rules.is_empty()
        && nft.rules(TABLE, TO_ISOLATED)?.is_empty()
        && nf_tables::private_table::plan_deletions(nft, TABLE, |name| !is_created_by_cnm(name))?.is_empty()
    {
        return Ok(vec![Step::DeleteTable(TABLE)]);
    }

    let mut steps = Vec::from_iter(jumps.iter().map(|jump| Step::DeleteRule(TABLE, TO_ALL.into(), jump.handle)));
    steps.extend(nf_tables::private_table::plan_deletions(nft, TABLE, is_own)?);
    Ok(steps)
}
