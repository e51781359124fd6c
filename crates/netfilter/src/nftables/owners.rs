//! Lists the networks and endpoints that use cnm's nftables tables, and finds the stale chains of a network.
//!
//! Several networks or endpoints can need the same chain, such as the chain for a bridge or subnet. They are the
//! chain's *owners*, and the chain is deleted when its last owner is removed. The owners are recorded in the verdict
//! map `chain_users` ([`CHAIN_OWNERS`]), in which a chain has one element per owner. The element's comment names the
//! owner, and its value refers to the chain. A variable `chain_owner` holds one such element.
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
use crate::foreign::marker_chains;
use crate::nftables::definition::{CHAIN_OWNERS, Scope, SharedChain};
use crate::nftables::features::{ingress_policy, masquerade};
use crate::nftables::required::{ENDPOINT_SETS, KINDS, RequiredObjects};
use crate::nftables::vxlan::OVERLAYS;
use crate::wire::{Element, Nft};

/// Lists the networks and endpoints that own any of these objects in cnm's nftables tables: a chain for a bridge or
/// subnet, an overlay's VXLAN rules, or set elements for the option `macspoofchk`.
pub(crate) fn list(nft: &mut Nft) -> Result<Vec<RuleOwner>, KernelError> {
    let parse_chain_owner = |chain_owner: &Element| {
        // The interface and the subnet come from the chain's name. They stay empty for an element of `OVERLAYS`, which
        // refers to no chain, and for a chain name in an older release's format, which cannot be parsed.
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

/// Whether `chain_owner` seems to come from a saved ruleset that `nft -f` has loaded. Always false unless it is an
/// element of `chain_users`, the map that records who needs each chain.
///
/// cnm attaches private user data, the [writer mark](Element::has_writer_mark), to the elements that it writes. nft(8)
/// does not save that data, so a loaded element lacks the mark. Releases before 0.3.0 set no mark, so their elements
/// also count as loaded.
pub(crate) fn is_loaded(chain_owner: &Element) -> bool {
    chain_owner.set.name == CHAIN_OWNERS.name && !chain_owner.has_writer_mark
}

/// Finds the stale chains of the endpoint `owner` and of its network. A chain is stale if it contradicts `intents`, the
/// rules that the current configuration requests.
///
/// `chain_owners` holds all elements of the map that records who needs each chain ([`CHAIN_OWNERS`]). The function
/// returns the elements that refer to stale chains.
///
/// A chain becomes stale in two ways:
///
/// - `nft -f` has [loaded](is_loaded) a ruleset that was saved before the network's options or subnet changed.
/// - The option `acceptPublishedPorts` has changed.
pub(crate) fn find_contradicting(chain_owners: &[Element], owner: &Owner, intents: &[Intent]) -> Vec<Element> {
    // Start with the elements of this endpoint and of its network, and drop those that `intents` still require.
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

/// Whether `intent`, one of the running plugin's requests to the firewall, shows that a chain is stale. `chain_owner`
/// is the map element that refers to the chain.
///
/// The caller has checked that the running plugin does not need the chain. But another plugin or another subnet of the
/// network may still need it. So the chain is stale only if it implements an option that the running plugin is
/// responsible for:
///
/// - The plugin `firewall` is responsible for `acceptPublishedPorts` and `ingressPolicy`.
/// - The main plugin, such as `bridge`, is responsible for masquerading, isolation and the gateway mode.
///
/// A chain for `acceptPublishedPorts` is stale whenever it records a different value than `intent` has. A chain for any
/// other option is stale only if `nft -f` has loaded it from a saved ruleset.
fn contradicts(chain_owner: &Element, intent: &Intent) -> bool {
    let Some(chain) = &chain_of(chain_owner) else { return false };
    let overlaps = |address: &IpNet| chain.subnet.is_some_and(|net| net.contains(address) || address.contains(&net));
    // Find out which plugin the chain belongs to. The chains for `ingressPolicy` belong to `firewall`. All other chains
    // that apply to an interface, rather than to a subnet, belong to the main plugin.
    let is_policy = ptr::eq(chain.kind.base, &ingress_policy::POLICY_BASE);
    let is_main_option = chain.kind.scope == Scope::Interface && !is_policy;
    // When cnm adds accept rules to other programs' firewalls, it notes this in an empty *marker chain* with a name
    // like `accept-cni0-10.1.2.0/24`. For a marker chain, `inbound` says which new connections those rules accept: all,
    // or only the connections that the host has redirected by DNAT. For other chains, it is `None`.
    let inbound = marker_chains::accept_of(chain).map(|accept| accept.inbound);
    match intent {
        Intent::Forward(forwarding) => {
            // A marker chain's name can also record the value of `acceptPublishedPorts`.
            let recorded = marker_chains::accept_of(chain).and_then(|accept| accept.accepts_published);
            let has_other_accept_setting = recorded.is_some() && recorded != forwarding.accepts_published;
            has_other_accept_setting
                || (is_loaded(chain_owner) && is_policy && forwarding.device.as_ref() == Some(&chain.device))
        }
        _ if !is_loaded(chain_owner) => false,
        Intent::Masquerade { device, address, .. } | Intent::Inbound { device, address, .. } => {
            // The main plugin is responsible for two kinds of per-subnet chains. One kind masquerades. The other kind
            // is the marker chain of a subnet that accepts all inbound connections, as in the gateway mode `routed`.
            let is_subnet_option = masquerade::is_masquerading_chain(chain) || inbound == Some(InboundConnections::All);
            *device == chain.device && (is_main_option || (is_subnet_option && overlaps(address)))
        }
        Intent::Isolate { device, .. } => *device == chain.device && is_main_option,
        _ => false,
    }
}
