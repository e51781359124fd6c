//! For whom the firewall has rules. They are stale if that user does not exist, for example after they were loaded from
//! a file.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::{Owner, OwnerTag};

/// A user of firewall rules, and where the rules expect it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RuleOwner {
    /// Who it is.
    pub id: RuleOwnerId,
    /// The host's interface that leads to it, if the rules name one.
    pub device: Option<String>,
    /// Its address, if the rules name one.
    pub address: Option<IpAddr>,
    /// The rules are certainly those of cnm, and the host had an interface that leads to the user. Otherwise it takes
    /// more to call them stale: most rules in iptables are equal to those of the reference plugins.
    pub is_traceable: bool,
}

/// What firewall rules say about their user.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RuleOwnerId {
    /// All endpoints of the network with this name.
    Network(String),
    /// One endpoint.
    Endpoint {
        /// Its tag.
        tag: OwnerTag,
        /// The name of its network. The end of a long one is missing.
        network: String,
    },
    /// A container in a network, with any interface name.
    Container(Owner),
    /// The endpoints in a subnet. Nothing records which network needs its accept rules.
    Subnet {
        /// The subnet.
        subnet: IpNet,
        /// The comment of the rules.
        comment: String,
        /// The subnet has other accept rules, which are recorded.
        is_replaced: bool,
    },
}

impl RuleOwner {
    /// The user whose comment begins with an [`OwnerTag`]. `device` may be empty.
    #[must_use]
    pub fn of_comment(comment: &str, device: &str, address: Option<IpAddr>) -> Option<Self> {
        let tag = OwnerTag::read(comment)?;
        let network = comment.split_once(", net: ")?.1.split(',').next()?.to_owned();
        let id = if tag == OwnerTag::shared(&network) {
            RuleOwnerId::Network(network)
        } else if tag.endpoint == OwnerTag::shared("").endpoint {
            // The name of the network was too long for the comment.
            return None;
        } else {
            RuleOwnerId::Endpoint { tag, network }
        };
        let is_traceable = !device.is_empty() || matches!(id, RuleOwnerId::Network(_));
        Some(Self { id, device: (!device.is_empty()).then(|| device.to_owned()), address, is_traceable })
    }

    /// A container that has a chain in the table `nat` of iptables.
    #[must_use]
    pub const fn of_container(owner: Owner, address: IpAddr, is_traceable: bool) -> Self {
        Self { id: RuleOwnerId::Container(owner), device: None, address: Some(address), is_traceable }
    }
}

impl RuleOwnerId {
    /// The name of its network, if that is known.
    #[must_use]
    pub fn network(&self) -> Option<&str> {
        match self {
            Self::Network(network) | Self::Endpoint { network, .. } | Self::Container(Owner { network, .. }) => {
                Some(network)
            }
            Self::Subnet { .. } => None,
        }
    }
}

impl fmt::Display for RuleOwnerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Network(network) => write!(f, "network {network}"),
            Self::Endpoint { network, .. } | Self::Container(Owner { network, .. }) => {
                write!(f, "a container in network {network}")
            }
            Self::Subnet { subnet, .. } => write!(f, "subnet {subnet}"),
        }
    }
}
