//! Finds the iptables rules that other containers, and a container's other networks, have for the same host ports.

use std::collections::{BTreeMap, HashSet};

use itertools::Itertools;
use model::errno::EADDRINUSE;
use model::{AttachmentId, Family, KernelError, Publication, PublishedPort};

use super::chains::{HOSTPORT_DNAT, NO_DEFAULT_ROUTE, dnat_chain, jump_ports, parse_redirection};
use crate::iptables::change::ListedRule;
use crate::iptables::rule::{Match, Rule};
use crate::iptables::tables::{NAT, Tables};
use crate::redirection::{HostPort, Redirection};

/// A summary of the rules in `CNI-HOSTPORT-DNAT` that jump to one container's chain.
#[derive(Default)]
struct ChainJumps<'a> {
    /// The iptables comment of the first rule that jumps to the chain. It names the chain's network and container.
    owner_comment: &'a str,
    /// Whether at least one rule that jumps to the chain matches packets only by their protocol and destination port.
    has_unconditional: bool,
    /// Whether a jump without `-i` precedes the jumps of the attachment that is being published.
    is_earlier: bool,
    /// Whether a jump without `-i` follows that attachment's jumps.
    is_later: bool,
}

/// The existing rules for the host ports that a container wants to publish.
#[derive(Debug, Default)]
pub(super) struct ExistingPorts {
    /// The DNAT targets that the same host ports have in the container's other networks.
    pub(super) redirections: Vec<Redirection>,
    /// Whether the container has a default route through another network on which it publishes the same host ports.
    pub(super) has_default_route: bool,
    /// Whether another container already publishes one of the requested host ports. That container must keep the port,
    /// so new jumps in `CNI-HOSTPORT-DNAT` must come after its jump.
    pub(super) is_used_by_other_container: bool,
    /// Whether this container has conditions, and another container publishes one of the ports without conditions.
    pub(super) is_shadowed: bool,
    /// Whether the jump of another network of the container precedes this network's jumps.
    pub(super) has_earlier_network: bool,
    /// Whether the jump of another network of the container, which has a default route, follows this network's jumps.
    pub(super) has_later_gateway: bool,
    /// Whether another network of the container has no jumps with `-i <interface>`, and so is its first network.
    pub(super) has_first_network: bool,
    /// The jumps with `-i <interface>` that the container's other networks have in `CNI-HOSTPORT-DNAT`. Such a jump
    /// matches only the clients in one network, and leads to the DNAT rules for the container's address in that
    /// network.
    pub(super) interface_jumps: Vec<ListedRule>,
}

impl ExistingPorts {
    /// Finds the existing rules for the host ports that this container wants to publish. They belong to the container's
    /// other networks, or to other containers.
    ///
    /// Fails if another container already publishes one of the ports, except in two cases:
    ///
    /// - `Publication::may_wait` allows this container to wait for the port. It takes over the port when the other
    ///   container is deleted.
    /// - One of the two containers limits its ports with `conditionsV4` or `conditionsV6`.
    pub(super) fn find(
        tables: &mut Tables<'_>,
        attachment: &AttachmentId,
        publication: &Publication,
    ) -> Result<Self, KernelError> {
        let family = Family::of(publication.target.addr());
        let own_chain = dnat_chain(attachment);
        let of_family = publication.ports.iter().filter(|port| port.is_of(family));
        let wanted = of_family.into_group_map_by(|port| HostPort { family, protocol: port.protocol, port: port.port });

        let numbers: HashSet<u16> = wanted.keys().map(|key| key.port).collect();
        let is_wanted = |jump: &Rule| jump_ports(jump).iter().any(|port| numbers.contains(port));
        let jumps = tables.rules(NAT, HOSTPORT_DNAT, &is_wanted)?;

        let mut chains: BTreeMap<&str, ChainJumps<'_>> = BTreeMap::new();
        let mut is_after_own_jump = false;
        for rule in jumps.iter().map(|jump| &jump.rule) {
            let Some(chain) = rule.jump() else { continue };
            let is_for_all_interfaces = rule.in_interface.is_none();
            if chain == own_chain {
                is_after_own_jump |= is_for_all_interfaces;
                continue;
            }
            let owner_comment = rule.comment().unwrap_or_default();
            let summary = chains.entry(chain).or_insert(ChainJumps { owner_comment, ..ChainJumps::default() });
            summary.has_unconditional |= is_unconditional(rule);
            summary.is_earlier |= is_for_all_interfaces && !is_after_own_jump;
            summary.is_later |= is_for_all_interfaces && is_after_own_jump;
        }

        // A jump's comment ends with a container id. That id shows whether the chain belongs to this container.
        let container_suffix = format!("id: {:?}", attachment.container);
        let mut existing = Self::default();
        for (chain, ChainJumps { owner_comment, has_unconditional, is_earlier, is_later }) in chains {
            let rules = tables.rules(NAT, chain, &|_| true)?;
            let has_default_route = rules.iter().all(|listed| listed.rule.comment() != Some(NO_DEFAULT_ROUTE));
            let mut is_same_container_and_port = false;
            for redirection in rules.iter().filter_map(|listed| parse_redirection(&listed.rule)) {
                let mut same_port = wanted.get(&redirection.host_port()).into_iter().flatten();
                let Some(port) = same_port.find(|port| share_host_address(&redirection, port)) else { continue };
                if owner_comment.ends_with(&container_suffix) {
                    existing.redirections.push(redirection);
                    is_same_container_and_port = true;
                } else if !has_unconditional || !publication.conditions.is_empty() {
                    existing.is_shadowed |= has_unconditional;
                } else if publication.may_wait {
                    existing.is_used_by_other_container = true;
                } else {
                    let message = format!(
                        "port {}/{} is published by another container ({owner_comment}); choose another hostPort or \
                         hostIP, or remove that container; if it no longer exists, run `cnm prune NETWORK`",
                        port.port, port.protocol
                    );
                    return Err(KernelError::new(format!("publish port {port} of the host"), EADDRINUSE, message));
                }
            }
            if is_same_container_and_port {
                existing.has_default_route |= has_default_route;
                existing.has_earlier_network |= is_earlier;
                existing.has_later_gateway |= is_later && has_default_route;
                let mut jumps = tables.jumps(NAT, HOSTPORT_DNAT, chain)?;
                jumps.retain(|jump| jump.rule.in_interface.is_some());
                existing.has_first_network |= jumps.is_empty();
                existing.interface_jumps.extend(jumps);
            }
        }
        Ok(existing)
    }
}

fn is_unconditional(rule: &Rule) -> bool {
    let Rule { source, destination, in_interface, out_interface, matches, .. } = rule;
    (source, destination, in_interface, out_interface) == (&None, &None, &None, &None)
        && matches.iter().all(|rule_match| matches!(rule_match, Match::Comment(_) | Match::DestinationPorts(_)))
}

/// Whether two published ports share a host address. A port without a host address is published at all addresses.
fn share_host_address(redirection: &Redirection, port: &PublishedPort) -> bool {
    redirection.host.is_none() || port.address().is_none() || redirection.host == port.address()
}
