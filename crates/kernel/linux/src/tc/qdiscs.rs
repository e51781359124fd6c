//! Reads the root and ingress queueing disciplines (qdiscs) of a link, with their classes and filters, as `tc` shows
//! them.

use model::{IngressQdisc, KernelError, Netns, Qdiscs, RootQdisc};
use netlink::Batch;
use nix::errno::Errno;
use nix::libc::{RTM_GETTCLASS, RTM_GETTFILTER};

use super::message::{RECEIVED, ROOT_HANDLE, SENT, TC_H_INGRESS, TC_H_ROOT, header, request_qdisc};
use super::parse::{Filter, Qdisc, parse_class, parse_filter, parse_qdisc};
use crate::sockets::Sockets;

/// Returns the queueing disciplines of a link of the host, with their classes and filters.
pub(crate) fn qdiscs(sockets: &mut Sockets, link: u32) -> Result<Qdiscs, KernelError> {
    let root = match get_qdisc(sockets, link, TC_H_ROOT)? {
        // The kernel's default queueing discipline has no handle.
        None | Some(Qdisc { handle: 0, .. }) => RootQdisc::Default,
        Some(qdisc) => root(sockets, link, qdisc)?,
    };
    let ingress = match get_qdisc(sockets, link, TC_H_INGRESS)? {
        None => None,
        Some(qdisc) => {
            let filters = list_filters(sockets, link, RECEIVED)?;
            let redirects_to = |filter: &Filter| if let Filter::Redirect(to) = filter { Some(*to) } else { None };
            let redirect = filters.iter().find_map(redirects_to);
            let others = filters.iter().filter(|filter| !matches!(filter, Filter::Redirect(_) | Filter::Stamp)).count();
            let has_stamp_filter =
                qdisc.kind == "clsact" && list_filters(sockets, link, SENT)?.contains(&Filter::Stamp);
            Some(IngressQdisc { kind: qdisc.kind, redirect, others, has_stamp_filter })
        }
    };
    Ok(Qdiscs { root, ingress })
}

/// Converts a link's root queueing discipline to a [`RootQdisc`], and reads the classes and filters of an `htb`.
///
/// cnm creates only a `tbf` or an `htb` with the handle [`ROOT_HANDLE`]. Anything else yields [`RootQdisc::Other`].
fn root(sockets: &mut Sockets, link: u32, qdisc: Qdisc) -> Result<RootQdisc, KernelError> {
    // Only a `tbf` has a `bucket`, and only an `htb` has a `default_class`.
    match qdisc {
        Qdisc { bucket: Some(bucket), handle: ROOT_HANDLE, .. } => Ok(RootQdisc::Tbf(bucket)),
        Qdisc { default_class: Some(default), handle: ROOT_HANDLE, .. } => {
            let request = |batch: &mut Batch| batch.list(RTM_GETTCLASS, &header(link, 0, 0, 0));
            let mut classes = sockets.dump(Netns::Host, "list traffic classes", request, parse_class)?;
            classes.sort_by_key(|class| class.minor);
            let filters = list_filters(sockets, link, ROOT_HANDLE)?;
            let filter = |filter| if let Filter::Classify(filter) = filter { Some(filter) } else { None };
            let filters = filters.into_iter().filter_map(filter).collect();
            Ok(RootQdisc::Htb { default, classes, filters })
        }
        // Name the qdisc as `tc` does, like `fq_codel 8001:`. The number is the upper half of the handle.
        Qdisc { kind, handle, .. } => Ok(RootQdisc::Other(format!("{kind} {:x}:", handle >> 16))),
    }
}

fn get_qdisc(sockets: &mut Sockets, link: u32, parent: u32) -> Result<Option<Qdisc>, KernelError> {
    // Treat EINVAL, like ENOENT, as "no such qdisc": the kernel can answer EINVAL if the link has only its default
    // qdisc.
    let absent = [Errno::ENOENT, Errno::EINVAL];
    let what = || format!("look up the queueing discipline of link {link}");
    sockets.get(Netns::Host, &what, &absent, |batch| request_qdisc(batch, link, parent), parse_qdisc)
}

fn list_filters(sockets: &mut Sockets, link: u32, parent: u32) -> Result<Vec<Filter>, KernelError> {
    let request = |batch: &mut Batch| batch.list(RTM_GETTFILTER, &header(link, 0, parent, 0));
    sockets.dump(Netns::Host, "list traffic filters", request, parse_filter)
}
