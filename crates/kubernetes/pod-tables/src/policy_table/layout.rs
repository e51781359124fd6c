//! The base chains and maps of table `inet cnm-policy`, which enforces Kubernetes NetworkPolicies. These parts are the
//! same for all policies.
//!
//! If a policy selects a pod, two maps lead from the pod's host-side interface to the chains with its egress and
//! ingress rules. The base chains do the following:
//!
//! - `prerouting` drops the packets of a pod that forges its source address.
//! - `input` applies a pod's egress rules to its connections to the node.
//! - `postrouting` applies the egress rules of the pod that opens a connection (the client), and then the ingress rules
//!   of the pod that receives it (the server).

use std::ops::RangeInclusive;

use model::Family;
use model::pod_policy::Direction;
use nf_tables::definition::{Chain, PROBE_TTL, map, set};
use nf_tables::private_table::PrivateTable;
use nf_tables::wire::{
    DataType, Element, Expression, Hook, HookPoint, Key, Rule, Selector, Set, Table, TableFamily, Verdict,
};

pub(super) const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-policy" };
/// The chain that counts and drops what no policy allows.
pub(super) const REFUSE: &str = "refuse";
/// The chain that checks new connections from and to pods.
pub(super) const POSTROUTING: &str = "postrouting";
/// The TTLs with which the test packets reach the chains. A packet is forwarded at most by the client's node and by the
/// server's node.
pub(super) const PROBE_TTLS: RangeInclusive<u8> = PROBE_TTL - 2..=PROBE_TTL;

/// Maps the host-side interface of a pod to the chain with the ingress rules of the pod's NetworkPolicies.
///
/// The key is an interface name and not an address, because the name is known before the pod is connected, cannot be
/// forged, and is not reused.
static INGRESS: Set = Set { table: TABLE, ..map("ingress_filters", &[DataType::Ifname]) };
/// Maps the host-side interface of a pod to the chain with the egress rules of the pod's NetworkPolicies.
static EGRESS: Set = Set { table: TABLE, ..map("egress_filters", &[DataType::Ifname]) };
/// Recognises packets that a pod sends to itself, for example through a service.
///
/// A rule cannot test `iifname == oifname`, so this set has a pair like `veth1 . veth1` for each pod whose connections
/// are filtered.
static SAME_POD: Set = Set { table: TABLE, ..set("same_pod", &[DataType::Ifname; 2]) };
/// The sets and maps whose keys are the interfaces of pods.
pub(super) static LINK_SETS: [&Set; 3] = [&INGRESS, &EGRESS, &SAME_POD];

/// Describes a part of the table.
pub(super) fn part(sets: &[&'static Set], elements: Option<Vec<Element>>, chains: Vec<Chain>) -> PrivateTable {
    let comment = "the NetworkPolicies of Kubernetes; made by cnm";
    PrivateTable { table: TABLE, comment, sets: sets.to_vec(), elements, chains, is_whole: false }
}

/// Returns the name of a numbered set, or of a chain of an index, like `peers4-3`.
pub(super) fn numbered_name(prefix: &str, number: u32) -> String {
    format!("{prefix}-{number}")
}

/// Returns the two set elements that enable filtering for a pod in one `direction`. `link` is the name of the pod's
/// host-side interface.
///
/// The first element sends the pod's packets to `chain`. The second exempts the packets that the pod sends to itself.
pub(super) fn link_elements(direction: Direction, link: &str, chain: &str) -> [Element; 2] {
    let map = if direction == Direction::Ingress { &INGRESS } else { &EGRESS };
    [
        Element { verdict: Some(Verdict::Jump(chain.to_owned())), ..Element::new(map, Key::default().ifname(link)) },
        Element::new(&SAME_POD, Key::default().ifname(link).ifname(link)),
    ]
}

/// Returns the base chains and [`REFUSE`]. `link_group` is the link group of the pods' interfaces on the node.
/// `sender_rule` ends the chain `prerouting`.
pub(super) fn fixed_chains(link_group: u32, sender_rule: Rule) -> [Chain; 4] {
    const NEIGHBOUR_SOLICITATION: u8 = 135;
    const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
    let rule = Rule::default;
    let accept = |rule: Rule, reason| rule.verdict(Verdict::Accept).comment(reason);
    let established = accept(rule().established(), "NetworkPolicies apply only to new connections");
    let egress = rule().lookup(&[Selector::IIFNAME], &EGRESS).comment("apply the egress policies of the client pod");

    let mut refuse = drop_probes();
    refuse.extend([
        rule().new_connection().then([Expression::Counter]).comment("count refused connections for the metrics"),
        rule().verdict(Verdict::Drop).comment("no NetworkPolicy allows this connection"),
    ]);

    // A pod's source address is forged if the node's route to that address does not lead back to the pod's interface.
    let forged = rule().is(Selector::IIFGROUP, link_group.to_ne_bytes()).not_by_reverse_path();
    let prerouting =
        vec![forged.verdict(Verdict::Drop).comment("a pod must not forge its source address"), sender_rule];

    let mut input = vec![established.clone()];
    for kind in [NEIGHBOUR_SOLICITATION, NEIGHBOUR_ADVERTISEMENT] {
        let discovery = rule().family(Family::V6).icmp(Family::V6).is(Selector::ICMP_TYPE, [kind]);
        input.push(accept(discovery, "IPv6 neighbour discovery is always allowed"));
    }
    input.push(egress.clone());

    // Unlike `input`, `postrouting` needs no rule for IPv6 neighbour discovery. The node's discovery packets to a pod
    // are a special case in the kernel: both their `iifname` and their `oifname` are the pod's interface. So they look
    // like packets from the pod to itself, which the `SAME_POD` rule accepts.
    let postrouting = vec![
        established,
        accept(rule().lookup(&[Selector::IIFNAME, Selector::OIFNAME], &SAME_POD), "a pod always reaches itself"),
        // Accept the packets that the node itself sends: they have no input interface (index 0), and their source is
        // one of the node's addresses. This rule misses neighbour discovery packets, which the previous rule accepts.
        accept(rule().is(Selector::IIF, [0; 4]).saddr_local(), "a node always reaches its pods"),
        egress,
        rule().lookup(&[Selector::OIFNAME], &INGRESS).comment("apply the ingress policies of the server pod"),
    ];

    let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook, rules };
    [
        chain(REFUSE, None, refuse),
        chain("prerouting", Some(Hook::RAW), prerouting),
        // Run after IPVS (kube-proxy), which takes packets for service addresses out of the input hook at priority 99.
        // Such packets are checked in postrouting instead, where their destination is the server pod's address.
        chain("input", Some(Hook::filter(HookPoint::Input, 110)), input),
        // Policies match the client's own address, so run before source NAT (priority 100) changes it.
        chain(POSTROUTING, Some(Hook::filter(HookPoint::Postrouting, 90)), postrouting),
    ]
}

/// Returns the rules that drop cnm's test packets before they reach the counter of refused connections.
fn drop_probes() -> Vec<Rule> {
    let mut rules = Vec::new();
    for family in Family::BOTH {
        for ttl in PROBE_TTLS.rev() {
            let probe = Rule::default().family(family).is(Selector::ttl(family), [ttl]);
            rules.push(probe.verdict(Verdict::Drop).comment("no NetworkPolicy allows this test packet of cnm"));
        }
    }
    rules
}
