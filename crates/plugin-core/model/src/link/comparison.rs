//! Compares an existing link with the settings that a plugin wants for it.
//!
//! ADD uses the comparison to decide whether it can reuse an existing link. CHECK reports the difference as an error.

use crate::{Link, LinkKind, LinkSpec};

/// Compares the existing link `have` with the wanted settings `want`.
///
/// Ignores settings that `want` does not specify. Also ignores settings that the kernel or chained plugins may change,
/// like the MTU of a bridge.
///
/// `want` gives the link's parent or bridge only by name ([`LinkSpec::attached_to`]). The caller looks up that name,
/// and passes the interface index as `attached_to`, or 0 if the index is not known.
///
/// # Errors
/// The first difference, worded to follow the link's name in a message: `has MTU 1500, not 1450`.
pub fn compare_link(have: &Link, want: &LinkSpec, attached_to: u32) -> Result<(), String> {
    if let Some(difference) = want.kind.difference(&want.name, &have.kind) {
        return Err(difference);
    }
    // Compare the MTU only for VXLAN devices: the kernel adjusts a bridge's MTU, and a container may change the MTU of
    // its own link.
    if let (LinkKind::Vxlan(_), Some(mtu)) = (&want.kind, want.mtu)
        && have.mtu != mtu
    {
        return Err(format!("has MTU {}, not {mtu}", have.mtu));
    }
    if let Some(parent) = &want.parent
        && attached_to != 0
        && have.parent != attached_to
    {
        return Err(format!("does not have the parent {}", parent.name));
    }
    if let Some(mac) = want.mac
        && have.mac != Some(mac)
    {
        let actual = have.mac.map_or_else(|| "none".into(), |mac| mac.to_string());
        return Err(format!("has MAC {actual}, not {mac}"));
    }
    if let Some(master) = &want.master
        && have.master != attached_to
    {
        return Err(format!("is not a port of {master}"));
    }
    if want.nf_call_iptables && !have.nf_call_iptables {
        return Err("has nf_call_iptables or nf_call_ip6tables off".into());
    }
    if want.promisc && !have.promisc {
        return Err("is not promiscuous".into());
    }
    if want.up && !have.up { Err("is down".into()) } else { Ok(()) }
}
