//! Creates and deletes an attachment: its saved result, its early allow-lists, and the plugins' ADD and DEL.

use cni_protocol::{AttachmentId, Error};

use super::{IfnameState, PluginChain, join_errors, network_of, with_del_errors};
use crate::cache::{Object, SavedResult};
use crate::configuration::NetworkConfig;
use crate::restriction;
use crate::runtime::Runtime;
use crate::sandbox::short_name;

/// Calls ADD and saves the result.
///
/// # Errors
/// If any step fails. The completed steps are then undone.
pub fn attach(
    runtime: &Runtime,
    network: &NetworkConfig,
    saved: &SavedResult,
    ifname_state: IfnameState,
) -> Result<Object, Error> {
    let runtime = &runtime.for_network(network);
    runtime.refuse_ignored_keys(network)?;

    let chain = PluginChain::new(runtime, network, saved)?;
    // Write the saved result before ADD, so that a later DEL can clean up if this process is killed. Do not save it yet
    // if the container already has an interface with this name, because that DEL would delete the existing interface.
    if ifname_state == IfnameState::Free {
        runtime.cache.write(saved)?;
    }

    let restricts_early =
        network.has_allow_lists() && runtime.find_foreign_plugin(&network.main_plugin().name).is_none();
    let restricted = if restricts_early { restriction::install_early(runtime, network, &saved.id) } else { Ok(None) };
    let added = restricted.and_then(|_lock| chain.add(ifname_state)).and_then(|result| {
        match runtime.cache.write(&SavedResult { result: Some(result.clone()), ..saved.clone() }) {
            Ok(()) => Ok(result),
            Err(error) => Err(with_del_errors(error, &chain.del(&network.plugins, Some(&result)))),
        }
    });

    // Ignore the errors of the clean-up: the original error is more useful.
    if added.is_err() && restricts_early {
        let _ = restriction::delete_unused(&network.name);
    }
    if added.is_err() && ifname_state == IfnameState::Free {
        let _ = runtime.cache.remove(saved);
    }
    added
}

/// Calls DEL for a saved result and deletes its file. Uses the configuration with which it was attached.
///
/// # Errors
/// If a plugin fails. The file is then kept, so that DEL can be repeated.
pub fn detach(runtime: &Runtime, saved: &SavedResult) -> Result<(), Error> {
    let network = network_of(runtime, saved)?;
    let runtime = &runtime.for_detaching(&network, saved);
    let chain = PluginChain::new(runtime, &network, saved)?;
    restriction::disable_link(&network, &saved.id)?;
    let errors = chain.del(&network.plugins, chain.add_result().as_ref());
    let SavedResult { id: AttachmentId { network, ifname, .. }, netns, .. } = saved;
    let context = format!("{ifname} of {} is not completely disconnected from {network}", short_name(netns));
    join_errors(&errors).map_err(|error| error.context(context))?;
    runtime.cache.remove(saved)
}
