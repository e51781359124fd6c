//! Keeps an upgrade from cnm 0.3.0 from opening published ports that ufw restricts to certain clients.
//!
//! 0.3.0 opens a subnet's published ports in an iptables chain `CNM-IN-<hash>`. If ufw allows a port only from certain
//! sources (an allow-list), that chain has a RETURN rule for the port, so that ufw decides. Later releases write no
//! such rules, so they must keep the old chain instead of adding their own.

use model::KernelError;

use crate::foreign::forward_accept::ForwardAccept;
use crate::foreign::records::parse_comment;
use crate::iptables::rule::Target;
use crate::iptables::tables::{FILTER, Tables};

/// Whether the subnet has a chain from 0.3.0 that opens all ports except the ones on ufw's allow-lists. With
/// `"acceptPublishedPorts": true`, cnm would add a second chain under another name, and so open the listed ports, too.
pub(crate) fn has_old_allow_list(tables: &mut Tables<'_>, accept: &ForwardAccept) -> Result<bool, KernelError> {
    // The chain's name has a hash of the accept rules' comment. `"acceptPublishedPorts": true` appends `//published` to
    // that comment, so strip the suffix to get the name of the chain from 0.3.0. Each RETURN rule in that chain leaves
    // a port to ufw.
    let Some(old) = accept.comment.strip_suffix("//published").and_then(parse_comment) else { return Ok(false) };
    Ok(!tables.rules(FILTER, &old.inbound_chain(), &|rule| rule.target == Some(Target::Return))?.is_empty())
}
