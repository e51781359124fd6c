//! Keeps ufw's source restrictions in force after an upgrade from cnm 0.3.0.
//!
//! Each subnet has an iptables chain `CNM-IN-<hash>` that accepts connections to its published ports. 0.3.0 adds a
//! RETURN rule to this chain for each port with a source restriction, so that ufw decides who may connect to that port.
//!
//! Later releases write no such RETURN rules. With `"acceptPublishedPorts": true`, they create a second chain for the
//! subnet, with a different hash in its name. Accept rules in that chain would open every published port to everyone.
//! So cnm leaves the second chain empty for as long as ufw is active and the chain from 0.3.0 has a RETURN rule.

use model::KernelError;

use crate::foreign::forward_accept::ForwardAccept;
use crate::foreign::marker_chains::parse_comment;
use crate::iptables::rule::Target;
use crate::iptables::tables::{FILTER, Tables};

/// Whether a subnet still has an iptables chain of cnm 0.3.0 that respects a ufw source restriction.
pub(crate) fn has_old_source_restriction(tables: &mut Tables<'_>, accept: &ForwardAccept) -> Result<bool, KernelError> {
    // Compute the name of the chain that 0.3.0 has created. A chain's name is derived from the comment of its subnet's
    // accept rules. The current comment looks like `cnm accept-cni0-10.1.2.0/24//published`, and 0.3.0 uses the same
    // comment without the suffix `//published`.
    let Some(old) = accept.comment.strip_suffix("//published").and_then(parse_comment) else { return Ok(false) };
    Ok(!tables.rules(FILTER, &old.inbound_chain(), &|rule| rule.target == Some(Target::Return))?.is_empty())
}
