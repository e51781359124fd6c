//! Keeps an upgrade from cnm 0.3.0 from opening published ports that ufw restricts to certain clients.
//!
//! 0.3.0 opens a subnet's published ports in an iptables chain `CNM-IN-<hash>`. If ufw allows a port only from certain
//! sources (an allow-list), that chain has a RETURN rule for the port, so that ufw decides. Later releases write no
//! rules for allow-lists, so cnm must keep such an old chain instead of adding a new one.

use model::KernelError;

use crate::foreign::forward_accept::ForwardAccept;
use crate::foreign::records::parse_comment;
use crate::iptables::rule::Target;
use crate::iptables::tables::{FILTER, Tables};

/// Whether a subnet's iptables chain from cnm 0.3.0 still exists and skips some published ports. That release skips a
/// port if ufw allows it only from certain clients.
///
/// The caller must then not add the current version's chain, which would open the skipped ports to everyone.
pub(crate) fn has_old_allow_list(tables: &mut Tables<'_>, accept: &ForwardAccept) -> Result<bool, KernelError> {
    // Find the chain that cnm 0.3.0 has created. Its name has a hash of the rule comment, which 0.3.0 writes without
    // the suffix `//published`. A RETURN rule in that chain means that ufw restricts a port.
    let Some(old) = accept.comment.strip_suffix("//published").and_then(parse_comment) else { return Ok(false) };
    Ok(!tables.rules(FILTER, &old.inbound_chain(), &|rule| rule.target == Some(Target::Return))?.is_empty())
}
