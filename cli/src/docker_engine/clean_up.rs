//! Removes what Docker has forgotten without a call: after a crash, or because the driver did not answer.

use std::path::Path;

use cni::Error;
use linux::named_netns;
use model::LockMode;

use super::api::{self, Described};
use super::{later_sandbox, saved};
use crate::cache::{Attachment, attached_to};
use crate::commands::prune::clean_network;
use crate::configuration::Network;
use crate::plugin_chain::detach;
use crate::runtime::{Runtime, lock_network};
use crate::sandbox::lock;

/// Disconnects the containers of Docker's networks that do not exist any more, and releases their addresses. Docker must not be starting
/// any. Errors are only printed: a network that cannot be cleaned must not prevent Docker from using the driver.
pub(super) fn clean_up(runtime: &Runtime) {
    if let Err(error) = clean_networks(runtime) {
        eprintln!("{error}");
    }
}

fn clean_networks(runtime: &Runtime) -> Result<(), Error> {
    let (networks, attachments) = (runtime.networks()?, runtime.attachments()?);
    for network in networks.iter().filter(|network| network.metadata().created_by_docker) {
        // The kernel deletes a network namespace a moment after the last process. `clean_network` keeps a container until then.
        let has_ended =
            |one: &&Attachment| !named_netns::is_namespace(Path::new(&one.netns)) || later_sandbox::is_unfinished(one);
        let mut ended = attached_to(&attachments, &network.name).filter(has_ended);
        let disconnected = ended.try_for_each(|attachment| disconnect(runtime, network, attachment));
        if let Err(error) = disconnected.and_then(|()| clean_network(runtime, network)) {
            eprintln!("{error}");
        }
        let connected = runtime.attachments()?;
        saved::delete_endpoints(&network.metadata().id, |id| connected.iter().all(|one| one.container_id != id))?;
    }
    Ok(())
}

/// Disconnects the endpoints of a network that are not in Docker's description. `attachments` must have been read before it.
///
/// # Errors
/// If one cannot be disconnected.
pub(super) fn disconnect_forgotten(
    runtime: &Runtime,
    network: &Network,
    attachments: &[Attachment],
    described: &Described,
) -> Result<(), Error> {
    // Docker also lists none if it cannot read its database.
    if described.endpoints().next().is_none() {
        return Ok(());
    }
    let is_forgotten =
        |one: &&Attachment| described.container_name(&one.container_id).is_none() && is_endpoint(network, one);
    attached_to(attachments, &network.name).filter(is_forgotten).try_for_each(|one| disconnect(runtime, network, one))
}

/// Whether Docker has connected an attachment, and not `cnm connect`.
pub(super) fn is_endpoint(network: &Network, attachment: &Attachment) -> bool {
    saved::endpoint_path(&network.metadata().id, &attachment.container_id).exists()
}

/// Disconnects an endpoint for which Docker will not call the driver any more.
///
/// # Errors
/// All errors of the plugins.
pub(super) fn disconnect(runtime: &Runtime, network: &Network, attachment: &Attachment) -> Result<(), Error> {
    let _locks = (lock_network(&network.name, LockMode::Exclusive)?, lock(&attachment.netns)?);
    if let Some(current) = runtime.cache.read_again(attachment) {
        detach(runtime, &current)?;
    }
    later_sandbox::remove_temporary(&attachment.container_id)?;
    saved::delete(&saved::endpoint_path(&network.metadata().id, &attachment.container_id))
}

/// Whether Docker says that it does not have one of its networks any more.
pub(crate) fn is_forgotten(network: &Network) -> bool {
    matches!(api::network(&network.metadata().id, api::TIME_LIMIT), Ok(None))
}
