//! Says for whom a firewall rule exists, so that stale rules can be found.
//!
//! A rule's *owner* is the network, endpoint (container interface), container or subnet for which the rule was created.
//! The rule is *stale* if its owner is gone, for example after a ruleset from before a reboot was restored.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::{KernelError, Owner, OwnerTag};

/// Says for which network, endpoint, container or subnet some firewall rules exist. The interface and address help to
/// check whether that owner still exists.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RuleOwner {
    /// The network, endpoint, container or subnet that owns the rules.
    pub id: RuleOwnerId,
    /// The host interface that the rules match, such as the network's bridge. `None` if they name no interface.
    pub device: Option<String>,
    /// The address of the rules' container or subnet, if the rules name one.
    pub address: Option<IpAddr>,
    /// Whether the rules are recognisably cnm's, and can be traced to a link of their container or network. cnm deletes
    /// such rules as stale once that link is gone.
    ///
    /// False for most of cnm's iptables rules, because they look like the reference plugins' rules. Stale rules that
    /// are not traceable are deleted only in two cases:
    /// - A link on the host shows that cnm manages their network.
    /// - An ADD conflicts with existing rules.
    pub is_traceable: bool,
}

/// The network, endpoint, container or subnet for which a rule was created, as far as the rule records it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RuleOwnerId {
    /// All endpoints of the network with this name.
    Network(String),
    /// A single endpoint owns the rules.
    Endpoint {
        /// The hashes that identify the endpoint in the comments of its rules.
        tag: OwnerTag,
        /// The name of the endpoint's network. A long name is truncated.
        network: String,
    },
    /// A container in one network owns the rules. The rules do not record the name of its interface.
    Container(Owner),
    /// The rules let a subnet's packets through another program's firewall. The subnet's network is unknown.
    Subnet {
        /// The subnet that the rules accept.
        subnet: IpNet,
        /// The comment of the rules.
        comment: String,
        /// Whether these rules are redundant: newer rules, whose network is known, accept the same subnet on the same
        /// interface.
        is_replaced: bool,
    },
}

/// An existing firewall rule that prevents the installation of another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleConflict {
    /// The error with which the installation would fail.
    pub error: KernelError,
    /// The network or container to which the existing rule belongs, if known. A rule with several owners causes one
    /// `RuleConflict` per owner.
    pub holder: Option<RuleOwnerId>,
}

impl RuleOwner {
    /// Reads from a rule's comment to which network or endpoint the rule belongs. The comment must begin with an
    /// [`OwnerTag`]. `device` is empty if the rule names no interface.
    #[must_use]
    pub fn of_comment(comment: &str, device: &str, address: Option<IpAddr>) -> Option<Self> {
        let tag = OwnerTag::read(comment)?;
        let network = comment.split_once(", net: ")?.1.split(',').next()?.to_owned();
        let id = if tag == OwnerTag::shared(&network) {
            RuleOwnerId::Network(network)
        } else if tag.endpoint == OwnerTag::shared("").endpoint {
            // The rule belongs to a whole network, because its endpoint hash is all zeros. But the network is unknown:
            // the name in the rule's comment does not match the network hash, so the name must have been truncated.
            return None;
        } else {
            RuleOwnerId::Endpoint { tag, network }
        };
        let is_traceable = !device.is_empty() || matches!(id, RuleOwnerId::Network(_));
        Some(Self { id, device: (!device.is_empty()).then(|| device.to_owned()), address, is_traceable })
    }

    /// Returns the `RuleOwner` for a container's chain in the iptables table `nat`. `is_traceable` is false, because a
    /// reference plugin may have created the chain.
    #[must_use]
    pub const fn of_container(owner: Owner, address: IpAddr) -> Self {
        Self { id: RuleOwnerId::Container(owner), device: None, address: Some(address), is_traceable: false }
    }
}

impl RuleOwnerId {
    /// Returns the name of the owner's network, if it is known.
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
