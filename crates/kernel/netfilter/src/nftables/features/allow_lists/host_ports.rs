//! Applies a network's `allowFrom` to the host ports that its containers publish.
//!
//! A runtime publishes a port in each of a container's networks, but DNAT sends the connections to only one of them.
//! That may be a network without a list, or of another driver, so a client could bypass the list. These rules therefore
//! recognise a connection by its destination before DNAT, and jump to the list of each network that publishes the port.
//!
//! Each range of an attachment's ports has one *entry*, with the attachment's comment. For a single port at all
//! addresses, the entry is an element of a verdict map. It is a rule in [`PORTS_CHAIN`] if the maps cannot hold it: for
//! several ports, for a port at one address, and for a port whose element belongs to another attachment.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::keys::firewall::ALLOW_FROM;
use model::{AttachmentId, Family, KernelError, KernelNames, OwnerTag, PortRange, Protocol};
use nf_tables::definition::{Chain, INET, map};
use nf_tables::wire::{
    DataType, Element, Hook, HookPoint, Key, Nft, Operator, Request, Rule, Selector, Set, Step, Verdict,
};

use super::sets::match_range;
use super::{ALLOWED_LABEL, BASE, BEFORE_DNAT, CHAINS_BY_OUTPUT, INTERFACES, ListsId, PRIORITY, accept_allowed};
use crate::nftables::definition::Base;
use crate::nftables::port_maps::TO_HOST_LABEL;
use crate::redirection::Redirection;

/// The chain with the entries that are rules.
pub(super) const PORTS_CHAIN: &str = "allow-ports";

static TCP_PORTS: Set = map("allow_tcp_ports", &[DataType::Port]);
static UDP_PORTS: Set = map("allow_udp_ports", &[DataType::Port]);
static MAPS: [(Protocol, &Set); 2] = [(Protocol::Tcp, &TCP_PORTS), (Protocol::Udp, &UDP_PORTS)];

/// The most rules in one transaction, which must fit into the socket's buffer.
const RULES_PER_TRANSACTION: usize = 128;

/// The base chains, which look up each connection to a published port in the maps and in [`PORTS_CHAIN`].
pub(crate) static PORTS_BASE: Base = Base {
    sets: &[&INTERFACES, &TCP_PORTS, &UDP_PORTS],
    empty_chains: &[PORTS_CHAIN],
    chains: || {
        let label = Rule::default().daddr_local().set_label(TO_HOST_LABEL);
        let prerouting_rules = vec![label.comment("label connections to the host's addresses")];

        let to_host = || Rule::default().has_label(TO_HOST_LABEL);
        let [tcp, udp] = MAPS.map(|(protocol, map)| {
            let rule = to_host().l4proto(protocol.number()).lookup(&[Selector::CT_ORIGINAL_DPORT], map);
            rule.comment("check the clients of a port that a network with allowFrom publishes")
        });
        let unrestricted =
            Rule::default().not_in(&[Selector::IIFNAME], &INTERFACES).not_in(&[Selector::OIFNAME], &INTERFACES);
        let forward_rules = vec![
            Rule::default().not_redirected().verdict(Verdict::Accept).comment("skip all but published ports"),
            accept_allowed(Rule::default()),
            tcp,
            udp,
            to_host().verdict(Verdict::Jump(PORTS_CHAIN.into())).comment("check the ports that the maps cannot hold"),
            unrestricted.set_label(ALLOWED_LABEL).comment("label the connection as allowed, unless lists follow"),
        ];
        vec![
            Chain::with_hook("allow-prerouting-ports", BEFORE_DNAT, prerouting_rules),
            Chain::with_hook("allow-forward-ports", Hook::filter(HookPoint::Forward, PRIORITY - 2), forward_rules),
        ]
    },
    ..BASE
};

struct HostPortRange {
    ports: PortRange,
    /// `None` means all addresses of both families, because another of the container's networks may have IPv6.
    host: Option<IpAddr>,
}

impl HostPortRange {
    /// Merges consecutive ports into ranges. Skips the ports at loopback addresses, which only the host reaches.
    fn merge(ports: &[Redirection]) -> Vec<Self> {
        let forwarded = ports.iter().filter(|port| !port.host.is_some_and(|host| host.is_loopback()));
        let sorted = BTreeSet::from_iter(forwarded.map(|port| (port.protocol, port.host, port.port)));
        let mut ranges: Vec<Self> = Vec::new();
        for (protocol, host, port) in sorted {
            match ranges.last_mut() {
                Some(range) if (range.ports.protocol, range.host, range.ports.last) == (protocol, host, port - 1) => {
                    range.ports.last = port;
                }
                _ => ranges.push(Self { host, ports: PortRange::single(protocol, port) }),
            }
        }
        ranges
    }

    /// Returns the map element for a single port at all addresses, without a verdict. `None` for any other range.
    fn to_map_element(&self) -> Option<Element> {
        let (_, map) = MAPS.iter().find(|(protocol, _)| *protocol == self.ports.protocol)?;
        if self.ports.first != self.ports.last || self.host.is_some() {
            return None;
        }
        Some(Element { key: self.ports.first.to_be_bytes().into(), ..Element::new(map, Key::default()) })
    }

    /// Returns a rule that matches the connections to these ports, without a verdict.
    fn to_match(&self) -> Rule {
        let rule = match_range(self.ports);
        match self.host {
            Some(host) => rule.address(Selector::ct_original_daddr(Family::of(host)), host.into(), Operator::Equal),
            None => rule,
        }
    }
}

/// The entries for one attachment's host ports, and the chain to which they jump.
pub(crate) struct HostPortRules {
    tag: OwnerTag,
    comment: String,
    ranges: Vec<HostPortRange>,
    /// The network's chain `allow-ID-ports`, which jumps on to its `allowFrom`.
    chain: Chain,
}

impl HostPortRules {
    /// Describes the rules for `ports`. Returns `None` unless the kernel has an `allowFrom` for the interface `device`.
    pub(crate) fn describe(
        nft: &mut Nft,
        attachment: &AttachmentId,
        device: &str,
        ports: &[Redirection],
    ) -> Result<Option<Self>, KernelError> {
        let key = Element::new(&CHAINS_BY_OUTPUT, Key::default().ifname(device));
        let Some(jump) = nft.ask(&[Request::Element(&key)])?.replies.remove(0).element() else { return Ok(None) };
        // The id of the lists depends on whether `device` is a bridge. Take the id whose chain the kernel jumps to.
        let ids = [Some(device), None].map(|bridge| ListsId::new(&attachment.network, bridge));
        let Some(id) = ids.iter().find(|id| id.device_elements(device).contains(&jump)) else { return Ok(None) };

        let list = id.name(ALLOW_FROM.name);
        let ranges = HostPortRange::merge(ports);
        if ranges.is_empty() || nft.rules(INET, &list)?.is_empty() {
            return Ok(None);
        }

        // Skip the connections that enter or leave this network: its own chains check them.
        let in_other_network =
            Rule::default().not_in(&[Selector::IIFNAME], id.interfaces()).not_in(&[Selector::OIFNAME], id.interfaces());
        let check =
            in_other_network.verdict(Verdict::Jump(list)).comment("check a client that is led to another network");
        let chain = Chain { table: INET, name: id.name("ports"), hook: None, rules: vec![check] };
        Ok(Some(Self { tag: attachment.tag(), comment: attachment.comment(), ranges, chain }))
    }

    /// Whether the kernel has the expected number of entries, and of rules in the network's chain.
    pub(crate) fn is_installed(&self, nft: &mut Nft) -> Result<bool, KernelError> {
        Ok(nft.rules(INET, &self.chain.name)?.len() == self.chain.rules.len()
            && self.plan_entry_deletion(nft)?.len() == self.ranges.len())
    }

    /// Returns one step for each of the attachment's entries in the kernel.
    fn plan_entry_deletion(&self, nft: &mut Nft) -> Result<Vec<Step>, KernelError> {
        plan_deletion(nft, |comment, _| OwnerTag::read(comment).as_ref() == Some(&self.tag))
    }

    /// Replaces the attachment's entries. [`PORTS_BASE`] must exist.
    pub(crate) fn install(&self, nft: &mut Nft) -> Result<(), KernelError> {
        for (index, ranges) in self.ranges.chunks(RULES_PER_TRANSACTION).enumerate() {
            nft.transact(|nft| {
                let generation = nft.generation()?;
                let mut steps = if index == 0 { self.plan_entry_deletion(nft)? } else { Vec::new() };
                if nft.rules(INET, &self.chain.name)?.len() != self.chain.rules.len() {
                    steps.push(Step::EnsureChain(INET, self.chain.name.clone()));
                    steps.extend(self.chain.replace_rules());
                }
                for range in ranges {
                    steps.push(self.plan_range(nft, range)?);
                }
                Ok((Some(generation), steps))
            })?;
        }
        Ok(())
    }

    /// Returns the step that adds the entry for `range`.
    fn plan_range(&self, nft: &mut Nft, range: &HostPortRange) -> Result<Step, KernelError> {
        let jump = Verdict::Jump(self.chain.name.clone());
        if let Some(key) = range.to_map_element() {
            let existing = nft.ask(&[Request::Element(&key)])?.replies.remove(0).element();
            if existing.is_none_or(|element| OwnerTag::read(&element.comment).as_ref() == Some(&self.tag)) {
                return Ok(Step::AddElement(Element { verdict: Some(jump), comment: self.comment.clone(), ..key }));
            }
        }
        Ok(Step::AddRule(INET, PORTS_CHAIN.into(), range.to_match().verdict(jump).comment(&self.comment)))
    }
}

/// Deletes the entries of the attachments that `select` accepts.
pub(crate) fn delete(nft: &mut Nft, select: impl Fn(&OwnerTag) -> bool) -> Result<(), KernelError> {
    nft.transact(|nft| {
        let view = nft.ask(&[Request::Chain(INET, PORTS_CHAIN)])?;
        if !view.replies[0].exists() {
            return Ok((None, Vec::new()));
        }
        let steps = plan_deletion(nft, |comment, _| OwnerTag::read(comment).is_some_and(|tag| select(&tag)))?;
        Ok((Some(view.generation), steps))
    })
}

/// Returns the steps that delete entries. `select` gets the comment of each, and the chain that it jumps to.
pub(super) fn plan_deletion(nft: &mut Nft, select: impl Fn(&str, &str) -> bool) -> Result<Vec<Step>, KernelError> {
    let mut elements = nft.elements(&MAPS.map(|(_, map)| map))?;
    elements.retain(|element| select(&element.comment, element.target().unwrap_or_default()));
    let mut rules = nft.rules(INET, PORTS_CHAIN)?;
    rules.retain(|rule| select(&rule.comment, rule.target().unwrap_or_default()));

    let rule_steps = rules.iter().map(|rule| Step::DeleteRule(INET, PORTS_CHAIN.into(), rule.handle));
    Ok(elements.into_iter().map(Step::DeleteElement).chain(rule_steps).collect())
}
