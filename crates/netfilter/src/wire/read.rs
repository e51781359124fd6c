//! Reads the kernel's answers.

use netlink::{Attributes, Message, read_text};

use crate::wire::attributes::*;
use crate::wire::message::HEADER;
use crate::wire::object::{Verdict, read_comment};
use crate::wire::set::{Element, Set, SetType};

/// A chain in a list of chains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListedChain {
    pub(crate) table: String,
    pub(crate) name: String,
    pub(crate) family: u8,
    /// The hook of a base chain: `filter`, `nat` and others, and `NF_INET_*`.
    pub(crate) hook: Option<(String, u32)>,
    pub(crate) state: ChainState,
}

/// What the kernel tells about a chain beside its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ChainState {
    /// The number of its rules, and of the rules and elements that jump to it.
    pub(crate) uses: u32,
    /// It is a base chain with the policy drop.
    pub(crate) drops: bool,
}

/// A rule in a list of rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListedRule {
    pub(crate) chain: String,
    pub(crate) handle: u64,
    /// The comment that nft(8) shows, or an empty text.
    pub(crate) comment: String,
    /// The verdict at its end.
    pub(crate) verdict: Option<Verdict>,
    /// It drops or rejects every packet.
    pub(crate) refuses_all: bool,
}

impl ListedRule {
    /// The chain to which it jumps.
    pub(crate) fn target(&self) -> Option<&str> {
        self.verdict.as_ref().and_then(Verdict::chain)
    }
}

pub(crate) fn be32(value: &[u8]) -> u32 {
    value.get(..4).and_then(|bytes| bytes.try_into().ok()).map_or(0, u32::from_be_bytes)
}

/// `NFTA_TABLE_HANDLE`.
pub(super) fn table_handle(message: &Message<'_>) -> u64 {
    let handle = message.attributes(HEADER).find(NFTA_TABLE_HANDLE).and_then(|bytes| bytes.try_into().ok());
    handle.map_or(0, u64::from_be_bytes)
}

/// `NFTA_GEN_ID`.
pub(super) fn generation(message: &Message<'_>) -> u32 {
    message.attributes(HEADER).find(NFTA_GEN_ID).map_or(0, be32)
}

/// `NFT_MSG_NEWCHAIN`.
pub(super) fn chain(message: &Message<'_>) -> Option<ListedChain> {
    let attributes = message.attributes(HEADER);
    let hook = attributes.find(NFTA_CHAIN_HOOK).map(|hook| {
        let kind = attributes.find(NFTA_CHAIN_TYPE).map(read_text).unwrap_or_default();
        (kind, Attributes::inside(hook).find(NFTA_HOOK_HOOKNUM).map_or(0, be32))
    });
    Some(ListedChain {
        table: attributes.find(NFTA_CHAIN_TABLE).map(read_text)?,
        name: attributes.find(NFTA_CHAIN_NAME).map(read_text)?,
        family: message.payload.first().copied().unwrap_or_default(),
        hook,
        state: chain_state(message),
    })
}

/// `NFTA_CHAIN_USE` and `NFTA_CHAIN_POLICY`.
pub(super) fn chain_state(message: &Message<'_>) -> ChainState {
    let attributes = message.attributes(HEADER);
    ChainState {
        uses: attributes.find(NFTA_CHAIN_USE).map_or(0, be32),
        drops: attributes.find(NFTA_CHAIN_HOOK).is_some() && attributes.find(NFTA_CHAIN_POLICY).map(be32) == Some(0),
    }
}

/// `NFTA_RULE_HANDLE`.
pub(crate) fn rule_handle(rule: Attributes<'_>) -> Option<u64> {
    Some(u64::from_be_bytes(rule.find(NFTA_RULE_HANDLE)?.try_into().ok()?))
}

/// The attributes of `NFT_MSG_NEWRULE`.
pub(super) fn rule(attributes: Attributes<'_>) -> Option<ListedRule> {
    let (mut final_verdict, mut refuses_all) = (None, false);
    let mut has_condition = false;
    for (name, data) in expressions(attributes) {
        final_verdict = if name == b"immediate\0" { verdict(data) } else { None };
        // The target of iptables or the expression of nftables.
        let rejects = name == b"reject\0" || name == b"target\0" && data.find(NFTA_TARGET_NAME) == Some(b"REJECT\0");
        refuses_all = !has_condition && (rejects || final_verdict == Some(Verdict::Drop));
        has_condition |= !matches!(name, b"counter\0" | b"log\0");
    }
    Some(ListedRule {
        chain: attributes.find(NFTA_RULE_CHAIN).map(read_text)?,
        handle: rule_handle(attributes)?,
        comment: attributes.find(NFTA_RULE_USERDATA).map(read_comment).unwrap_or_default(),
        verdict: final_verdict,
        refuses_all,
    })
}

/// The names and data of a rule's expressions.
pub(crate) fn expressions(rule: Attributes<'_>) -> impl Iterator<Item = (&[u8], Attributes<'_>)> {
    Attributes::inside(rule.find(NFTA_RULE_EXPRESSIONS).unwrap_or_default()).map(|(_, expression)| {
        let inside = Attributes::inside(expression);
        (
            inside.find(NFTA_EXPR_NAME).unwrap_or_default(),
            Attributes::inside(inside.find(NFTA_EXPR_DATA).unwrap_or_default()),
        )
    })
}

/// The verdict of an immediate expression or an element, whose data have the same number.
pub(crate) fn verdict(data: Attributes<'_>) -> Option<Verdict> {
    let verdict = Attributes::inside(Attributes::inside(data.find(NFTA_IMMEDIATE_DATA)?).find(NFTA_DATA_VERDICT)?);
    Verdict::read(
        verdict.find(NFTA_VERDICT_CODE).map(be32)?.cast_signed(),
        verdict.find(NFTA_VERDICT_CHAIN).map(read_text),
    )
}

/// `NFT_MSG_NEWSET`: the name and the type.
pub(super) fn set(message: &Message<'_>) -> Option<(String, SetType)> {
    let attributes = message.attributes(HEADER);
    let number = |kind| attributes.find(kind).map_or(0, be32);
    let user_data = attributes.find(NFTA_SET_USERDATA).unwrap_or_default().to_vec();
    Some((
        attributes.find(NFTA_SET_NAME).map(read_text)?,
        SetType {
            flags: number(NFTA_SET_FLAGS),
            key: number(NFTA_SET_KEY_TYPE),
            value: number(NFTA_SET_DATA_TYPE),
            user_data,
        },
    ))
}

/// `NFT_MSG_NEWSETELEM`.
pub(super) fn elements(set: &'static Set, message: &Message<'_>) -> Vec<Element> {
    let list = message.attributes(HEADER).find(NFTA_SET_ELEM_LIST_ELEMENTS).unwrap_or_default();
    Attributes::inside(list).filter_map(|(_, bytes)| element(set, Attributes::inside(bytes))).collect()
}

fn element(set: &'static Set, attributes: Attributes<'_>) -> Option<Element> {
    let value = |kind| {
        attributes.find(kind).and_then(|value| Attributes::inside(value).find(NFTA_DATA_VALUE)).map(<[u8]>::to_vec)
    };
    Some(Element {
        set,
        key: value(NFTA_SET_ELEM_KEY)?,
        end: value(NFTA_SET_ELEM_KEY_END),
        verdict: verdict(attributes),
        data: value(NFTA_SET_ELEM_DATA).unwrap_or_default(),
        comment: attributes.find(NFTA_SET_ELEM_USERDATA).map(read_comment).unwrap_or_default(),
    })
}
