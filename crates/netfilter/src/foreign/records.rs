//! Records which subnets need accept rules: the rules that let the containers' packets through other programs'
//! firewalls.
//!
//! The records are kept in the kernel, so that DEL and GC find the rules without a configuration.
//!
//! A record, or *marker chain*, is an empty chain in `inet cnm` whose name describes the rules, such as
//! `accept-cni0-10.1.2.0/24`. Options follow as a suffix, such as `//outbound`. The record's owners are the networks or
//! endpoints that need the rules. When the last owner is removed, the record and the rules are deleted.

use std::slice::Iter;

use firewall_settings::FirewallSettings;
use ipnet::IpNet;
use model::{Forwarding, Ingress, KernelError, Owner, OwnerTag, ingress_addresses};

use crate::foreign::firewalld::Member;
use crate::foreign::forward_accept::{COMMENT_PREFIX, ForwardAccept, InboundConnections, SettingChain};
use crate::nftables::definition::{ChainKind, INET, Scope, SharedChain, hash_to_key};
use crate::nftables::features::forward_filter::{FIREWALL_OWNERS, FIREWALLD_SUBNETS, MINIMAL_BASE};
use crate::nftables::features::ingress_policy::{ISOLATED, SAME_BRIDGE};
use crate::wire::{Element, Key, Nft, Reply, Request};

/// An empty marker chain, such as `accept-cni0-10.1.2.0/24`. Its name records that the subnet needs accept rules in
/// other programs' firewalls.
///
/// The map `chain_users` lists the networks and endpoints that need these rules.
pub(crate) static ACCEPT: ChainKind = ChainKind {
    prefix: "accept",
    scope: Scope::AnySubnet,
    base: &MINIMAL_BASE,
    rules: |_| Vec::new(),
    elements: |_| Vec::new(),
    ..ISOLATED
};
/// An empty marker chain. Its name records that other programs' firewalls must accept a subnet's traffic, including new
/// inbound connections.
pub(crate) static ACCEPT_ALL: ChainKind = ChainKind { prefix: "acceptall", ..ACCEPT };
/// An empty marker chain for a container with the iptables backend. Its name records that the container also needs
/// accept rules in other programs' nftables tables.
pub(crate) static ACCEPT_BESIDE_IPTABLES: ChainKind = ChainKind { prefix: "nftaccept", ..ACCEPT };

const ACCEPT_KINDS: [&ChainKind; 3] = [&ACCEPT, &ACCEPT_ALL, &ACCEPT_BESIDE_IPTABLES];
/// The chain name suffixes that store `acceptPublishedPorts`: `//outbound` for false, `//published` for true.
const OUTBOUND_SUFFIX: &str = "outbound";
const PUBLISHED_SUFFIX: &str = "published";
/// The suffix `//last` in a marker chain's name. It means that all of cnm's accept rules for the subnet, inbound and
/// outbound, go after the administrator's explicit rules.
const LAST_SUFFIX: &str = "last";

/// Returns the marker chain for a routed subnet ([`Intent::AcceptRouted`](model::Intent)). Its accept rules go after
/// the administrator's explicit rules.
pub(crate) fn routed_chain(subnet: IpNet) -> SharedChain {
    // The empty interface name makes the rules apply to every interface.
    SharedChain::of_subnet(&ACCEPT, "", subnet).with_arguments([LAST_SUFFIX.to_owned()])
}

/// Returns the accept rules that a chain name like `accept-cni0-10.1.2.0/24` describes. `None` for other kinds of
/// chains.
pub(crate) fn accept_of(chain: &SharedChain) -> Option<ForwardAccept> {
    // Only the chains that record accept rules have this scope.
    if chain.kind.scope != Scope::AnySubnet {
        return None;
    }
    let subnet = chain.subnet?;
    let device = Some(chain.device.clone()).filter(|device| !device.is_empty());
    let inbound =
        if chain.kind.prefix == ACCEPT_ALL.prefix { InboundConnections::All } else { InboundConnections::Redirected };
    // List the chain names that could store this subnet's `acceptPublishedPorts`, each with the value that it stands
    // for. `with_settings` asks the kernel which of these chains exist.
    let mut setting_chains = Vec::new();
    for kind in [&ACCEPT, &ACCEPT_BESIDE_IPTABLES] {
        let name = |argument: &str| SharedChain { kind, arguments: vec![argument.into()], ..chain.clone() }.name();
        setting_chains.push(SettingChain { name: name(OUTBOUND_SUFFIX), accepts_published: false });
        setting_chains.push(SettingChain { name: name(PUBLISHED_SUFFIX), accepts_published: true });
    }
    Some(ForwardAccept {
        setting_chains,
        // The suffix `//last` counts as true, like `//published`.
        accepts_published: chain.arguments.first().map(|argument| argument != OUTBOUND_SUFFIX),
        precedes_host_rules: chain.arguments != [LAST_SUFFIX],
        ..ForwardAccept::new(&chain.name(), device, subnet, inbound)
    })
}

/// Returns a copy of `accepts` with `acceptPublishedPorts` filled in where it is unset: from the network, or else from
/// the host's settings.
///
/// `acceptPublishedPorts` is an option of the plugin `firewall`, so a driver like `bridge` does not see it. The
/// network's value is therefore read from the kernel, where `firewall` has stored it in a chain name.
pub(crate) fn with_settings(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<ForwardAccept>, KernelError> {
    let replies = nft.ask(&setting_requests(accepts))?.replies;
    with_settings_from_replies(nft, accepts, &mut replies.iter())
}

/// Returns the netlink requests that read `acceptPublishedPorts` from the kernel. The value is stored in a chain's
/// name, so there is one request for each possible name.
pub(crate) fn setting_requests(accepts: &[ForwardAccept]) -> Vec<Request<'_>> {
    accepts.iter().flat_map(|accept| &accept.setting_chains).map(|chain| Request::Chain(INET, &chain.name)).collect()
}

/// Whether the option `acceptPublishedPorts` has changed. `accepts` has the wanted value, and the `replies` to
/// [`setting_requests`] show the value that is stored in the kernel.
pub(crate) fn has_other_accept_setting(accepts: &[ForwardAccept], replies: &[Reply]) -> bool {
    let mut chains = accepts.iter().flat_map(|accept| &accept.setting_chains).zip(replies);
    chains.any(|(chain, reply)| reply.exists() && accepts[0].accepts_published != Some(chain.accepts_published))
}

/// Returns a copy of `incomplete` with the option `acceptPublishedPorts` filled in, like [`with_settings`]. `replies`
/// are the kernel's replies to [`setting_requests`].
pub(crate) fn with_settings_from_replies(
    nft: &mut Nft,
    incomplete: &[ForwardAccept],
    replies: &mut Iter<'_, Reply>,
) -> Result<Vec<ForwardAccept>, KernelError> {
    let mut complete = incomplete.to_vec();
    for accept in &mut complete {
        let existing = accept.setting_chains.iter().zip(replies.by_ref()).filter(|(_, reply)| reply.exists());
        // A chain's name stores the network's `acceptPublishedPorts`. If one chain says true and another says false,
        // `min` chooses false.
        let mut network_setting = existing.map(|(chain, _)| chain.accepts_published).min();
        if accept.subnet == ingress_addresses(accept.family()) {
            // `accept.subnet` is the routing mesh's address range (240.0.0.0/4 for IPv4), not the network's subnet. The
            // chain that stores `acceptPublishedPorts` is named after the network's subnet, so the look-up above cannot
            // find it. Search by the interface name instead.
            let records = accepts(&records_of(nft, accept.device.as_deref())?);
            network_setting = records.iter().filter_map(|record| record.accepts_published).min();
        }
        let host_setting = FirewallSettings::read()?.accepts_published;
        accept.accepts_published = accept.accepts_published.or(network_setting).or(host_setting);
    }
    Ok(complete)
}

/// Returns the existing chains that record accept rules for an interface.
pub(crate) fn records_of(nft: &mut Nft, device: Option<&str>) -> Result<Vec<SharedChain>, KernelError> {
    let chains = nft.chains(Some(INET))?;
    let records = chains.iter().filter_map(|chain| SharedChain::parse(&chain.name, &ACCEPT_KINDS));
    Ok(records.filter(|record| record.device == device.unwrap_or_default()).collect())
}

/// Returns the accept rules that are encoded in the names of `chains`, such as `accept-cni0-10.1.2.0/24`.
pub(crate) fn accepts(chains: &[SharedChain]) -> Vec<ForwardAccept> {
    chains.iter().filter_map(accept_of).collect()
}

/// Parses the comment of one of cnm's accept rules. Returns `None` for other comments.
pub(crate) fn parse_comment(comment: &str) -> Option<ForwardAccept> {
    accept_of(&SharedChain::parse(comment.strip_prefix(COMMENT_PREFIX)?, &ACCEPT_KINDS)?)
}

/// Returns all accept rules that cnm needs in other programs' firewalls. They are read from the names of the marker
/// chains in `inet cnm`, such as `accept-cni0-10.1.2.0/24`.
pub(crate) fn existing_accepts(nft: &mut Nft) -> Result<Vec<ForwardAccept>, KernelError> {
    let chains = nft.chains(Some(INET))?;
    Ok(chains.iter().filter_map(|chain| accept_of(&SharedChain::parse(&chain.name, &ACCEPT_KINDS)?)).collect())
}

/// Returns the empty chains that record the accept rules of an attachment with the iptables backend. Such an attachment
/// also needs accept rules in other programs' nftables tables, which could otherwise drop its packets.
pub(crate) fn chains_beside_iptables(forwarding: &Forwarding) -> Vec<SharedChain> {
    forwarding.addresses.iter().map(|address| accept_chain(&ACCEPT_BESIDE_IPTABLES, forwarding, *address)).collect()
}

/// Returns the empty marker chain whose name records that `address` needs accept rules in other programs' firewalls.
/// With `forwarding.shared`, the rules cover the address's whole subnet.
fn accept_chain(kind: &'static ChainKind, forwarding: &Forwarding, address: IpNet) -> SharedChain {
    let subnet = if forwarding.shared { address } else { address.addr().into() };
    let argument =
        forwarding.accepts_published.map(|is_accepted| if is_accepted { PUBLISHED_SUFFIX } else { OUTBOUND_SUFFIX });
    SharedChain::of_subnet(kind, forwarding.device.as_deref().unwrap_or_default(), subnet)
        .with_arguments(argument.map(str::to_owned))
}

/// Returns the chains that the `firewall` plugin needs for an attachment: one for its `ingressPolicy`, and for each
/// address an empty chain whose name says which accept rules the address needs in other programs' firewalls.
pub(crate) fn firewall_plugin_chains(forwarding: &Forwarding) -> Vec<SharedChain> {
    let device = forwarding.device.as_deref();
    let policy = match forwarding.ingress {
        Ingress::Open => None,
        Ingress::SameBridge => Some(&SAME_BRIDGE),
        Ingress::Isolated => Some(&ISOLATED),
    };
    let policy = policy.zip(device).map(|(kind, device)| SharedChain::of_device(kind, device));
    let accept = |address: &IpNet| accept_chain(&ACCEPT, forwarding, *address);
    policy.into_iter().chain(forwarding.addresses.iter().map(accept)).collect()
}

/// Returns an endpoint's element in the set `firewall_owners`.
///
/// The set lists the endpoints that have their own firewall chains instead of sharing their network's. DEL does the
/// slow search for such chains only if the endpoint is in the set.
pub(crate) fn owner_element(owner: &Owner) -> Element {
    let key = hash_to_key(&OwnerTag::short_hash(&owner.tag().to_string()));
    Element { comment: owner.comment(), ..Element::new(&FIREWALL_OWNERS, key) }
}

/// Returns the set element with which cnm remembers that it has added a subnet or interface to a firewalld zone.
///
/// The key includes `handle`, the handle of firewalld's nftables table. A reload of firewalld discards the addition and
/// changes the handle, so the old element stops matching.
pub(crate) fn zone_member_element(handle: u64, member: &Member) -> Element {
    let key = Key::default().bytes(&(handle as u32).to_ne_bytes());
    Element::new(&FIREWALLD_SUBNETS, key.bytes(&hash_to_key(&OwnerTag::short_hash(&member.name())).into_bytes()))
}
