//! Ensures that published ports which ufw restricts to certain clients stay restricted after an upgrade from cnm 0.3.0.
//!
//! 0.3.0 opens a subnet's published ports in an iptables chain `CNM-IN-<hash>`. If ufw allows a port only from certain
//! sources (an allow-list), that chain has a RETURN rule for the port, so that ufw decides. Later releases write no
//! such RETURN rules, so their chain would open the port to everyone. cnm therefore keeps using the old chain.

use model::KernelError;

use crate::foreign::forward_accept::ForwardAccept;
use crate::foreign::records::parse_comment;
use crate::iptables::rule::Target;
use crate::iptables::tables::{FILTER, Tables};

/// Whether a subnet still has an iptables chain from cnm 0.3.0 that leaves some published ports to ufw instead of
/// accepting them. 0.3.0 does that for ports that ufw allows only from certain clients.
///
/// If so, the caller must not add the current version's accept rules, which would open these ports to everyone.
pub(crate) fn has_old_allow_list(tables: &mut Tables<'_>, accept: &ForwardAccept) -> Result<bool, KernelError> {
    // Derive the name of 0.3.0's chain from the comment on the subnet's accept rules: the name contains a hash of that
    // comment. Strip the suffix `//published` first, because 0.3.0 writes the comment without it.
    let Some(old) = accept.comment.strip_suffix("//published").and_then(parse_comment) else { return Ok(false) };
    // A RETURN rule in the old chain means that ufw restricts a port.
    Ok(!tables.rules(FILTER, &old.inbound_chain(), &|rule| rule.target == Some(Target::Return))?.is_empty())
}
