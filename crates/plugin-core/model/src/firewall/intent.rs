//! What plugins ask of the firewall.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{Backend, Family, Forwarding, ForwardingBackend, Mac, Publication, Restriction};

/// An *intent*: a goal that a plugin asks of the firewall, such as "masquerade this subnet". The trait
/// [`Firewall`](crate::Firewall) turns it into rules.
///
/// Unless a variant says otherwise, its rules always use nftables, and are shared by all endpoints of a network. The
/// first endpoint creates shared rules, and they are deleted with the last endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intent {
    /// Source NAT: packets from an endpoint to destinations outside of its subnet get the host's address. Multicasts
    /// are not changed.
    ///
    /// - With the backend nftables, all endpoints share rules for the whole subnet.
    /// - With the backend iptables, each endpoint has rules for its own address, as in the reference plugin.
    ///
    /// With either backend, the endpoints also share two kinds of nftables rules. One drops packets with
    /// `ct state invalid`, because NAT does not translate them. The other clamps the TCP MSS to the route's MTU.
    Masquerade {
        /// The interface by which the endpoint's packets enter the host: the bridge, or the wildcard `veth*` for `ptp`.
        device: String,
        /// The endpoint's address with its subnet's prefix length.
        address: IpNet,
        /// The source address of masqueraded packets. `None` means the address of the outgoing interface.
        outbound: Option<IpAddr>,
        /// The firewall backend in which the rules are created.
        backend: Backend,
    },
    /// Prevents MAC spoofing (`macspoofchk`): drops the frames that an endpoint sends with a source MAC address other
    /// than its own. Each endpoint has its own rules, in the nftables family `bridge`.
    SpoofCheck {
        /// Name of the endpoint's bridge port.
        port: String,
        /// The only source address allowed.
        mac: Mac,
    },
    /// If the kernel has nftables for bridges, drops the IPv6 router advertisements that containers send. One rule
    /// covers the bridge ports of all cnm networks, and is never deleted.
    DropRouterAdvertisements,
    /// Drops the router advertisements that reach the host through an endpoint's link without a bridge. The rule
    /// substitutes for the sysctl `accept_ra` if `/proc/sys` is read-only. It covers all networks, and is never
    /// deleted.
    DropRouterAdvertisementsToHost,
    /// Restricts what is forwarded from and to a network.
    Isolate {
        /// Name of the bridge.
        device: String,
        /// Whether to drop all packets that are forwarded between the network and other interfaces.
        internal: bool,
        /// Whether to drop all packets that are forwarded between two endpoints of the network.
        isolated: bool,
    },
    /// Drops packets that the host would forward from this overlay's bridge to another overlay's bridge. Every overlay
    /// has this intent.
    SeparateOverlays {
        /// Name of the bridge.
        device: String,
    },
    /// Limits which connections from outside the network may reach its endpoints (Docker's gateway modes).
    Inbound {
        /// Name of the bridge.
        device: String,
        /// The endpoint's address with its subnet's prefix length.
        address: IpNet,
        /// Which connections are accepted.
        mode: Inbound,
        /// The host interfaces listed in the key `trustedInterfaces`. In the mode [`Inbound::HostPorts`], clients
        /// normally reach a published port only at the host's address. Clients behind these interfaces may also reach
        /// it at the container's address.
        trusted: Vec<String>,
    },
    /// Accepts the traffic of an overlay's routing mesh.
    ///
    /// The rules accept the packets to [ingress addresses](crate::ingress_addresses), and the replies.
    Ingress {
        /// Name of the bridge.
        device: String,
        /// Whether the rules are for IPv4 or IPv6.
        family: Family,
    },
    /// Accepts VXLAN packets for an overlay only from its other hosts.
    ///
    /// Without these rules, any machine that can reach this host could send frames into the overlay.
    Vxlan {
        /// UDP port.
        port: u16,
        /// VXLAN network identifier.
        vni: u32,
        /// The hosts whose packets are accepted.
        from: VxlanSenders,
    },
    /// The rules of the `firewall` plugin. [`Forwarding`] says which backend they use, and whether they are shared.
    Forward(Forwarding),
    /// Refuses the connections that the network's allow-lists do not have. The lists are shared, and replace the
    /// network's earlier ones. [`Restriction::shared`] says whether the network or the endpoint keeps them alive.
    Restrict(Restriction),
    /// Lets the traffic of a routed subnet pass other programs' firewalls. If such a firewall has a chain that drops
    /// packets by default, cnm adds accept rules to that chain. The chain's explicit drop rules still apply.
    ///
    /// This covers packets from the subnet, the replies to them, and connections that the host redirects (DNAT) to the
    /// subnet.
    AcceptRouted(IpNet),
    /// Publishes ports: packets to ports of the host are sent to the endpoint (destination NAT). The ports belong to
    /// one endpoint, and [`Publication`] names the backend.
    Publish(Publication),
}

impl Intent {
    /// Returns the name of the host interface that this intent's rules match, usually the network's bridge. Returns
    /// `None` for the intents that have no field `device`.
    pub const fn device_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::Masquerade { device, .. }
            | Self::Isolate { device, .. }
            | Self::SeparateOverlays { device }
            | Self::Inbound { device, .. }
            | Self::Ingress { device, .. } => Some(device),
            Self::SpoofCheck { .. }
            | Self::DropRouterAdvertisements
            | Self::DropRouterAdvertisementsToHost
            | Self::Vxlan { .. }
            | Self::Forward(_)
            | Self::Restrict(_)
            | Self::AcceptRouted(_)
            | Self::Publish(_) => None,
        }
    }

    /// Returns the intent without what tells a network's endpoints apart but does not change their rules. So two
    /// endpoints of a network have the same rules if these values are equal.
    #[must_use]
    pub fn to_shared(&self) -> Self {
        let mut intent = self.clone();
        match &mut intent {
            Self::Masquerade { address, backend: Backend::Nftables, .. } | Self::Inbound { address, .. } => {
                *address = address.trunc();
            }
            Self::Forward(forwarding)
                if forwarding.shared && forwarding.forwarding_backend != ForwardingBackend::Iptables =>
            {
                forwarding.addresses.iter_mut().for_each(|address| *address = address.trunc());
            }
            _ => {}
        }
        intent
    }

    /// Returns the ports to publish; `None` for other intents.
    #[must_use]
    pub const fn publication(&self) -> Option<&Publication> {
        if let Self::Publish(publication) = self { Some(publication) } else { None }
    }

    /// Returns the address that is masqueraded, and the backend; `None` for other intents.
    #[must_use]
    pub const fn masqueraded(&self) -> Option<(IpNet, Backend)> {
        if let Self::Masquerade { address, backend, .. } = self { Some((*address, *backend)) } else { None }
    }
}

/// Selects which connections from outside a network may reach its endpoints. Connections from the host itself are
/// always accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Inbound {
    /// Accepts only connections to a published port at the host's address (Docker's mode `nat`).
    HostPorts,
    /// Accepts ICMP and connections to published ports (Docker's mode `routed`). A client may connect to the host's
    /// address, or directly to the endpoint's address.
    PublishedPorts,
    /// Accepts all connections (Docker's mode `nat-unprotected`).
    Everything,
}

/// The hosts whose VXLAN packets are accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VxlanSenders {
    /// Accepts VXLAN packets only from the listed hosts.
    ///
    /// A packet must also arrive on the interface through which this host routes to the sender (reverse path check).
    /// IPv6 packets that arrive on `device` are exempt from that check.
    Hosts {
        /// The other hosts of the overlay.
        hosts: Vec<IpAddr>,
        /// Name of the interface that has the local tunnel address.
        device: Option<String>,
    },
    /// Accepts VXLAN packets from any host that is reached through the interface of this name.
    Device(String),
    /// Accepts VXLAN packets from the hosts that the control plane discovers. `overlay-agent` adds these hosts to the
    /// firewall after ADD, so ADD and CHECK do not verify the list of hosts.
    Dynamic {
        /// The program that discovers the overlay's hosts.
        control_plane: ControlPlane,
        /// The interfaces that are trusted until `overlay-agent` has listed the overlay's hosts. During that time,
        /// VXLAN packets are accepted from any host that is reached through one of these interfaces.
        devices: Vec<String>,
    },
}

/// The program that finds the hosts and containers of an overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlPlane {
    /// `overlay-agent`, which belongs to this project.
    OverlayAgent,
    /// A BGP daemon that speaks EVPN, like FRR.
    Evpn,
}
