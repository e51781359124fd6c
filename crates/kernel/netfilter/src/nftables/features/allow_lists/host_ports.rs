//! Applies a network's `allowFrom` to the host ports that its containers publish, wherever these ports lead.
//!
//! A runtime publishes a port in each of a container's networks, and only one of them gets the connections. That may be
//! a network without a list, or of another driver. So the chain [`PORTS_CHAIN`] recognises a connection by its original
//! destination. Its rules have their attachment's comment.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::keys::firewall::ALLOW_FROM;
use model::{AttachmentId, Family, KernelError, KernelNames, OwnerTag, Protocol};
use nf_tables::definition::{Chain, INET};
use nf_tables::wire::{
    Element, Hook, HookPoint, Key, ListedRule, Nft, Operator, Request, Rule, Selector, Step, Verdict,
};

use super::{ALLOWED_LABEL, BASE, BEFORE_DNAT, CHAINS_BY_OUTPUT, INTERFACES, ListsId, PRIORITY, accept_allowed};
use crate::nftables::definition::Base;
use crate::nftables::port_maps::TO_HOST_LABEL;
use crate::redirection::Redirection;

pub(super) const PORTS_CHAIN: &str = "allow-ports";

/// So many rules fit into the socket's buffer.
const RULES_PER_TRANSACTION: usize = 128;

/// The chains that lead to [`PORTS_CHAIN`].
pub(crate) static PORTS_BASE: Base = Base {
    empty_chains: &[PORTS_CHAIN],
    chains: || {
        let label = Rule::default().daddr_local().set_label(TO_HOST_LABEL);
        let prerouting_rules = vec![label.comment("label connections to the host's addresses")];

        let check = Rule::default().has_label(TO_HOST_LABEL).verdict(Verdict::Jump(PORTS_CHAIN.into()));
        let unrestricted =
            Rule::default().not_in(&[Selector::IIFNAME], &INTERFACES).not_in(&[Selector::OIFNAME], &INTERFACES);
        let forward_rules = vec![
            Rule::default().not_redirected().verdict(Verdict::Accept).comment("skip all but published ports"),
            accept_allowed(Rule::default()),
            check.comment("check the clients of ports that a network with allowFrom publishes"),
            unrestricted.set_label(ALLOWED_LABEL).comment("label the connection as allowed, unless lists follow"),
        ];
        vec![
            Chain::with_hook("allow-prerouting-ports", BEFORE_DNAT, prerouting_rules),
            Chain::with_hook("allow-forward-ports", Hook::filter(HookPoint::Forward, PRIORITY - 2), forward_rules),
        ]
    },
    ..BASE
};

/// Consecutive host ports at one address, or at all addresses of both families: another network may have IPv6.
struct PortRange {
    protocol: Protocol,
    host: Option<IpAddr>,
    first: u16,
    last: u16,
}

impl PortRange {
    fn cover(ports: &[Redirection]) -> Vec<Self> {
        let sorted = BTreeSet::from_iter(ports.iter().map(|port| (port.protocol, port.host, port.port)));
        let mut ranges: Vec<Self> = Vec::new();
        for (protocol, host, port) in sorted {
            match ranges.last_mut() {
                Some(range) if (range.protocol, range.host, range.last) == (protocol, host, port - 1) => {
                    range.last = port;
                }
                _ => ranges.push(Self { protocol, host, first: port, last: port }),
            }
        }
        ranges
    }

    fn to_match(&self) -> Rule {
        let port = Selector::CT_ORIGINAL_DPORT;
        let mut rule = Rule::default().l4proto(self.protocol.number());
        if self.first == self.last {
            rule = rule.is(port, self.first.to_be_bytes());
        } else {
            rule = rule.compare(port, Operator::Greater, (self.first - 1).to_be_bytes().into());
            if let Some(next) = self.last.checked_add(1) {
                rule = rule.compare(port, Operator::Less, next.to_be_bytes().into());
            }
        }
        match self.host {
            Some(host) => rule.address(Selector::ct_original_daddr(Family::of(host)), host.into(), Operator::Equal),
            None => rule,
        }
    }
}

/// The rules for one attachment's host ports.
pub(crate) struct PortRules {
    tag: OwnerTag,
    rules: Vec<Rule>,
}

impl PortRules {
    /// Describes the rules for `ports`. Returns `None` unless the kernel has an `allowFrom` for the interface `device`.
    pub(crate) fn describe(
        nft: &mut Nft,
        attachment: &AttachmentId,
        device: &str,
        ports: &[Redirection],
    ) -> Result<Option<Self>, KernelError> {
        let key = Element::new(&CHAINS_BY_OUTPUT, Key::default().ifname(device));
        let Some(jump) = nft.ask(&[Request::Element(&key)])?.replies.remove(0).element() else { return Ok(None) };
        let ids = [Some(device), None].map(|bridge| ListsId::new(&attachment.network, bridge));
        let Some(id) = ids.iter().find(|id| id.device_elements(device).contains(&jump)) else { return Ok(None) };
        let list = id.name(ALLOW_FROM.name);
        if nft.rules(INET, &list)?.is_empty() {
            return Ok(None);
        }

        let mut rules = Vec::new();
        for range in PortRange::cover(ports) {
            // The network's own chains judge the packets on its interfaces.
            let rule = range.to_match().not_in(&[Selector::IIFNAME], id.interfaces());
            let rule = rule.not_in(&[Selector::OIFNAME], id.interfaces());
            rules.push(rule.verdict(Verdict::Jump(list.clone())).comment(&attachment.comment()));
        }
        Ok(Some(Self { tag: attachment.tag(), rules }))
    }

    pub(crate) fn exist(&self, nft: &mut Nft) -> Result<bool, KernelError> {
        Ok(plan_deletion(nft, |rule| is_owned(rule, |tag| *tag == self.tag))?.len() == self.rules.len())
    }

    /// Adds the rules, and then deletes the attachment's earlier ones. [`PORTS_BASE`] must exist.
    pub(crate) fn install(&self, nft: &mut Nft) -> Result<(), KernelError> {
        let add = |rule: &Rule| Step::AddRule(INET, PORTS_CHAIN.into(), rule.clone());
        let mut steps = Vec::from_iter(self.rules.iter().map(add));
        steps.extend(plan_deletion(nft, |rule| is_owned(rule, |tag| *tag == self.tag))?);
        steps.chunks(RULES_PER_TRANSACTION).try_for_each(|steps| nft.commit(steps))
    }
}

/// Deletes the rules of the attachments that `select` accepts.
pub(crate) fn delete(nft: &mut Nft, select: impl Fn(&OwnerTag) -> bool) -> Result<(), KernelError> {
    nft.transact(|nft| {
        let view = nft.ask(&[Request::Chain(INET, PORTS_CHAIN)])?;
        if !view.replies[0].exists() {
            return Ok((None, Vec::new()));
        }
        Ok((Some(view.generation), plan_deletion(nft, |rule| is_owned(rule, &select))?))
    })
}

pub(super) fn plan_deletion(nft: &mut Nft, select: impl Fn(&ListedRule) -> bool) -> Result<Vec<Step>, KernelError> {
    let rules = nft.rules(INET, PORTS_CHAIN)?.into_iter().filter(select);
    Ok(rules.map(|rule| Step::DeleteRule(INET, PORTS_CHAIN.into(), rule.handle)).collect())
}

fn is_owned(rule: &ListedRule, select: impl Fn(&OwnerTag) -> bool) -> bool {
    OwnerTag::read(&rule.comment).is_some_and(|tag| select(&tag))
}
