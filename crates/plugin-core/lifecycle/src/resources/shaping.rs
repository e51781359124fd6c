//! Sets and deletes the rate limits of the plugin `bandwidth`. They apply to the traffic between a container and the
//! host.
//!
//! A queueing discipline (qdisc) can delay only a link's outgoing packets, so the two directions are handled
//! differently:
//!
//! - Traffic to the container (`Shaping::ingress`) leaves through the host-side veth. A qdisc on that veth limits it.
//! - Traffic from the container (`Shaping::egress`) arrives at the host-side veth. It is redirected to an ifb
//!   (intermediate functional block) device, whose qdisc limits it.
//!
//! The qdisc that does the redirecting is called the ingress qdisc, because it sees the host-side veth's incoming
//! packets. Despite its name, it serves `Shaping::egress`.

mod compare;
mod earlier;
mod ifb;

use cni_protocol::{AddResult, Error, Interface};
use model::errno::{EEXIST, EINVAL, ENODEV, ENOENT};
use model::{
    AttachmentId, Change, Classification, HtbClass, Kernel, KernelError, KernelNames, LIMITED_CLASS, LimitedTraffic,
    Link, LinkKind, LinkName, Netns, PacketAddress, QdiscChange, RateLimit, Shaping, SubnetFilter, UNLIMITED_CLASS,
    UNLIMITED_RATE,
};

use crate::errors::{Failures, apply_all};
use crate::session::Session;
use crate::veth::{find_host_end, host_end};

pub(super) use compare::check;
pub(crate) use ifb::remove_invalid;

/// How many bytes may wait in the class for unlimited traffic: 1,000 packets, as in the reference plugin.
const UNLIMITED_QUEUE: u32 = 1_500_000;

/// Sets the rate limits of an attachment. It replaces the earlier limits in the directions that it names.
pub(super) fn apply(session: &mut Session<'_>, shaping: &Shaping) -> Result<(), Error> {
    // Send the session's queued changes first, because the code below uses the kernel directly.
    session.flush()?;
    let kernel = &mut *session.kernel;
    if shaping.is_unlimited() {
        let Some(host_veth) = find_host_veth_index(kernel, &shaping.attachment)? else { return Ok(()) };
        return earlier::delete_omitted_limits(kernel, shaping, host_veth);
    }

    let host_veth = find_host_veth(kernel, shaping)?;
    earlier::delete_omitted_limits(kernel, shaping, host_veth.index)?;
    let ifb = match shaping.egress {
        Some(_) => Some(ifb::create(kernel, &shaping.attachment, host_veth.mtu)?),
        None => None,
    };
    let create_redirect = |ifb| vec![QdiscChange::CreateIngress, QdiscChange::Redirect(ifb)];
    let mut changes = plan_changes(shaping, host_veth.index, ifb.as_ref(), create_redirect);
    // If a qdisc already exists, delete the qdiscs of the earlier ADD and try once more.
    if let Some(conflict) = apply_or_find_conflict(kernel, &changes)? {
        earlier::delete_conflicting_qdiscs(kernel, shaping, &host_veth, ifb.as_ref(), &conflict)?;
        // The qdisc of allow-lists or NetworkPolicies has stayed.
        if kernel.qdiscs(host_veth.index)?.ingress.is_some() {
            let add_redirect = |ifb| vec![QdiscChange::RedirectInClsact(ifb)];
            changes = plan_changes(shaping, host_veth.index, ifb.as_ref(), add_redirect);
        }
        if let Some(error) = apply_or_find_conflict(kernel, &changes)? {
            return Err(Error::from(error));
        }
    }
    Ok(())
}

/// Corrects the name of the ifb device in the result of ADD.
///
/// The plugin `bandwidth` always reports the usual name, a hash of the network name and the container id. But if a
/// container has two interfaces in one network, the second ifb device gets a different name
/// ([`KernelNames::second_ifb_name`]).
pub(crate) fn correct_ifb_name(
    kernel: &mut dyn Kernel,
    result: &mut AddResult,
    attachment: &AttachmentId,
) -> Result<(), Error> {
    let usual = attachment.ifb_name();
    let is_ifb = |link: &&mut Interface| link.sandbox.is_empty() && link.name == usual;
    // Search from the end: earlier entries with this name come from earlier plugins of the chain.
    if let Some(link) = result.interfaces.iter_mut().rev().find(is_ifb)
        && let Some(ifb) = ifb::find(kernel, attachment)?
    {
        link.name = ifb.name;
    }
    Ok(())
}

/// Applies all changes. Returns `Ok(Some(error))` if a qdisc exists already (EEXIST), and `Err` for other failures.
fn apply_or_find_conflict(kernel: &mut dyn Kernel, changes: &[Change]) -> Result<Option<KernelError>, Error> {
    let mut conflict = None;
    for answer in kernel.apply(Netns::Host, changes) {
        match answer {
            Err(error) if error.errno == EEXIST => conflict = conflict.or(Some(error)),
            // Ignore follow-up errors: classes and filters fail if their qdisc was not created.
            Err(_) if conflict.is_some() => {}
            other => other?,
        }
    }
    Ok(conflict)
}

/// Returns the changes that set the limits, in order. `host_veth` is the index of the host-side veth. `redirect`
/// returns that veth's changes, given the index of the ifb device.
fn plan_changes(
    shaping: &Shaping,
    host_veth: u32,
    ifb: Option<&Link>,
    redirect: fn(u32) -> Vec<QdiscChange>,
) -> Vec<Change> {
    let on_link = |link: u32| move |change: QdiscChange| Change::Qdisc(LinkName::Index(link), change);
    let mut changes = Vec::new();
    if let (Some(limit), Some(ifb)) = (shaping.egress, ifb) {
        let alias = shaping.attachment.alias(&[]);
        changes.push(Change::Alias(LinkName::Index(ifb.index), alias));
        let qdisc = limiting_qdisc(limit, &shaping.limited, PacketAddress::Destination);
        changes.extend(qdisc.into_iter().map(on_link(ifb.index)));
        changes.push(Change::Up(LinkName::Index(ifb.index), true));
        changes.extend(redirect(ifb.index).into_iter().map(on_link(host_veth)));
    }
    if let Some(limit) = shaping.ingress {
        let qdisc = limiting_qdisc(limit, &shaping.limited, PacketAddress::Source);
        changes.extend(qdisc.into_iter().map(on_link(host_veth)));
    }
    changes
}

/// Returns the changes that create the qdisc which limits a link's outgoing traffic. The qdisc is a tbf if all traffic
/// is limited. Otherwise it is an htb with a limited and an unlimited class, and filters select the class by the
/// packet's source or destination (`address`).
fn limiting_qdisc(limit: RateLimit, limited: &LimitedTraffic, address: PacketAddress) -> Vec<QdiscChange> {
    let bucket = limit.bucket();
    let Some(Classification { subnets, subnet_class, default_class }) = limited.classes() else {
        return vec![QdiscChange::CreateTbf(bucket)];
    };
    let limited_class = HtbClass { minor: LIMITED_CLASS, rate: bucket.rate, buffer: bucket.buffer };
    let unlimited_class = HtbClass { minor: UNLIMITED_CLASS, rate: UNLIMITED_RATE, buffer: 0 };
    let mut list = vec![
        QdiscChange::CreateHtb(default_class),
        QdiscChange::CreateClass(limited_class),
        QdiscChange::CreateBfifo(LIMITED_CLASS, bucket.limit),
        QdiscChange::CreateClass(unlimited_class),
        QdiscChange::CreateBfifo(UNLIMITED_CLASS, UNLIMITED_QUEUE),
    ];
    for &subnet in subnets {
        list.push(QdiscChange::CreateFilter(SubnetFilter { subnet, address, class: subnet_class }));
    }
    list
}

/// Finds the host's end of the veth pair. The error messages match the reference plugin's.
fn find_host_veth(kernel: &mut dyn Kernel, shaping: &Shaping) -> Result<Link, Error> {
    let ifname = &shaping.attachment.ifname;
    if shaping.ports.is_empty() {
        return Err(Error::config("no interfaces provided").with_details(
            "prevResult.interfaces has no host interface; put `bandwidth` after a plugin that creates a veth \
                 pair, such as bridge, ptp or vxlan-overlay",
        ));
    }
    let sandbox_end = kernel.link_named(Netns::Sandbox, ifname)?;
    let advice = "the `bandwidth` plugin needs a veth pair with one end on the host: put it after a plugin that \
                  creates such a pair, like bridge, ptp or vxlan-overlay";
    let Some(sandbox_end @ Link { kind: LinkKind::Veth, parent: 1.., .. }) = sandbox_end else {
        return Err(Error::config(format!("container interface {ifname} has no veth peer")).with_details(advice));
    };
    let host_veth = host_end(kernel, &sandbox_end)?.ok_or_else(|| {
        Error::config(format!("veth peer with index {} is not in host ns", sandbox_end.parent)).with_details(advice)
    })?;
    if !shaping.ports.contains(&host_veth.name) {
        return Err(Error::config("no veth peer of container interface found in host ns").with_details(format!(
            "the host's end of {ifname} is {}, but the host interfaces in prevResult are: {}",
            host_veth.name,
            shaping.ports.join(", ")
        )));
    }
    Ok(host_veth)
}

/// Applies `changes`, which delete qdiscs or links on the host. Ignores the errors for objects that do not exist.
fn delete_all(kernel: &mut dyn Kernel, changes: &[Change]) -> Result<(), Error> {
    // Also ignore EINVAL: the kernel returns it if the link's qdisc is not of the kind that is to be deleted.
    apply_all(kernel, Netns::Host, changes, &[ENOENT, ENODEV, EINVAL])
}

/// Deletes an attachment's rate limits: first the qdiscs at the host's end of the veth pair, if that can be found, then
/// the ifb device.
pub(crate) fn delete(kernel: &mut dyn Kernel, attachment: &AttachmentId) -> Result<(), Error> {
    let mut failures = Failures::default();
    let ifb = failures.or_default(ifb::find(kernel, attachment));
    if let Some(host_veth) = failures.or_default(find_host_veth_index(kernel, attachment)) {
        let mut changes = Vec::from(earlier::root_deletions(host_veth));
        // ADD creates the ingress qdisc only together with an ifb device. Without that device, any ingress qdisc
        // belongs to another program and must stay.
        if let Some(ifb) = &ifb {
            let ingress = failures.or_default(kernel.qdiscs(host_veth)).ingress;
            changes.push(earlier::redirect_deletion(host_veth, ingress.as_ref(), ifb));
        }
        failures.add(delete_all(kernel, &changes));
    }
    // After a failure, keep the ifb device: the next DEL deletes the ingress qdisc only if the device exists.
    if let Some(ifb) = ifb
        && failures.is_empty()
    {
        failures.add(delete_all(kernel, &[Change::DeleteLink(LinkName::Index(ifb.index))]));
    }
    failures.into_result()
}

/// Returns the index of the host's end of the veth pair.
fn find_host_veth_index(kernel: &mut dyn Kernel, attachment: &AttachmentId) -> Result<Option<u32>, Error> {
    if let Some(host_veth) = kernel.link(Netns::Host, &LinkName::Name(attachment.host_link()))? {
        return Ok(Some(host_veth.index));
    }
    Ok(find_host_end(kernel, &attachment.ifname)?.map(|host_veth| host_veth.index))
}
