//! The iptables chains that publish ports: their names, and the contents of a container's chain `CNI-DN-<hash>`,
//! grouped by published port. cnm uses the same chains as the reference plugin `portmap`.

use model::{AttachmentId, KernelError, KernelNames, Protocol};

use crate::iptables::rule::{Match, Rule, Target};
use crate::iptables::tables::{NAT, RequiredRule, Tables};
use crate::redirection::Redirection;

pub(super) const RAW: &str = "raw";
/// The chain that jumps to the chain of each container.
pub(crate) const HOSTPORT_DNAT: &str = "CNI-HOSTPORT-DNAT";
/// The chain that sets a mark on packets that must be masqueraded. [`HOSTPORT_MASQ`] matches the mark.
pub(super) const HOSTPORT_SETMARK: &str = "CNI-HOSTPORT-SETMARK";
/// The chain that masquerades the packets that [`HOSTPORT_SETMARK`] has marked.
pub(super) const HOSTPORT_MASQ: &str = "CNI-HOSTPORT-MASQ";
/// The chain that jumps to each container's SNAT chain. Only reference plugins before 0.7 create it.
pub(super) const OLD_SNAT: &str = "CNI-HOSTPORT-SNAT";

/// An iptables comment in a container's DNAT chain. It says that the container has no default route through the
/// chain's network.
///
/// ADD looks for this comment when the container publishes the same port on several networks, because outside clients
/// should be forwarded through a network that has a default route.
pub(super) const NO_DEFAULT_ROUTE: &str = "CNI portfwd no default route";

/// Returns the name of the chain that holds a container's DNAT rules for its published ports in one network.
pub(super) fn dnat_chain(attachment: &AttachmentId) -> String {
    format!("CNI-DN-{}", chain_hash(attachment))
}

/// Returns the name of a container's SNAT chain.
pub(super) fn old_snat_chain(attachment: &AttachmentId) -> String {
    format!("CNI-SN-{}", chain_hash(attachment))
}

/// Returns the hash that identifies a container in the chain names `CNI-DN-<hash>` and `CNI-SN-<hash>`.
///
/// The container's masquerading chain, `CNI-<hash>`, has the same hash with 24 digits. Here it is cut to 21 digits.
fn chain_hash(attachment: &AttachmentId) -> String {
    attachment.masquerade_chain().chars().skip("CNI-".len()).take(21).collect()
}

/// Parses the host port and the target of a DNAT rule. Returns `None` for other rules.
pub(super) fn parse_redirection(rule: &Rule) -> Option<Redirection> {
    let Some(Target::Dnat(target)) = rule.target else { return None };
    let port = rule
        .matches
        .iter()
        .find_map(|rule_match| if let Match::DestinationPort(port) = rule_match { Some(*port) } else { None })?;
    Some(Redirection {
        protocol: Protocol::of_number(rule.protocol?)?,
        port,
        host: rule.destination.as_ref().map(|destination| destination.value.addr()),
        target,
    })
}

/// The rules of one published port.
#[derive(Debug, Clone)]
pub(super) struct PortRules {
    pub(super) redirection: Redirection,
    /// The rules that mark packets for masquerading, and then the DNAT rule.
    pub(super) rules: Vec<Rule>,
}

impl PortRules {
    /// Whether a rule in `CNI-HOSTPORT-DNAT` matches this port.
    pub(super) fn is_matched_by(&self, jump: &Rule) -> bool {
        jump.protocol == Some(self.redirection.protocol.number()) && jump_ports(jump).contains(&self.redirection.port)
    }
}

/// Returns the host ports that a rule in `CNI-HOSTPORT-DNAT` matches.
pub(super) fn jump_ports(jump: &Rule) -> &[u16] {
    for rule_match in &jump.matches {
        if let Match::DestinationPorts(ports) = rule_match {
            return ports;
        }
    }
    &[]
}

/// The rules of a container's chain. All interfaces of the container in one network share the chain.
#[derive(Debug, Clone, Default)]
pub(super) struct ContainerChain {
    /// The published ports. If two interfaces publish the same port, the first one gets the connections.
    pub(super) ports: Vec<PortRules>,
    /// The RETURN rule that exempts loopback addresses like 127.0.0.53. The reference plugin does not create it.
    pub(super) loopback_rule: Option<Rule>,
}

impl ContainerChain {
    /// Reads a chain. A chain that does not exist counts as empty.
    pub(super) fn read(tables: &mut Tables<'_>, name: &str) -> Result<Self, KernelError> {
        let mut chain = Self::default();
        let mut marks: Vec<Rule> = Vec::new();
        for rule in tables.rules(NAT, name, &|_| true)?.into_iter().map(|listed| listed.rule) {
            if rule.target == Some(Target::Return) {
                chain.loopback_rule = Some(rule);
            } else if let Some(redirection) = parse_redirection(&rule) {
                // Omit the rules of a previous port whose DNAT rule is missing.
                let port = Match::DestinationPort(redirection.port);
                marks.retain(|mark| mark.protocol == rule.protocol && mark.matches.contains(&port));
                let rules = marks.drain(..).chain([rule]).collect();
                chain.ports.push(PortRules { redirection, rules });
            } else {
                marks.push(rule);
            }
        }
        Ok(chain)
    }

    /// Returns the rules for the empty chain `name`.
    ///
    /// The RETURN rule must not affect a port that is explicitly published at an address like 127.0.0.53. So the ports
    /// with a `hostIP` come first, then the RETURN rule, and then the other ports.
    pub(super) fn required_rules(&self, name: &str) -> Vec<RequiredRule> {
        let (at_one_address, at_all_addresses): (Vec<_>, Vec<_>) =
            self.ports.iter().partition(|port| port.redirection.host.is_some());
        let rules = at_one_address.iter().flat_map(|port| &port.rules).chain(&self.loopback_rule);
        let rules = rules.chain(at_all_addresses.iter().flat_map(|port| &port.rules));
        rules.map(|rule| RequiredRule::append(NAT, name, rule.clone())).collect()
    }
}
