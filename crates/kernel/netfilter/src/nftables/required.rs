//! Maps intents to the chains, sets and elements that they need in cnm's tables. The result is a [`RequiredObjects`];
//! nothing in this file changes the kernel.
//!
//! To add a firewall feature, describe its objects in a new module, and add entries to [`BASES`], [`KINDS`] and
//! [`RequiredObjects::for_intents`].

use std::ptr;

use ipnet::IpNet;
use model::{
    AttachmentId, Backend, Family, Forwarding, ForwardingBackend, Inbound, Intent, Restriction, ingress_addresses,
};
use nf_tables::wire::{Element, Set};

use crate::foreign::forward_accept::ForwardAccept;
use crate::foreign::marker_chains;
use crate::nftables::definition::{Base, ChainKind, SharedChain};
use crate::nftables::features::{
    allow_lists, forward_filter, gateway_mode, ingress_policy, isolation, masquerade, overlay, router_advertisements,
    spoof_check,
};
use crate::nftables::{ingress, port_maps, vxlan};

/// The base chains and sets of the firewall features.
pub(super) static BASES: [&Base; 20] = [
    &masquerade::BASE,
    &isolation::BASE,
    &overlay::BASE,
    &forward_filter::MINIMAL_BASE,
    &forward_filter::GATEWAY_MODE_BASE,
    &forward_filter::BASE,
    &ingress_policy::POLICY_BASE,
    &port_maps::BASE,
    &ingress::BASE,
    &ingress::hosts::BASE,
    &ingress::LOCAL_PORTS_BASE,
    &vxlan::BASE,
    &router_advertisements::BASE,
    &router_advertisements::HOST_BASE,
    &spoof_check::BASE,
    &allow_lists::BASE,
    &allow_lists::FOREIGN_BASE,
    &allow_lists::HOST_ENTRY_BASE,
    &allow_lists::stamps::INET_BASE,
    &allow_lists::stamps::BRIDGE_BASE,
];

/// All kinds of chains that cnm creates for a bridge or a subnet.
pub(super) static KINDS: [&ChainKind; 20] = [
    &masquerade::SUBNET,
    &masquerade::TO_ADDRESS,
    &masquerade::BESIDE_IPTABLES,
    &isolation::INTERNAL,
    &isolation::WITHOUT_ICC,
    &isolation::INTERNAL_WITHOUT_ICC,
    &overlay::OVERLAY,
    &ingress_policy::SAME_BRIDGE,
    &ingress_policy::ISOLATED,
    &marker_chains::ACCEPT,
    &marker_chains::ACCEPT_ALL,
    &marker_chains::ACCEPT_BESIDE_IPTABLES,
    &gateway_mode::NAT4,
    &gateway_mode::NAT6,
    &gateway_mode::ROUTED4,
    &gateway_mode::ROUTED6,
    &gateway_mode::TRUSTED4,
    &gateway_mode::TRUSTED6,
    &ingress::ADDRESSES,
    &allow_lists::MARKER,
];

/// The sets whose elements each belong to a single endpoint, not to a network. These are the two sets of the MAC
/// spoofing filter (`macspoofchk`).
pub(crate) const ENDPOINT_SETS: [&Set; 2] = spoof_check::SETS;

/// Returns the set elements that only this endpoint needs: the elements for `macspoofchk`, if `intents` requests it.
pub(super) fn endpoint_elements(attachment: &AttachmentId, intents: &[Intent]) -> Vec<Element> {
    let elements = intents.iter().filter_map(|intent| match intent {
        Intent::SpoofCheck { port, mac } => Some(spoof_check::elements(attachment, port, *mac)),
        _ => None,
    });
    elements.flatten().collect()
}

fn contains_base(bases: &[&Base], base: &Base) -> bool {
    bases.iter().any(|other| ptr::eq(*other, base))
}

/// The chains, sets and elements that must exist in cnm's tables to fulfil a plugin's intents.
#[derive(Debug, Clone, Default)]
pub(crate) struct RequiredObjects {
    pub(crate) bases: Vec<&'static Base>,
    pub(crate) chains: Vec<SharedChain>,
    /// The set elements to create. There are two kinds:
    ///
    /// - Elements of the map `chain_users`.
    /// - Elements that belong to one endpoint, such as its permitted MAC address for `macspoofchk`.
    pub(crate) elements: Vec<Element>,
    /// Whether to list the rules of each existing chain in order to find lost rules. A repair does that. ADD relies on
    /// the chains' use counts, which is faster.
    pub(crate) lists_rules: bool,
}

impl RequiredObjects {
    /// Returns the chains, sets and elements that an attachment needs for `intents`.
    ///
    /// The result omits published ports, allow-lists and the filter for incoming VXLAN packets, which other modules
    /// handle. It also omits the objects for the backend iptables: see [`Self::filter_beside_iptables`] and
    /// [`Self::beside_iptables`].
    pub(crate) fn for_intents(attachment: &AttachmentId, intents: &[Intent]) -> Self {
        let mut required = Self::default();
        for intent in intents {
            match intent {
                Intent::Masquerade { device, address, outbound, backend: Backend::Nftables } => {
                    required.add_network_chain(attachment, masquerade::chain(device, *address, *outbound));
                }
                Intent::Isolate { device, internal, isolated: without_icc } => {
                    let kind = match (internal, without_icc) {
                        (false, false) => continue,
                        (true, false) => &isolation::INTERNAL,
                        (false, true) => &isolation::WITHOUT_ICC,
                        (true, true) => &isolation::INTERNAL_WITHOUT_ICC,
                    };
                    required.add_network_chain(attachment, SharedChain::of_device(kind, device));
                }
                Intent::SeparateOverlays { device } => {
                    required.add_network_chain(attachment, SharedChain::of_device(&overlay::OVERLAY, device))
                }
                Intent::Inbound { device, address, mode, trusted } => {
                    required.add_inbound(attachment, device, *address, *mode, trusted);
                }
                Intent::Ingress { device, family } => {
                    // Like a container subnet, the range of the ingress addresses needs accept rules.
                    let marker = SharedChain::of_subnet(&marker_chains::ACCEPT_ALL, device, ingress_addresses(*family));
                    required.add_network_chain(attachment, marker);
                    required.add_network_chain(attachment, ingress::addresses_chain(device, *family));
                    required.add_base(&ingress::hosts::BASE);
                }
                Intent::Forward(forwarding) if forwarding.forwarding_backend != ForwardingBackend::Iptables => {
                    let chains = marker_chains::forwarding_chains(&marker_chains::ACCEPT, forwarding);
                    required.add_forwarding_chains(attachment, forwarding.shared, chains);
                }
                Intent::AcceptRouted(subnet) => {
                    required.add_network_chain(attachment, marker_chains::routed_chain(*subnet))
                }
                Intent::DropRouterAdvertisements => required.add_base(&router_advertisements::BASE),
                Intent::DropRouterAdvertisementsToHost => required.add_base(&router_advertisements::HOST_BASE),
                Intent::SpoofCheck { .. } => {
                    required.add_base(&spoof_check::BASE);
                    required.elements.extend(endpoint_elements(attachment, std::slice::from_ref(intent)));
                }
                Intent::Masquerade { backend: Backend::Iptables, .. }
                | Intent::Forward(_)
                | Intent::Publish(_)
                | Intent::Restrict(_)
                | Intent::Vxlan { .. } => {}
            }
        }
        required
    }

    /// Adds the objects of `other`. A chain with several owners is listed once.
    pub(crate) fn merge(&mut self, other: Self) {
        other.bases.into_iter().for_each(|base| self.add_base(base));
        for chain in other.chains {
            if !self.chains.contains(&chain) {
                self.chains.push(chain);
            }
        }
        self.elements.extend(other.elements);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bases.is_empty() && self.elements.is_empty()
    }

    /// Whether the forward filter is required, but not in its complete form.
    pub(super) fn has_reduced_forward_filter(&self) -> bool {
        let forms = [&forward_filter::MINIMAL_BASE, &forward_filter::GATEWAY_MODE_BASE];
        self.bases.iter().any(|base| contains_base(&forms, base))
    }

    pub(crate) fn accepts(&self) -> Vec<ForwardAccept> {
        marker_chains::accepts(&self.chains)
    }

    /// Stops requiring accept rules: removes the marker chains, and the elements of the map `chain_users` that refer to
    /// them.
    pub(crate) fn remove_accepts(&mut self) {
        for marker in self.chains.extract_if(.., |chain| marker_chains::accept_of(chain).is_some()) {
            self.elements.retain(|owner_element| owner_element.target() != Some(&marker.name()));
        }
    }

    /// Stops requiring the chain `name`.
    pub(crate) fn remove_chain(&mut self, name: &str) {
        self.chains.retain(|chain| chain.name() != name);
        self.elements.retain(|owner_element| owner_element.target() != Some(name));
    }

    /// Stops requiring the chain that drops router advertisements, and returns whether the chain was required. Call
    /// this if the kernel lacks the nftables family `bridge`.
    pub(crate) fn remove_router_advertisements(&mut self) -> bool {
        let count = self.bases.len();
        self.bases.retain(|base| !ptr::eq(*base, &router_advertisements::BASE));
        self.bases.len() < count
    }

    /// Returns the base chains and sets of the firewall features in `bases`, and of the features that they depend on.
    pub(crate) fn of_bases(bases: &[&'static Base]) -> Self {
        let mut required = Self::default();
        bases.iter().for_each(|base| required.add_base(base));
        required
    }

    /// Adds a firewall feature's base chains and sets to the required objects, with the features that it depends on.
    pub(super) fn add_base(&mut self, base: &'static Base) {
        if ptr::eq(base, &masquerade::BASE) || ptr::eq(base, &port_maps::BASE) {
            self.add_base(&forward_filter::BASE);
        }
        if !contains_base(&self.bases, base) {
            self.bases.push(base);
        }
        // All forms of the forward filter define the chain `firewall-forward`, so keep only the largest.
        if let Some(largest) = forward_filter::FORMS.iter().rposition(|form| contains_base(&self.bases, form)) {
            self.bases.retain(|other| !contains_base(&forward_filter::FORMS[..largest], other));
        }
    }

    /// Returns the nftables objects for the subnets that `intents` masquerades with the backend iptables.
    ///
    /// For such a subnet, iptables does only the NAT. cnm's nftables chain `firewall-forward` still drops the subnet's
    /// invalid packets and clamps its TCP MSS, and needs the returned objects for that.
    pub(crate) fn filter_beside_iptables(attachment: &AttachmentId, intents: &[Intent]) -> Self {
        let mut required = Self::default();
        for intent in intents {
            if let Intent::Masquerade { device, address, backend: Backend::Iptables, .. } = intent {
                let chain = SharedChain::of_subnet(&masquerade::BESIDE_IPTABLES, device, *address);
                required.add_network_chain(attachment, chain);
            }
        }
        required
    }

    /// Adds the base chains and sets that `chain` needs.
    pub(super) fn add_bases_of(&mut self, chain: &SharedChain) {
        self.add_base(chain.kind.base);
        // The subnet may get standby rules in iptables, for which the forward filter marks the responses.
        if marker_chains::accept_with_subnet_chain(chain).is_some() {
            self.add_base(&forward_filter::GATEWAY_MODE_BASE);
        }
    }

    /// Adds `chain` with `attachment`'s network as its owner.
    fn add_network_chain(&mut self, attachment: &AttachmentId, chain: SharedChain) {
        self.add_chain(chain.network_owner_element(&attachment.network), chain);
    }

    /// Adds `chain`, and the base chains and sets that it needs. Also adds `owner_element` for the map `chain_users`.
    fn add_chain(&mut self, owner_element: Element, chain: SharedChain) {
        self.add_bases_of(&chain);
        if !self.elements.iter().any(|element| element.has_same_key(&owner_element)) {
            self.elements.push(owner_element);
            self.chains.push(chain);
        }
    }

    /// Adds the chains that control which connections from outside may reach a subnet (Docker's "gateway mode").
    ///
    /// Up to two chains are added:
    ///
    /// - A chain that filters these connections in cnm's table.
    /// - A marker chain. If clients can reach the containers only through ports of the host (DNAT), its name begins
    ///   with `accept`. Otherwise it begins with `acceptall`, and other programs' firewalls must accept all new
    ///   connections to the subnet.
    fn add_inbound(
        &mut self,
        attachment: &AttachmentId,
        device: &str,
        address: IpNet,
        mode: Inbound,
        trusted: &[String],
    ) {
        let only_host_ports = mode == Inbound::HostPorts && trusted.is_empty();
        let accept = if only_host_ports { &marker_chains::ACCEPT } else { &marker_chains::ACCEPT_ALL };
        self.add_network_chain(attachment, SharedChain::of_subnet(accept, device, address));

        if !only_host_ports && mode != Inbound::Everything {
            // In the gateway mode `routed` or with `trustedInterfaces`, clients may connect directly to a container's
            // address, but only to a published port. The filter looks such connections up in the sets of published
            // ports, so these sets must exist.
            self.add_base(&port_maps::BASE);
        }
        if let Some(chain) = gateway_mode::chain(device, mode, Family::of(address.addr()), trusted) {
            self.add_network_chain(attachment, chain);
        }
    }

    /// Returns the chains, sets and elements that the plugin `firewall` needs in `inet cnm` if its backend is iptables.
    pub(crate) fn beside_iptables(attachment: &AttachmentId, forwarding: &Forwarding) -> Self {
        let mut required = Self::default();
        let chains = marker_chains::forwarding_chains(&marker_chains::ACCEPT_BESIDE_IPTABLES, forwarding);
        required.add_forwarding_chains(attachment, forwarding.shared, chains);
        required
    }

    /// Returns the base chains of allow-lists, and the marker chain of the restricted interface.
    pub(crate) fn for_allow_lists(
        attachment: &AttachmentId,
        restriction: &Restriction,
        id: &allow_lists::ListsId,
    ) -> Self {
        let mut required = Self::default();
        required.add_forwarding_chains(attachment, restriction.shared, vec![id.marker(&restriction.device)]);
        for base in allow_lists::further_bases(restriction) {
            required.add_base(base);
        }
        required
    }

    /// Adds the `chains` of the plugin `firewall` to the required objects.
    ///
    /// For these chains, the map `chain_users` lists either the network or the endpoint:
    ///
    /// - The network, if a cnm plugin such as `bridge` has created the container's interface (`shared`).
    ///   That plugin deletes the chains when the network's last endpoint is removed.
    /// - The endpoint, in all other cases. The endpoint is also added to the set `firewall_owners`, which shows DEL
    ///   that it must search for this endpoint's chains.
    fn add_forwarding_chains(&mut self, attachment: &AttachmentId, shared: bool, chains: Vec<SharedChain>) {
        self.add_base(&forward_filter::MINIMAL_BASE);
        for chain in chains {
            let owner_element = if shared {
                chain.network_owner_element(&attachment.network)
            } else {
                chain.endpoint_owner_element(attachment)
            };
            self.add_chain(owner_element, chain);
        }
        if !shared {
            self.elements.push(marker_chains::owner_element(attachment));
        }
    }
}

#[cfg(test)]
mod tests;
