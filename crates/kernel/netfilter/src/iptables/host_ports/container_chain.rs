//! The contents of a container's chain `CNI-DN-<hash>`, grouped by published port. All interfaces of the container in
//! one network share the chain.

use model::KernelError;

use super::chains::parse_redirection;
use crate::iptables::rule::{Match, Rule, Target};
use crate::iptables::tables::{NAT, RequiredRule, Tables};
use crate::redirection::Redirection;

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

/// The rules of a container's chain.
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
