//! Names the iptables chains in which the reference plugin `portmap` and cnm publish ports, and parses their DNAT
//! rules.

use model::{Owner, Protocol};

use crate::iptables::rule::{Match, Rule, Target};
use crate::redirection::Redirection;

pub(super) const NAT: &str = "nat";
pub(super) const RAW: &str = "raw";
/// The chain that jumps to the chain of each container.
pub(super) const HOSTPORT_DNAT: &str = "CNI-HOSTPORT-DNAT";
/// The chain that marks packets for masquerading by [`HOSTPORT_MASQ`].
pub(super) const HOSTPORT_SETMARK: &str = "CNI-HOSTPORT-SETMARK";
pub(super) const HOSTPORT_MASQ: &str = "CNI-HOSTPORT-MASQ";
/// The chain that jumps to each container's SNAT chain. Only reference plugins before 0.7 create it.
pub(super) const OLD_SNAT: &str = "CNI-HOSTPORT-SNAT";

/// The protocols, in the order in which the reference plugin writes their rules.
pub(super) const PROTOCOLS: [Protocol; 3] = [Protocol::Sctp, Protocol::Tcp, Protocol::Udp];

/// Returns the chain with the published ports of a container in one network.
pub(crate) fn dnat_chain(owner: &Owner) -> String {
    format!("CNI-DN-{}", chain_hash(owner))
}

/// Returns the name of a container's SNAT chain, which only reference plugins before 0.7 create.
pub(super) fn old_snat_chain(owner: &Owner) -> String {
    format!("CNI-SN-{}", chain_hash(owner))
}

/// Returns the hash in the names of a container's port chains: the first 21 digits of its masquerading chain's hash.
fn chain_hash(owner: &Owner) -> String {
    owner.masquerade_chain().chars().skip("CNI-".len()).take(21).collect()
}

/// Parses the host port and the target of a DNAT rule. Returns `None` for other rules.
pub(super) fn parse_redirection(rule: &Rule) -> Option<Redirection> {
    let Some(Target::Dnat(target)) = rule.target else { return None };
    let port = rule
        .matches
        .iter()
        .find_map(|rule_match| if let Match::DestinationPort(port) = rule_match { Some(*port) } else { None })?;
    Some(Redirection {
        protocol: PROTOCOLS.into_iter().find(|protocol| Some(protocol.number()) == rule.protocol)?,
        port,
        host: rule.destination.as_ref().map(|destination| destination.value.addr()),
        target,
    })
}
