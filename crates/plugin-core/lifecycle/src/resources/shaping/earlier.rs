//! Deletes the rate limits of an earlier ADD, so that a repeated ADD of the plugin `bandwidth` replaces them.

use cni_protocol::Error;
use model::errno::EOPNOTSUPP;
use model::{
    Change, IngressQdisc, Kernel, KernelError, KernelNames, Link, LinkName, QdiscChange, Qdiscs, RootQdisc, Shaping,
};

use super::{delete_all, ifb};

/// Deletes an earlier ADD's limits in the directions that `shaping` does not limit.
pub(super) fn delete_omitted_limits(kernel: &mut dyn Kernel, shaping: &Shaping, host_veth: u32) -> Result<(), Error> {
    if shaping.ingress.is_some() && shaping.egress.is_some() {
        return Ok(());
    }
    // If prevResult lists the ifb device, the limits belong to another entry of the same chain.
    if shaping.ports.contains(&shaping.attachment.ifb_name())
        || shaping.ports.contains(&shaping.attachment.second_ifb_name())
    {
        return Ok(());
    }
    let Qdiscs { root, ingress } = match kernel.qdiscs(host_veth) {
        // A kernel without traffic control has no limits.
        Err(error) if error.errno == EOPNOTSUPP => return Ok(()),
        qdiscs => qdiscs?,
    };

    if shaping.ingress.is_none() && root.is_from_bandwidth_plugin() {
        delete_all(kernel, &root_deletions(host_veth))?;
    }
    if shaping.egress.is_none()
        && let Some(ingress) = ingress
        && let Some(ifb) = ifb::find(kernel, &shaping.attachment)?
        && ingress.redirect == Some(ifb.index)
    {
        if is_foreign(&ingress) {
            // The redirection is in a qdisc that must stay, and would drop all packets without the ifb device. So
            // delete only the limit on that device.
            return delete_all(kernel, &root_deletions(ifb.index));
        }
        delete_all(kernel, &[ingress_deletion(host_veth)])?;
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
        if let Some(ingress) = ingress.filter(is_foreign) {
            return Err(refuse(&host_veth.name, format!("the qdisc {} with another program's filters", ingress.kind)));
        }
        if let RootQdisc::Other(kind) = kernel.qdiscs(ifb.index)?.root {
            return Err(refuse(&ifb.name, format!("the root qdisc {kind}")));
        }
        changes.push(ingress_deletion(host_veth.index));
        changes.extend(root_deletions(ifb.index));
    }
    delete_all(kernel, &changes)
}

/// Whether another program has created an ingress qdisc, or has added filters to it.
fn is_foreign(ingress: &IngressQdisc) -> bool {
    ingress.kind != "ingress" || ingress.others != 0
}

/// Returns the changes that delete a link's root qdisc if it is a tbf or an htb.
pub(super) fn root_deletions(link: u32) -> [Change; 2] {
    [QdiscChange::DeleteTbf, QdiscChange::DeleteHtb].map(|change| Change::Qdisc(LinkName::Index(link), change))
}

pub(super) fn ingress_deletion(link: u32) -> Change {
    Change::Qdisc(LinkName::Index(link), QdiscChange::DeleteIngress)
}
