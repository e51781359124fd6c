//! Describes the chains of one network's allow-lists.
//!
//! A packet from the network passes `sources` and `leaving`, and a response also `responses`. A packet to the network
//! passes `entering`. These chains call `allowTo` or `allowFrom`, which return if the list allows the connection. The
//! two lists read addresses and ports from conntrack, so they give the same verdict for both directions, and before and
//! after NAT.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use model::keys::firewall::{ALLOW_FROM, ALLOW_TO};
use model::{AllowList, AllowLists, AllowedPeer, Family, KernelError, Mac, NOT_PUBLIC, ingress_addresses};
use nf_tables::definition::INET;
use nf_tables::private_table::PrivateTable;
use nf_tables::wire::{Nft, Operator, Request, Rule, Selector, SetOperation, Verdict};

use super::learned::{AddressRecord, NameGroup};
use super::outer_host::OuterHost;
use super::refusal_counts;
use super::sets::ListSets;
use super::{ALLOWED_LABEL, FORGED_LABEL, INTERFACES, ListsId, REFUSE_CHAIN, accept_allowed};
use crate::nftables::features::forward_filter::chain;
use crate::nftables::features::overlay::OVERLAY_BRIDGES;
use crate::nftables::port_maps::TO_HOST_LABEL;

/// The comment of the rules for one of the network's subnets, which follows it.
const SUBNET_COMMENT: &str = "one end of the connection is in the network's subnet ";
const ARPHRD_ETHER: u16 = 1;
const LINK_LOCAL: IpNet = IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10);

/// What the kernel has in a network's chain `sources`.
pub(crate) struct ExistingSources {
    /// The subnets of the network's containers. An ADD knows only its own container's subnets.
    pub(crate) subnets: BTreeSet<IpNet>,
    pub(crate) rule_count: usize,
}

impl ExistingSources {
    pub(crate) fn read(nft: &mut Nft, id: &ListsId) -> Result<Self, KernelError> {
        let rules = nft.rules(INET, &id.name("sources"))?;
        let subnets = rules.iter().filter_map(|rule| rule.comment.strip_prefix(SUBNET_COMMENT)?.parse().ok());
        Ok(Self { subnets: subnets.filter(|subnet| *subnet != LINK_LOCAL).collect(), rule_count: rules.len() })
    }
}

/// Whether none of a network's chains is missing or flushed. It compares each chain's use count: its rules plus the
/// jumps to it. The `allowFrom` chain is listed instead, because published ports add jumps to it.
pub(crate) fn have_rules(
    nft: &mut Nft,
    id: &ListsId,
    lists: &AllowLists,
    existing: &ExistingSources,
) -> Result<bool, KernelError> {
    /// `allowTo` is called once for requests, and once for responses.
    const JUMPS_TO_LIST: usize = 2;
    const JUMPS_TO_RESPONSES: usize = 1;
    let names =
        ["sources", "entering", "leaving", "responses", ALLOW_TO.name, ALLOW_FROM.name].map(|name| id.name(name));
    let replies = nft.ask(&names.each_ref().map(|name| Request::Chain(INET, name)))?.replies;
    let use_counts = Vec::from_iter(replies.iter().filter_map(|reply| Some(reply.chain()?.use_count as usize)));
    let [sources, entering, leaving, responses, to, _] = use_counts[..] else { return Ok(false) };

    // Each interface jumps to the first two chains, and only the rules of `sources` lead to `leaving`.
    let interfaces = sources.saturating_sub(existing.rule_count);
    Ok(sources.min(entering) > interfaces
        && leaving > existing.rule_count
        && responses > JUMPS_TO_RESPONSES
        && (lists.to.is_none() || to > JUMPS_TO_LIST)
        && (lists.from.is_none() || !nft.rules(INET, &id.name(ALLOW_FROM.name))?.is_empty()))
}

/// Describes a network's chains and sets. The names of the sets begin with `version`.
pub(crate) fn describe(
    id: &ListsId,
    version: &str,
    lists: &AllowLists,
    subnets: BTreeSet<IpNet>,
    outer_host: Option<&OuterHost>,
    records: &[AddressRecord],
) -> Result<PrivateTable, KernelError> {
    let mut sets = ListSets::new(version);
    let mut to = Vec::new();
    if let Some(list) = &lists.to {
        let list = &outer_host.map_or_else(|| list.clone(), |host| host.expand_host_entries(list));
        sets.add_names(list, records);
        let internet = internet_rules(&mut sets, list, outer_host);
        to = [internet.through_router, entry_rules(&mut sets, list)?, internet.tunnels_and_responses].concat();
        to.extend(subnets.iter().copied().map(allow_gateway_pings));
        sets.sets.extend(Family::BOTH.map(|family| refusal_counts::set_of(id, family)));
        to.extend(Family::BOTH.into_iter().flat_map(|family| refusal_counts::set_rules(id, family)));
        to.extend(Family::BOTH.map(refusal_counts::counter_rule));
        to.push(refuse(Rule::default(), "allowTo has no entry for the destination"));
    }
    let from = lists.from.as_ref().map(|list| from_rules(&mut sets, list));
    let chains = vec![
        chain(&id.name(ALLOW_TO.name), to),
        chain(&id.name(ALLOW_FROM.name), from.unwrap_or_default()),
        chain(&id.name("responses"), response_rules(id, lists)),
        chain(&id.name("leaving"), leaving_rules(id, lists)),
        chain(&id.name("sources"), source_rules(id, lists, subnets)),
        chain(&id.name("entering"), entering_rules(id, lists)),
    ];
    let ListSets { sets, elements, .. } = sets;
    Ok(PrivateTable { table: INET, comment: "", sets, elements: Some(elements), chains, is_whole: false })
}

/// Returns the rules that keep a container from sending packets as a part of others' connections.
fn source_rules(id: &ListsId, lists: &AllowLists, mut subnets: BTreeSet<IpNet>) -> Vec<Rule> {
    let goto_leaving = |rule: Rule| rule.verdict(Verdict::Goto(id.name("leaving")));
    if lists.to.is_none() {
        return vec![goto_leaving(Rule::default()).comment("without allowTo, any source address may leave")];
    }

    let mut rules = Vec::new();
    subnets.insert(LINK_LOCAL);
    for subnet in subnets {
        let family = Family::of(subnet.addr());
        for end in [Selector::ct_original_saddr(family), Selector::ct_reply_saddr(family)] {
            let rule = goto_leaving(Rule::default().address(end, subnet, Operator::Equal));
            rules.push(rule.comment(&format!("{SUBNET_COMMENT}{subnet}")));
        }
    }
    for family in Family::BOTH {
        let rule =
            Rule::default().address(Selector::ct_reply_saddr(family), ingress_addresses(family), Operator::Equal);
        let rule = rule.redirected().lookup(&[Selector::IIFNAME], &OVERLAY_BRIDGES);
        rules.push(goto_leaving(rule).comment("the connection leads to an ingress address of the overlay"));
    }
    rules.push(accept_inside(id));
    rules
        .push(Rule::default().verdict(Verdict::Drop).comment("allowTo: only the network's own addresses may leave it"));
    rules
}

fn leaving_rules(id: &ListsId, lists: &AllowLists) -> Vec<Rule> {
    let mut rules = vec![accept_allowed(Rule::default()), accept_inside(id)];
    if lists.to.is_some() {
        rules.push(drop_forged());
    }
    rules.push(Rule::default().reply().verdict(Verdict::Goto(id.name("responses"))).comment("check a response"));
    if lists.from.is_some() {
        rules.push(refuse_picked_up(Rule::default()));
    }

    let label = Rule::default().not_in(&[Selector::OIFNAME], &INTERFACES).set_label(ALLOWED_LABEL);
    rules.extend([
        Rule::default().verdict(Verdict::Jump(id.name(ALLOW_TO.name))).comment("check the destination"),
        label
            .verdict(Verdict::Accept)
            .comment("label the connection as allowed, unless another network's lists follow"),
    ]);
    rules
}

/// Returns the rules for the containers' responses in a connection that is not labelled as allowed.
fn response_rules(id: &ListsId, lists: &AllowLists) -> Vec<Rule> {
    let mut rules = Vec::new();
    if lists.to.is_some() {
        rules.push(refuse_picked_up(Rule::default()));
    }
    let to_host = Rule::default().daddr_local().set_label(ALLOWED_LABEL).verdict(Verdict::Accept);
    let to_client = Rule::default().verdict(Verdict::Goto(id.name(ALLOW_FROM.name)));
    rules.extend([
        to_host.comment("allow the host's own connections"),
        to_client.comment("check the client that gets this response"),
    ]);
    rules
}

fn entering_rules(id: &ListsId, lists: &AllowLists) -> Vec<Rule> {
    let accept_error =
        |family| Rule::default().icmp(family).related().verdict(Verdict::Accept).comment("allow ICMP errors");
    let from_server = Rule::default().reply().verdict(Verdict::Goto(id.name(ALLOW_TO.name)));
    let mut rules = vec![accept_allowed(Rule::default())];
    rules.extend(Family::BOTH.map(accept_error));
    if lists.to.is_some() {
        rules.push(refuse_picked_up(Rule::default().original()));
    }
    rules.extend([
        from_server.comment("check the server that sends this response"),
        Rule::default().verdict(Verdict::Jump(id.name(ALLOW_FROM.name))).comment("check the client"),
        Rule::default().set_label(ALLOWED_LABEL).comment("label the connection as allowed"),
    ]);
    rules
}

fn from_rules(sets: &mut ListSets, list: &AllowList) -> Vec<Rule> {
    let mut rules = vec![drop_forged()];
    for (family, set) in sets.add_addresses("clients", &subnets_without_ports(list)) {
        let rule = Rule::default().lookup(&[Selector::ct_original_saddr(family)], set);
        rules.push(allow(rule, "allowFrom has the client"));
    }
    rules.extend(Family::BOTH.map(refusal_counts::counter_rule));
    rules.push(refuse(Rule::default(), "allowFrom has no entry for the client"));
    rules
}

/// Returns the rules for the entries of `allowTo` other than `internet` and wildcards.
fn entry_rules(sets: &mut ListSets, list: &AllowList) -> Result<Vec<Rule>, KernelError> {
    let mut rules = Vec::new();
    for (family, set) in sets.add_addresses("servers", &subnets_without_ports(list)) {
        let rule = Rule::default().lookup(&[Selector::ct_original_daddr(family)], set);
        rules.push(allow(rule, "allowTo has the address"));
    }
    for group in NameGroup::all(list).into_iter().filter(|group| !group.is_wildcard) {
        rules.extend(Family::BOTH.map(|family| allow(sets.look_up_names(group, family), "allowTo has the name")));
    }
    for rule in sets.match_addresses_with_ports(list)? {
        rules.push(allow(rule, "allowTo has the address with this port"));
    }
    for rule in sets.match_ports("host", list, AllowedPeer::Host) {
        rules.push(allow(rule.clone().not_redirected().daddr_local(), "allowTo has the host"));
        rules.push(allow(rule.has_label(TO_HOST_LABEL), "allowTo has the host, which publishes this port"));
    }
    Ok(rules)
}

/// The rules for `internet` and wildcards. Few packets need the second kind, so it comes after all other entries.
#[derive(Default)]
struct InternetRules {
    through_router: Vec<Rule>,
    tunnels_and_responses: Vec<Rule>,
}

fn internet_rules(sets: &mut ListSets, list: &AllowList, outer_host: Option<&OuterHost>) -> InternetRules {
    const WITHOUT_OPTIONS: u8 = 0x45;
    let mut rules = InternetRules::default();
    let ports = sets.match_ports("internet", list, AllowedPeer::Internet);
    let wildcards = Vec::from_iter(NameGroup::all(list).into_iter().filter(|group| group.is_wildcard));
    if ports.is_empty() && wildcards.is_empty() {
        return rules;
    }

    let mut private = Vec::from_iter(NOT_PUBLIC.iter().filter_map(|subnet| subnet.parse().ok()));
    private.extend(outer_host.into_iter().flat_map(OuterHost::subnets));
    for (family, private) in sets.add_addresses("private", &private) {
        let next_hop = Selector::NextHop(family);
        let next_hops = sets.add_next_hops(family);
        let of_wildcards = wildcards.iter().map(|group| (sets.look_up_names(*group, family), "a wildcard"));
        for (rule, entry) in ports.iter().map(|rule| (rule.clone(), "the internet")).chain(of_wildcards) {
            let public = rule.family(family).not_in(&[Selector::ct_original_daddr(family)], private);
            // The host redirects only connections to its own addresses, or to services behind it.
            let mut rule = public.not_redirected();
            if family == Family::V4 {
                // A source route in the options could hide the destination.
                rule = rule.is(Selector::IPV4_VERSION_AND_LENGTH, [WITHOUT_OPTIONS]);
            }
            if outer_host.is_some() {
                rules.through_router.push(allow(rule, &format!("allowTo has {entry}")));
                continue;
            }

            // The host and its neighbours are their own next hop. nftables cannot compare two values, but the set has
            // only equal pairs.
            let routed = rule.clone().change_set(SetOperation::Update, &[next_hop, next_hop], next_hops);
            let routed = routed.not_in(&[Selector::daddr(family), next_hop], next_hops);
            rules
                .through_router
                .push(allow(routed, &format!("allowTo has {entry}: through a router, and so not to a neighbour")));

            let tunnel = rule.clone().differs(Selector::OIFTYPE, ARPHRD_ETHER.to_ne_bytes());
            rules.tunnels_and_responses.extend([
                allow(tunnel, &format!("allowTo has {entry}: through a tunnel, which has no neighbours")),
                allow(rule.reply(), &format!("allowTo has {entry}: a response")),
            ]);
        }
    }
    rules
}

/// `overlay-agent` pings the other hosts' gateways, to find broken paths and hosts that are down.
fn allow_gateway_pings(subnet: IpNet) -> Rule {
    let family = Family::of(subnet.addr());
    let echo_request: u8 = if family == Family::V4 { 8 } else { 128 };
    let Mac([first, second, ..]) = Mac::of_gateway(0);
    let rule = Rule::default()
        .lookup(&[Selector::IIFNAME], &OVERLAY_BRIDGES)
        .is(Selector::IIFTYPE, ARPHRD_ETHER.to_ne_bytes())
        .is(Selector::ETHER_SADDR_PREFIX, [first, second])
        .family(family)
        .address(Selector::saddr(family), subnet, Operator::Equal)
        .address(Selector::daddr(family), subnet, Operator::Equal);
    allow(rule.icmp(family).is(Selector::ICMP_TYPE, [echo_request]), "allow pings between an overlay's gateways")
}

fn subnets_without_ports(list: &AllowList) -> Vec<IpNet> {
    let peers = list.0.iter().filter(|entry| entry.ports.is_none()).map(|entry| &entry.peer);
    peers.filter_map(|peer| if let AllowedPeer::Subnet(subnet) = peer { Some(*subnet) } else { None }).collect()
}

fn accept_inside(id: &ListsId) -> Rule {
    let rule = Rule::default().lookup(&[Selector::OIFNAME], id.interfaces());
    rule.verdict(Verdict::Accept).comment("allow traffic that stays in the network")
}

fn drop_forged() -> Rule {
    let rule = Rule::default().has_label(FORGED_LABEL).verdict(Verdict::Drop);
    rule.comment("a container has begun this connection with a forged source")
}

/// Conntrack takes the first sender that it sees for the client. After a time without rules, that may be the server.
fn refuse_picked_up(rule: Rule) -> Rule {
    refuse(rule.without_handshake(), "without the handshake, it is unknown which list applies")
}

fn allow(rule: Rule, reason: &str) -> Rule {
    rule.verdict(Verdict::Return).comment(reason)
}

fn refuse(rule: Rule, reason: &str) -> Rule {
    rule.verdict(Verdict::Goto(REFUSE_CHAIN.into())).comment(reason)
}
