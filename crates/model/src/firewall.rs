//! What the firewall should do with packets, and the trait of a firewall that does it. `netfilter::HostFirewall` is the
//! real one.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{
    Backend, Family, Forwarding, ForwardingBackend, KernelError, Mac, Owner, Publication, RuleOwner, RuleOwnerId,
};

/// One thing that the firewall should do. The backend decides which rules that takes.
///
/// A *shared* intent has rules for the whole network: the first endpoint creates them, and they are deleted with the
/// last one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Intent {
    /// Source NAT: packets from an endpoint to destinations outside of its subnet get the host's address. Multicasts
    /// are not changed.
    ///
    /// With nftables it is shared and covers the whole subnet. With iptables each endpoint has rules for its own
    /// address, as in the reference plugin. With both, shared rules of nftables drop the packets that cannot be
    /// masqueraded, and lower the MSS of TCP to that of the route.
    Masquerade {
        /// Interface by which the packets enter the host: the bridge.
        device: String,
        /// The endpoint's address with its subnet's prefix length.
        address: IpNet,
        /// The address that the packets get. `None`: that of the interface by which they leave.
        outbound: Option<IpAddr>,
        /// The firewall that has the rules.
        backend: Backend,
    },
    /// Drops frames of an endpoint whose source MAC address is not its own (`macspoofchk`). Always nftables, family
    /// bridge.
    SpoofCheck {
        /// Name of the endpoint's bridge port: the host's end of the veth pair.
        port: String,
        /// The only source address allowed.
        mac: Mac,
    },
    /// Drops IPv6 router advertisements that endpoints send, so that other endpoints do not configure themselves by
    /// them. One rule covers the bridge ports of all our networks, and is never deleted. Without nftables for bridges
    /// there is no such rule.
    DropRouterAdvertisements,
    /// Restricts what is forwarded from and to a network. Shared, always nftables.
    Isolate {
        /// Name of the bridge.
        device: String,
        /// Drops everything that is forwarded between the network and other interfaces.
        internal: bool,
        /// Drops everything that is forwarded between two endpoints of the network.
        isolated: bool,
    },
    /// Drops packets that are forwarded between two networks which both have this intent. Overlays have it, so that no
    /// packet gets from one overlay to another. Shared, always nftables.
    SeparateOverlays {
        /// Name of the bridge.
        device: String,
    },
    /// Limits the connections that the endpoints of a subnet accept from outside of their network (Docker's gateway
    /// modes). Shared, always nftables.
    Inbound {
        /// Name of the bridge.
        device: String,
        /// The endpoint's address with its subnet's prefix length.
        address: IpNet,
        /// Which connections are accepted.
        mode: Inbound,
        /// With [`Inbound::HostPorts`]: interfaces of the host from which connections to published ports are also
        /// accepted at the endpoint's own address.
        trusted: Vec<String>,
    },
    /// Accepts packets to and from the ingress addresses of containers on other hosts
    /// ([`ingress_addresses`](crate::ingress_addresses)), if the host has redirected them there. Shared, always
    /// nftables.
    Ingress {
        /// Name of the bridge.
        device: String,
        /// The family of the addresses.
        family: Family,
    },
    /// Accepts VXLAN packets for an overlay only from its other hosts. Otherwise, every host that
    /// can send packets to this one could send frames into the overlay. Shared, always nftables.
    Vxlan {
        /// UDP port.
        port: u16,
        /// VXLAN network identifier.
        vni: u32,
        /// The hosts whose packets are accepted.
        from: VxlanSenders,
    },
    /// Accepts forwarded packets of an attachment that the host's policy would drop, and drops those that its ingress
    /// policy forbids. [`Forwarding::shared`] says whether it is shared.
    Forward(Forwarding),
    /// Accepts packets from a routed subnet, responses to it, and connections that the host redirects to it, where only
    /// the default of another program's chain would drop them. Shared, always nftables.
    AcceptRouted(IpNet),
    /// Publishes ports: packets to ports of the host are sent to the endpoint (destination NAT). A port that another
    /// container has published is an error.
    Publish(Publication),
}

impl Intent {
    /// The host's interface by which packets of the network pass, if the rules compare its name.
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

    /// The address that is masqueraded, and the backend; `None` for other intents.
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
    /// Listed hosts. Their packets must enter by `device`, or by the interface of the route to the sender.
    Hosts {
        /// The other hosts of the overlay.
        hosts: Vec<IpAddr>,
        /// Name of the interface that has the local tunnel address.
        device: Option<String>,
    },
    /// All hosts that are reached by the interface of this name.
    Device(String),
    /// The hosts that a control plane has found. `overlay-agent` writes their list after ADD, so ADD and CHECK do not
    /// compare it.
    Dynamic {
        /// The control plane.
        control_plane: ControlPlane,
        /// Until the first list is written, all hosts that are reached by these interfaces may send.
        devices: Vec<String>,
    },
}

/// The number of the layout of our tables in nf_tables. `overlay-agent` tells it, because it may still run after an
/// upgrade.
pub const FIREWALL_LAYOUT: u32 = 2;

/// Where `overlay-agent` answers other programs of this host.
pub const OVERLAY_AGENT_SOCKET: &str = "/run/overlay-agent.sock";

/// Where `overlay-agent` answers if it runs in a pod of Kubernetes, which then need not mount all of `/run`.
pub const OVERLAY_AGENT_POD_SOCKET: &str = "/run/cnm/overlay-agent.sock";

/// The WireGuard device that `overlay-agent` creates. Encrypted overlays send their packets by it.
pub const ENCRYPTED_UNDERLAY: &str = "cnmwg";

/// Where `overlay-agent` saves what must survive a restart. `VNI.json` has this host's parts of a network's subnets.
pub const OVERLAY_AGENT_DIRECTORY: &str = "/var/lib/cni/overlay-agent";

/// Where `overlay-agent` keeps the files that it cannot write to [`OVERLAY_AGENT_DIRECTORY`]. They are newer than
/// those.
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
/// All plugins of a chain have the same owner, so the owner alone does not say whose DEL deletes a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PluginRules {
    /// The driver, for example `bridge`.
    Driver,
    /// `portmap`: [`Intent::Publish`].
    Portmap,
    /// `firewall`: [`Intent::Forward`].
    Firewall,
}

/// The firewall of the host's network namespace.
pub trait Firewall {
    /// The backend for configurations that name none: nftables if the kernel has it, otherwise iptables.
    fn preferred(&mut self) -> Backend;

    /// Checks whether a backend can be used.
    ///
    /// # Errors
    /// What is missing, and how to install or enable it.
    fn usable(&mut self, backend: Backend) -> Result<(), KernelError>;

    /// Checks whether a backend for [`Forwarding`] can be used.
    ///
    /// # Errors
    /// What is missing, and how to install or enable it.
    fn can_forward(&mut self, backend: ForwardingBackend) -> Result<(), KernelError> {
        match (backend, self.preferred()) {
            (ForwardingBackend::Nftables, _) => self.usable(Backend::Nftables),
            (ForwardingBackend::Iptables, _) => self.usable(Backend::Iptables),
            (ForwardingBackend::Auto, preferred) => self.usable(preferred),
            (ForwardingBackend::Firewalld, _) => Err(KernelError::other("use firewalld", "it is not running")),
        }
    }

    /// Whether [`Firewall::install`] needs the host lock exclusively for `intents`. It does if one program reads the
    /// rules and another one writes them, because a change in between would be lost.
    fn needs_exclusive_lock(&mut self, _intents: &[Intent]) -> bool {
        false
    }

    /// Whether `network` may lack objects, because 6580995 or 1d1cf5d has made its rules, and no ADD or REPAIR has
    /// completed them since. CHECK accepts that.
    ///
    /// # Errors
    /// When the rules cannot be read.
    fn has_outdated_rules(&mut self, _network: &str) -> Result<bool, KernelError> {
        Ok(false)
    }

    /// Installs the rules for `intents` of `owner`. Rules that exist already stay as they are.
    ///
    /// The caller holds the host lock: exclusively if [`Firewall::needs_exclusive_lock`] says so, otherwise shared.
    /// Without it, the DEL of the network's last endpoint could delete shared rules that were just found to exist.
    ///
    /// # Errors
    /// The first error. [`Firewall::remove`] deletes the rules that were installed before it.
    fn install(&mut self, owner: &Owner, intents: &[Intent]) -> Result<(), KernelError>;

    /// Completes [`Firewall::install`]: adds the subnets to their zone of firewalld. The caller does not hold the host
    /// lock, because firewalld can be slow.
    ///
    /// # Errors
    /// When firewalld refuses a subnet, or does not answer.
    fn add_to_zones(&mut self) -> Result<(), KernelError> {
        Ok(())
    }

    /// Compares `intents` with the rules that exist. Returns one sentence for each that is missing or different, and
    /// none if the network [has outdated rules](Firewall::has_outdated_rules).
    ///
    /// # Errors
    /// When the rules cannot be read.
    fn compare(&mut self, owner: &Owner, intents: &[Intent]) -> Result<Vec<String>, KernelError>;

    /// Deletes the rules of one plugin that belong to `owner` alone from every backend, and those that its reference
    /// plugin left for the same attachment. Missing rules are no error.
    ///
    /// `known` are the intents of `owner`, if the caller knows them. Some rules of the reference plugins can only be
    /// found by the addresses in them. The caller does not hold the host lock.
    ///
    /// # Errors
    /// What could not be deleted, after everything was tried.
    fn remove(&mut self, plugin: PluginRules, owner: &Owner, known: Option<&[Intent]>) -> Result<(), KernelError>;

    /// Deletes the rules that the endpoints of `network` share.
    ///
    /// The caller holds the host lock exclusively, and has seen under it that the network has no endpoint. So an ADD at
    /// the same time either was seen, or finds that the rules are missing and creates them.
    ///
    /// # Errors
    /// What could not be deleted, after everything was tried.
    fn remove_shared(&mut self, network: &str) -> Result<(), KernelError>;

    /// Completes [`Firewall::remove_shared`], also that of a killed process: removes the network's subnets from their
    /// zone of firewalld. The caller does not hold the host lock.
    ///
    /// # Errors
    /// What could not be removed, after everything was tried.
    fn remove_from_zones(&mut self, _network: &str) -> Result<(), KernelError> {
        Ok(())
    }

    /// GC: deletes the rules of one plugin that belong to attachments of `network` which are not `valid`.
    ///
    /// # Errors
    /// What could not be deleted, after everything was tried.
    fn remove_invalid(&mut self, plugin: PluginRules, network: &str, valid: &[Owner]) -> Result<(), KernelError>;

    /// Whether [`Firewall::install`] has met rules that may have been loaded from a file.
    fn has_met_loaded_rules(&self) -> bool {
        false
    }

    /// Lists the users of all rules. A user may be listed several times.
    ///
    /// # Errors
    /// When the rules cannot be read.
    fn rule_owners(&mut self) -> Result<Vec<RuleOwner>, KernelError> {
        Ok(Vec::new())
    }

    /// Deletes the rules of some users. The caller holds the host lock exclusively, and has seen under it that they do
    /// not exist. Afterwards it calls [`Firewall::remove_from_zones`] for their networks.
    ///
    /// # Errors
    /// What could not be deleted, after everything was tried.
    fn remove_rule_owners(&mut self, _users: &[RuleOwnerId]) -> Result<(), KernelError> {
        Ok(())
    }
}
