//! Marks which subnets need accept rules.
//!
//! DEL and GC must find these rules even without the network's configuration, so cnm keeps the marks in the kernel. A
//! mark is a *marker chain*: an empty chain in the nftables table `inet cnm`. It filters nothing, and all its
//! information is in its name. For example, `accept-cni0-10.1.2.0/24` says that the subnet 10.1.2.0/24 on the interface
//! `cni0` needs accept rules. The interface and the subnet are enough to rebuild the rules ([`accept_of`]).
//!
//! A suffix of the name stores an option. For example, `//outbound` says that the network's `acceptPublishedPorts` is
//! false, so cnm does not open the published ports in other firewalls.
//!
//! The map `chain_users` lists the networks and endpoints that need each marker chain. When the last of them is
//! removed, the chain and its accept rules are deleted.

use std::slice::Iter;

use ipnet::IpNet;
use model::{AttachmentId, Forwarding, Ingress, KernelError, KernelNames, OwnerTag, ingress_addresses};
use nf_tables::definition::INET;
use nf_tables::wire::{Element, Key, Nft, Reply, Request};

use crate::foreign::firewalld::Member;
use crate::foreign::forward_accept::{COMMENT_PREFIX, ForwardAccept, InboundConnections, SettingChain};
use crate::foreign::settings::FirewallSettings;
use crate::nftables::definition::{ChainKind, Scope, SharedChain, hash_to_key};
use crate::nftables::features::forward_filter::{FIREWALL_OWNERS, FIREWALLD_SUBNETS, MINIMAL_BASE};
use crate::nftables::features::ingress_policy::{ISOLATED, SAME_BRIDGE};

/// The marker chains named like `accept-cni0-10.1.2.0/24`.
pub(crate) static ACCEPT: ChainKind = ChainKind {
    prefix: "accept",
    scope: Scope::AnySubnet,
    base: &MINIMAL_BASE,
    rules: |_| Vec::new(),
    elements: |_| Vec::new(),
    ..ISOLATED
};
/// The marker chains named like `acceptall-cni0-10.1.2.0/24`. Such a name says that other programs' firewalls must
/// accept the subnet's traffic, including all new inbound connections.
pub(crate) static ACCEPT_ALL: ChainKind = ChainKind { prefix: "acceptall", ..ACCEPT };
/// The marker chains whose names begin with `nftaccept`. The plugin `firewall` creates them if it uses its iptables
/// backend.
///
/// A packet that iptables accepts can still be dropped by another program's nftables table. The chain's name says
/// that the container needs accept rules in such tables, too.
pub(crate) static ACCEPT_BESIDE_IPTABLES: ChainKind = ChainKind { prefix: "nftaccept", ..ACCEPT };

const ACCEPT_KINDS: [&ChainKind; 3] = [&ACCEPT, &ACCEPT_ALL, &ACCEPT_BESIDE_IPTABLES];
/// A chain name that ends in `//outbound` says that `acceptPublishedPorts` is false.
const OUTBOUND_SUFFIX: &str = "outbound";
/// A chain name that ends in `//published` says that `acceptPublishedPorts` is true.
const PUBLISHED_SUFFIX: &str = "published";
/// A chain name that ends in `//last` says that the host's own firewall rules take precedence: all of cnm's accept
/// rules for the subnet, inbound and outbound, are placed after them.
const LAST_SUFFIX: &str = "last";

/// Returns the marker chain for a subnet of routed Kubernetes pods ([`Intent::AcceptRouted`](model::Intent)). Its name
/// says that the subnet's accept rules belong after the firewalls' own rules.
pub(crate) fn routed_chain(subnet: IpNet) -> SharedChain {
    // The empty interface name makes the rules apply to every interface.
    SharedChain::of_subnet(&ACCEPT, "", subnet).with_arguments([LAST_SUFFIX.to_owned()])
}

/// Returns the accept rules that a chain name like `accept-cni0-10.1.2.0/24` describes. `None` for other kinds of
/// chains.
pub(crate) fn accept_of(chain: &SharedChain) -> Option<ForwardAccept> {
    // Marker chains (`ACCEPT_KINDS`) are the only kinds of chains with `Scope::AnySubnet`.
    if chain.kind.scope != Scope::AnySubnet {
        return None;
    }
    let subnet = chain.subnet?;
    let device = Some(chain.device.clone()).filter(|device| !device.is_empty());
    let inbound =
        if chain.kind.prefix == ACCEPT_ALL.prefix { InboundConnections::All } else { InboundConnections::Redirected };
    // The plugin `firewall` may have stored its option `acceptPublishedPorts` in the name of another marker chain for
    // this subnet. Build the four names that such a chain can have. `with_settings` later asks the kernel which of them
    // exist.
    let mut setting_chains = Vec::new();
    for kind in [&ACCEPT, &ACCEPT_BESIDE_IPTABLES] {
        let name = |argument: &str| SharedChain { kind, arguments: vec![argument.into()], ..chain.clone() }.name();
        setting_chains.push(SettingChain { name: name(OUTBOUND_SUFFIX), accepts_published: false });
        setting_chains.push(SettingChain { name: name(PUBLISHED_SUFFIX), accepts_published: true });
    }
    Some(ForwardAccept {
        setting_chains,
        accepts_published: match chain.arguments.first().map(String::as_str) {
            Some(OUTBOUND_SUFFIX) => Some(false),
            Some(PUBLISHED_SUFFIX) => Some(true),
            _ => None,
        },
        precedes_host_rules: chain.arguments != [LAST_SUFFIX],
        ..ForwardAccept::new(&chain.name(), device, subnet, inbound)
    })
}

/// Returns a copy of `accepts` with the option `acceptPublishedPorts` filled in. An item that lacks the option gets its
/// network's value. If the network sets none, the item gets the value from `/etc/cni/cnm-firewall.json`.
///
/// The network's value is read from the kernel, where the plugin `firewall` has stored it in a chain's name. The option
/// is part of that plugin's configuration, so other plugins, such as `bridge`, cannot read it directly.
pub(crate) fn with_settings(nft: &mut Nft, accepts: &[ForwardAccept]) -> Result<Vec<ForwardAccept>, KernelError> {
    let replies = nft.ask(&setting_requests(accepts))?.replies;
    with_settings_from_replies(nft, accepts, &mut replies.iter())
}

/// Returns the netlink requests that read `acceptPublishedPorts` from the kernel.
pub(crate) fn setting_requests(accepts: &[ForwardAccept]) -> Vec<Request<'_>> {
    accepts.iter().flat_map(|accept| &accept.setting_chains).map(|chain| Request::Chain(INET, &chain.name)).collect()
}

/// Whether the kernel stores a value of `acceptPublishedPorts` that differs from the value in `accepts`. `replies` are
/// the kernel's replies to [`setting_requests`].
pub(crate) fn has_other_accept_setting(accepts: &[ForwardAccept], replies: &[Reply]) -> bool {
    let mut chains = accepts.iter().flat_map(|accept| &accept.setting_chains).zip(replies);
    chains.any(|(chain, reply)| reply.exists() && accepts[0].accepts_published != Some(chain.accepts_published))
}

/// Does the same as [`with_settings`], for a caller that has already sent [`setting_requests`] and received the
/// `replies`.
pub(crate) fn with_settings_from_replies(
    nft: &mut Nft,
    incomplete: &[ForwardAccept],
    replies: &mut Iter<'_, Reply>,
) -> Result<Vec<ForwardAccept>, KernelError> {
    let mut complete = incomplete.to_vec();
    for accept in &mut complete {
        let existing = accept.setting_chains.iter().zip(replies.by_ref()).filter(|(_, reply)| reply.exists());
        // If one chain says true and another says false, `min` chooses false.
        let mut network_setting = existing.map(|(chain, _)| chain.accepts_published).min();
        if accept.subnet == ingress_addresses(accept.family()) {
            // `accept.subnet` is not the network's subnet here. It is the range of the ingress addresses. No chain for
            // that range stores `acceptPublishedPorts`, so take the value from the other marker chains of the same
            // interface.
            let marked = accepts(&marker_chains_of(nft, accept.device.as_deref())?);
            network_setting = marked.iter().filter_map(|other| other.accepts_published).min();
        }
        let host_setting = FirewallSettings::read()?.accepts_published;
        accept.accepts_published = accept.accepts_published.or(network_setting).or(host_setting);
    }
    Ok(complete)
}

/// Returns the marker chains that exist in the kernel for an interface.
pub(crate) fn marker_chains_of(nft: &mut Nft, device: Option<&str>) -> Result<Vec<SharedChain>, KernelError> {
    let chains = nft.chains(Some(INET))?;
    let markers = chains.iter().filter_map(|chain| SharedChain::parse(&chain.name, &ACCEPT_KINDS));
    Ok(markers.filter(|marker| marker.device == device.unwrap_or_default()).collect())
}

/// Returns the accept rules that are encoded in the names of `chains`.
pub(crate) fn accepts(chains: &[SharedChain]) -> Vec<ForwardAccept> {
    chains.iter().filter_map(accept_of).collect()
}

/// Parses the comment of one of cnm's accept rules. Returns `None` for other comments.
pub(crate) fn parse_comment(comment: &str) -> Option<ForwardAccept> {
    accept_of(&SharedChain::parse(comment.strip_prefix(COMMENT_PREFIX)?, &ACCEPT_KINDS)?)
}

/// Returns all accept rules that cnm needs in other programs' firewalls. They are read from the names of the marker
/// chains.
pub(crate) fn existing_accepts(nft: &mut Nft) -> Result<Vec<ForwardAccept>, KernelError> {
    let chains = nft.chains(Some(INET))?;
    Ok(chains.iter().filter_map(|chain| accept_of(&SharedChain::parse(&chain.name, &ACCEPT_KINDS)?)).collect())
}

/// Like [`accept_of`], but only if iptables needs a [subnet's chain](super::subnet_chain) for the rules. It needs none
/// for routed pods, or for a container with `backend: iptables`, which has the reference plugin's rules instead.
pub(crate) fn accept_with_subnet_chain(chain: &SharedChain) -> Option<ForwardAccept> {
    if chain.kind.prefix == ACCEPT_BESIDE_IPTABLES.prefix {
        return None;
    }
    accept_of(chain).filter(|accept| accept.precedes_host_rules)
}

/// Returns the chains that the `firewall` plugin needs for an attachment:
///
/// - A chain that enforces `ingressPolicy`, unless the policy is `open`. The backend iptables enforces the policy, too,
///   but only between the bridges that use iptables. The nftables chain also isolates the bridge from networks with
///   another backend.
/// - A marker chain of this `kind` for each address. With `forwarding.shared`, it covers the address's whole subnet.
pub(crate) fn forwarding_chains(kind: &'static ChainKind, forwarding: &Forwarding) -> Vec<SharedChain> {
    let device = forwarding.device.as_deref().unwrap_or_default();
    let argument =
        forwarding.accepts_published.map(|is_accepted| if is_accepted { PUBLISHED_SUFFIX } else { OUTBOUND_SUFFIX });
    let marker = |address: &IpNet| {
        let subnet = if forwarding.shared { *address } else { address.addr().into() };
        SharedChain::of_subnet(kind, device, subnet).with_arguments(argument.map(str::to_owned))
    };
    policy_chain(forwarding).into_iter().chain(forwarding.addresses.iter().map(marker)).collect()
}

/// Returns the chain that enforces `ingressPolicy`. `None` if the policy is `open`, or the interface is unknown.
pub(crate) fn policy_chain(forwarding: &Forwarding) -> Option<SharedChain> {
    let kind = match forwarding.ingress {
        Ingress::Open => return None,
        Ingress::SameBridge => &SAME_BRIDGE,
        Ingress::Isolated => &ISOLATED,
    };
    Some(SharedChain::of_device(kind, forwarding.device.as_deref()?))
}

/// Returns an endpoint's element in the set `firewall_owners`.
///
/// The plugin `firewall` normally registers the whole network as the user of its chains. If the endpoint cannot share
/// the network's rules, `firewall` registers the single endpoint instead, and adds it to this set. That is the case
/// with `ptp` or `macvlan`, and if another project's plugin has created the container's interface. DEL must then search
/// for the endpoint's chains. That search is slow, so DEL skips it for endpoints that are not in the set.
pub(crate) fn owner_element(attachment: &AttachmentId) -> Element {
    let key = hash_to_key(&OwnerTag::short_hash(&attachment.tag().to_string()));
    Element { comment: attachment.comment(), ..Element::new(&FIREWALL_OWNERS, key) }
}

/// Returns the set element that says that cnm has added a subnet or interface to a firewalld zone. While the element
/// exists, ADD can skip that step.
pub(crate) fn zone_member_element(handle: u64, member: &Member) -> Element {
    let key = Key::default().bytes(&(handle as u32).to_ne_bytes());
    Element::new(&FIREWALLD_SUBNETS, key.bytes(&hash_to_key(&OwnerTag::short_hash(&member.name())).into_bytes()))
}
