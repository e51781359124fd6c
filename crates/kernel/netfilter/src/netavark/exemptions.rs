//! `table inet cnm-isolation`, which tags the packets that the [isolation rules in iptables](super::iptables) let pass.
//!
//! A rule of iptables that reads conntrack becomes unreadable for iptables if nft(8) saves and loads it. So this table
//! reads conntrack for these rules, as `mark-responses` does for the standby rules. An exempt packet gets [`MARK`]. If
//! it has another program's mark, it gets the TTL 255, which no other routed packet has in the forward hook.

use model::{Family, KernelError};
use nf_tables::definition::{Chain, set};
use nf_tables::private_table::{PrivateTable, Rewrite};
use nf_tables::wire::DataType::Ifname;
use nf_tables::wire::{
    Element, Expression, Hook, HookPoint, Key, Nft, Request, Rule, Selector, Set, Step, Table, TableFamily, Verdict,
};
use system::user_namespace::is_in_user_namespace;

use super::nftables::{plan_element, remove_elements};
use super::{Bridge, Isolation, Selection, comment_of};

/// The mark of an exempt packet. It differs from the mark of a response, which the isolation rules may drop.
pub(crate) const MARK: u32 = 0x106d;

const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-isolation" };
/// Before `mark-responses` (-1), which would otherwise give a response its own mark.
const HOOK: Hook = Hook::filter(HookPoint::Forward, -2);
const SELECT_CHAIN: &str = "between-bridges";
const TAG_CHAIN: &str = "tag-exempt";

// Each element has a bridge's name twice, so that one look-up finds the packets that stay within the bridge.
static OPEN: Set = Set { table: TABLE, ..set("cnm_open", &[Ifname, Ifname]) };
static ISOLATED: Set = Set { table: TABLE, ..set("cnm_isolated", &[Ifname, Ifname]) };
static SETS: [&Set; 2] = [&OPEN, &ISOLATED];

pub(super) fn is_intact(nft: &mut Nft, bridge: &Bridge) -> Result<bool, KernelError> {
    Ok(describe().is_intact(nft)? && plan_element(nft, &SETS, element_of(bridge))?.is_empty())
}

pub(super) fn add(nft: &mut Nft, bridge: &Bridge) -> Result<(), KernelError> {
    nft.transact(|nft| {
        let generation = nft.generation()?;
        let mut steps = describe().plan(nft, Rewrite::Damaged)?.begin(nft)?;
        steps.extend(plan_element(nft, &SETS, element_of(bridge))?);
        Ok((Some(generation), steps))
    })
}

/// Removes the selected bridges. The last one takes the table with it.
pub(super) fn remove(nft: &mut Nft, is_selected: Selection<'_>) -> Result<(), KernelError> {
    remove_elements(nft, Request::Table(TABLE), &SETS, is_selected, |_| Ok(vec![Step::DeleteTable(TABLE)]))
}

fn element_of(bridge: &Bridge) -> Element {
    let set = if bridge.isolation == Isolation::Open { &OPEN } else { &ISOLATED };
    let key = Key::default().ifname(&bridge.name).ifname(&bridge.name);
    Element { comment: comment_of(&bridge.network), ..Element::new(set, key) }
}

fn describe() -> PrivateTable {
    let kind = Key::default().ifname("bridge").into_bytes();
    let between_bridges = Rule::default().is(Selector::OIFKIND, kind.clone()).is(Selector::IIFKIND, kind);
    let within = |set| Rule::default().lookup(&[Selector::IIFNAME, Selector::OIFNAME], set).verdict(Verdict::Return);
    let from_isolated = || Rule::default().lookup(&[Selector::IIFNAME, Selector::IIFNAME], &ISOLATED);
    let to_open = Rule::default().lookup(&[Selector::OIFNAME, Selector::OIFNAME], &OPEN);
    let tag = || Verdict::Goto(TAG_CHAIN.into());

    let select = between_bridges.verdict(Verdict::Goto(SELECT_CHAIN.into()));
    let select_rules = vec![
        within(&ISOLATED).comment("cnm skips the frames within an isolated network"),
        within(&OPEN).comment("cnm skips the frames within an open network"),
        from_isolated().redirected().verdict(tag()).comment("cnm leaves published ports open"),
        from_isolated().reply().verdict(tag()).comment("cnm lets containers respond"),
        // No TTL here: the standby rules would accept a new connection with the TTL 255.
        mark_unmarked(to_open.redirected()).comment("cnm leaves the published ports of open networks open"),
    ];

    let mut tag_rules = Vec::new();
    // In a user namespace, the kernel refuses rules that rewrite a packet's header.
    if !is_in_user_namespace() {
        for family in Family::BOTH {
            let marked = Rule::default().family(family).differs(Selector::MARK, [0; 4]);
            tag_rules.push(marked.maximize_ttl(family).comment("cnm tags a packet with another program's mark"));
        }
    }
    tag_rules.push(mark_unmarked(Rule::default()).comment("cnm tags a packet without a mark"));

    let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook, rules };
    PrivateTable {
        table: TABLE,
        comment: "exempts packets from CNM-ISOLATION of iptables; made by cnm",
        sets: SETS.to_vec(),
        elements: None,
        chains: vec![
            chain("forward", Some(HOOK), vec![select.comment("cnm checks the packets between bridges")]),
            chain(SELECT_CHAIN, None, select_rules),
            chain(TAG_CHAIN, None, tag_rules),
        ],
        is_whole: true,
    }
}

fn mark_unmarked(rule: Rule) -> Rule {
    rule.is(Selector::MARK, [0; 4]).then([Expression::Immediate(MARK.to_ne_bytes().into()), Expression::SetMark])
}
