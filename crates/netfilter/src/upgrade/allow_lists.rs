//! Ensures that published ports which ufw restricts to certain clients stay restricted after an upgrade from cnm 0.3.0.
//!
//! 0.3.0 opens a subnet's published ports in an iptables chain `CNM-IN-<hash>`. If ufw allows a port only from certain
//! sources (an allow-list), that chain has a RETURN rule for the port, so that ufw decides. Later releases write no
//! such RETURN rules, so their chain would open the port to everyone. cnm therefore keeps using the old chain.

use model::KernelError;

use crate::foreign::forward_accept::ForwardAccept;
use crate::foreign::marker_chains::parse_comment;
use crate::iptables::rule::Target;
use crate::iptables::tables::{FILTER, Tables};

/// Whether a subnet still has an iptables chain of cnm 0.3.0 that respects a ufw allow-list.
///
/// An allow-list is a ufw rule that opens a port only to certain clients. 0.3.0's chain accepts connections to all
/// published ports, except the ports that have an allow-list. If such a chain exists, the caller must not add the
/// current version's accept rules, because they would open the restricted ports to everyone.
pub(crate) fn has_old_allow_list(tables: &mut Tables<'_>, accept: &ForwardAccept) -> Result<bool, KernelError> {
    // The old chain's name contains a hash of the comment that 0.3.0 puts on the subnet's iptables rules. That comment
    // equals `accept.comment` without the suffix `//published`. So strip the suffix to compute the old name.
    let Some(old) = accept.comment.strip_suffix("//published").and_then(parse_comment) else { return Ok(false) };
    // A RETURN rule in the old chain means that ufw restricts a port.
    Ok(!tables.rules(FILTER, &old.inbound_chain(), &|rule| rule.target == Some(Target::Return))?.is_empty())
}
