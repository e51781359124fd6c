//! The names of the iptables chains that publish ports, and a parser for their DNAT rules. cnm uses the same chains as
//! the reference plugin `portmap`.

use model::{AttachmentId, KernelNames, Protocol};

use crate::iptables::rule::{Match, Rule, Target};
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
