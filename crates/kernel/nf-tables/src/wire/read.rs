//! Parses the netlink messages in which nf_tables describes its tables, chains, rules, sets and elements.
//!
//! A rule is not decoded completely. It is only classified by its `Effect`, such as "drops every packet" or "only
//! logs". That is enough to find the catch-all drop rule in another program's chain.

use std::time::Duration;

use netlink::{Attributes, Message, read_text};

use crate::wire::attributes::*;
use crate::wire::effect::Effect;
use crate::wire::message::HEADER;
use crate::wire::object::{Hook, HookPoint, TableFamily, Verdict, WRITER_MARK, find_user_data, read_comment};
use crate::wire::selector::Selector;
use crate::wire::set::{Element, Set, SetType, StoredKey};

/// A chain as the kernel lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedChain {
    pub table: String,
    pub name: String,
    pub family: u8,
    /// The type (`filter`, `nat`, …) and the hook number (`NF_INET_*`) of a base chain.
    pub hook: Option<(String, u32)>,
    /// The devices of an ingress or egress hook. A wildcard like `veth*` appears as `veth`.
    pub devices: Vec<String>,
    pub state: ChainState,
}

impl ListedChain {
    /// Whether the chain is a base chain with the type and hook point of `hook`, at any priority.
    pub fn has_hook(&self, hook: Hook) -> bool {
        self.hook.as_ref().is_some_and(|(kind, number)| kind == hook.kind && *number == hook.point as u32)
    }
}

/// The use count, hook and policy of a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ChainState {
    /// The kernel's reference count of the chain. Each rule in the chain counts, and so does each rule or map element
    /// that jumps to the chain.
    pub use_count: u32,
    /// `None` for a regular chain, and for a hook that cnm does not use.
    pub hook: Option<Hook>,
    /// Whether the chain is a base chain with the policy drop.
    pub has_policy_drop: bool,
}

/// A rule as the kernel lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedRule {
    pub chain: String,
    pub handle: u64,
    /// The comment that nft(8) shows, or an empty string.
    pub comment: String,
    /// The verdict at the end of the rule.
    pub verdict: Option<Verdict>,
    pub effect: Effect,
    /// The packets that the rule's counter has seen, if it has one.
    pub packets: Option<u64>,
}

impl ListedRule {
    /// Whether the rule drops or rejects every packet.
    pub fn refuses_all(&self) -> bool {
        self.effect == Effect::RefuseAll
    }

    /// Returns the chain to which the rule jumps.
    pub fn target(&self) -> Option<&str> {
        self.verdict.as_ref().and_then(Verdict::chain)
    }
}

pub(super) fn be64(value: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(value.try_into().ok()?))
}

/// Reads a big-endian 32-bit number. Returns 0 if `value` is too short.
pub fn be32(value: &[u8]) -> u32 {
    value.first_chunk().copied().map_or(0, u32::from_be_bytes)
}

/// Reads `NFTA_GEN_ID`, the ruleset's generation.
pub(super) fn generation(message: &Message<'_>) -> u32 {
    message.attributes(HEADER).find(NFTA_GEN_ID).map_or(0, be32)
}

/// Parses `NFT_MSG_NEWCHAIN`.
pub(super) fn chain(message: &Message<'_>) -> Option<ListedChain> {
    let attributes = message.attributes(HEADER);
    let hook = attributes.find(NFTA_CHAIN_HOOK).map(|hook| {
        let kind = attributes.find(NFTA_CHAIN_TYPE).map(read_text).unwrap_or_default();
        (kind, Attributes::inside(hook).find(NFTA_HOOK_HOOKNUM).map_or(0, be32))
    });
    let devices = attributes.nested(NFTA_CHAIN_HOOK).nested(NFTA_HOOK_DEVS);
    Some(ListedChain {
        table: attributes.find(NFTA_CHAIN_TABLE).map(read_text)?,
        name: attributes.find(NFTA_CHAIN_NAME).map(read_text)?,
        family: message.payload.first().copied().unwrap_or_default(),
        hook,
        devices: devices.map(|(_, name)| read_text(name)).collect(),
        state: chain_state(message),
    })
}

fn hook(chain: Attributes<'_>) -> Option<Hook> {
    let hook = chain.nested(NFTA_CHAIN_HOOK);
    let kind = read_text(chain.find(NFTA_CHAIN_TYPE)?);
    let number = be32(hook.find(NFTA_HOOK_HOOKNUM)?);
    Some(Hook {
        kind: ["filter", "nat", "route"].into_iter().find(|known| *known == kind)?,
        point: HookPoint::from_repr(number as usize)?,
        priority: be32(hook.find(NFTA_HOOK_PRIORITY)?).cast_signed(),
    })
}

/// Reads `NFTA_CHAIN_USE`, the hook and `NFTA_CHAIN_POLICY`.
pub(super) fn chain_state(message: &Message<'_>) -> ChainState {
    let attributes = message.attributes(HEADER);
    ChainState {
        use_count: attributes.find(NFTA_CHAIN_USE).map_or(0, be32),
        hook: hook(attributes),
        has_policy_drop: attributes.find(NFTA_CHAIN_HOOK).is_some()
            && attributes.find(NFTA_CHAIN_POLICY).map(be32) == Some(NF_DROP),
    }
}

/// Reads `NFTA_RULE_HANDLE`.
pub fn rule_handle(rule: Attributes<'_>) -> Option<u64> {
    be64(rule.find(NFTA_RULE_HANDLE)?)
}

/// Returns the comment in `NFTA_RULE_USERDATA`, or an empty string.
pub fn rule_comment(rule: Attributes<'_>) -> String {
    rule.find(NFTA_RULE_USERDATA).map(read_comment).unwrap_or_default()
}

/// Parses the attributes of `NFT_MSG_NEWRULE`.
pub(super) fn rule(attributes: Attributes<'_>) -> Option<ListedRule> {
    let last = expressions(attributes).last().filter(|(name, _)| name == b"immediate\0");
    let verdict = last.and_then(|(_, data)| verdict(data));
    Some(ListedRule {
        chain: attributes.find(NFTA_RULE_CHAIN).map(read_text)?,
        handle: rule_handle(attributes)?,
        comment: rule_comment(attributes),
        effect: effect(attributes, verdict.as_ref()),
        packets: expressions(attributes)
            .find(|(name, _)| name == b"counter\0")
            .and_then(|(_, data)| be64(data.find(NFTA_COUNTER_PACKETS)?)),
        verdict,
    })
}

/// Classifies a rule by what it does to packets, for example whether it drops all of them. `verdict` is the rule's
/// final verdict, if it has one.
fn effect(rule: Attributes<'_>, verdict: Option<&Verdict>) -> Effect {
    let mut rejects = false;
    let mut has_limit = false;
    let mut has_other_expression = false;
    let partial_rejection = find_partial_rejection(rule);
    // nft(8) puts an implicit protocol match before `reject with tcp reset` and `reject with icmp …`. Skip its two
    // expressions (a load and a comparison), so that they do not count as a condition of the rule.
    for (name, data) in expressions(rule).skip(if partial_rejection.is_some() { 2 } else { 0 }) {
        // iptables-nft stores an extension like `LOG` or `REJECT` as an expression `match` or `target`. For these, use
        // the extension's name.
        let belongs_to_iptables = matches!(name, b"match\0" | b"target\0");
        let name = if belongs_to_iptables { data.find(NFTA_TARGET_NAME).unwrap_or_default() } else { name };
        match name {
            b"counter\0" | b"comment\0" | b"log\0" | b"LOG\0" | b"NFLOG\0" => {}
            b"immediate\0" if verdict.is_some() => {}
            b"reject\0" | b"REJECT\0" => rejects = true,
            b"limit\0" => has_limit = true,
            _ => has_other_expression = true,
        }
    }

    match verdict {
        Some(Verdict::Accept) => Effect::Accept,
        None if !rejects && !has_other_expression => Effect::Log,
        _ if has_limit || has_other_expression => Effect::Other,
        // The rule drops or rejects without a condition. A rule without a verdict reaches this arm only if it has a
        // `reject` expression.
        None | Some(Verdict::Drop) => partial_rejection.unwrap_or(Effect::RefuseAll),
        Some(Verdict::Jump(chain) | Verdict::Goto(chain)) => Effect::Jump(chain.clone()),
        Some(Verdict::Return) => Effect::Other,
    }
}

/// Recognises a `reject` rule that looks unconditional in a ruleset, but rejects the packets of only one protocol.
///
/// Such a rule begins with a protocol match that nft(8) has added by itself:
///
/// - `meta l4proto` before `reject with tcp reset`.
/// - `meta nfproto` before `reject with icmp type …` or `reject with icmpv6 type …` in an `inet` table.
///
/// Returns `RejectIpv4` if the added match selects IPv4, and `RejectSome` if it selects IPv6 or TCP. Looks only at the
/// first match and the last expression, so the caller must check for conditions in between.
fn find_partial_rejection(rule: Attributes<'_>) -> Option<Effect> {
    const TCP_RESET: u32 = 1;
    /// The ICMP codes that a plain `reject` (without `with …`) sends: `port-unreachable` in ICMP (3) and ICMPv6 (4).
    const PLAIN_CODES: [[u8; 1]; 2] = [[3], [4]];
    let Some((b"meta\0", meta)) = expressions(rule).next() else { return None };
    let Some((b"reject\0", reject)) = expressions(rule).last() else { return None };

    let is_implicit = match meta.find(NFTA_META_KEY).map(|key| Selector::Meta(be32(key))) {
        Some(Selector::L4PROTO) => reject.find(NFTA_REJECT_TYPE).map(be32) == Some(TCP_RESET),
        // nft(8) adds no protocol match to a plain `reject`. If such a rule has a `meta nfproto` match, the
        // administrator has written that match, and it counts as a real condition.
        Some(Selector::NFPROTO) => PLAIN_CODES.iter().all(|code| reject.find(NFTA_REJECT_ICMP_CODE) != Some(code)),
        _ => false,
    };
    let (_, comparison) = expressions(rule).nth(1)?;
    let is_ipv4 = data_value(comparison, NFTA_CMP_DATA) == Some(&[TableFamily::Ipv4.number()]);
    is_implicit.then_some(if is_ipv4 { Effect::RejectIpv4 } else { Effect::RejectSome })
}

/// Returns the `NFTA_DATA_VALUE` that is nested in the attribute `kind`.
pub fn data_value(attributes: Attributes<'_>, kind: u16) -> Option<&[u8]> {
    attributes.nested(kind).find(NFTA_DATA_VALUE)
}

/// Returns the names and data of a rule's expressions.
pub fn expressions(rule: Attributes<'_>) -> impl Iterator<Item = (&[u8], Attributes<'_>)> {
    rule.nested(NFTA_RULE_EXPRESSIONS).map(|(_, expression)| {
        let inside = Attributes::inside(expression);
        (inside.find(NFTA_EXPR_NAME).unwrap_or_default(), inside.nested(NFTA_EXPR_DATA))
    })
}

/// Parses the verdict of an `immediate` expression or of a map element.
pub fn verdict(data: Attributes<'_>) -> Option<Verdict> {
    // `NFTA_IMMEDIATE_DATA` has the same number as `NFTA_SET_ELEM_DATA`, so it also finds the data of a map element.
    let verdict = data.nested(NFTA_IMMEDIATE_DATA).nested(NFTA_DATA_VERDICT);
    Verdict::read(verdict.find(NFTA_VERDICT_CODE).map(be32)?, verdict.find(NFTA_VERDICT_CHAIN).map(read_text))
}

/// Parses the name and the type of a set from `NFT_MSG_NEWSET`.
pub(super) fn set(message: &Message<'_>) -> Option<(String, SetType)> {
    let attributes = message.attributes(HEADER);
    let number = |kind| attributes.find(kind).map_or(0, be32);
    let set_type =
        SetType { flags: number(NFTA_SET_FLAGS), key: number(NFTA_SET_KEY_TYPE), value: number(NFTA_SET_DATA_TYPE) };
    Some((attributes.find(NFTA_SET_NAME).map(read_text)?, set_type))
}

/// Returns the attributes of each element in `NFT_MSG_NEWSETELEM`.
pub(super) fn element_list<'a>(message: &Message<'a>) -> impl Iterator<Item = Attributes<'a>> + use<'a> {
    message.attributes(HEADER).nested(NFTA_SET_ELEM_LIST_ELEMENTS).map(|(_, bytes)| Attributes::inside(bytes))
}

pub(super) fn stored_key(set: &Set, attributes: Attributes<'_>) -> Option<StoredKey> {
    let key = data_value(attributes, NFTA_SET_ELEM_KEY)?.to_vec();
    if set.has_concatenated_ranges() {
        let last = data_value(attributes, NFTA_SET_ELEM_KEY_END).unwrap_or(&key).to_vec();
        Some(StoredKey::Concatenated(key, last))
    } else if !is_end_of_range(attributes) {
        Some(StoredKey::First(key))
    } else if key.iter().all(|byte| *byte == 0) {
        // `nft -f` marks the gap before the first range, which changes no look-up.
        None
    } else {
        Some(StoredKey::After(key))
    }
}

fn is_end_of_range(attributes: Attributes<'_>) -> bool {
    attributes.find(NFTA_SET_ELEM_FLAGS).map_or(0, be32) & NFT_SET_ELEM_INTERVAL_END != 0
}

/// An element that [`Expression::CountInSet`](super::Expression::CountInSet) has added.
#[derive(Debug, Clone)]
pub struct CountedElement {
    pub element: Element,
    pub packets: u64,
    /// The time until the element expires.
    pub remaining: Duration,
}

pub(super) fn counted_element(set: &'static Set, attributes: Attributes<'_>) -> Option<CountedElement> {
    let counter = attributes.nested(NFTA_SET_ELEM_EXPR).nested(NFTA_EXPR_DATA);
    Some(CountedElement {
        element: element(set, attributes)?,
        packets: be64(counter.find(NFTA_COUNTER_PACKETS)?)?,
        remaining: Duration::from_millis(be64(attributes.find(NFTA_SET_ELEM_EXPIRATION)?)?),
    })
}

pub(super) fn element(set: &'static Set, attributes: Attributes<'_>) -> Option<Element> {
    // Skip the end of a range. The next range may start with the same key.
    if is_end_of_range(attributes) {
        return None;
    }
    let value = |kind| data_value(attributes, kind).map(<[u8]>::to_vec);
    let user_data = attributes.find(NFTA_SET_ELEM_USERDATA).unwrap_or_default();
    Some(Element {
        set,
        key: value(NFTA_SET_ELEM_KEY)?,
        end: value(NFTA_SET_ELEM_KEY_END),
        verdict: verdict(attributes),
        data: value(NFTA_SET_ELEM_DATA).unwrap_or_default(),
        comment: read_comment(user_data),
        has_writer_mark: find_user_data(user_data, WRITER_MARK).is_some(),
    })
}
