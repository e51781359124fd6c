//! The chain `ended` of table `inet cnm-policy`, which keeps the servers of ended connections from reviving them.
//!
//! Deleting a refused connection's conntrack entry is not enough. If the server sends the next packet, conntrack takes
//! the server for the client of a new connection. The policies may allow that connection, and the real client's packets
//! then pass as its replies.
//!
//! The chain and its sets are created when they are first needed, so other nodes do not pay for them.

use std::collections::BTreeSet;
use std::time::Duration;

use model::pod_policy::PodConnection;
use model::{Family, KernelError, Protocol};
use nf_tables::definition::{Chain, set};
use nf_tables::private_table::{PrivateTable, Rewrite};
use nf_tables::wire::DataType::{self, Ipv4, Ipv6, Port};
use nf_tables::wire::{Element, Hook, HookPoint, Key, MAX_STEPS, Rule, Selector, Set, Step, Value, Verdict};

use super::PolicyTable;
use super::layout::{TABLE, part};

const CHAIN: &str = "ended";
/// How long a TCP or SCTP connection stays blocked. conntrack remembers an idle connection for the same time.
const STREAM_SECONDS: u64 = 5 * 24 * 3600;
/// How long a UDP flow stays blocked. The time is short, because the server may be allowed to open a flow with the same
/// ports.
const UDP_SECONDS: u64 = 120;

static STREAMS: [Set; 2] = [
    expiring_set("ended4", &[Ipv4, Port, Ipv4, Port], STREAM_SECONDS),
    expiring_set("ended6", &[Ipv6, Port, Ipv6, Port], STREAM_SECONDS),
];
static UDP_FLOWS: [Set; 2] = [
    expiring_set("ended_udp4", &[Ipv4, Port, Ipv4, Port], UDP_SECONDS),
    expiring_set("ended_udp6", &[Ipv6, Port, Ipv6, Port], UDP_SECONDS),
];

const fn expiring_set(name: &'static str, key: &'static [DataType], seconds: u64) -> Set {
    Set { table: TABLE, value: Value::Timeout(seconds), ..set(name, key) }
}

fn set_for(protocol: Protocol, family: Family) -> &'static Set {
    let sets = if protocol == Protocol::Udp { &UDP_FLOWS } else { &STREAMS };
    &sets[family as usize]
}

/// Returns how long [`PolicyTable::block_servers`] blocks the server of `connection`.
#[must_use]
pub fn blocking_time(connection: PodConnection) -> Duration {
    Duration::from_secs(match Protocol::of_number(connection.protocol) {
        Some(Protocol::Tcp | Protocol::Sctp) => STREAM_SECONDS,
        Some(Protocol::Udp) => UDP_SECONDS,
        None => 0,
    })
}

impl PolicyTable {
    /// Drops the packets from the servers of `connections` to their clients, unless conntrack knows the connection.
    /// Skips protocols without ports.
    pub fn block_servers(&mut self, connections: &[PodConnection]) -> Result<(), KernelError> {
        self.write_ended_chain()?;
        let elements = self.nft.elements(&describe().sets)?;
        let mut keys = BTreeSet::from_iter(elements.into_iter().map(|element| (element.set.name, element.key)));
        let mut additions = Vec::new();
        for element in connections.iter().copied().filter_map(element_for) {
            if keys.insert((element.set.name, element.key.clone())) {
                additions.push(Step::AddElement(element));
            }
        }
        additions.chunks(MAX_STEPS).try_for_each(|steps| self.commit(steps))
    }

    pub(super) fn write_ended_chain(&mut self) -> Result<(), KernelError> {
        let steps = describe().plan(&mut self.nft, Rewrite::All)?.begin(&mut self.nft)?;
        self.commit(&steps)?;
        self.has_ended_chain = true;
        Ok(())
    }
}

fn element_for(PodConnection { protocol, client, server }: PodConnection) -> Option<Element> {
    let set = set_for(Protocol::of_number(protocol)?, Family::of(server.ip()));
    let source = Key::default().address(server.ip()).bytes(&server.port().to_be_bytes());
    Some(Element::new(set, source.address(client.ip()).bytes(&client.port().to_be_bytes())))
}

/// Describes the chain and its sets.
pub(super) fn describe() -> PrivateTable {
    part(&Vec::from_iter(STREAMS.iter().chain(&UDP_FLOWS)), None, vec![chain()])
}

fn chain() -> Chain {
    let established = Rule::default().established().verdict(Verdict::Accept);
    let mut rules = vec![established.comment("the policies have allowed this connection")];
    for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
        for family in Family::BOTH {
            let key = [Selector::saddr(family), Selector::SPORT, Selector::daddr(family), Selector::DPORT];
            let packets = Rule::default().family(family).l4proto(protocol.number());
            let ended = packets.lookup(&key, set_for(protocol, family));
            rules.push(ended.verdict(Verdict::Drop).comment("a refused client has connected while rules were missing"));
        }
    }
    // Like the chain `postrouting`, see the packets before source NAT.
    Chain { table: TABLE, name: CHAIN.into(), hook: Some(Hook::filter(HookPoint::Postrouting, 89)), rules }
}
