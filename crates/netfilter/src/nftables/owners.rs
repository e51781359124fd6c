//! Finds out who needs the objects in cnm's nftables tables, and which chains are left from an earlier configuration.
//!
//! An *owner* is a network or an endpoint that needs a chain or a set element. Several owners can share the chain for a
//! bridge or subnet. The verdict map `chain_users` ([`CHAIN_OWNERS`]) has one element for each pair of an owner and a
//! chain: the element's comment names the owner, and its value refers to the chain. A chain is deleted together with
//! its last owner.
//!
//! Some hosts load a saved ruleset at boot with `nft -f`. This can bring back stale chains, such as the chain for
//! `"internal": true` after the option was removed. Such a chain *contradicts* the plugin's current requests to the
//! firewall (its *intents*).
//!
//! To recognise the elements that were loaded in this way, cnm (since 0.3.0) attaches private user data to the elements
//! that it writes: the [writer mark](Element::has_writer_mark). nft(8) does not save that data, so a loaded element
//! lacks the mark.

use std::ptr;

use ipnet::IpNet;
use model::{Intent, KernelError, Owner, OwnerTag, RuleOwner};

use crate::foreign::forward_accept::InboundConnections;
use crate::foreign::records;
use crate::nftables::definition::{CHAIN_OWNERS, Scope, SharedChain};
use crate::nftables::features::{ingress_policy, masquerade};
use crate::nftables::required::{ENDPOINT_SETS, KINDS, RequiredObjects};
use crate::nftables::vxlan::OVERLAYS;
use crate::wire::{Element, Nft};

/// Lists the networks and endpoints that have something in cnm's tables: a chain for a bridge or subnet, VXLAN rules,
/// or set elements for the option `macspoofchk`.
pub(crate) fn list(nft: &mut Nft) -> Result<Vec<RuleOwner>, KernelError> {
    let parse_chain_owner = |chain_owner: &Element| {
        // The interface and the subnet come from the chain's name. They stay empty if the name has the format of an
        // older release, which cannot be parsed.
        let (device, subnet) =
            chain_of(chain_owner).map_or_else(Default::default, |chain| (chain.device, chain.subnet));
        RuleOwner::of_comment(&chain_owner.comment, &device, subnet.map(|subnet| subnet.addr()))
    };
    // The key of a `macspoofchk` element begins with the name of the bridge port.
    let parse_port_owner =
        |source: &Element| RuleOwner::of_comment(&source.comment, &netlink::read_text(&source.key), None);

    let mut owners = Vec::from_iter(nft.elements(&[&CHAIN_OWNERS, &OVERLAYS])?.iter().filter_map(parse_chain_owner));
    owners.extend(nft.elements(&ENDPOINT_SETS)?.iter().filter_map(parse_port_owner));
    Ok(owners)
}

/// Returns the chain to which an element of `chain_users` refers. `None` if the chain's name cannot be parsed.
fn chain_of(chain_owner: &Element) -> Option<SharedChain> {
    SharedChain::parse(chain_owner.target()?, &KINDS)
}

/// Whether an element of the map `chain_users` seems to come from a saved ruleset that `nft -f` has loaded.
///
/// cnm marks the elements that it writes, and the mark is lost when a ruleset is saved. Releases before 0.3.0 set no
/// mark, so their elements also count as loaded.
pub(crate) fn is_loaded(chain_owner: &Element) -> bool {
    chain_owner.set.name == CHAIN_OWNERS.name && !chain_owner.has_writer_mark
}

/// Finds the stale chains of an endpoint or its network: chains that contradict the current configuration. Returns
/// their elements in `chain_users`, the map that records who needs each chain.
///
/// `chain_owners` is the content of that map. `intents` describes the rules that the current configuration needs.
///
/// A chain becomes stale in two ways:
///
/// - `nft -f` has [loaded](is_loaded) a ruleset that was saved before the network's options or subnet changed.
/// - The option `acceptPublishedPorts` has changed.
pub(crate) fn find_contradicting(chain_owners: &[Element], owner: &Owner, intents: &[Intent]) -> Vec<Element> {
    let tags = [OwnerTag::shared(&owner.network), owner.tag()];
    let required_elements = RequiredObjects::for_intents(owner, intents).elements;
    let mut contradicting = Vec::from_iter(
        chain_owners
            .iter()
            .filter(|chain_owner| OwnerTag::read(&chain_owner.comment).is_some_and(|tag| tags.contains(&tag)))
            .cloned(),
    );
    contradicting.retain(|chain_owner| !required_elements.iter().any(|element| element.has_same_key(chain_owner)));
    contradicting.retain(|chain_owner| intents.iter().any(|intent| contradicts(chain_owner, intent)));
    contradicting
}

/// Whether the chain to which `chain_owner` refers is left from the network's earlier configuration. `intent` is one of
/// the running plugin's requests to the firewall.
///
/// The caller has checked that this plugin does not need the chain. That alone does not make the chain stale, because
/// another plugin or subnet of the network may need it. The chain must also implement one of this plugin's own options:
///
/// - For the plugin `firewall`: `acceptPublishedPorts` or `ingressPolicy`.
/// - For a main plugin, such as `bridge`: masquerading, isolation or the gateway mode.
///
/// Except for `acceptPublishedPorts`, a chain counts as stale only if `nft -f` has loaded it from a saved ruleset.
fn contradicts(chain_owner: &Element, intent: &Intent) -> bool {
    let Some(chain) = &chain_of(chain_owner) else { return false };
    let overlaps = |address: &IpNet| chain.subnet.is_some_and(|net| net.contains(address) || address.contains(&net));
    // Find out which plugin the chain belongs to. The chains for `ingressPolicy` belong to `firewall`. All other chains
    // that apply to an interface, rather than to a subnet, belong to the main plugin.
    let is_policy = ptr::eq(chain.kind.base, &ingress_policy::POLICY_BASE);
    let is_main_option = chain.kind.scope == Scope::Interface && !is_policy;
    // An empty chain like `accept-cni0-10.1.2.0/24` records that cnm has added accept rules to other programs'
    // firewalls. For such a chain, `inbound` says which new connections those rules accept: all, or only the
    // connections that the host has redirected by DNAT.
    let inbound = records::accept_of(chain).map(|accept| accept.inbound);
    match intent {
        Intent::Forward(forwarding) => {
            let recorded = records::accept_of(chain).and_then(|accept| accept.accepts_published);
            let has_other_accept_setting = recorded.is_some() && recorded != forwarding.accepts_published;
            has_other_accept_setting
                || (is_loaded(chain_owner) && is_policy && forwarding.device.as_ref() == Some(&chain.device))
        }
        _ if !is_loaded(chain_owner) => false,
        Intent::Masquerade { device, address, .. } | Intent::Inbound { device, address, .. } => {
            // Two kinds of per-subnet chains belong to the main plugin: masquerading chains, and the chains that record
            // that all inbound connections are accepted, as in the gateway mode `routed`.
            let is_subnet_option = masquerade::is_masquerading_chain(chain) || inbound == Some(InboundConnections::All);
            *device == chain.device && (is_main_option || (is_subnet_option && overlaps(address)))
        }
        Intent::Isolate { device, .. } => *device == chain.device && is_main_option,
        _ => false,
    }
}
