//! Lists the owners of the objects in cnm's tables, and finds stale owners that come from a saved ruleset.
//!
//! cnm gives each element of [`CHAIN_OWNERS`] the [writer mark](Element::has_writer_mark). An element without the mark
//! was loaded by nft(8), or written by a version before 0.3.0.

use std::ptr;

use ipnet::IpNet;
use model::{Intent, KernelError, Owner, OwnerTag, RuleOwner};

use crate::foreign::forward_accept::InboundConnections;
use crate::foreign::records;
use crate::nftables::definition::{CHAIN_OWNERS, Scope, SharedChain};
use crate::nftables::features::{ingress_policy, masquerade};
use crate::nftables::required::{ENDPOINT_SETS, KINDS, Required};
use crate::nftables::vxlan::OVERLAYS;
use crate::wire::{Element, Nft};

/// Lists the owners of shared chains, overlays and `macspoofchk` elements.
pub(crate) fn list(nft: &mut Nft) -> Result<Vec<RuleOwner>, KernelError> {
    let of_chain = |chain_owner: &Element| {
        // The chain names of an outdated layout cannot be parsed, so interface and subnet may be unknown.
        let (device, subnet) =
            chain_of(chain_owner).map_or_else(Default::default, |chain| (chain.device, chain.subnet));
        RuleOwner::of_comment(&chain_owner.comment, &device, subnet.map(|subnet| subnet.addr()))
    };
    let of_port = |source: &Element| RuleOwner::of_comment(&source.comment, &netlink::read_text(&source.key), None);

    let mut owners = Vec::from_iter(nft.elements(&[&CHAIN_OWNERS, &OVERLAYS])?.iter().filter_map(of_chain));
    owners.extend(nft.elements(&ENDPOINT_SETS)?.iter().filter_map(of_port));
    Ok(owners)
}

fn chain_of(chain_owner: &Element) -> Option<SharedChain> {
    SharedChain::parse(chain_owner.target()?, &KINDS)
}

/// Whether an owner element was loaded from a saved ruleset, or written by a version before 0.3.0.
pub(crate) fn is_loaded(chain_owner: &Element) -> bool {
    chain_owner.set.name == CHAIN_OWNERS.name && !chain_owner.has_writer_mark
}

/// Returns the owner elements of an endpoint and its network whose chains contradict the intents. This happens if a
/// [saved ruleset](is_loaded) has the network's earlier options or subnet, or if `acceptPublishedPorts` has changed.
pub(crate) fn find_contradicting(all: &[Element], owner: &Owner, intents: &[Intent]) -> Vec<Element> {
    let tags = [OwnerTag::shared(&owner.network), owner.tag()];
    let required = Required::of(owner, intents).elements;
    let mut owners = Vec::from_iter(
        all.iter()
            .filter(|chain_owner| OwnerTag::read(&chain_owner.comment).is_some_and(|tag| tags.contains(&tag)))
            .cloned(),
    );
    owners.retain(|chain_owner| !required.iter().any(|one| one.has_same_key(chain_owner)));
    owners.retain(|chain_owner| intents.iter().any(|intent| contradicts(chain_owner, intent)));
    owners
}

/// Whether `intent` proves that a chain is stale, given that the current plugin does not require the chain. The chain
/// could also belong to another plugin or another subnet of the network.
fn contradicts(chain_owner: &Element, intent: &Intent) -> bool {
    let Some(chain) = &chain_of(chain_owner) else { return false };
    let overlaps = |address: &IpNet| chain.subnet.is_some_and(|net| net.contains(address) || address.contains(&net));
    let is_policy = ptr::eq(chain.kind.base, &ingress_policy::POLICY_BASE);
    let is_driver_option = chain.kind.scope == Scope::Interface && !is_policy;
    let inbound = records::accept_of(chain).map(|accept| accept.inbound);
    match intent {
        Intent::Forward(forwarding) => {
            let recorded = records::accept_of(chain).and_then(|accept| accept.accepts_published);
            let has_other_setting = recorded.is_some() && recorded != forwarding.accepts_published;
            has_other_setting
                || (is_loaded(chain_owner) && is_policy && forwarding.device.as_ref() == Some(&chain.device))
        }
        _ if !is_loaded(chain_owner) => false,
        Intent::Masquerade { device, address, .. } | Intent::Inbound { device, address, .. } => {
            let is_subnet_option = masquerade::is_chain(chain) || inbound == Some(InboundConnections::All);
            *device == chain.device && (is_driver_option || (is_subnet_option && overlaps(address)))
        }
        Intent::Isolate { device, .. } => *device == chain.device && is_driver_option,
        _ => false,
    }
}
