//! Lists the networks and endpoints that use cnm's nftables tables, and finds the stale chains of a network.
//!
//! A shared chain is deleted when its last owner is removed. The nftables map `chain_users` (in the code:
//! [`CHAIN_OWNERS`]) has one element for each owner of each chain. The element's comment names the owner, and its value
//! refers to the chain. Variables named `chain_owner` hold one such element.
//!
//! A chain is *stale* if it was created for an earlier configuration of the network, and contradicts the current
//! intents.
//!
//! Stale chains appear mainly on hosts that load a saved ruleset at boot with `nft -f`. For example, the ruleset was
//! saved while a network had `"internal": true`, and the user has since removed that option. Loading the ruleset brings
//! back the chain that cuts the network off.

use std::ptr;

use ipnet::IpNet;
use model::{AttachmentId, ForwardingBackend, Intent, KernelError, KernelNames, OwnerTag, RuleOwner};
use nf_tables::wire::{Element, Nft};

use crate::foreign::forward_accept::{InboundConnections, forwardings};
use crate::foreign::marker_chains;
use crate::nftables::definition::{CHAIN_OWNERS, Scope, SharedChain};
use crate::nftables::features::{allow_lists, ingress_policy, masquerade};
use crate::nftables::required::{ENDPOINT_SETS, KINDS, RequiredObjects};
use crate::nftables::vxlan::OVERLAYS;

/// Lists the networks and endpoints that have objects in cnm's nftables tables. Three kinds of objects count:
///
/// - a chain for a bridge or a subnet
/// - an overlay's VXLAN rules
/// - the set elements of the MAC spoofing filter (`macspoofchk`)
pub(crate) fn list(nft: &mut Nft) -> Result<Vec<RuleOwner>, KernelError> {
    let parse_chain_owner = |chain_owner: &Element| {
        // An element of the set `OVERLAYS` refers to no chain, so it has neither an interface nor a subnet.
        let (device, subnet) =
            chain_of(chain_owner).map_or_else(Default::default, |chain| (chain.device, chain.subnet));
        RuleOwner::of_comment(&chain_owner.comment, &device, subnet.map(|subnet| subnet.addr()))
    };
    // The key of a `macspoofchk` element begins with the name of the bridge port.
    let parse_port_owner =
        |source: &Element| RuleOwner::of_comment(&source.comment, &netlink::read_text(&source.key), None);

    // The lists of a container that is about to get its link are not stale.
    let mut chain_owners = nft.elements(&[&CHAIN_OWNERS, &OVERLAYS])?;
    chain_owners.retain(|chain_owner| !allow_lists::deletion::is_locked(chain_owner));

    let mut owners = Vec::from_iter(chain_owners.iter().filter_map(parse_chain_owner));
    owners.extend(nft.elements(&ENDPOINT_SETS)?.iter().filter_map(parse_port_owner));
    Ok(owners)
}

/// Returns the chain that `chain_owner` refers to. Returns `None` if the chain's name cannot be parsed.
fn chain_of(chain_owner: &Element) -> Option<SharedChain> {
    SharedChain::parse(chain_owner.target()?, &KINDS)
}

/// Whether an element of the map `chain_users` seems to come from a saved ruleset that `nft -f` has loaded.
///
/// cnm attaches private user data, the [writer mark](Element::has_writer_mark), to the elements that it writes. nft(8)
/// does not save that data, so a loaded element lacks the mark.
pub(crate) fn is_loaded(chain_owner: &Element) -> bool {
    chain_owner.set.name == CHAIN_OWNERS.name && !chain_owner.has_writer_mark
}

/// Finds the stale chains of `attachment` and of its network. There are two causes:
///
/// - `nft -f` has [loaded](is_loaded) a ruleset that was saved before the network's options or subnet changed.
/// - The option `acceptPublishedPorts` has changed.
///
/// `chain_owners` are elements of [`CHAIN_OWNERS`]. The function returns the elements that refer to stale chains.
pub(crate) fn find_contradicting(
    chain_owners: &[Element],
    attachment: &AttachmentId,
    intents: &[Intent],
) -> Vec<Element> {
    // An element of `chain_owners` is stale if it meets three conditions: it belongs to this endpoint or to its
    // network, no intent requires it, and some intent contradicts its chain.
    let tags = [OwnerTag::shared(&attachment.network), attachment.tag()].map(|tag| tag.to_string());
    let is_own = |chain_owner: &&Element| tags.iter().any(|tag| chain_owner.comment.starts_with(tag));
    let mut contradicting = Vec::from_iter(chain_owners.iter().filter(is_own).cloned());
    contradicting.retain(|chain_owner| intents.iter().any(|intent| contradicts(chain_owner, intent)));
    if contradicting.is_empty() {
        return contradicting;
    }

    let mut required_elements = RequiredObjects::for_intents(attachment, intents).elements;
    for forwarding in forwardings(intents) {
        if forwarding.forwarding_backend == ForwardingBackend::Iptables {
            required_elements.extend(RequiredObjects::beside_iptables(attachment, forwarding).elements);
        }
    }
    contradicting.retain(|chain_owner| !required_elements.iter().any(|element| element.has_same_key(chain_owner)));
    contradicting
}

/// Whether `intent` shows that a chain is stale.
///
/// This holds only if the running plugin does not need the chain. That alone does not make the chain
/// stale, because it may serve another plugin or another subnet of the network. So each plugin judges only its own
/// chains:
///
/// - The plugin `firewall` judges the chains for its options `acceptPublishedPorts` and `ingressPolicy`.
/// - The main plugin, such as `bridge`, judges the chains for masquerading, isolation and the gateway mode.
///
/// In addition, the chain must come from a saved ruleset that `nft -f` has loaded. The one exception is a chain that
/// stores an outdated value of `acceptPublishedPorts`: such a chain is always stale.
fn contradicts(chain_owner: &Element, intent: &Intent) -> bool {
    let Some(chain) = &chain_of(chain_owner) else { return false };
    let overlaps = |address: &IpNet| chain.subnet.is_some_and(|net| net.contains(address) || address.contains(&net));
    // A chain applies either to a whole interface or to a subnet. Of the per-interface chains, the ones for
    // `ingressPolicy` and allow-lists belong to the plugin `firewall`, and all others belong to the main plugin.
    let is_policy = ptr::eq(chain.kind.base, &ingress_policy::POLICY_BASE);
    let is_allow_list = ptr::eq(chain.kind.base, &allow_lists::BASE);
    let is_main_option = chain.kind.scope == Scope::Interface && !is_policy && !is_allow_list;
    let inbound = marker_chains::accept_of(chain).map(|accept| accept.inbound);
    match intent {
        Intent::Forward(forwarding) => {
            // `stored` is `None` if this chain's name stores no value of `acceptPublishedPorts`.
            let stored = marker_chains::accept_of(chain).and_then(|accept| accept.accepts_published);
            let has_other_accept_setting = stored.is_some() && stored != forwarding.accepts_published;
            has_other_accept_setting
                || (is_loaded(chain_owner) && is_policy && forwarding.device.as_ref() == Some(&chain.device))
        }
        _ if !is_loaded(chain_owner) => false,
        Intent::Masquerade { device, address, .. } | Intent::Inbound { device, address, .. } => {
            // Two kinds of per-subnet chains belong to the main plugin:
            // - the chain that masquerades the subnet
            // - the marker chain `acceptall-…`, as in the gateway mode `routed`
            let is_subnet_option = masquerade::is_masquerading_chain(chain) || inbound == Some(InboundConnections::All);
            *device == chain.device && (is_main_option || (is_subnet_option && overlaps(address)))
        }
        Intent::Isolate { device, .. } => *device == chain.device && is_main_option,
        _ => false,
    }
}
