//! Checks and deletes cnm's routes of type `unreachable`. They have a very high metric, so they apply only while a
//! subnet has no better route. The kernel then refuses packets to the subnet instead of sending them through the
//! default route.
//!
//! The metric (`priority`) also shows whom a route belongs to. On the host, it is a hash of the network's name. In a
//! sandbox, it is a hash of the container id and the interface name.

use cni_protocol::Error;
use model::errno::ESRCH;
use model::{AttachmentId, Change, Kernel, KernelNames, Netns, Route};

use super::route::RouteCache;
use crate::errors::{apply_all, missing};
use crate::session::Session;

/// The link index under which `Kernel::routes` lists `unreachable` routes, which have no link.
const NO_LINK: u32 = 0;

/// Checks that `netns` has an `unreachable` route with the destination and metric of `route`.
pub(crate) fn check(
    session: &mut Session<'_>,
    cache: &mut RouteCache,
    netns: Netns,
    route: &Route,
) -> Result<(), Error> {
    let routes = cache.routes_to(session.kernel, netns, NO_LINK, route.dst)?;
    if routes.iter().any(|other| other.priority == route.priority) {
        return Ok(());
    }
    Err(missing(format!("route unreachable {} {netns}", route.dst)))
}

/// Deletes a network's `unreachable` routes on the host.
pub(crate) fn delete_all(kernel: &mut dyn Kernel, network: &str) -> Result<(), Error> {
    delete(kernel, Netns::Host, |route| route.is_last_resort_of(network))
}

/// Deletes an attachment's `unreachable` routes in its sandbox.
pub(crate) fn delete_in_sandbox(kernel: &mut dyn Kernel, attachment: &AttachmentId) -> Result<(), Error> {
    if !kernel.has_sandbox() {
        return Ok(());
    }
    delete(kernel, Netns::Sandbox, |route| route.priority == attachment.route_metric())
}

fn delete(kernel: &mut dyn Kernel, netns: Netns, is_selected: impl Fn(&Route) -> bool) -> Result<(), Error> {
    let changes: Vec<Change> =
        kernel.routes(netns, NO_LINK)?.into_iter().filter(is_selected).map(Change::DeleteRoute).collect();
    apply_all(kernel, netns, &changes, &[ESRCH])
}
