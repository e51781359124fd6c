//! Removes what Docker has forgotten without a call: after a crash, or because the driver did not answer.

use std::path::Path;

use cni::Error;
use libcni::cache::{Attachment, attached_to};
use libcni::configuration::NetworkConfig;
use libcni::metadata::Origin;
use libcni::plugin_chain::detach;
use libcni::runtime::{Runtime, lock_network};
use libcni::sandbox::lock;
use linux::named_netns;
use model::LockMode;
use networks::engines::multi_engine;
use networks::remove::prune::{PruneOptions, prune};
use networks::store::docker as saved;

use crate::api::{self, NetworkInfo};
use crate::before_27;

/// Disconnects the containers of Docker's networks that do not exist any more, and releases their addresses. Docker
/// must not be starting any. Errors are only printed: a network that cannot be cleaned must not prevent Docker from
/// using the driver.
pub(crate) fn clean_up(runtime: &Runtime) {
    if let Err(error) = clean_networks(runtime) {
        eprintln!("{error}");
    }
}

fn clean_networks(runtime: &Runtime) -> Result<(), Error> {
    let networks = multi_engine::descriptions(runtime)?;
    let attachments = runtime.attachments()?;
    for network in networks.iter().filter(|network| network.metadata.origin == Origin::Docker) {
        // The kernel deletes a network namespace a moment after the last process. `prune` keeps a container until then.
        let has_ended = |attachment: &&Attachment| {
            !named_netns::is_namespace(Path::new(&attachment.netns)) || before_27::is_unfinished(attachment)
        };
        let mut ended = attached_to(&attachments, &network.name).filter(has_ended);
        let disconnected = ended.try_for_each(|attachment| disconnect(runtime, network, attachment));
        if let Err(error) = disconnected.and_then(|()| prune(runtime, &network.name, &PruneOptions::default())) {
            eprintln!("{error}");
        }
        let connected = runtime.attachments()?;
        saved::delete_endpoints(&network.metadata.id, |id| {
            connected.iter().all(|attachment| attachment.container_id != id)
        })?;
    }
    Ok(())
}

/// Disconnects the endpoints of a network that are not in Docker's description. `attachments` must have been read
/// before it.
///
/// # Errors
/// If one cannot be disconnected.
pub(crate) fn disconnect_forgotten(
    runtime: &Runtime,
    network: &NetworkConfig,
    attachments: &[Attachment],
    info: &NetworkInfo,
) -> Result<(), Error> {
    // Docker also lists none if it cannot read its database.
    if info.containers.is_empty() {
        return Ok(());
    }
    let is_forgotten = |attachment: &&Attachment| {
        info.container_name(&attachment.container_id).is_none() && is_endpoint(network, attachment)
    };
    attached_to(attachments, &network.name)
        .filter(is_forgotten)
        .try_for_each(|attachment| disconnect(runtime, network, attachment))
}

/// The saved attachment of an endpoint.
pub(crate) fn find_saved(runtime: &Runtime, endpoint: &str) -> Result<Option<Attachment>, Error> {
    Ok(runtime.attachments()?.into_iter().find(|attachment| attachment.container_id == endpoint))
}

/// Whether Docker has connected an attachment, and not `cnm connect`.
pub(crate) fn is_endpoint(network: &NetworkConfig, attachment: &Attachment) -> bool {
    saved::endpoint_path(&network.metadata.id, &attachment.container_id).exists()
}

/// Disconnects an endpoint for which Docker will not call the driver any more.
///
/// # Errors
/// All errors of the plugins.
pub(crate) fn disconnect(runtime: &Runtime, network: &NetworkConfig, attachment: &Attachment) -> Result<(), Error> {
    let _locks = (lock_network(&network.name, LockMode::Exclusive)?, lock(&attachment.netns)?);
    if let Some(current) = runtime.cache.read_again(attachment) {
        detach(runtime, &current)?;
    }
    before_27::remove_temporary(&attachment.container_id)?;
    saved::delete(&saved::endpoint_path(&network.metadata.id, &attachment.container_id))
}

/// Whether Docker says that it does not have one of its networks any more.
pub fn is_forgotten(network: &NetworkConfig) -> bool {
    matches!(api::network(&network.metadata.id, api::TIMEOUT), Ok(None))
}
