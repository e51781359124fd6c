//! Types that describe whom a firewall rule belongs to. cnm uses them to find stale rules, and to report conflicts.
//!
//! A rule is stale if its owner is gone, for example after a ruleset from before a reboot was restored.

use std::net::IpAddr;

use derive_more::Display;
use ipnet::IpNet;

use crate::{AttachmentId, KernelError, OwnerTag};

/// The *owner* of a group of firewall rules: the network, endpoint, container or subnet for which they were created.
/// `device` and `address` help to find out whether that owner still exists.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RuleOwner {
    /// Identifies the owner.
    pub id: RuleOwnerId,
    /// The host interface that the rules match, such as the network's bridge. `None` if they name no interface.
    pub device: Option<String>,
    /// The address of the rules' container or subnet, if the rules name one.
    pub address: Option<IpAddr>,
    /// Whether cnm can safely delete the rules once their owner is gone. For that, cnm must be certain that it created
    /// the rules, and must know which link shows whether the owner exists.
    ///
    /// The field is false for most of cnm's iptables rules, because they look like the rules of the CNI reference
    /// plugins. cnm normally keeps such rules even if their owner seems to be gone, with two exceptions:
    /// - The container's bridge still exists, and cnm has created a link for the network, so the network is cnm's.
    /// - An ADD has found existing rules that conflict with the rules that it needs to install.
    pub is_traceable: bool,
}

/// Identifies the owner of a firewall rule. The variant depends on how much the rule reveals about its owner, for
/// example in its comment.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Display)]
pub enum RuleOwnerId {
    /// The network with this name owns the rules. All its endpoints share them.
    #[display("network {_0}")]
    Network(String),
    /// A single endpoint owns the rules.
    #[display("a container in network {network}")]
    Endpoint {
        /// The tag with which the comments of the endpoint's rules begin.
        tag: OwnerTag,
        /// The name of the endpoint's network. A long name is truncated.
        network: String,
    },
    /// A container in one network owns the rules. The rules do not store the name of its interface.
    #[display("a container in network {}", _0.network)]
    Container(AttachmentId),
    /// A subnet owns the rules. They are accept rules in another program's firewall. cnm's entry for the network that
    /// needed them is gone.
    #[display("subnet {subnet}")]
    Subnet {
        /// The subnet that the rules accept.
        subnet: IpNet,
        /// The comment on the rules that accept `subnet`. All of these rules have the same comment.
        comment: String,
        /// Whether the rules are redundant, because other rules of cnm accept the same subnet on the same interface.
        /// Only rules that cnm can still attribute to a network count as such a replacement.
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
    pub rule_owner: Option<RuleOwnerId>,
}

impl RuleOwner {
    /// Parses a rule's comment to find the network or endpoint that owns the rule. The comment must begin with an
    /// [`OwnerTag`], and contain `, net: NAME`. Returns `None` for any other comment.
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
            // A whole network owns the rule, because the tag's endpoint hash is all zeros. But `network` does not match
            // the tag's network hash, so the name in the comment must have been truncated. The network's real name is
            // unknown.
            return None;
        } else {
            RuleOwnerId::Endpoint { tag, network }
        };
        // The owner is traceable if cnm can find its links, which show whether it still exists. For a network, the name
        // is enough to find them. For an endpoint, cnm needs the interface that the rule matches (`device`).
        let is_traceable = !device.is_empty() || matches!(id, RuleOwnerId::Network(_));
        Some(Self { id, device: (!device.is_empty()).then(|| device.to_owned()), address, is_traceable })
    }

    /// Returns the `RuleOwner` for a container's chain in the iptables table `nat`.
    ///
    /// The CNI reference plugins create such chains, too, so the chain may not be cnm's. The result therefore has
    /// [`RuleOwner::is_traceable`] set to false.
    #[must_use]
    pub const fn of_container(attachment: AttachmentId, address: IpAddr) -> Self {
        Self { id: RuleOwnerId::Container(attachment), device: None, address: Some(address), is_traceable: false }
    }
}

impl RuleOwnerId {
    /// Returns the name of the owner's network, if it is known.
    #[must_use]
    pub fn network(&self) -> Option<&str> {
        match self {
            Self::Network(network) | Self::Endpoint { network, .. } | Self::Container(AttachmentId { network, .. }) => {
                Some(network)
            }
            Self::Subnet { .. } => None,
        }
    }
}
