//! `podman network reload`, which calls `teardown` and then `setup` for each network of a running container.
//!
//! Disconnecting the container would end its connections, its virtual addresses and a drain. So `teardown` does
//! nothing, and `setup` repairs the attachment. It connects the container anew only if that fails, or a setting has
//! changed.

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::port_mapping::PORT_MAPPINGS;
use cni_runtime::repair::RepairMode;
use cni_runtime::runtime::{Runtime, is_rootless_podman};
use engine_client::owner::possible_podman_id;
use engine_client::podman::internals::Caller;
use model::KernelNames;
use networks::connect::host_binding;
use networks::new_network::Driver;
use networks::repair::{Outcome, repair_attachments};
use resolver_client::{Directory, change_readiness, read_readiness};
use serde_json::Value;

use crate::container;
use crate::messages::Request;

/// Whether this call is a part of a reload.
pub(crate) fn is_running() -> bool {
    Caller::find().is_some_and(|caller| caller.is_reload())
}

/// Whether a `teardown` must leave its container connected.
pub(crate) fn keeps_connected(runtime: &Runtime, request: &Request) -> Result<bool, Error> {
    if !is_running() {
        return Ok(false);
    }
    // After the teardown of its last container, rootless podman replaces the namespace that has the networks.
    let is_other_container = |saved: &SavedResult| {
        possible_podman_id(saved).is_some_and(|id| id != request.container_id)
            && Locator::default().netns_state(saved) == NetnsState::Exists
    };
    Ok(!is_rootless_podman() || runtime.saved_results()?.iter().any(is_other_container))
}

/// Handles the `setup` of a reload.
pub(crate) fn setup(runtime: &Runtime, driver: Driver, netns: &str, request: &Request) -> Result<Value, Error> {
    let mut requested = container::build_saved_result(driver, netns, request)?;
    let network = container::with_current_keys(runtime, &requested)?;
    let of_container = runtime.cache.read_container(&requested.id.container)?.saved_results;
    host_binding::inherit(runtime, &network, &mut requested, &of_container)?;
    if let Some(saved) = runtime.cache.try_read_again(&requested)?
        && has_same_settings(runtime, &saved, &requested)?
        && repair(runtime, &saved)?
        && let Some(SavedResult { result: Some(result), .. }) = runtime.cache.try_read_again(&saved)?
    {
        return container::response(driver, &result, &saved);
    }

    let id = &requested.id;
    let tag = id.tag().to_string();
    let services = Directory::unlocked().read_services(&tag)?;
    let readiness = read_readiness(&id.network, &[id])?.pop().flatten();
    container::teardown(runtime, driver, netns, request)?;

    if request.network.dns_enabled {
        Directory::prepare_services(&tag, &services)?;
    }
    // Ignore an error of the clean-up: the original error is more useful.
    let response = container::setup(runtime, driver, netns, request)
        .inspect_err(|_| drop(Directory::unlocked().write_services(&tag, &[])))?;
    if let Some(earlier) = readiness {
        change_readiness(id, |causes| *causes = earlier)?;
    }
    Ok(response)
}

fn has_same_settings(runtime: &Runtime, saved: &SavedResult, requested: &SavedResult) -> Result<bool, Error> {
    let plugins = |saved| container::with_current_keys(runtime, saved).map(|network| network.plugins);
    Ok(plugins(saved)? == plugins(requested)?
        && (&saved.args, &saved.netns) == (&requested.args, &requested.netns)
        && saved.capabilities.get(PORT_MAPPINGS) == requested.capabilities.get(PORT_MAPPINGS))
}

/// Repairs an attachment. Returns whether it is then known to be intact.
fn repair(runtime: &Runtime, saved: &SavedResult) -> Result<bool, Error> {
    let of_container = runtime.cache.read_container(&saved.id.container)?.saved_results;
    // Repair all its networks at once, because they share one plan.
    let outcomes = repair_attachments(runtime, &of_container, &of_container, RepairMode::Differences);
    let outcome = of_container.iter().zip(outcomes).find(|(other, _)| other.id == saved.id);
    Ok(matches!(outcome, Some((_, Outcome::Intact | Outcome::Repaired(_)))))
}
