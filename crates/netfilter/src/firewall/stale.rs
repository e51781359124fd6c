//! Lists the owners of all firewall rules, and deletes stale rules.
//!
//! An owner is the network, endpoint, container or subnet for which a rule was created. A rule is stale if its owner
//! does not exist any more, or if the owner's configuration has changed.
//!
//! Stale rules appear, for example, when a host restores a saved ruleset at boot. The caller decides which of the
//! listed owners are gone.
//!
//! Accept rules are cnm's rules in other programs' firewalls. cnm records them in the name of an empty chain in
//! `inet cnm`, such as `accept-cni0-10.1.2.0/24`. If that chain is missing, the rules are called unrecorded.

use std::collections::HashSet;

use model::{Firewall, Intent, KernelError, Owner, OwnerTag, RuleOwner, RuleOwnerId};

use crate::conntrack;
use crate::errors::Errors;
use crate::firewall::host::HostFirewall;
use crate::foreign::backends::{delete_accepts, forwardings};
use crate::foreign::forward_accept::{CNI_FORWARD, ForwardAccept};
use crate::foreign::iptables_accept;
use crate::foreign::other_tables::{self, ForwardChain};
use crate::foreign::records::{existing_accepts, parse_comment};
use crate::iptables::tables::{FILTER, Iptables, find_iptables_variants};
use crate::iptables::{cni_forward, host_ports, masquerade};
use crate::nftables::definition::CHAIN_OWNERS;
use crate::nftables::features::forward_filter::FIREWALL_OWNERS;
use crate::nftables::ingress::targets::IngressPorts;
use crate::nftables::{ENDPOINT_SETS, ingress, owners, ports, ruleset};
use crate::wire::Nft;

const NAT: &str = "nat";

impl HostFirewall {
    /// Lists the networks, endpoints, containers and subnets that have rules. Implements [`Firewall::rule_owners`].
    pub(super) fn list_rule_owners(&mut self) -> Result<Vec<RuleOwner>, KernelError> {
        let mut rule_owners = Vec::new();
        let mut comments = Vec::new();
        // Search each iptables variant (nft or legacy, IPv4 or IPv6) that may have the table `nat`.
        for program in find_iptables_variants(self.nft()?, NAT, None)? {
            Iptables::new(program, self.nft()?).read(&[NAT], |tables| {
                rule_owners
                    .extend([host_ports::list_rule_owners(tables)?, masquerade::list_rule_owners(tables)?].concat());
                Ok(())
            })?;
        }
        for program in find_iptables_variants(self.nft()?, FILTER, Some(CNI_FORWARD))? {
            Iptables::new(program, self.nft()?).read(&[FILTER], |tables| {
                let owners = cni_forward::list_owners(tables)?;
                rule_owners.extend(
                    // These rules name no interface (`""`).
                    owners.iter().filter_map(|(owner, net)| RuleOwner::of_comment(owner, "", Some(net.addr()))),
                );
                comments.extend(iptables_accept::list_comments(tables)?);
                Ok(())
            })?;
        }

        if let Some(nft) = self.nft()? {
            rule_owners.extend([ports::list_rule_owners(nft)?, owners::list(nft)?].concat());
            rule_owners.extend(list_unrecorded_subnets(nft, comments)?);
        }
        Ok(rule_owners)
    }

    /// Deletes all rules of the given networks, endpoints, containers and subnets. Implements
    /// [`Firewall::remove_rule_owners`].
    pub(super) fn delete_owners(&mut self, rule_owners: &[RuleOwnerId]) -> Result<(), KernelError> {
        // First convert any tables that an older cnm has created.
        self.upgrade()?;
        let mut errors = Errors::default();
        let mut redirections = Vec::new();
        for rule_owner in rule_owners {
            match rule_owner {
                RuleOwnerId::Network(network) => errors.add(self.remove_shared(network)),
                RuleOwnerId::Endpoint { tag, network } => errors.add(self.delete_endpoint(tag, network)),
                RuleOwnerId::Container(owner) => {
                    errors.add(host_ports::remove(self.nft()?, owner, &mut redirections));
                    // An empty address list selects all of the container's interfaces in the network.
                    errors.add(masquerade::remove(self.nft()?, owner, &[]));
                }
                RuleOwnerId::Subnet { comment, .. } => {
                    errors.add(delete_unrecorded(self.required_nft()?, parse_comment(comment).as_slice()));
                }
            }
        }
        errors.add(conntrack::delete_redirected(&redirections));
        errors.add(self.nft()?.map_or(Ok(()), delete_ingress_ports_without_overlay));
        errors.into_result()
    }

    /// Returns a message for each chain that is left from the network's earlier configuration, and contradicts the
    /// rules that the plugin requests in `intents`.
    pub(super) fn find_contradictions(
        &mut self,
        owner: &Owner,
        intents: &[Intent],
    ) -> Result<Vec<String>, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(Vec::new()) };
        let stale = owners::find_contradicting(&nft.shared_elements(&CHAIN_OWNERS)?, owner, intents);
        let chains = stale.iter().filter_map(|chain_owner| chain_owner.target());
        Ok(chains.map(|chain| format!("chain {chain} is from an earlier configuration of the network")).collect())
    }

    /// Deletes the chains that stem from an earlier configuration of the network. Returns whether any existed.
    pub(super) fn delete_contradicting(&mut self, owner: &Owner, intents: &[Intent]) -> Result<bool, KernelError> {
        let Some(nft) = self.nft()? else { return Ok(false) };
        let chain_owners = nft.elements(&[&CHAIN_OWNERS])?;
        let stale = owners::find_contradicting(&chain_owners, owner, intents);
        if !stale.is_empty() {
            ruleset::delete_owner_elements(
                nft,
                &|chain_owner| stale.contains(chain_owner),
                &delete_accepts(&owner.network),
            )?;
        }

        // Update cnm's accept rules in other programs' firewalls to match the network's current `acceptPublishedPorts`.
        for forwarding in forwardings(intents) {
            if !stale.is_empty() || forwarding.accepts_published.is_some() {
                self.correct_accepts_of_network(forwarding)?;
            }
        }

        // `has_found_restored_rules` makes ADD search for stale rules from a restored ruleset. Set it in two cases:
        // - `is_loaded` has found a set element that `nft -f` has restored.
        // - `acceptPublishedPorts` is false. Old rules from `iptables-restore` could reopen the ports, and `is_loaded`
        //   cannot detect such rules.
        let closes_ports = forwardings(intents).any(|forwarding| forwarding.accepts_published == Some(false));
        self.has_found_restored_rules |= chain_owners.iter().any(owners::is_loaded) || closes_ports;
        Ok(!stale.is_empty())
    }

    /// Deletes the rules of an endpoint, whichever plugin has created them.
    fn delete_endpoint(&mut self, tag: &OwnerTag, network: &str) -> Result<(), KernelError> {
        let is_endpoint_tag = |other: &OwnerTag| other == tag;
        let programs = find_iptables_variants(self.nft()?, FILTER, Some(CNI_FORWARD))?;
        // Pass no addresses (`&[]`): they are needed only to find the reference plugin's rules.
        cni_forward::remove(self.nft()?, &programs, &[], &is_endpoint_tag)?;

        let Some(nft) = self.nft()? else { return Ok(()) };
        conntrack::delete_redirected(&ports::delete(nft, tag)?)?;
        ruleset::delete_elements(nft, &[&ENDPOINT_SETS[..], &[&FIREWALL_OWNERS]].concat(), &is_endpoint_tag)?;
        ruleset::delete_owners(nft, &is_endpoint_tag, &delete_accepts(network))
    }
}

/// Returns the subnets that have unrecorded accept rules in other programs' firewalls.
///
/// cnm records a subnet's accept rules in the name of an empty chain, such as `accept-cni0-10.1.2.0/24`. The rules are
/// unrecorded if that chain is gone. `comments` holds the comments of the accept rules in iptables.
fn list_unrecorded_subnets(nft: &mut Nft, mut comments: Vec<String>) -> Result<Vec<RuleOwner>, KernelError> {
    for chain in ForwardChain::list(nft)?.into_iter().filter(ForwardChain::can_hold_native_rules) {
        comments.extend(nft.rules(chain.table, &chain.name)?.into_iter().map(|rule| rule.comment));
    }
    let recorded = existing_accepts(nft)?;
    let recorded_comments: HashSet<&str> = recorded.iter().map(|accept| accept.comment.as_str()).collect();

    let mut subnets = Vec::new();
    for comment in comments.iter().filter(|comment| !recorded_comments.contains(comment.as_str())) {
        let Some(ForwardAccept { device, subnet, comment, .. }) = parse_comment(comment) else { continue };
        // The rules are redundant if recorded rules accept the same subnet on the same device.
        let is_replaced = recorded.iter().any(|other| other.device == device && other.subnet == subnet);
        let address = if subnet.prefix_len() == subnet.max_prefix_len() { Some(subnet.addr()) } else { None };
        let id = RuleOwnerId::Subnet { subnet, comment, is_replaced };
        // `is_traceable` lets cnm delete the rules once the subnet is unused. This is safe, because the rules' comment
        // proves that cnm has created them.
        subnets.push(RuleOwner { id, device, address, is_traceable: true });
    }
    Ok(subnets)
}

/// Deletes cnm's accept rules `accepts` from iptables and from other programs' nftables tables. Use it for rules that
/// are not recorded in the table `inet cnm`.
fn delete_unrecorded(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<(), KernelError> {
    nft.transact(|nft| {
        let generation = nft.generation()?;
        Ok((
            Some(generation),
            [other_tables::plan_deletion(nft, accepts)?, iptables_accept::delete(nft, accepts)?].concat(),
        ))
    })
}

/// Unpublishes the routing mesh's ports if no overlay with `"ingress": true` is set up on this host. Normally
/// `overlay-agent` does this, but it may have stopped.
fn delete_ingress_ports_without_overlay(nft: &mut Nft) -> Result<(), KernelError> {
    if ingress::has_overlay(nft)? {
        return Ok(());
    }
    ingress::ports::set(nft, &IngressPorts::new(), &IngressPorts::new()).map(drop)
}
