//! Rules that accept forwarded packets in the firewall chains of other programs, and the names that identify them.
//!
//! A firewall that drops forwarded packets by default would cut off the containers. So cnm adds *accept rules* to it
//! for each subnet: for outgoing packets, for their responses, and for new inbound connections. `ForwardAccept`
//! describes these rules for both iptables and nftables. The [parent module](super) shows where these rules are on the
//! path of a packet.

use ipnet::IpNet;
use model::{Family, Intent, OwnerTag};

/// The chain of iptables that every forwarded packet passes.
pub(crate) const FORWARD: &str = "FORWARD";
/// The reference plugin's chain with accept rules. `FORWARD` jumps to it.
pub(crate) const CNI_FORWARD: &str = "CNI-FORWARD";
/// An iptables chain that exists only while ufw is active. ufw's jumps in `FORWARD` are no such evidence, because
/// `ufw disable` leaves them in place.
pub(crate) const UFW_CHAIN: &str = "ufw-user-forward";
pub(crate) const UFW6_CHAIN: &str = "ufw6-user-forward";
/// Comment of the rule that jumps from `FORWARD` to [`CNI_FORWARD`].
pub(crate) const CNI_FORWARD_COMMENT: &str = "CNI firewall plugin rules";
/// Comment of the rule that jumps from [`CNI_FORWARD`] to the administrator's chain.
pub(crate) const ADMIN_COMMENT: &str = "CNI firewall plugin admin overrides";

/// The prefix of the comment on cnm's accept rules in other programs' chains, as in `cnm accept-cni0-10.1.2.0/24`.
///
/// The rest of the comment names an empty chain in the table `inet cnm`. cnm creates that chain to remember that the
/// subnet needs accept rules.
pub(crate) const COMMENT_PREFIX: &str = "cnm ";

/// The accept rules for one subnet. All endpoints in it share them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ForwardAccept {
    /// The host interface that leads to the subnet, such as its bridge. With `None`, the rules match any interface.
    pub(crate) device: Option<String>,
    pub(crate) subnet: IpNet,
    pub(crate) inbound: InboundConnections,
    /// `acceptPublishedPorts`: whether the `inbound` connections are accepted. With `None`, they are accepted
    /// everywhere except in a `FORWARD` chain that ufw manages.
    pub(crate) accepts_published: Option<bool>,
    /// The chains that may exist to store the subnet's `acceptPublishedPorts` in the kernel.
    pub(crate) setting_chains: Vec<SettingChain>,
    /// Whether iptables accepts the subnet's outgoing packets and their responses before the host's own rules, as with
    /// the reference plugin.
    pub(crate) precedes_host_rules: bool,
    /// Comment of the rules.
    pub(crate) comment: String,
    /// Name of the iptables chain that accepts packets from the subnet, and responses.
    pub(crate) chain: String,
}

/// An empty chain that stores a value of `acceptPublishedPorts`: if the chain exists, the subnet has that value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SettingChain {
    pub(crate) name: String,
    pub(crate) accepts_published: bool,
}

/// The new connections to a subnet that may be accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InboundConnections {
    /// Only connections that the host has redirected (DNAT), for example from a published port.
    Redirected,
    All,
}

impl ForwardAccept {
    /// Describes the accept rules of a subnet. `record`, like `accept-cni0-10.1.2.0/24`, names the empty chain in the
    /// table `inet cnm` that records that the subnet needs these rules.
    pub(crate) fn new(record: &str, device: Option<String>, subnet: IpNet, inbound: InboundConnections) -> Self {
        let comment = format!("{COMMENT_PREFIX}{record}");
        let chain = format!("CNM-{}", OwnerTag::short_hash(record));
        Self {
            device,
            subnet,
            inbound,
            accepts_published: None,
            setting_chains: Vec::new(),
            precedes_host_rules: true,
            comment,
            chain,
        }
    }

    /// Returns the rules that accept connections to the published ports of a single address, on any interface.
    pub(crate) fn of_address(address: IpNet) -> Self {
        Self::new(&address.to_string(), None, address, InboundConnections::Redirected)
    }

    /// Returns the name of the iptables chain that accepts new connections to the subnet.
    pub(crate) fn inbound_chain(&self) -> String {
        self.chain.replacen("CNM-", "CNM-IN-", 1)
    }

    pub(crate) fn family(&self) -> Family {
        Family::of(self.subnet.addr())
    }
}

/// Whether a plugin requests anything that needs accept rules in other programs' firewalls.
pub(crate) fn has_accept_rules(intents: &[Intent]) -> bool {
    intents.iter().any(|intent| matches!(intent, Intent::Forward(_) | Intent::Inbound { .. } | Intent::Ingress { .. }))
}
