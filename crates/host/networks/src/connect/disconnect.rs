//! Implements `cnm disconnect`.

use std::path::Path;

use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::endpoint::Locator;
use cni_runtime::plugin_chain::detach;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::lock;
use netfilter::HostFirewall;

use crate::connect::attach::follow_disconnection;
use crate::connect::name_files;
use crate::connect::target::{ResolvedSelector, Selector};
use crate::properties::DEFAULT_IFNAME;
use crate::store;

/// The options of [`disconnect`].
#[derive(Debug, Clone, Copy)]
pub struct DisconnectOptions {
    /// Delete the saved result even if a plugin fails.
    pub force: bool,
    /// Skip the checks that the network and the sandbox exist, as cnitool's `del` does.
    pub may_be_deleted: bool,
}

/// The result of [`disconnect`].
#[derive(Debug)]
pub struct Disconnected {
    /// The attachment for which DEL was called.
    pub saved: SavedResult,
    /// Whether cnm had a saved result for the sandbox. If not, DEL was called anyway, to remove any stale state.
    pub is_saved: bool,
}

/// Disconnects a sandbox from a network by calling the plugins' DEL. DEL is called even if the sandbox is not
/// connected, to remove any stale state.
///
/// # Errors
/// If there is no such container or sandbox, or a plugin fails. After a failure, the saved result is kept, so that the
/// command can be repeated.
pub fn disconnect(runtime: &Runtime, selector: &Selector, options: DisconnectOptions) -> Result<Disconnected, Error> {
    let target = ResolvedSelector::new(runtime, selector)?;
    let _lock = lock(&target.sandbox.path)?;
    let saved_results = target.read_saved_results(runtime, &[])?;
    let (saved, is_saved) = match target.find_saved_result(&saved_results, "disconnect")? {
        Some(saved) => (saved, true),
        None => (unsaved_attachment(runtime, &target, &saved_results, options)?, false),
    };

    match detach(runtime, &Locator::default().resolve(&saved)) {
        Err(error) if options.force => {
            runtime.warn(format!("{error}; --force ignores this, so an address or firewall rules may be left behind"));
            runtime.cache.remove(&saved)?;
        }
        detached => detached?,
    }
    // Another project's `portmap` may have replaced cnm's `portmap` since the ports were published. That plugin's DEL
    // leaves cnm's nftables rules in place, so delete them here.
    if !saved.port_mappings().is_empty() && !runtime.is_own_plugin("portmap") {
        HostFirewall::new(linux::is_own_address).delete_ports_in_nftables(&saved.id)?;
    }
    follow_disconnection(runtime, &saved, &saved_results);
    if target.is_sandbox() {
        let is_other = |other: &&SavedResult| other.id != saved.id;
        name_files::update(runtime, &saved.netns, saved_results.iter().filter(is_other));
    }
    Ok(Disconnected { saved, is_saved })
}

/// Builds a `SavedResult` to pass to DEL when there is none for this sandbox and network. DEL can then still remove
/// stale state.
fn unsaved_attachment(
    runtime: &Runtime,
    target: &ResolvedSelector<'_>,
    saved_results: &[SavedResult],
    options: DisconnectOptions,
) -> Result<SavedResult, Error> {
    let must_exist = !options.force && !options.may_be_deleted;
    let config = match store::network(runtime, &target.network) {
        Ok(network) => network.bytes,
        Err(error) if must_exist => return Err(error),
        Err(_) => Vec::new(),
    };
    let ifname = target.selector.ifname.as_deref().unwrap_or(DEFAULT_IFNAME);
    if let Some(other) = target.find_by_interface(saved_results, ifname) {
        // The interface belongs to another network, and DEL would delete it.
        return Err(target.not_connected(ifname).with_details(format!("it is connected to {}", other.id.network)));
    }

    // Fail for an unknown sandbox name, which is probably a typo. Accept a path (it contains `/`) even if it does not
    // exist, because the namespace may have been deleted.
    let sandbox = &target.selector.sandbox;
    if must_exist && !sandbox.contains('/') && !Path::new(&target.sandbox.path).exists() {
        return Err(Error::new(Code::UnknownContainer, format!("there is no container or sandbox {sandbox}"))
            .with_details("`cnm prune` removes the stale state of deleted containers and sandboxes"));
    }
    Ok(SavedResult { config, ..target.new_saved_result(ifname) })
}
