//! Deletes the rate limits of an earlier ADD, so that a repeated ADD of the plugin `bandwidth` replaces them.

use cni_protocol::Error;
use model::{Change, IngressQdisc, Kernel, KernelError, Link, LinkName, QdiscChange, Qdiscs, RootQdisc, Shaping};

use super::{delete_all, ifb};

/// Deletes an earlier ADD's limits in the directions that `shaping` does not limit, if this ADD is known to repeat that
/// one, or lifts the limit explicitly.
///
/// Otherwise the limits may belong to another entry of the same chain, and must stay. Only an egress limit tells the
/// two cases apart: if an earlier entry has set it, prevResult lists its ifb device.
pub(super) fn delete_omitted_limits(kernel: &mut dyn Kernel, shaping: &Shaping, host_veth: u32) -> Result<(), Error> {
    if shaping.ingress.is_some() && shaping.egress.is_some() {
        return Ok(());
    }
    let ifb = ifb::find(kernel, &shaping.attachment)?;
    if ifb.as_ref().is_some_and(|ifb| shaping.ports.contains(&ifb.name)) {
        return Ok(());
    }
    if shaping.lifts_ingress && kernel.qdiscs(host_veth)?.root.is_from_bandwidth_plugin() {
        delete_all(kernel, &root_deletions(host_veth))?;
    }
    let Some(ifb) = ifb else { return Ok(()) };
    if !kernel.qdiscs(ifb.index)?.root.is_from_bandwidth_plugin() {
        return Ok(());
    }
    let Qdiscs { root, ingress } = kernel.qdiscs(host_veth)?;
    let Some(ingress) = ingress.filter(|ingress| ingress.redirect == Some(ifb.index)) else { return Ok(()) };

    if shaping.ingress.is_none() && root.is_from_bandwidth_plugin() {
        delete_all(kernel, &root_deletions(host_veth))?;
    }
    if shaping.egress.is_none() {
        if is_foreign(&ingress, &ifb) {
            // The redirection is in a qdisc that must stay, and would drop all packets without the ifb device. So
            // delete only the limit on that device.
            return delete_all(kernel, &root_deletions(ifb.index));
        }
        delete_all(kernel, &[redirect_deletion(host_veth, Some(&ingress), &ifb)])?;
        delete_all(kernel, &[Change::DeleteLink(LinkName::Index(ifb.index))])?;
    }
    Ok(())
}

/// Deletes the qdiscs that are in the way of the limits in `shaping`. `ifb` is the device for the container's outgoing
/// traffic, if that traffic is limited.
///
/// # Errors
/// If another program's qdisc is in the way. The error is `conflict`, the kernel's EEXIST, with advice.
pub(super) fn delete_conflicting_qdiscs(
    kernel: &mut dyn Kernel,
    shaping: &Shaping,
    host_veth: &Link,
    ifb: Option<&Link>,
    conflict: &KernelError,
) -> Result<(), Error> {
    let refuse = |link: &str, qdisc: String| {
        Error::from(conflict.clone()).with_details(format!(
            "{link} has {qdisc}; see: tc qdisc show dev {link}; stop the program that adds the qdisc, or remove the \
             bandwidth plugin from the network"
        ))
    };
    let Qdiscs { root, ingress } = kernel.qdiscs(host_veth.index)?;

    let mut changes = Vec::new();
    if shaping.ingress.is_some() {
        if let RootQdisc::Other(kind) = root {
            return Err(refuse(&host_veth.name, format!("the root qdisc {kind}")));
        }
        changes.extend(root_deletions(host_veth.index));
    }
    if let Some(ifb) = ifb {
        if let Some(ingress) = ingress.as_ref().filter(|ingress| is_foreign(ingress, ifb)) {
            return Err(refuse(&host_veth.name, format!("the qdisc {} with another program's filters", ingress.kind)));
        }
        if let RootQdisc::Other(kind) = kernel.qdiscs(ifb.index)?.root {
            return Err(refuse(&ifb.name, format!("the root qdisc {kind}")));
        }
        changes.push(redirect_deletion(host_veth.index, ingress.as_ref(), ifb));
        changes.extend(root_deletions(ifb.index));
    }
    delete_all(kernel, &changes)
}

/// Whether another program has created an ingress qdisc, or has added filters to it.
fn is_foreign(ingress: &IngressQdisc, ifb: &Link) -> bool {
    // A `clsact` outlasts its stamp filters.
    let is_cnms = match ingress.redirect {
        _ if ingress.kind == "ingress" => true,
        Some(to) => is_own_redirect(to, ifb),
        None => ingress.has_stamp_filter,
    };
    !is_cnms || ingress.others != 0
}

/// Whether a redirection to the link `to` is cnm's. A redirection to 0 has led to an ifb device that is deleted.
const fn is_own_redirect(to: u32, ifb: &Link) -> bool {
    to == ifb.index || to == 0
}

/// Returns the changes that delete a link's root qdisc if it is a tbf or an htb.
pub(super) fn root_deletions(link: u32) -> [Change; 2] {
    [QdiscChange::DeleteTbf, QdiscChange::DeleteHtb].map(|change| Change::Qdisc(LinkName::Index(link), change))
}

/// Returns the change that ends the redirection to `ifb`. It deletes a qdisc `ingress`, but not a shared `clsact`.
pub(super) fn redirect_deletion(link: u32, ingress: Option<&IngressQdisc>, ifb: &Link) -> Change {
    let is_own = |to: u32| is_own_redirect(to, ifb);
    let is_shared = ingress.is_some_and(|ingress| ingress.kind == "clsact" && ingress.redirect.is_some_and(is_own));
    let change = if is_shared { QdiscChange::DeleteRedirect } else { QdiscChange::DeleteIngress };
    Change::Qdisc(LinkName::Index(link), change)
}
