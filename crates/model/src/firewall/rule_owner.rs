//! Types that describe whom a firewall rule belongs to. cnm uses them to find stale rules, and to report conflicts.
//!
//! A rule's *owner* is the network, endpoint (container interface), container or subnet for which the rule was created.
//! The rule is *stale* if its owner is gone, for example after a ruleset from before a reboot was restored.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::{KernelError, Owner, OwnerTag};

/// The owner of a group of firewall rules: the network, endpoint, container or subnet for which they were created.
/// `device` and `address` help to find out whether that owner still exists.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RuleOwner {
    /// The network, endpoint, container or subnet that owns the rules.
    pub id: RuleOwnerId,
    /// The host interface that the rules match, such as the network's bridge. `None` if they name no interface.
    pub device: Option<String>,
    /// The address of the rules' container or subnet, if the rules name one.
    pub address: Option<IpAddr>,
    /// Whether cnm can prove that the rules are stale once their owner is gone. The proof needs two things: the rules
    /// are certainly cnm's, and cnm knows which link to look for to see whether the owner exists.
    ///
    /// False for most of cnm's iptables rules, because they look like the reference plugins' rules. Without the proof,
    /// cnm deletes rules that look stale only in two cases:
    /// - cnm has created links for the rules' network, and the bridge to which their container was attached still
    ///   exists.
    /// - An ADD cannot install its own rules, because existing rules conflict with them.
    pub is_traceable: bool,
}

/// Identifies the owner of a firewall rule: the network, endpoint, container or subnet for which the rule was created.
/// The variant depends on how much the rule reveals about its owner, for example in its comment.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RuleOwnerId {
    /// All endpoints of the network with this name.
    Network(String),
    /// A single endpoint owns the rules.
    Endpoint {
        /// A hash of the network's name and a hash of the interface name and container id. The comments of the
        /// endpoint's rules begin with this pair.
        tag: OwnerTag,
        /// The name of the endpoint's network. A long name is truncated.
        network: String,
    },
    /// A container in one network owns the rules. The rules do not record the name of its interface.
    Container(Owner),
    /// A subnet owns the rules. cnm has added them to another program's firewall to let the subnet's packets through,
    /// but cannot tell any more which network the subnet belongs to.
    Subnet {
        /// The subnet that the rules accept.
        subnet: IpNet,
        /// The comment that each of the subnet's accept rules carries.
        comment: String,
        /// Whether the subnet's rules are redundant, because cnm has since added rules for a known network that accept
        /// the same subnet on the same interface.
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
    /// Parses a rule's comment to find the network or endpoint that owns the rule. Returns `None` unless the comment
    /// begins with an [`OwnerTag`] and names the network.
    ///
    /// `device` and `address` are the interface and the address that the rule matches. `device` is empty if the rule
    /// matches no particular interface.
    #[must_use]
    pub fn of_comment(comment: &str, device: &str, address: Option<IpAddr>) -> Option<Self> {
        let tag = OwnerTag::read(comment)?;
        let network = comment.split_once(", net: ")?.1.split(',').next()?.to_owned();
        let id = if tag == OwnerTag::shared(&network) {
            RuleOwnerId::Network(network)
        } else if tag.endpoint == OwnerTag::shared("").endpoint {
            // The tag is a hash of the network's name and a hash of the endpoint. Here the endpoint hash is all zeros,
            // so a whole network owns the rule. But the name in the comment does not match the network hash. The name
            // must have been truncated, so the network is unknown.
            return None;
        } else {
            RuleOwnerId::Endpoint { tag, network }
        };
        // cnm can look for a network by its name alone. To look for an endpoint, it needs the rule's interface.
        let is_traceable = !device.is_empty() || matches!(id, RuleOwnerId::Network(_));
        Some(Self { id, device: (!device.is_empty()).then(|| device.to_owned()), address, is_traceable })
    }

    /// Returns the `RuleOwner` for a container's chain in the iptables table `nat`. A reference plugin may have created
    /// the chain, so the result is not marked as certainly cnm's ([`RuleOwner::is_traceable`]).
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
