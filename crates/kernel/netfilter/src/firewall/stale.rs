//! Lists the owners of all firewall rules, and deletes stale rules.
//!
//! A rule is stale if its owner does not exist any more, or if the owner's configuration has changed. Stale rules
//! appear, for example, when a host restores a saved ruleset at boot. The caller decides which of the listed owners are
//! gone.

use std::collections::HashSet;

use model::{AttachmentId, Firewall, Intent, KernelError, OwnerTag, RuleOwner, RuleOwnerId};
use nf_tables::wire::Nft;

use crate::conntrack;
use crate::errors::Errors;
use crate::firewall::host::HostFirewall;
use crate::foreign::forward_accept::{CNI_FORWARD, ForwardAccept, forwardings};
use crate::foreign::iptables_accept;
use crate::foreign::marker_chains::{existing_accepts, parse_comment};
use crate::foreign::other_tables::{self, ForwardChain};
use crate::iptables::interfaces::Interfaces;
use crate::iptables::tables::{FILTER, NAT, find_iptables_variants, read_variants};
use crate::iptables::{cni_forward, host_ports, masquerade};
use crate::nftables::definition::CHAIN_OWNERS;
use crate::nftables::features::allow_lists;
use crate::nftables::features::forward_filter::FIREWALL_OWNERS;
use crate::nftables::ingress::targets::IngressPorts;
use crate::nftables::{ENDPOINT_SETS, ingress, owners, ports, ruleset};

impl HostFirewall {
    /// Lists the networks, endpoints, containers and subnets that have rules. Implements [`Firewall::rule_owners`].
    pub(super) fn list_rule_owners(&mut self) -> Result<Vec<RuleOwner>, KernelError> {
        let mut rule_owners = read_variants(self.nft()?, NAT, None, |_, tables| {
            Ok([host_ports::list_rule_owners(tables)?, masquerade::list_rule_owners(tables)?].concat())
        })?;
        let comments = read_variants(self.nft()?, FILTER, Some(CNI_FORWARD), |_, tables| {
            rule_owners.extend(cni_forward::list_rule_owners(tables)?);
            iptables_accept::list_comments(tables)
        })?;

        if let Some(nft) = self.nft()? {
            rule_owners.extend([ports::list_rule_owners(nft)?, owners::list(nft)?].concat());
            rule_owners.extend(ports::direct::list_rule_owners(nft)?);
            rule_owners.extend(list_unmarked_subnets(nft, comments)?);
        }
        Ok(rule_owners)
    }

    /// Deletes all rules of the given networks, endpoints, containers and subnets. Implements
    /// [`Firewall::remove_rule_owners`].
    pub(super) fn delete_owners(&mut self, rule_owners: &[RuleOwnerId]) -> Result<(), KernelError> {
        let mut errors = Errors::default();
        let mut redirections = Vec::new();
        for rule_owner in rule_owners {
            match rule_owner {
                RuleOwnerId::Network(network) => errors.add(self.remove_shared(network)),
                RuleOwnerId::Endpoint { tag, network } => {
                    errors.add(self.delete_endpoint(tag, network));
                    errors.add(self.delete_unused_list_files(network));
                }
                RuleOwnerId::Container(attachment) => {
                    // The whole container is gone, so it has no other interfaces whose rules would have to stay.
                    let mut interfaces = Interfaces::new(&attachment.network, || Ok(Vec::new()));
                    errors.add(host_ports::remove(self.nft()?, attachment, &mut interfaces, &mut redirections));
                    errors.add(masquerade::remove(self.nft()?, attachment, &[], &mut interfaces));
                }
                RuleOwnerId::Subnet { comment, .. } => {
                    errors.add(delete_unmarked(self.required_nft()?, parse_comment(comment).as_slice()));
                }
            }
        }
        errors.add(conntrack::delete_redirected(&redirections));
        errors.add(self.nft()?.map_or(Ok(()), delete_ingress_ports_without_overlay));
        errors.into_result()
    }

    /// Finds the chains that were created for an earlier configuration of the network and contradict the current one.
    /// Returns a message for each chain. `intents` describes the rules that the current configuration needs.
    pub(super) fn find_contradictions(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<Vec<String>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(Vec::new()) };
        let stale = owners::find_contradicting(&nft.shared_elements(&CHAIN_OWNERS)?, attachment, intents);
        let chains = stale.iter().filter_map(|chain_owner| chain_owner.target());
        Ok(chains.map(|chain| format!("chain {chain} is from an earlier configuration of the network")).collect())
    }

    /// Deletes the chains that [`Self::find_contradictions`] finds. Returns whether there were such chains.
    pub(super) fn delete_contradicting(
        &mut self,
        attachment: &AttachmentId,
        intents: &[Intent],
    ) -> Result<bool, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(false) };
        let chain_owners = nft.elements(&[&CHAIN_OWNERS])?;
        let stale = owners::find_contradicting(&chain_owners, attachment, intents);
        if !stale.is_empty() {
            ruleset::delete_owner_elements(nft, &attachment.network, &|chain_owner| stale.contains(chain_owner))?;
        }
        self.delete_unwanted_lists(&chain_owners, attachment, intents)?;

        // The accept rules may still reflect an earlier value of `acceptPublishedPorts`. Update them in two cases:
        // - There were stale chains, so the network's configuration has changed.
        // - The configuration sets the option explicitly, to true or false.
        for forwarding in forwardings(intents) {
            if !stale.is_empty() || forwarding.accepts_published.is_some() {
                self.correct_accepts_of_network(forwarding)?;
            }
        }

        // Restoring a saved ruleset can bring back the rules of deleted containers. The flag `has_found_restored_rules`
        // makes ADD search for such rules and delete them. Set the flag in two cases:
        // - `nft -f` seems to have restored cnm's nftables table (`is_loaded`).
        // - `acceptPublishedPorts` is false, so the published ports must stay closed. `iptables-restore` may have
        //   loaded old rules that open them. `is_loaded` cannot detect that, so search as a precaution.
        let closes_ports = forwardings(intents).any(|forwarding| forwarding.accepts_published == Some(false));
        self.has_found_restored_rules |= chain_owners.iter().any(owners::is_loaded) || closes_ports;
        Ok(!stale.is_empty())
    }

    /// Deletes the rules of an endpoint, whichever of cnm's plugins has created them.
    fn delete_endpoint(&mut self, tag: &OwnerTag, network: &str) -> Result<(), KernelError> {
        let is_endpoint_tag = |other: &OwnerTag| other == tag;
        let programs = find_iptables_variants(self.nft()?, FILTER, Some(CNI_FORWARD))?;
        // Pass no addresses (`&[]`), because cnm's rules are found by the endpoint's tag. Addresses are needed only to
        // find rules that the CNI project's own `firewall` plugin has created.
        cni_forward::remove(self.nft()?, &programs, &[], &is_endpoint_tag)?;

        let Some(nft) = self.nft()? else { return Ok(()) };
        conntrack::delete_redirected(&ports::delete(nft, tag)?)?;
        ports::direct::delete(nft, tag)?;
        allow_lists::host_ports::delete(nft, |owner| owner == tag)?;
        ruleset::delete_elements(nft, &[&ENDPOINT_SETS[..], &[&FIREWALL_OWNERS]].concat(), &is_endpoint_tag)?;
        ruleset::delete_owners(nft, network, &is_endpoint_tag)
    }
}

/// Finds the accept rules whose marker chain is missing, and returns the subnets that they accept.
///
/// Only their comments identify such unmarked rules.
///
/// The caller passes the comments of the accept rules in iptables as `comments`. The function adds the comments that it
/// finds in other programs' nftables chains.
fn list_unmarked_subnets(nft: &mut Nft, mut comments: Vec<String>) -> Result<Vec<RuleOwner>, KernelError> {
    for chain in ForwardChain::list(nft)? {
        comments.extend(nft.rules(chain.table, &chain.name)?.into_iter().map(|rule| rule.comment));
    }
    let marked = existing_accepts(nft)?;
    let marked_comments: HashSet<&str> = marked.iter().map(|accept| accept.comment.as_str()).collect();

    let mut subnets = Vec::new();
    for comment in comments.iter().filter(|comment| !marked_comments.contains(comment.as_str())) {
        let Some(ForwardAccept { device, subnet, comment, .. }) = parse_comment(comment) else { continue };
        // The unmarked rules are redundant if cnm also has marked accept rules for the same subnet and device.
        let is_replaced = marked.iter().any(|other| other.device == device && other.subnet == subnet);
        // Only a /32 or /128 subnet identifies a single address.
        let address = if subnet.prefix_len() == subnet.max_prefix_len() { Some(subnet.addr()) } else { None };
        let id = RuleOwnerId::Subnet { subnet, comment, is_replaced };
        // The comment on the rules proves that cnm has created them. `is_traceable: true` passes this fact on to the
        // caller, which may then delete the rules once the subnet is unused.
        subnets.push(RuleOwner { id, device, address, is_traceable: true });
    }
    Ok(subnets)
}

/// Deletes accept rules without a marker chain from iptables and from other programs' nftables tables.
fn delete_unmarked(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<(), KernelError> {
    nft.transact(|nft| {
        let generation = nft.generation()?;
        let mut steps = other_tables::plan_deletion(nft, accepts)?;
        steps.extend(iptables_accept::delete(nft, accepts)?);
        Ok((Some(generation), steps))
    })
}

/// Deletes this host's rules for ingress ports, unless an overlay with `"ingress": true` is still set up here.
///
/// Normally `overlay-agent` deletes these rules, but it may have stopped.
fn delete_ingress_ports_without_overlay(nft: &mut Nft) -> Result<(), KernelError> {
    if ingress::has_overlay(nft)? {
        return Ok(());
    }
    ingress::ports::set(nft, &IngressPorts::new(), &IngressPorts::new()).map(drop)
}
