//! The rules that stamp the packets of networks with allow-lists, for the [filters](crate::stamp_filter) on their
//! interfaces. They erase the stamp behind the filters, because other rules may compare the whole mark.
//!
//! Packets reach the stamps through verdict maps, like the lists. A flush empties all verdict maps at once, whereas the
//! kernel removes the hooks one by one.

use std::collections::BTreeSet;

use model::{KernelError, OwnerTag, STAMP, leaving_group, network_group, shared_group};
use nf_tables::definition::{BRIDGE, Chain, INET, map};
use nf_tables::private_table::plan_deletions;
use nf_tables::wire::{
    DataType, Element, Expression, FIRST_REGISTER, Hook, HookPoint, Key, Nft, Request, Rule, Selector, Set, Step,
    Verdict,
};

use super::{INTERFACES, ListsId};
use crate::nftables::definition::Base;
use crate::nftables::features::forward_filter::match_cnm_link;

/// The link groups of the ports whose frames get the stamp. An element's comment is the hash of its network's name.
static GROUPS: Set = Set { table: BRIDGE, ..map("allow_groups", &[DataType::Group]) };
/// The interfaces whose outgoing packets get the stamp.
pub(super) static OUTPUTS: Set = map("allow_stamped", &[DataType::Ifname]);
/// The chains to which the two maps lead.
const FRAME_CHAIN: &str = "allow-stamp-frame";
const PACKET_CHAIN: &str = "allow-stamp-packet";

/// The priorities before and after all usual chains.
const FIRST: i32 = -450;
const LAST: i32 = 450;

/// The chains for IP packets.
pub(crate) static INET_BASE: Base = Base {
    table: INET,
    sets: &[&OUTPUTS, &INTERFACES],
    empty_chains: &[],
    chains: || {
        let to_containers = Rule::default().lookup(&[Selector::OIFNAME], &OUTPUTS).comment("find the stamp");
        // With br_netfilter, the kernel sends such a packet to the bridge without the hook `postrouting`.
        let hairpin = Rule::default().lookup(&[Selector::IIFNAME], &INTERFACES).redirected().by_incoming_interface();
        vec![
            stamp_chain(PACKET_CHAIN),
            chain("stamp", HookPoint::Postrouting, LAST, to_containers),
            chain("stamp-hairpin", HookPoint::Prerouting, LAST, stamp(hairpin)),
            // With br_netfilter, a packet passes `prerouting` before it is stamped.
            chain("erase-prerouting", HookPoint::Prerouting, FIRST, erase(Selector::IIFGROUP)),
            chain("erase-forward", HookPoint::Forward, FIRST, erase(Selector::IIFGROUP)),
            chain("erase-input", HookPoint::Input, FIRST, erase(Selector::IIFGROUP)),
        ]
    },
};

/// The chains for bridged frames.
pub(crate) static BRIDGE_BASE: Base = Base {
    table: BRIDGE,
    sets: &[&GROUPS],
    empty_chains: &[],
    chains: || {
        // A mark from br_netfilter's chains stays as it is, because it may select a routing table.
        let from_containers = Rule::default().is(Selector::MARK, [0; 4]).lookup(&[Selector::IIFGROUP], &GROUPS);
        let chains = [
            stamp_chain(FRAME_CHAIN),
            chain("stamp", HookPoint::Prerouting, LAST, from_containers.comment("find the stamp")),
            // A mark would turn off the route cache of an overlay's tunnel.
            chain("erase", HookPoint::Postrouting, FIRST, erase(Selector::OIFGROUP)),
        ];
        chains.map(|chain| Chain { table: BRIDGE, ..chain }).into()
    },
};

fn chain(purpose: &str, point: HookPoint, priority: i32, rule: Rule) -> Chain {
    Chain::with_hook(&format!("allow-{purpose}"), Hook::filter(point, priority), vec![rule])
}

fn stamp_chain(name: &str) -> Chain {
    Chain { table: INET, name: name.into(), hook: None, rules: vec![stamp(Rule::default())] }
}

fn leading_to_stamp(map: &'static Set, key: Key, chain: &str) -> Element {
    Element { verdict: Some(Verdict::Goto(chain.into())), ..Element::new(map, key) }
}

/// Returns the element by which the packets to an interface get the stamp.
pub(crate) fn output_element(device: &str) -> Element {
    leading_to_stamp(&OUTPUTS, Key::default().ifname(device), PACKET_CHAIN)
}

/// Returns the step that deletes the [`output_element`], if that exists.
pub(super) fn plan_release(nft: &mut Nft, device: &str) -> Result<Option<Step>, KernelError> {
    let element = output_element(device);
    let exists = nft.ask(&[Request::Element(&element)])?.replies[0].exists();
    Ok(exists.then_some(Step::DeleteElement(element)))
}

fn change_mark(rule: Rule, change: Expression) -> Rule {
    rule.then([Expression::Load(Selector::MARK, FIRST_REGISTER), change, Expression::SetMark])
}

fn stamp(rule: Rule) -> Rule {
    change_mark(rule, Expression::SetBits(STAMP.to_ne_bytes().into()))
        .comment("without this bit, the tc filter of a network with allow-lists drops the packet")
}

fn erase(group: Selector) -> Rule {
    let stamped = match_cnm_link(group).has_all_bits(Selector::MARK, STAMP.to_ne_bytes().into());
    change_mark(stamped, Expression::Mask((!STAMP).to_ne_bytes().into())).comment("erase the bit for the tc filter")
}

/// Returns the link groups of a network's bridge ports.
pub(crate) fn groups(network: &str) -> [u32; 3] {
    [network_group(network), leaving_group(network), shared_group(network)]
}

/// Returns the elements by which the frames of a network's bridge ports get the stamp.
pub(crate) fn elements(network: &str) -> [Element; 3] {
    let element = |group: u32| leading_to_stamp(&GROUPS, Key::default().bytes(&group.to_ne_bytes()), FRAME_CHAIN);
    groups(network).map(|group| Element { comment: OwnerTag::network_hash(network), ..element(group) })
}

/// Returns the steps that delete what the `used` lists do not need in the table for bridged frames.
pub(super) fn plan_deletion(nft: &mut Nft, used: &BTreeSet<ListsId>) -> Result<Vec<Step>, KernelError> {
    let elements = nft.elements(&[&GROUPS])?;
    let is_used = |element: &Element| used.iter().any(|id| id.network_hash() == element.comment);
    if elements.iter().any(is_used) {
        return Ok(elements.into_iter().filter(|element| !is_used(element)).map(Step::DeleteElement).collect());
    }
    let chains = (BRIDGE_BASE.chains)();
    plan_deletions(nft, BRIDGE, |name| name == GROUPS.name || chains.iter().any(|chain| chain.name == name))
}
