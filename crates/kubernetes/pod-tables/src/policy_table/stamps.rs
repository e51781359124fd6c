//! The rules that let the packets of isolated pods pass the tc filters on their veths. These filters outlast a flush of
//! the firewall, so a flush closes the pods.
//!
//! Packets reach these rules through verdict maps, like the pods' filters. A flush empties all verdict maps at once,
//! whereas the kernel removes the hooks one by one.

use model::pod_policy::{Direction, Ruleset};
use model::{KernelError, STAMP};
use nf_tables::definition::{Chain, has_foreign_flowtable, map};
use nf_tables::private_table::{PrivateTable, plan_elements};
use nf_tables::wire::{
    DataType, Element, Expression, FIRST_REGISTER, Hook, HookPoint, Key, Rule, Selector, Set, Verdict,
};

use super::PolicyTable;
use super::layout::{TABLE, part};

const STAMP_CHAIN: &str = "stamp-packet";
const PACKET_TYPE_CHAIN: &str = "restore-packet-type";
/// The priority after all usual chains, which therefore never see the stamp.
const LAST: i32 = 450;
const PACKET_HOST: u8 = 0;
const PACKET_BROADCAST: u8 = 1;

/// The veths of the pods that are isolated in any direction.
static RECEIVERS: Set = Set { table: TABLE, ..map("isolated_receivers", &[DataType::Ifname]) };
/// The veths of the pods that are isolated for egress.
static SENDERS: Set = Set { table: TABLE, ..map("isolated_senders", &[DataType::Ifname]) };
/// Both maps.
pub(super) static MAPS: [&Set; 2] = [&RECEIVERS, &SENDERS];

impl PolicyTable {
    /// Lets the packets of the pods that `ruleset` isolates pass their tc filters. `ruleset` must be the last applied
    /// one.
    ///
    /// This is not a part of [`PolicyTable::apply`], because a packet could then pass the policies before the
    /// transaction, and get its stamp after it.
    pub fn write_stamps(&mut self, ruleset: &Ruleset) -> Result<(), KernelError> {
        if self.written.as_ref().is_some_and(|written| written.has_stamps) {
            return Ok(());
        }
        let steps = plan_elements(self.nft.elements(&MAPS)?, &elements(ruleset));
        self.commit(&steps)?;
        if let Some(written) = &mut self.written {
            written.has_stamps = true;
        }
        Ok(())
    }

    /// Empties the maps if another program has flushed the chains. Otherwise restoring these chains would stamp packets
    /// that the empty chains of the filters have not judged.
    pub(super) fn withdraw_stamps_after_flush(&mut self) -> Result<(), KernelError> {
        for chain in chains() {
            if self.nft.rules(TABLE, &chain.name)?.is_empty() {
                let steps = plan_elements(self.nft.elements(&MAPS)?, &[]);
                return self.commit(&steps);
            }
        }
        Ok(())
    }

    /// Whether another program has a flowtable. The packets that it forwards skip all chains, and so get no stamp.
    pub fn has_foreign_flowtable(&mut self) -> Result<bool, KernelError> {
        has_foreign_flowtable(&mut self.nft)
    }
}

/// Describes the maps with their elements.
pub(super) fn describe(ruleset: &Ruleset) -> PrivateTable {
    part(&MAPS, Some(elements(ruleset)), Vec::new())
}

fn elements(ruleset: &Ruleset) -> Vec<Element> {
    let element = |map, link, chain: &str| Element {
        verdict: Some(Verdict::Jump(chain.into())),
        ..Element::new(map, Key::default().ifname(link))
    };
    let mut elements = Vec::new();
    for (link, directions) in ruleset.isolated_links() {
        elements.push(element(&RECEIVERS, link, STAMP_CHAIN));
        if directions.contains(&Direction::Egress) {
            elements.push(element(&SENDERS, link, PACKET_TYPE_CHAIN));
        }
    }
    elements
}

/// Returns the rule of the chain `prerouting` that lets the node forward the packets of an isolated pod.
pub(super) fn sender_rule() -> Rule {
    let changed = Rule::default().is(Selector::PKTTYPE, [PACKET_BROADCAST]);
    changed.lookup(&[Selector::IIFNAME], &SENDERS).comment("find the pods whose tc filter changes the packet type")
}

pub(super) fn chains() -> [Chain; 3] {
    let set_bit = [
        Expression::Load(Selector::MARK, FIRST_REGISTER),
        Expression::SetBits(STAMP.to_ne_bytes().into()),
        Expression::SetMark,
    ];
    let stamp = Rule::default().then(set_bit).comment("without this bit, the pod's tc filter drops the packet");
    let restore = Rule::default()
        .then([Expression::Immediate(vec![PACKET_HOST]), Expression::SetPacketType])
        .comment("without this, the node does not forward the pod's packet");
    let to_pods = Rule::default().lookup(&[Selector::OIFNAME], &RECEIVERS).comment("find the pods with a tc filter");

    let chain = |name: &str, hook, rule| Chain { table: TABLE, name: name.into(), hook, rules: vec![rule] };
    [
        chain(STAMP_CHAIN, None, stamp),
        chain(PACKET_TYPE_CHAIN, None, restore),
        chain("stamp", Some(Hook::filter(HookPoint::Postrouting, LAST)), to_pods),
    ]
}
