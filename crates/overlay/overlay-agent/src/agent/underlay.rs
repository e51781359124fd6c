//! The interface by which this host reaches the cluster, and what may replace it.
//!
//! While a VPN or a private network is down, the default route leads to the seeds. The agent must not take that route's
//! address, because the tunnels would follow it to an interface that the user has not chosen for them.

use std::net::IpAddr;

use anyhow::ensure;
use ipnet::IpNet;
use linux::Linux;
use model::{Kernel, LinkName, Netns};
use serde::{Deserialize, Serialize};

use crate::config::Config;

/// The shortest prefix of an IPv6 LAN. An address from DHCPv6 has the prefix length 128, which does not show its LAN.
const LAN_PREFIX: u8 = 64;

/// The interface that has one of this host's addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Underlay {
    pub(crate) interface: String,
    /// The address, with its prefix length.
    pub(crate) address: IpNet,
    pub(crate) kind: UnderlayKind,
}

/// How well an underlay is shielded, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum UnderlayKind {
    /// The interface of the default route.
    Uplink,
    Private,
    Vpn,
}

/// The underlay on which the agent has last reached its cluster: the content of `underlay.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProvenUnderlay {
    #[serde(flatten)]
    pub(crate) underlay: Underlay,
    /// The first of the configured seeds. The user chooses another underlay by changing it.
    pub(crate) seed: Option<String>,
}

impl Underlay {
    /// Looks up the interface that has `address`. `None` if the host lacks the address, or the kernel does not answer.
    pub(crate) fn of_address(address: IpAddr) -> Option<Self> {
        let mut linux = Linux::open(None).ok()?;
        let addresses = linux.all_addresses(Netns::Host).ok()?;
        let (index, address) = addresses.into_iter().find(|(_, net)| net.addr() == address)?;
        let link = linux.link(Netns::Host, &LinkName::Index(index)).ok()??;

        let kind = if link.is_vpn() {
            UnderlayKind::Vpn
        } else if linux.default_link(Netns::Host).ok()?.is_some_and(|uplink| uplink.index == index) {
            UnderlayKind::Uplink
        } else {
            UnderlayKind::Private
        };
        Some(Self { interface: link.name, address, kind })
    }

    /// Whether packets to `address` stay in a VPN, or in the LAN's own IPv6 prefix. A public IPv4 subnet is no such
    /// evidence, because a provider's customers share it.
    pub(crate) fn shields(&self, address: IpAddr) -> bool {
        let lan = IpNet::new_assert(self.address.addr(), self.address.prefix_len().min(LAN_PREFIX));
        self.kind == UnderlayKind::Vpn || (address.is_ipv6() && lan.contains(&address))
    }
}

impl ProvenUnderlay {
    /// Checks that the agent may use the underlay `new`.
    ///
    /// # Errors
    /// If `new` is another interface in another subnet, which is less shielded than the proven one.
    pub(crate) fn check_replacement(&self, new: Option<&Underlay>, config: &Config) -> anyhow::Result<()> {
        let Underlay { interface, address, kind } = &self.underlay;
        let is_chosen = config.address.is_some() || config.seeds.first() != self.seed.as_ref();
        let is_equivalent = new.is_some_and(|new| {
            new.interface == *interface || new.address.trunc() == address.trunc() || new.kind >= *kind
        });

        ensure!(
            is_chosen || is_equivalent,
            "this host reaches its cluster through {interface}, which is down or has no address; if that interface is \
             gone for good, set `address` in the agent's configuration, and restart the agent"
        );
        Ok(())
    }
}
