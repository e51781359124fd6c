//! Finds the iptables rules by which 0.3.0 respects ufw's allow-lists: if ufw allows a published port only from certain
//! sources, that release does not open the port, and lets ufw decide.

use model::KernelError;

use crate::foreign::forward_accept::ForwardAccept;
use crate::foreign::records::parse_comment;
use crate::iptables::rule::Target;
use crate::iptables::tables::{FILTER, Tables};

/// Whether the subnet has a chain from 0.3.0 that opens all ports except the ones on ufw's allow-lists. With
/// `"acceptPublishedPorts": true`, cnm would add a second chain under another name, and so open the listed ports, too.
pub(crate) fn has_old_allow_list(tables: &mut Tables<'_>, accept: &ForwardAccept) -> Result<bool, KernelError> {
    // A chain's name is derived from the accept rules' comment. The setting appends `//published` to that comment, so
    // the old chain is found without the suffix. It leaves ports to ufw by RETURN rules.
    let Some(old) = accept.comment.strip_suffix("//published").and_then(parse_comment) else { return Ok(false) };
    Ok(!tables.rules(FILTER, &old.inbound_chain(), &|rule| rule.target == Some(Target::Return))?.is_empty())
}
