//! Builds the nftables chains that load-balance the connections to an ingress port.
//!
//! Each port is handled by a chain with one DNAT rule per address family (module `balancing`).
//!
//! If the same containers serve consecutive ports, these ports form a *port range* and share one chain. This keeps the
//! number of anonymous maps low, which matters because the kernel scans all sets and maps of a table whenever one is
//! created.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::{Mutex, PoisonError};

use model::{Family, Protocol};
use nf_tables::balancing::choose;
use nf_tables::definition::{INET, set};
use nf_tables::wire::Verdict;
use nf_tables::wire::{ANONYMOUS, DataType, Element, Expression, Key, Rule, Selector, Set, Step, Value, register};

use crate::nftables::ingress::targets::IngressPorts;
use crate::nftables::port_maps::loopback_exemption;

/// Maps a protocol and host port to the container port. Only port ranges need this map: their ports share one DNAT
/// rule, which selects only the container's address.
pub(super) static TARGET_PORTS: Set =
    Set { value: Value::Data(&[DataType::Port]), ..set("ingress_target_ports", &[DataType::Protocol, DataType::Port]) };

/// The maximum number of netlink messages per nftables transaction, unless a single chain needs more.
///
/// A few large transactions are faster than many small ones, because the kernel validates all jumps once per
/// transaction. But a transaction must fit into the netlink socket's buffer. The buffer is large enough for 512
/// messages, because most of them only add a small map element.
pub(super) const TRANSACTION_STEPS: usize = 512;

/// The chain that load-balances one ingress port, or a range of consecutive ports.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PortChain<'a> {
    pub(super) protocol: Protocol,
    pub(super) ports: RangeInclusive<u16>,
    /// The containers that serve the first of the chain's ports.
    targets: &'a BTreeSet<SocketAddr>,
    /// See [`PortTargets::exempt`](super::targets::PortTargets::exempt).
    exempt: &'a BTreeSet<IpAddr>,
}

/// Returns the load-balancing chains for `ports`, by chain name. A port that no container serves gets no chain.
pub(super) fn port_chains(ports: &IngressPorts) -> BTreeMap<String, PortChain<'_>> {
    let mut chains: Vec<PortChain<'_>> = Vec::new();
    for (&(protocol, number), port) in ports.iter().filter(|(_, port)| !port.targets.is_empty()) {
        let next = PortChain { protocol, ports: number..=number, targets: &port.targets, exempt: &port.exempt };
        match chains.last_mut() {
            Some(chain) if chain.is_continued_by(&next) => chain.ports = *chain.ports.start()..=number,
            _ => chains.push(next),
        }
    }
    chains.into_iter().map(|chain| (chain.name(), chain)).collect()
}

pub(super) fn port_key((protocol, port): (Protocol, u16)) -> Key {
    Key::default().bytes(&[protocol.number()]).bytes(&port.to_be_bytes())
}

impl PortChain<'_> {
    fn name(&self) -> String {
        let protocol = self.protocol;
        let first = self.ports.start();
        let last = self.ports.end();
        if self.is_range() {
            format!("ingress-{protocol}-{first}-{last}")
        } else {
            format!("ingress-{protocol}-{first}")
        }
    }

    fn is_range(&self) -> bool {
        self.ports.start() != self.ports.end()
    }

    pub(super) fn host_ports(&self) -> impl Iterator<Item = (Protocol, u16)> {
        self.ports.clone().map(|port| (self.protocol, port))
    }

    fn has_one_target_port(&self) -> bool {
        self.targets.iter().all(|target| Some(target.port()) == self.targets.first().map(SocketAddr::port))
    }

    /// Whether `next` can be merged into this chain: its host port directly follows this chain's last port, and the
    /// same containers serve it.
    ///
    /// A merged chain stores only one container port per host port. So a host port cannot be merged if it leads to
    /// different container ports, for example to port 80 in one container and to port 8080 in another.
    fn is_continued_by(&self, next: &Self) -> bool {
        self.protocol == next.protocol
            && self.ports.end().checked_add(1) == Some(*next.ports.start())
            && self.targets.iter().map(SocketAddr::ip).eq(next.targets.iter().map(SocketAddr::ip))
            && self.exempt == next.exempt
            && self.has_one_target_port()
            && next.has_one_target_port()
    }

    /// Returns the elements of [`TARGET_PORTS`] that the chain of a port range needs. A single port needs none.
    pub(super) fn target_ports(&self, ports: &IngressPorts) -> Vec<Element> {
        if !self.is_range() {
            return Vec::new();
        }
        let elements = self.host_ports().filter_map(|port| {
            let data = ports.get(&port)?.targets.first()?.port().to_be_bytes().to_vec();
            Some(Element { data, ..Element::new(&TARGET_PORTS, port_key(port)) })
        });
        elements.collect()
    }

    /// Returns the nftables changes that create the chain or replace its rules.
    ///
    /// Each DNAT rule has an anonymous map, which needs an id. `last_set_id` holds the most recently used id, and this
    /// function advances it for each new map.
    pub(super) fn plan_rules(&self, last_set_id: &mut u32) -> Vec<Step> {
        let name = self.name();
        let mut steps = vec![Step::EnsureChain(INET, name.clone()), Step::FlushChain(INET, name.clone())];
        for address in self.exempt {
            let rule = match *address {
                IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Rule::default(),
                IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Rule::default().family(Family::V4),
                address => Rule::default().daddr(address.into()),
            };
            let rule = rule.verdict(Verdict::Return).comment("leave this address to the host's own server");
            steps.push(Step::AddRule(INET, name.clone(), rule));
        }

        for family in Family::BOTH {
            let of_family = self.targets.iter().filter(|target| Family::of(target.ip()) == family);
            let targets = of_family.map(|target| {
                let address = Key::default().address(target.ip());
                if self.is_range() { address } else { address.bytes(&target.port().to_be_bytes()) }
            });

            // Give the anonymous map the next id. Ids run from 1 to `TRANSACTION_STEPS` and then repeat, which is safe
            // because they must be unique only within one transaction. Repeating them saves memory: `targets_set` leaks
            // one set definition for each distinct id.
            let id = *last_set_id % TRANSACTION_STEPS as u32 + 1;
            let Some(choice) = choose(family, targets_set(family, self.is_range(), id), targets) else { continue };
            *last_set_id = id;

            steps.push(Step::AddRule(INET, name.clone(), loopback_exemption(family)));
            steps.extend(choice.steps);
            steps.push(Step::AddRule(INET, name.clone(), self.rule(family, choice.expressions)));
        }
        steps
    }

    /// Returns the rule that redirects a connection to the target of `choice`. For a port range, `choice` yields only
    /// the address, and the rule looks the container port up in [`TARGET_PORTS`].
    fn rule(&self, family: Family, choice: [Expression; 4]) -> Rule {
        let address_len = if family.is_v6() { DataType::Ipv6 } else { DataType::Ipv4 }.length();
        let rule = Rule::default().family(family).l4proto(self.protocol.number()).then(choice);
        // For a port range, the lookup above yields only the container's address. These expressions get the container
        // port from `TARGET_PORTS`, and write it to the register that follows the address.
        let target_port = [
            Expression::Load(Selector::L4PROTO, register(address_len)),
            Expression::Load(Selector::DPORT, register(address_len + DataType::Protocol.length())),
            Expression::Map(&TARGET_PORTS, register(address_len)),
        ];
        let rule = if self.is_range() { rule.then(target_port) } else { rule };
        rule.then([Expression::Dnat { family }]).comment("load-balance between the containers that publish the port")
    }
}

/// Returns the definition of an anonymous map from hash values to containers. `id` is the map's id within its
/// transaction. For a port range, the map holds only addresses, without ports.
fn targets_set(family: Family, is_range: bool, id: u32) -> &'static Set {
    // An `Element` refers to its set by a `&'static Set`, so a set that is defined at run time must be leaked. Cache
    // the definitions, so that each is leaked only once.
    static ALL: Mutex<BTreeMap<(Family, bool, u32), &'static Set>> = Mutex::new(BTreeMap::new());
    let value: &[DataType] =
        if family.is_v6() { &[DataType::Ipv6, DataType::Port] } else { &[DataType::Ipv4, DataType::Port] };
    let value = Value::Data(if is_range { &value[..1] } else { value });
    let set =
        Set { table: INET, name: ANONYMOUS, key: &[DataType::Integer], value, intervals: false, anonymous_id: id };
    let mut all = ALL.lock().unwrap_or_else(PoisonError::into_inner);
    all.entry((family, is_range, id)).or_insert_with(|| Box::leak(Box::new(set)))
}
