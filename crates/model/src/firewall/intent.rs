//! What plugins ask of the firewall. An *intent* is a goal such as "masquerade this subnet", and the trait [`Firewall`]
//! turns intents into rules. `netfilter::HostFirewall` implements the trait.
//!
//! An `owner` is the attachment (network, container and interface name) for which a plugin was called. The *host lock*
//! is a file lock that protects a network's shared objects from concurrent plugin calls.
//!
//! This file also has the paths and names that the plugins and `overlay-agent` must agree on.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{
    Backend, Family, Forwarding, ForwardingBackend, KernelError, Mac, Owner, Publication, RuleConflict, RuleOwner,
    RuleOwnerId,
};

/// A firewall behaviour that a plugin asks for, such as masquerading. The backend turns it into rules.
///
/// A *shared* intent has rules for the whole network: the first endpoint creates them, and they are deleted with the
/// last one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Intent {
    /// Source NAT: packets from an endpoint to destinations outside of its subnet get the host's address. Multicasts
    /// are not changed.
    ///
    /// - With the backend nftables, all endpoints share rules for the whole subnet.
    /// - With the backend iptables, each endpoint has rules for its own address, as in the reference plugin.
    /// - With either backend, shared nftables rules drop packets with `ct state invalid`, which NAT skips, and clamp
    ///   the TCP MSS to the route's MTU.
    Masquerade {
        /// Interface by which the packets enter the host: the bridge.
        device: String,
        /// The endpoint's address with its subnet's prefix length.
        address: IpNet,
        /// The source address of masqueraded packets. `None` means the address of the outgoing interface.
        outbound: Option<IpAddr>,
        /// The firewall backend in which the rules are created.
        backend: Backend,
    },
    /// Drops frames of an endpoint whose source MAC address is not its own (`macspoofchk`). The rules always use
    /// nftables, in the family `bridge`.
    SpoofCheck {
        /// Name of the endpoint's bridge port: the host's end of the veth pair.
        port: String,
        /// The only source address allowed.
        mac: Mac,
    },
    /// If the kernel has nftables for bridges, drops the IPv6 router advertisements that containers send. One rule
    /// covers the bridge ports of all cnm networks, and is never deleted.
    DropRouterAdvertisements,
    /// Restricts what is forwarded from and to a network. The rules exist once per network, and always use nftables.
    Isolate {
        /// Name of the bridge.
        device: String,
        /// Drops everything that is forwarded between the network and other interfaces.
        internal: bool,
        /// Drops everything that is forwarded between two endpoints of the network.
        isolated: bool,
    },
    /// Drops packets that the host would forward from this overlay's bridge to another overlay's bridge. Every overlay
    /// requests these rules. They exist once per network, and always use nftables.
    SeparateOverlays {
        /// Name of the bridge.
        device: String,
    },
    /// Limits the connections that the endpoints of a subnet accept from outside of their network (Docker's gateway
    /// modes). The rules exist once per network, and always use nftables.
    Inbound {
        /// Name of the bridge.
        device: String,
        /// The endpoint's address with its subnet's prefix length.
        address: IpNet,
        /// Which connections are accepted.
        mode: Inbound,
        /// The trusted host interfaces, for the mode [`Inbound::HostPorts`]. Clients behind these interfaces may also
        /// reach a published port directly at the container's address.
        trusted: Vec<String>,
    },
    /// Accepts the packets that an overlay's routing mesh forwards to containers on other hosts, and the replies.
    ///
    /// The host sends these packets to [`ingress_addresses`](crate::ingress_addresses), each of which stands for a
    /// remote container. The rules exist once per network, and always use nftables.
    Ingress {
        /// Name of the bridge.
        device: String,
        /// Whether the rules are for IPv4 or IPv6.
        family: Family,
    },
    /// Accepts VXLAN packets for an overlay only from its other hosts.
    ///
    /// Without these rules, any machine that can reach this host could send frames into the overlay. The rules exist
    /// once per network, and always use nftables.
    Vxlan {
        /// UDP port.
        port: u16,
        /// VXLAN network identifier.
        vni: u32,
        /// The hosts whose packets are accepted.
        from: VxlanSenders,
    },
    /// The rules of the `firewall` plugin. They accept a container's forwarded packets that the host's firewall would
    /// drop by default, and drop the packets that the key `ingressPolicy` forbids.
    ///
    /// [`Forwarding::shared`] says whether the whole network shares the rules.
    Forward(Forwarding),
    /// Lets the traffic of a routed subnet pass other programs' default-drop chains: packets from the subnet, replies
    /// to them, and connections that the host redirects (DNAT) to the subnet.
    ///
    /// Explicit drop rules still apply. The rules exist once per network, and always use nftables.
    AcceptRouted(IpNet),
    /// Publishes ports: packets to ports of the host are sent to the endpoint (destination NAT). A port that another
    /// container has published is an error, unless `Publication::may_wait` allows it.
    Publish(Publication),
}

impl Intent {
    /// Returns the name of the network's host interface, or `None` if this intent's rules do not match on that name.
    pub const fn device_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::Masquerade { device, .. }
            | Self::Isolate { device, .. }
            | Self::SeparateOverlays { device }
            | Self::Inbound { device, .. }
            | Self::Ingress { device, .. } => Some(device),
            Self::SpoofCheck { .. }
            | Self::DropRouterAdvertisements
            | Self::Vxlan { .. }
            | Self::Forward(_)
            | Self::AcceptRouted(_)
            | Self::Publish(_) => None,
        }
    }

    /// Returns the address that is masqueraded, and the backend; `None` for other intents.
    #[must_use]
    pub const fn masqueraded(&self) -> Option<(IpNet, Backend)> {
        if let Self::Masquerade { address, backend, .. } = self { Some((*address, *backend)) } else { None }
    }
}

/// Which connections from outside of a network its endpoints accept. Connections from the host itself are always
/// accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Inbound {
    /// Connections to published ports of the host (Docker: `nat`).
    HostPorts,
    /// Connections to published ports, at the host's address or the endpoint's own, and ICMP (Docker: `routed`).
    PublishedPorts,
    /// All connections (Docker: `nat-unprotected`).
    Everything,
}

/// The hosts whose VXLAN packets are accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VxlanSenders {
    /// Accepts VXLAN packets only from the listed hosts. Their packets must enter by `device`, or by the interface of
    /// the route to the sender.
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
        /// Until `overlay-agent` has listed the overlay's hosts, VXLAN packets are accepted from any host that is
        /// reached through these interfaces.
        devices: Vec<String>,
    },
}

/// The layout version of the overlays' nftables sets that `overlay-agent` writes, such as the allowed VXLAN senders.
///
/// The agent reports this number to the plugin, because an old agent may still run after an upgrade. cnm's tables as a
/// whole have a separate layout version, in `nftables/definition.rs` of the crate `netfilter`.
pub const FIREWALL_LAYOUT: u32 = 2;

/// Path of the Unix socket at which `overlay-agent` accepts requests.
pub const OVERLAY_AGENT_SOCKET: &str = "/run/overlay-agent.sock";

/// Path of `overlay-agent`'s socket when the agent runs in a Kubernetes pod. It is in a subdirectory, so that the pod
/// need not mount all of `/run`.
pub const OVERLAY_AGENT_POD_SOCKET: &str = "/run/cnm/overlay-agent.sock";

/// The WireGuard device that `overlay-agent` creates. Encrypted overlays send their packets by it.
pub const ENCRYPTED_UNDERLAY: &str = "cnmwg";

/// The state directory of `overlay-agent`. The file `VNI.json` holds the address ranges that this host assigns to
/// containers (its host subnets) in the overlay with that VNI.
pub const OVERLAY_AGENT_DIRECTORY: &str = "/var/lib/cni/overlay-agent";

/// The directory for state files that `overlay-agent` cannot write to [`OVERLAY_AGENT_DIRECTORY`]. If both directories
/// have a file, the copy in this fallback directory is newer.
pub const OVERLAY_AGENT_FALLBACK: &str = "/run/overlay-agent.state";

/// The program that finds the hosts and containers of an overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlPlane {
    /// `overlay-agent`, which belongs to this project.
    OverlayAgent,
    /// A BGP daemon that speaks EVPN, like FRR.
    Evpn,
}

/// The plugin to which firewall rules belong.
///
/// A rule's `Owner` names only the attachment, which is the same for all plugins of a conflist. This value says which
/// plugin's DEL deletes the rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PluginRules {
    /// The network's main plugin, for example `bridge`.
    Driver,
    /// The plugin `portmap`, whose rules publish ports ([`Intent::Publish`]).
    Portmap,
    /// The plugin `firewall`, whose rules filter forwarded packets ([`Intent::Forward`]).
    Firewall,
}

/// The firewall of the host's network namespace.
pub trait Firewall {
    /// Returns the backend for configurations that name none: nftables if the kernel has it, otherwise iptables.
    fn preferred(&mut self) -> Backend;

    /// Checks whether a backend can be used.
    ///
    /// # Errors
    /// Says what is missing, and how to install or enable it.
    fn usable(&mut self, backend: Backend) -> Result<(), KernelError>;

    /// Checks whether a backend for [`Forwarding`] can be used.
    ///
    /// # Errors
    /// Says what is missing, and how to install or enable it.
    fn can_forward(&mut self, backend: ForwardingBackend) -> Result<(), KernelError> {
        match (backend, self.preferred()) {
            (ForwardingBackend::Nftables, _) => self.usable(Backend::Nftables),
            (ForwardingBackend::Iptables, _) => self.usable(Backend::Iptables),
            (ForwardingBackend::Auto, preferred) => self.usable(preferred),
            (ForwardingBackend::Firewalld, _) => Err(KernelError::other(
                "use firewalld",
                "it is not running; start it (systemctl start firewalld), or choose another backend",
            )),
        }
    }

    /// Validates the host's settings file, which controls the accept rules that cnm adds to other programs' firewalls.
    ///
    /// # Errors
    /// When the settings file is invalid.
    fn check_settings(&mut self) -> Result<(), KernelError> {
        Ok(())
    }

    /// Returns the existing per-network rules that conflict with the requested rules (`intents`), and so would make
    /// [`Firewall::install`] fail. Changes nothing.
    ///
    /// # Errors
    /// When the rules cannot be read, or the intents need [settings](Firewall::check_settings) that are invalid.
    fn find_conflicts(&mut self, _owner: &Owner, _intents: &[Intent]) -> Result<Vec<RuleConflict>, KernelError> {
        Ok(Vec::new())
    }

    /// Returns whether [`Firewall::install`] needs the host lock exclusively for `intents`. That is the case if the
    /// rules are read and written by separate commands: a concurrent change between the two would be lost.
    fn needs_exclusive_lock(&mut self, _intents: &[Intent]) -> bool {
        false
    }

    /// Returns whether the rules of `network` were created by 0.1.0-alpha or 0.1.0-beta, and no ADD or REPAIR has
    /// completed them since. CHECK accepts missing objects in such a network.
    // COMPAT(0.1.0-beta): later releases create complete rules.
    fn has_outdated_rules(&mut self, _network: &str) -> Result<bool, KernelError> {
        Ok(false)
    }

    /// Installs the rules that the attachment `owner` requests in `intents`. Rules that exist already stay as they are.
    ///
    /// The caller holds the host lock: exclusively if [`Firewall::needs_exclusive_lock`] says so, otherwise shared.
    /// Without the lock, this call could skip a shared rule because it exists, just before the DEL of the network's
    /// last endpoint deletes that rule.
    ///
    /// # Errors
    /// The first error. [`Firewall::remove`] deletes the rules that were installed before it.
    fn install(&mut self, owner: &Owner, intents: &[Intent]) -> Result<(), KernelError>;

    /// Completes [`Firewall::install`]: if an intent needs its subnet in a firewalld zone, adds the subnet to that
    /// zone. The caller does not hold the host lock, because firewalld can be slow.
    ///
    /// # Errors
    /// When firewalld refuses a subnet, or does not answer.
    fn add_to_zones(&mut self) -> Result<(), KernelError> {
        Ok(())
    }

    /// Compares `intents` with the existing rules. Returns one message for each intent whose rules are missing or
    /// different. Returns no messages if the network [has outdated rules](Firewall::has_outdated_rules).
    fn compare(&mut self, owner: &Owner, intents: &[Intent]) -> Result<Vec<String>, KernelError>;

    /// Deletes `plugin`'s rules for the attachment `owner` from every backend, whether cnm or the corresponding
    /// reference plugin has created them.
    ///
    /// The network's shared rules stay. Missing rules are not an error.
    ///
    /// `known` are the intents that ADD has installed for `owner`, if the caller can reconstruct them. Some rules of
    /// the reference plugins can only be found by the addresses in these intents. The caller does not hold the host
    /// lock.
    ///
    /// # Errors
    /// Continues after a failure, then reports everything that could not be deleted.
    fn remove(&mut self, plugin: PluginRules, owner: &Owner, known: Option<&[Intent]>) -> Result<(), KernelError>;

    /// Deletes the rules that the endpoints of `network` share.
    ///
    /// The caller holds the host lock exclusively, and has checked under the lock that the network has no endpoint. So
    /// a concurrent ADD either counts as an endpoint, or runs afterwards and creates the rules again.
    ///
    /// # Errors
    /// Continues after a failure, then reports everything that could not be deleted.
    fn remove_shared(&mut self, network: &str) -> Result<(), KernelError>;

    /// Removes the network's subnets from their firewalld zone.
    ///
    /// Call this after [`Firewall::remove_shared`], without the host lock. It also works if an earlier process was
    /// killed between the two calls.
    ///
    /// # Errors
    /// Continues after a failure, then reports everything that could not be removed.
    fn remove_from_zones(&mut self, _network: &str) -> Result<(), KernelError> {
        Ok(())
    }

    /// GC: deletes the rules of one plugin that belong to attachments of `network` which are not `valid`.
    ///
    /// # Errors
    /// Continues after a failure, then reports everything that could not be deleted.
    fn remove_invalid(&mut self, plugin: PluginRules, network: &str, valid: &[Owner]) -> Result<(), KernelError>;

    /// Returns whether [`Firewall::install`] has found rules that may have been restored from a saved ruleset
    /// (`nft -f`). Such rules may belong to containers that were deleted after the ruleset was saved.
    fn has_met_loaded_rules(&self) -> bool {
        false
    }

    /// Lists the networks, endpoints, containers and subnets for which rules exist (the rules' *owners*). An owner may
    /// be listed several times.
    fn rule_owners(&mut self) -> Result<Vec<RuleOwner>, KernelError> {
        Ok(Vec::new())
    }

    /// Deletes the rules of the given networks, endpoints, containers or subnets.
    ///
    /// The caller holds the host lock exclusively, and has checked under the lock that these owners no longer exist.
    /// Afterwards the caller must call [`Firewall::remove_from_zones`] for their networks.
    ///
    /// # Errors
    /// Continues after a failure, then reports everything that could not be deleted.
    fn remove_rule_owners(&mut self, _owners: &[RuleOwnerId]) -> Result<(), KernelError> {
        Ok(())
    }
}
