//! The parts of table `inet cnm-policy` that are the same for all policies.

use model::Family;
use model::pod_policy::Direction;

use crate::nftables::definition::{Chain, map, set};
use crate::wire::{
    DataType, Element, Expression, Hook, HookPoint, Key, Rule, Selector, Set, Table, TableFamily, Verdict,
};

pub(super) const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-policy" };
/// The chain that counts and drops what no policy allows.
pub(super) const REFUSE: &str = "refuse";

/// The maps from the interface of an isolated pod to its filter's chain. Unlike an address, an interface name is known
/// before the pod is connected, cannot be forged, and is not reused.
static INGRESS: Set = Set { table: TABLE, ..map("ingress_filters", &[DataType::Ifname]) };
static EGRESS: Set = Set { table: TABLE, ..map("egress_filters", &[DataType::Ifname]) };
/// Has the interface of each isolated pod as both input and output, because a rule cannot compare these two.
static SAME_POD: Set = Set { table: TABLE, ..set("same_pod", &[DataType::Ifname; 2]) };
/// The sets and maps whose keys are the interfaces of pods.
pub(super) static LINK_SETS: [&Set; 3] = [&INGRESS, &EGRESS, &SAME_POD];

/// Returns the elements that send the packets of the pod behind `link` to `chain`.
pub(super) fn link_elements(direction: Direction, link: &str, chain: &str) -> [Element; 2] {
    let map = if direction == Direction::Ingress { &INGRESS } else { &EGRESS };
    [
        Element { verdict: Some(Verdict::Jump(chain.to_owned())), ..Element::new(map, Key::default().ifname(link)) },
        Element::new(&SAME_POD, Key::default().ifname(link).ifname(link)),
    ]
}

/// Returns the base chains and [`REFUSE`]. `link_group` is the link group of the pods' interfaces on the node.
pub(super) fn fixed_chains(link_group: u32) -> [Chain; 4] {
    const ICMPV6: u8 = 58;
    const NEIGHBOUR_SOLICITATION: u8 = 135;
    const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
    let rule = Rule::default;
    let accept = |rule: Rule, reason| rule.verdict(Verdict::Accept).comment(reason);
    let established = accept(rule().established(), "policies decide only about new connections");
    let egress = rule().lookup(&[Selector::IIFNAME], &EGRESS).comment("the client's policies");

    let refuse = vec![
        rule().new_connection().then([Expression::Counter]).comment("for the metrics"),
        rule().verdict(Verdict::Drop).comment("no NetworkPolicy allows it"),
    ];

    let forged = rule().is(Selector::IIFGROUP, link_group.to_ne_bytes()).not_by_reverse_path();
    let prerouting = vec![forged.verdict(Verdict::Drop).comment("a pod must use its own address")];

    let mut input = vec![established.clone()];
    for kind in [NEIGHBOUR_SOLICITATION, NEIGHBOUR_ADVERTISEMENT] {
        let discovery = rule().family(Family::V6).l4proto(ICMPV6).is(Selector::ICMP_TYPE, [kind]);
        input.push(accept(discovery, "neighbour discovery"));
    }
    input.push(egress.clone());

    // The node's own neighbour discovery also has the pod's interface as both input and output.
    let postrouting = vec![
        established,
        accept(rule().lookup(&[Selector::IIFNAME, Selector::OIFNAME], &SAME_POD), "a pod always reaches itself"),
        accept(rule().is(Selector::IIF, [0; 4]).saddr_local(), "a node always reaches its pods"),
        egress,
        rule().lookup(&[Selector::OIFNAME], &INGRESS).comment("the server's policies"),
    ];

    let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook, rules };
    [
        chain(REFUSE, None, refuse),
        chain("prerouting", Some(Hook::RAW), prerouting),
        // IPVS takes the packets to services out of this hook at priority 99. They are checked in postrouting, where
        // they have the server's address.
        chain("input", Some(Hook::filter(HookPoint::Input, 110)), input),
        // Source NAT comes later, at priority 100, so the packets still have the client's address.
        chain("postrouting", Some(Hook::filter(HookPoint::Postrouting, 90)), postrouting),
    ]
}
