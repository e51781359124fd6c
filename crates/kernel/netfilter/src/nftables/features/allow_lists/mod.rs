//! The nftables objects for `allowTo` and `allowFrom` ([`Intent::Restrict`](model::Intent)).
//! `docs/design/allow-lists.md` gives their reasons.
//!
//! - [`BASE`] sends the packets of a restricted interface to its network's chains.
//! - A network's chains and sets have its [`ListsId`] in their names. The modules `chains` and `sets` describe them.
//! - An empty [`MARKER`] chain for each interface has the owners. The other objects are deleted with their last marker,
//!   and the base chains with the host's last marker.

pub(crate) mod chains;
pub(crate) mod deletion;
pub(crate) mod host_ports;
pub(crate) mod learned;
pub(crate) mod learner;
pub(crate) mod outer_host;
pub(crate) mod presence;
pub(crate) mod refusal_counts;
pub mod refusals;
pub(crate) mod sets;
pub(crate) mod stamps;
pub(crate) mod state_files;

use model::{ALLOW_LIST_KEYS, AllowedPeer, Family, OwnerTag, Protocol, Restriction};
use nf_tables::definition::{Chain, INET, map, set};
use nf_tables::wire::{DataType, Element, Expression, Hook, HookPoint, Key, Rule, Selector, Set, Verdict, intern};

use crate::nftables::definition::{Base, CHAIN_OWNERS, ChainKind, Scope, SharedChain};
use crate::nftables::features::forward_filter::{chain, match_cnm_link};
use crate::nftables::features::overlay::OVERLAY_BRIDGES;
use crate::nftables::port_maps::TO_HOST_LABEL;

/// The conntrack label of a connection that the lists have allowed. Its further packets skip the lists.
pub(crate) const ALLOWED_LABEL: u8 = 125;
/// The conntrack label of a connection that a container has begun with a source address from elsewhere.
const FORGED_LABEL: u8 = 124;

/// The interfaces of all networks with allow-lists.
static INTERFACES: Set = set("allow_interfaces", &[DataType::Ifname]);
static CHAINS_BY_INPUT: Set = map("allow_leaving", &[DataType::Ifname]);
static CHAINS_BY_OUTPUT: Set = map("allow_entering", &[DataType::Ifname]);

const REFUSE_CHAIN: &str = "allow-refuse";
const HOST_CHAIN: &str = "allow-input-restricted";
/// The priority of the base chains in the hooks `forward` and `input`. They run before `firewall-forward` (-1) and
/// other firewalls (0), which may move a connection to a flowtable.
const PRIORITY: i32 = -2;
/// The hook of the chains that label a connection. A NAT chain sees only the first packet, and must run before any
/// chain redirects that packet.
const BEFORE_DNAT: Hook = Hook::nat(HookPoint::Prerouting, -199);

/// The chains and maps that all networks with allow-lists share.
pub(crate) static BASE: Base = Base {
    table: INET,
    sets: &[&CHAIN_OWNERS, &INTERFACES, &CHAINS_BY_INPUT, &CHAINS_BY_OUTPUT, &OVERLAY_BRIDGES],
    empty_chains: &[],
    chains: || {
        let entering = Rule::default().lookup(&[Selector::OIFNAME], &CHAINS_BY_OUTPUT);
        let forward_rules = vec![
            accept_allowed(from_ungrouped()),
            check_leaving(Rule::default()),
            entering.comment("check packets to a network with allow-lists"),
        ];
        let to_host = from_restricted().verdict(Verdict::Goto(HOST_CHAIN.into()));
        let input_rules = vec![to_host.comment("check packets from a network with allow-lists to the host")];
        let prerouting_rules = vec![label_forged(match_cnm_link(Selector::IIFGROUP))];
        vec![
            chain(REFUSE_CHAIN, refuse_rules()),
            chain(HOST_CHAIN, host_rules()),
            Chain::with_hook("allow-prerouting", BEFORE_DNAT, prerouting_rules),
            Chain::with_hook("allow-forward", Hook::filter(HookPoint::Forward, PRIORITY), forward_rules),
            Chain::with_hook("allow-input", Hook::filter(HookPoint::Input, PRIORITY), input_rules),
        ]
    },
};

/// The further chains for restricted interfaces that other programs have created.
///
/// To save look-ups, [`BASE`] recognises a container's interface by cnm's link groups. It takes an interface without a
/// group for an uplink, and trusts the labels of its packets.
pub(crate) static FOREIGN_BASE: Base = Base {
    chains: || {
        let forward = Hook::filter(HookPoint::Forward, PRIORITY - 1);
        vec![
            Chain::with_hook("allow-prerouting-foreign", BEFORE_DNAT, vec![label_forged(from_restricted())]),
            Chain::with_hook("allow-forward-foreign", forward, vec![check_leaving(from_ungrouped())]),
        ]
    },
    ..BASE
};

/// The further chain for the entry `host`, which includes the ports that any program publishes at the host's addresses.
pub(crate) static HOST_ENTRY_BASE: Base = Base {
    chains: || {
        let label = from_restricted().daddr_local().set_label(TO_HOST_LABEL);
        let rules = vec![label.comment("label connections from a network with allow-lists to the host's addresses")];
        vec![Chain::with_hook("allow-prerouting-host", BEFORE_DNAT, rules)]
    },
    ..BASE
};

/// The empty chain which says that an interface has allow-lists. Its argument is the [`ListsId`].
pub(crate) static MARKER: ChainKind = ChainKind {
    prefix: "allow-lists",
    scope: Scope::Interface,
    base: &BASE,
    rules: |_| Vec::new(),
    elements: |_| Vec::new(),
    purpose: "apply allowTo and allowFrom to {device}",
    conflict: "the interface has the allow-lists of another network; give each network with allow-lists its own bridge",
};

/// The part of a chain's or set's name that says to which network's lists it belongs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ListsId(pub(crate) String);

impl ListsId {
    /// The id begins with the hash of the network's name. It also depends on the bridge, because the networks of two
    /// runtimes may have the same name.
    pub(crate) fn new(network: &str, bridge: Option<&str>) -> Self {
        Self(format!("{}.{:.8}", OwnerTag::network_hash(network), OwnerTag::short_hash(bridge.unwrap_or_default())))
    }

    /// Returns the id of the lists that restrict an endpoint of `network`.
    pub(crate) fn of(network: &str, restriction: &Restriction) -> Self {
        Self::new(network, restriction.is_bridge.then_some(&restriction.device))
    }

    /// Returns the id in a chain's name, if the chain is a [`MARKER`].
    pub(crate) fn of_marker(chain: &SharedChain) -> Option<Self> {
        if chain.kind.prefix == MARKER.prefix { chain.arguments.first().cloned().map(Self) } else { None }
    }

    pub(crate) fn network_hash(&self) -> &str {
        self.0.split('.').next().unwrap_or_default()
    }

    pub(crate) fn marker(&self, device: &str) -> SharedChain {
        SharedChain::of_device(&MARKER, device).with_arguments([self.0.clone()])
    }

    /// Returns the name of one of the network's chains or sets.
    pub(crate) fn name(&self, purpose: &str) -> String {
        format!("allow-{}-{purpose}", self.0)
    }

    /// Returns the set with the network's bridge, or with the veths of its containers.
    pub(crate) fn interfaces(&self) -> &'static Set {
        intern(self.name("interfaces"), |name| set(name, &[DataType::Ifname]))
    }

    /// Returns the elements that subject `device` to the network's lists.
    pub(crate) fn device_elements(&self, device: &str) -> [Element; 4] {
        let member = |set| Element::new(set, Key::default().ifname(device));
        let jump = |map, purpose| Element { verdict: Some(Verdict::Jump(self.name(purpose))), ..member(map) };
        [
            jump(&CHAINS_BY_INPUT, "sources"),
            jump(&CHAINS_BY_OUTPUT, "entering"),
            member(&INTERFACES),
            member(self.interfaces()),
        ]
    }
}

/// Returns the base chains that `restriction` needs in addition to [`BASE`].
pub(crate) fn further_bases(restriction: &Restriction) -> Vec<&'static Base> {
    let mut bases = Vec::new();
    if restriction.is_foreign {
        bases.push(&FOREIGN_BASE);
    }
    if restriction.lists.to.iter().flat_map(|list| &list.0).any(|entry| entry.peer == AllowedPeer::Host) {
        bases.push(&HOST_ENTRY_BASE);
    }
    bases
}

/// If `chain` is a chain in which an allow-list refuses connections, returns the hash of the network's name, and the
/// list's key.
#[must_use]
pub(crate) fn parse_allow_list_chain(chain: &str) -> Option<(&str, &'static str)> {
    let (network, rest) = parse_name(chain)?;
    Some((network, ALLOW_LIST_KEYS.into_iter().find(|key| rest.ends_with(key))?))
}

/// Splits a [`ListsId::name`] after the hash of the network's name. Returns `None` for any other name.
fn parse_name(name: &str) -> Option<(&str, &str)> {
    let (network, rest) = name.strip_prefix("allow-")?.split_once('.')?;
    let is_hash = network.len() == OwnerTag::network_hash("").len() && network.chars().all(|c| c.is_ascii_hexdigit());
    is_hash.then_some((network, rest))
}

fn from_restricted() -> Rule {
    Rule::default().lookup(&[Selector::IIFNAME], &INTERFACES)
}

fn from_ungrouped() -> Rule {
    Rule::default().is(Selector::IIFGROUP, [0; 4])
}

fn check_leaving(rule: Rule) -> Rule {
    rule.lookup(&[Selector::IIFNAME], &CHAINS_BY_INPUT).comment("check packets from a network with allow-lists")
}

fn accept_allowed(rule: Rule) -> Rule {
    rule.has_label(ALLOWED_LABEL).verdict(Verdict::Accept).comment("the lists have allowed this connection")
}

fn label_forged(rule: Rule) -> Rule {
    rule.not_by_reverse_path().set_label(FORGED_LABEL).comment("label a container's connection with a forged source")
}

fn host_rules() -> Vec<Rule> {
    const ROUTER_SOLICITATION: u8 = 133;
    const NEIGHBOUR_SOLICITATION: u8 = 135;
    const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
    let mut rules = Vec::new();
    for kind in [ROUTER_SOLICITATION, NEIGHBOUR_SOLICITATION, NEIGHBOUR_ADVERTISEMENT] {
        let discovery = Rule::default().family(Family::V6).icmp(Family::V6).is(Selector::ICMP_TYPE, [kind]);
        rules.push(discovery.verdict(Verdict::Accept).comment("allow neighbour discovery"));
    }
    for (family, port) in [(Family::V4, 67), (Family::V6, 547)] {
        let dhcp = Rule::default().family(family).port(Protocol::Udp, Selector::DPORT, port);
        rules.push(dhcp.verdict(Verdict::Accept).comment("allow DHCP"));
    }
    rules.push(check_leaving(Rule::default()));
    rules
}

fn refuse_rules() -> Vec<Rule> {
    let reset = |rule: Rule| rule.l4proto(Protocol::Tcp.number()).then([Expression::RejectWithReset]);
    vec![
        Rule::default().invalid().verdict(Verdict::Drop).comment("a reset could end an allowed connection"),
        reset(Rule::default().established()).comment("end a connection that the lists refuse"),
        // After DNAT, the reset for a first packet does not reach the client.
        reset(Rule::default().not_redirected()).comment("refuse at once, so that the client does not hang"),
        Rule::default().then([Expression::Reject]).comment("refuse with an ICMP error"),
    ]
}
