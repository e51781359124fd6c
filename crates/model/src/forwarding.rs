//! Which forwarded packets of an attachment the host accepts, for the plugin `firewall`.

use ipnet::IpNet;

use crate::Backend;

/// The key of [`Forwarding::accepts_published`], in the plugin `firewall` and in the host's settings.
pub const ACCEPT_PUBLISHED_PORTS: &str = "acceptPublishedPorts";

/// Accepts forwarded packets of an attachment that the host's own policy would drop. The ingress policy says which
/// packets from other networks are dropped nevertheless.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forwarding {
    /// The attachment's addresses, each with its subnet's prefix length.
    pub addresses: Vec<IpNet>,
    /// Name of the host's interface by which its packets enter and leave the host: the bridge.
    pub device: Option<String>,
    /// The endpoints of the network share the rules, which accept its subnets. The driver's DEL deletes them with the
    /// last endpoint, so this is only possible if the driver is one of ours. Otherwise the attachment has rules for its
    /// own addresses.
    pub shared: bool,
    /// Which packets from other bridges of the host are accepted.
    pub ingress: Ingress,
    /// Whether the network's published ports are opened through another firewall's default of drop. `None`: the host's
    /// settings decide.
    pub accepts_published: Option<bool>,
    /// The firewall that has the rules.
    pub forwarding_backend: ForwardingBackend,
    /// Name of the iptables chain for the administrator's own rules. Packets pass it before they are accepted.
    pub admin_chain: String,
    /// The zone of firewalld to which the addresses are added.
    pub zone: String,
}

/// Which packets a network accepts from bridges of the host (`ingressPolicy`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Ingress {
    /// All packets.
    Open,
    /// Not those from another bridge whose network has an ingress policy, too.
    SameBridge,
    /// Neither those from such bridges, nor those from other endpoints on the same bridge.
    Isolated,
}

impl Ingress {
    /// The value of `ingressPolicy`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::SameBridge => "same-bridge",
            Self::Isolated => "isolated",
        }
    }
}

/// Which firewall accepts the forwarded packets of [`Forwarding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ForwardingBackend {
    /// The backend that the host prefers.
    Auto,
    /// nf_tables, by netlink. It also adds accept rules to chains that iptables has created.
    Nftables,
    /// iptables and ip6tables, with the chains of the reference plugin.
    Iptables,
    /// nf_tables, and an error if firewalld does not run.
    Firewalld,
}

impl From<Backend> for ForwardingBackend {
    fn from(backend: Backend) -> Self {
        match backend {
            Backend::Nftables => Self::Nftables,
            Backend::Iptables => Self::Iptables,
        }
    }
}
