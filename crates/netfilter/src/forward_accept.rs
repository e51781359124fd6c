//! Rules that accept forwarded packets in the firewall chains of other programs, and the names that identify them.
//!
//! An `accept` in our own table is not enough: a packet is dropped if any chain of the forward hook drops it. So there
//! are accept rules in `FORWARD` of iptables, and in the chains of other nftables whose
//! [default](crate::chain_default) refuses packets.

use ipnet::IpNet;
use model::{Family, Intent, OwnerTag};

/// The chain of iptables that every forwarded packet passes.
pub(crate) const FORWARD: &str = "FORWARD";
/// The reference plugin's chain with accept rules. `FORWARD` jumps to it.
pub(crate) const CNI_FORWARD: &str = "CNI-FORWARD";
/// A chain of iptables that exists only while ufw is active. `ufw disable` leaves its jumps in `FORWARD`.
pub(crate) const UFW_CHAIN: &str = "ufw-user-forward";
pub(crate) const UFW6_CHAIN: &str = "ufw6-user-forward";
/// Comment of the rule that jumps from `FORWARD` to [`CNI_FORWARD`].
pub(crate) const CNI_FORWARD_COMMENT: &str = "CNI firewall plugin rules";
/// Comment of the rule that jumps from [`CNI_FORWARD`] to the administrator's chain.
pub(crate) const ADMIN_COMMENT: &str = "CNI firewall plugin admin overrides";

/// The beginning of the comments of accept rules. The name of their record follows.
pub(crate) const COMMENT_PREFIX: &str = "cnm ";

/// The accept rules for one subnet. All endpoints in it share them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ForwardAccept {
    /// The interface of the subnet; `None` accepts its packets from all interfaces.
    pub(crate) device: Option<String>,
    pub(crate) subnet: IpNet,
    pub(crate) inbound: InboundConnections,
    /// `acceptPublishedPorts`: whether the `inbound` connections are accepted. `None`: yes, except by ufw's `FORWARD`.
    pub(crate) accepts_published: Option<bool>,
    /// The chains that would record `acceptPublishedPorts` for the subnet, each with its value.
    pub(crate) setting_chains: Vec<(String, bool)>,
    /// In iptables, packets from the subnet and responses are accepted before the host's rules, as by the reference
    /// plugin.
    pub(crate) is_first: bool,
    /// Comment of the rules.
    pub(crate) comment: String,
    /// Name of the iptables chain that accepts packets from the subnet, and responses.
    pub(crate) chain: String,
}

/// The new connections to a subnet that may be accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InboundConnections {
    /// Those that the host redirects, for example from a published port.
    Redirected,
    All,
}

impl ForwardAccept {
    /// `record` is the name of the chain of table `inet cnm` that records who needs the rules.
    pub(crate) fn new(record: &str, device: Option<String>, subnet: IpNet, inbound: InboundConnections) -> Self {
        let comment = format!("{COMMENT_PREFIX}{record}");
        let chain = format!("CNM-{}", OwnerTag::short_hash(record));
        Self {
            device,
            subnet,
            inbound,
            accepts_published: None,
            setting_chains: Vec::new(),
            is_first: true,
            comment,
            chain,
        }
    }

    pub(crate) fn family(&self) -> Family {
        Family::of(self.subnet.addr())
    }
}

/// Whether a plugin's intents need accept rules.
pub(crate) fn has_accept_rules(intents: &[Intent]) -> bool {
    intents.iter().any(|intent| matches!(intent, Intent::Forward(_) | Intent::Inbound { .. } | Intent::Ingress { .. }))
}
