//! Saves why a container is not ready: the health that its engine reports, and `cnm drain`.
//!
//! The causes are in the container's line in the files of DNS names. The resolver and `overlay-agent` read them there,
//! and DEL removes them with the line. For a container without DNS names, only ingress needs the causes, and
//! `overlay-agent` keeps them.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use agent_protocol::Request;
use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_chain::join_errors;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use engine_client::owner::followed_id;
use model::{KernelNames, Readiness, ReadinessCauses};
use resolver_client::change_readiness;
use serde::de::IgnoredAny;
use system::file::{self, Access, Durability};
use system::lock::is_watcher_running;

use crate::cluster::{agent, definitions};
use crate::ingress::has_ingress;
use crate::store::stop_signals;

/// The directory with a file for each engine whose health checks the watcher cannot read. The file has the reason.
pub(crate) const ENGINE_PROBLEMS: &str = "/run/cnm-engine-problems";

/// Whether the watcher runs, and so will report when a container becomes healthy. Otherwise a new container must count
/// as ready, or it would never get a connection.
#[must_use]
pub fn is_health_followed() -> bool {
    is_watcher_running().unwrap_or(false)
}

/// Saves the health of an attachment's container.
pub fn set_health(runtime: &Runtime, saved: &SavedResult, health: Readiness) -> Result<(), Error> {
    if change_readiness(&saved.id, |causes| causes.health = health)? {
        return Ok(());
    }
    // The saved result exists before ADD has written the names. The agent would keep a health from that time for good,
    // because all later ones go to the names.
    let network = NetworkConfig::from_saved(&saved.config, &runtime.config_dir)?;
    if network.has_plugin(PluginKind::Dnsname) || !has_ingress(&network) {
        return Ok(());
    }
    let request = Request::Health { link: saved.id.host_link(), health: health.name().to_owned() };
    agent::ask::<IgnoredAny>(&request).map(drop)
}

/// Marks all containers as stopping, because the host shuts down. Does not wait for the other hosts.
pub fn announce_shutdown(runtime: &Runtime) -> Result<(), Error> {
    let mut errors = Vec::new();
    for saved in runtime.saved_results()? {
        // Save the signal first, so that the watcher does not undo the health.
        if let Some(id) = followed_id(&saved) {
            errors.extend(stop_signals::write(id, SystemTime::now()).err());
        }
        errors.extend(set_health(runtime, &saved, Readiness::Stopping).err());
    }
    join_errors(&errors)
}

/// Drains the container with these attachments. Returns whether `overlay-agent` was asked, which responds only after
/// the other hosts have had time to follow.
pub fn drain(runtime: &Runtime, attachments: &[&SavedResult]) -> Result<bool, Error> {
    for saved in attachments {
        change_readiness(&saved.id, |causes| causes.is_drained = true)?;
    }
    tell_agent(runtime, attachments, |links| Request::Drain { links })
}

/// Undoes [`drain`]. Also forgets a health that nothing else would correct: the health of a container which has
/// survived its stop signal, and any health while the watcher is not running.
pub fn undo_drain(runtime: &Runtime, attachments: &[&SavedResult]) -> Result<(), Error> {
    let is_followed = is_health_followed();
    for saved in attachments {
        followed_id(saved).map(stop_signals::remove).transpose()?;
        change_readiness(&saved.id, |causes| {
            let keeps_health = is_followed && causes.health != Readiness::Stopping;
            let health = if keeps_health { causes.health } else { Readiness::Ready };
            *causes = ReadinessCauses { is_drained: false, health };
        })?;
    }
    tell_agent(runtime, attachments, |links| Request::Undrain { links }).map(drop)
}

/// Sends `overlay-agent` a request for those `attachments` that are in its overlays. Returns `false` if there are none,
/// or if the host is in no cluster.
fn tell_agent(
    runtime: &Runtime,
    attachments: &[&SavedResult],
    request: fn(Vec<String>) -> Request,
) -> Result<bool, Error> {
    let mut links = Vec::new();
    for saved in attachments {
        if definitions::is_agent_overlay(&NetworkConfig::from_saved(&saved.config, &runtime.config_dir)?) {
            links.push(saved.id.host_link());
        }
    }
    if links.is_empty() || !agent::is_set_up() {
        return Ok(false);
    }
    let response = agent::require::<IgnoredAny>(&request(links));
    response.map(|_| true).map_err(|error| error.context("the other hosts do not know of the change yet"))
}

/// Saves for `cnm status` why the watcher cannot read the health checks of `engine`. `None` deletes the reason.
pub fn set_engine_problem(engine: &str, reason: Option<&str>) -> Result<(), Error> {
    let path = Path::new(ENGINE_PROBLEMS).join(engine);
    let saved = match reason {
        Some(reason) => {
            file::replace(&path, &path.with_extension("new"), reason.as_bytes(), Access::Public, Durability::Volatile)
        }
        // Ignore the second error: the directory stays while the other engine has a problem.
        None => file::remove(&path).map(|()| drop(fs::remove_dir(ENGINE_PROBLEMS))),
    };
    saved.map_err(|error| Error::io("write", &path, error))
}

/// Returns what [`set_engine_problem`] has saved.
pub fn engine_problem(engine: &str) -> Result<Option<String>, Error> {
    Ok(resolver_client::read_file(&Path::new(ENGINE_PROBLEMS).join(engine))?)
}
