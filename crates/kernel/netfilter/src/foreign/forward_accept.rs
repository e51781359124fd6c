//! Describes the accept rules, and defines the chain names and comments that identify them.
//!
//! Each subnet has rules for outgoing packets, for their responses, and for new inbound connections. `ForwardAccept`
//! describes these rules for both iptables and nftables. The [parent module](super) shows where these rules are on the
//! path of a packet.

use ipnet::IpNet;
use model::{Family, Forwarding, Intent, OwnerTag};

use crate::iptables::rule::{Condition, Match, Rule, Target};

/// The chain of iptables that every forwarded packet passes.
pub(crate) const FORWARD: &str = "FORWARD";
/// The iptables chain in which the CNI project's `firewall` plugin accepts the containers' packets. cnm uses the same
/// chain. `FORWARD` jumps to it.
pub(crate) const CNI_FORWARD: &str = "CNI-FORWARD";
/// The chain that sends the packets from cnm's bridges to netavark's isolation chains. It precedes [`CNI_FORWARD`].
pub(crate) const ISOLATION_CHAIN: &str = "CNM-ISOLATION";
/// The default name of the iptables chain for the administrator's rules.
pub(crate) const DEFAULT_ADMIN_CHAIN: &str = model::keys::firewall::IPTABLES_ADMIN_CHAIN_NAME.default();
/// An iptables chain that exists only while ufw is active, so cnm uses it to detect ufw. cnm cannot rely on ufw's jumps
/// in `FORWARD` for that, because `ufw disable` leaves them in place.
pub(crate) const UFW_CHAIN: &str = "ufw-user-forward";
/// The equivalent of [`UFW_CHAIN`] in ip6tables.
pub(crate) const UFW6_CHAIN: &str = "ufw6-user-forward";
/// An iptables chain that Docker creates in each address family whose `FORWARD` it manages.
pub(crate) const DOCKER_CHAIN: &str = "DOCKER-USER";
/// Comment of the rule that jumps from `FORWARD` to [`CNI_FORWARD`].
pub(crate) const CNI_FORWARD_COMMENT: &str = "CNI firewall plugin rules";
/// Comment of the rule that jumps from [`CNI_FORWARD`] to the administrator's chain.
pub(crate) const ADMIN_COMMENT: &str = "CNI firewall plugin admin overrides";

/// The prefix of the comment on each accept rule that cnm adds to another program's chain.
///
/// A complete comment looks like `cnm accept-cni0-10.1.2.0/24`. Its second word is the name of the subnet's marker
/// chain.
pub(crate) const COMMENT_PREFIX: &str = "cnm ";

/// The rules that let one subnet's packets through another program's firewall. All containers in the subnet share these
/// rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ForwardAccept {
    /// The host interface that leads to the subnet, such as its bridge. With `None`, the rules match any interface.
    pub(crate) device: Option<String>,
    pub(crate) subnet: IpNet,
    pub(crate) inbound: InboundConnections,
    /// Whether the rules accept new connections to the subnet (the field `inbound` says which ones). This is the
    /// `firewall` plugin's option `acceptPublishedPorts`.
    ///
    /// `None` means that the option is not set. The rules in an allowed nftables table then accept new connections. In
    /// iptables, that depends on who manages `FORWARD`: see `iptables_inbound`.
    pub(crate) accepts_published: Option<bool>,
    /// The chain names to look up in order to read the subnet's option `acceptPublishedPorts` from the kernel.
    pub(crate) setting_chains: Vec<SettingChain>,
    /// Where cnm puts the iptables rules that accept the subnet's outgoing packets and their responses. If true, they
    /// come before the host's own rules, as with the CNI project's `firewall` plugin. If false, they come after the
    /// host's own rules.
    pub(crate) precedes_host_rules: bool,
    /// The comment by which cnm recognises these accept rules, such as `cnm accept-cni0-10.1.2.0/24`.
    pub(crate) comment: String,
    /// The name of the iptables chain that accepts the subnet's outgoing packets and the responses to them.
    pub(crate) chain: String,
}

/// The name of a marker chain, and the value of the option `acceptPublishedPorts` that this name stands for.
///
/// For example, if the chain `accept-cni0-10.1.2.0/24//outbound` exists, the option is false for that subnet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SettingChain {
    pub(crate) name: String,
    pub(crate) accepts_published: bool,
}

/// The kind of new connections to a subnet that cnm accepts in another program's firewall. Whether cnm accepts new
/// connections at all depends on [`ForwardAccept::accepts_published`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InboundConnections {
    /// Only connections that the host has redirected (DNAT), for example from a published port.
    Redirected,
    /// All connections, including direct ones to a container's address, as in Docker's gateway mode `routed`.
    All,
}

impl ForwardAccept {
    /// Describes the accept rules of a subnet.
    ///
    /// The rules' comment and the name of their iptables chain are derived from `marker_chain`, the name of the
    /// subnet's marker chain.
    pub(crate) fn new(marker_chain: &str, device: Option<String>, subnet: IpNet, inbound: InboundConnections) -> Self {
        let comment = format!("{COMMENT_PREFIX}{marker_chain}");
        let chain = format!("CNM-{}", OwnerTag::short_hash(marker_chain));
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

    /// Describes the accept rules for one container's `address` instead of a whole subnet. They accept connections to
    /// the container's published ports, on any interface.
    pub(crate) fn of_address(address: IpNet) -> Self {
        Self::new(&address.to_string(), None, address, InboundConnections::Redirected)
    }

    /// Whether the rules are for the routed pod network of Kubernetes. Only its rules come after the host's own.
    pub(crate) const fn is_for_routed_pods(&self) -> bool {
        !self.precedes_host_rules
    }

    /// Returns the name of the subnet's marker chain.
    pub(crate) fn marker_chain(&self) -> &str {
        &self.comment[COMMENT_PREFIX.len()..]
    }

    /// Returns the name of the iptables chain that accepts new connections to the subnet.
    pub(crate) fn inbound_chain(&self) -> String {
        self.chain.replacen("CNM-", "CNM-IN-", 1)
    }

    /// Returns an unconditional jump to one of the subnet's iptables chains.
    pub(crate) fn jump_to(&self, chain: &str) -> Rule {
        let matches = vec![Match::Comment(self.comment.clone())];
        Rule { matches, target: Some(Target::Jump(chain.to_owned())), ..Rule::default() }
    }

    /// Returns the subnet as the value of `-s` or `-d`. `None` for a `/0`, which iptables does not store.
    pub(crate) fn address_condition(&self) -> Option<Condition<IpNet>> {
        (self.subnet.prefix_len() > 0).then_some(Condition { is_negated: false, value: self.subnet })
    }

    pub(crate) fn family(&self) -> Family {
        Family::of(self.subnet.addr())
    }
}

pub(crate) fn has_accept_rules(intents: &[Intent]) -> bool {
    intents.iter().any(|intent| matches!(intent, Intent::Forward(_) | Intent::Inbound { .. } | Intent::Ingress { .. }))
}

/// Returns the requests of the plugin `firewall`.
pub(crate) fn forwardings(intents: &[Intent]) -> impl Iterator<Item = &Forwarding> {
    intents.iter().filter_map(|intent| if let Intent::Forward(forwarding) = intent { Some(forwarding) } else { None })
}
