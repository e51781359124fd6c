//! The settings of the plugin `firewall`.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use crate::Backend;

/// The configuration key for [`Forwarding::accepts_published`]. The key has this name both in the configuration of the
/// plugin `firewall` and in the host-wide file `/etc/cni/cnm-firewall.json`.
pub const ACCEPT_PUBLISHED_PORTS: &str = crate::keys::firewall::ACCEPT_PUBLISHED_PORTS.name;

/// The settings for the rules of the plugin `firewall`. These rules let a container's packets pass a host firewall that
/// drops forwarded packets by default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forwarding {
    /// The attachment's addresses, each with its subnet's prefix length.
    pub addresses: Vec<IpNet>,
    /// The name of the host interface that leads to the container, such as the bridge. `None` if there is no such
    /// interface, as for a macvlan container.
    pub device: Option<String>,
    /// Whether the accept rules cover the network's whole subnets, instead of only this container's addresses.
    ///
    /// All containers of the network then share these rules. This is possible only if one of cnm's own plugins has
    /// attached the container, because that plugin deletes the rules when the last container leaves.
    pub shared: bool,
    /// Which packets from other bridges of the host are accepted.
    pub ingress: Ingress,
    /// Whether cnm opens the network's published ports in another program's firewall, if that firewall drops forwarded
    /// packets by default.
    ///
    /// With `None`, the host-wide setting in `/etc/cni/cnm-firewall.json` applies. If that is not set either, cnm opens
    /// the ports only beside Docker, and in the allowed tables of nftables.
    pub accepts_published: Option<bool>,
    /// The firewall backend in which the rules are created.
    pub forwarding_backend: ForwardingBackend,
    /// Name of the iptables chain for the administrator's own rules. Packets pass it before they are accepted.
    pub admin_chain: String,
    /// The zone of firewalld to which the addresses are added.
    pub zone: String,
}

/// Which packets a network accepts from bridges of the host (`ingressPolicy`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, EnumString, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Ingress {
    /// Accepts packets from all bridges.
    Open,
    /// Drops packets from another bridge if that bridge's `ingressPolicy` is `same-bridge` or `isolated`. Packets from
    /// a bridge with the policy `open` still pass.
    SameBridge,
    /// Like [`Ingress::SameBridge`], and also drops packets between the containers on the network's own bridge.
    Isolated,
}

impl Ingress {
    /// Returns the value of `ingressPolicy`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// How the plugin `firewall` writes the rules that accept a container's forwarded packets (its key `backend`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum ForwardingBackend {
    /// cnm chooses nftables or iptables, depending on the host.
    #[strum(disabled)]
    Auto,
    /// cnm writes nftables rules through netlink. It also uses netlink to add its accept rules to the chains of
    /// `iptables-nft`, such as `FORWARD`. If cnm detects firewalld, it adds the addresses to a firewalld zone as well.
    Nftables,
    /// cnm uses iptables and ip6tables, with the same chains as the CNI project's `firewall` plugin.
    Iptables,
    /// Like [`ForwardingBackend::Nftables`], but firewalld is required: cnm always adds the addresses to a firewalld
    /// zone ([`Forwarding::zone`]), and fails if firewalld is not running.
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
