//! Finds the containers of cnm 0.4.0 and earlier that can crash dockerd after a live restore.
//!
//! Those releases leave the interface unnamed in their response to `Join` (see `hand_over`). Docker saves that with the
//! endpoint, and a driver cannot change it afterwards. One unnamed interface in a container is harmless.

use std::collections::BTreeMap;
use std::path::Path;

use cni_protocol::{Code, Error};
use cni_runtime::cache::{SavedResult, attached_to};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::runtime::Runtime;
use engine_client::docker::api;
use linux::named_netns;
use networks::engines::multi_engine;

use crate::clean_up::is_docker_endpoint;
use crate::hand_over::HANDED_OVER;

/// The first major version of Docker that crashes.
const FIRST_AFFECTED_VERSION: u32 = 28;

/// An endpoint that an earlier release has connected.
struct OldEndpoint<'a> {
    network: &'a NetworkConfig,
    saved: &'a SavedResult,
}

/// Returns a warning, with its remedy, for each running container that can crash dockerd.
///
/// # Errors
/// If such a container may exist, but Docker does not answer.
pub fn find_live_restore_risks(runtime: &Runtime) -> Result<Vec<Error>, Error> {
    let mut networks = multi_engine::descriptions(runtime)?;
    networks.retain(|network| network.metadata.origin == Origin::Docker);
    // One container is in an overlay only once.
    if networks.len() < 2 {
        return Ok(Vec::new());
    }

    let saved_results = runtime.saved_results()?;
    let mut endpoints_by_netns: BTreeMap<&str, Vec<OldEndpoint<'_>>> = BTreeMap::new();
    for network in &networks {
        for saved in attached_to(&saved_results, &network.name) {
            if !saved.capabilities.contains_key(HANDED_OVER) && is_docker_endpoint(network, saved) {
                let endpoints = endpoints_by_netns.entry(saved.netns.as_str()).or_default();
                endpoints.push(OldEndpoint { network, saved });
            }
        }
    }
    endpoints_by_netns.retain(|netns, endpoints| endpoints.len() > 1 && named_netns::is_namespace(Path::new(netns)));
    if endpoints_by_netns.is_empty() {
        return Ok(Vec::new());
    }

    if !api::is_docker_running() {
        return Err(Error::new(Code::TryAgain, "dockerd is not running").with_details("start it, and run `cnm status`"));
    }
    let daemon = api::daemon()?;
    if daemon.major_version().is_some_and(|version| version < FIRST_AFFECTED_VERSION) {
        return Ok(Vec::new());
    }
    let mut warnings = Vec::new();
    for endpoints in endpoints_by_netns.values() {
        warnings.extend(examine_container(&daemon, endpoints)?);
    }
    Ok(warnings)
}

/// Returns the warning for the container that has these `endpoints`, or `None` if it cannot crash dockerd.
fn examine_container(daemon: &api::DaemonInfo, endpoints: &[OldEndpoint<'_>]) -> Result<Option<Error>, Error> {
    let OldEndpoint { network, saved } = &endpoints[0];
    let Some(info) = api::network(&network.metadata.id, api::TIMEOUT)? else { return Ok(None) };
    let Some(name) = info.container_name(&saved.id.container) else { return Ok(None) };
    let Some(container) = api::container(name, api::TIMEOUT)? else { return Ok(None) };

    // Docker knows none of a container's unnamed interfaces before a live restore, and one of them afterwards. It knows
    // all interfaces of a container that it has started before version 28.
    let interfaces = api::interfaces(&container.id)?;
    let known_count = endpoints.iter().filter(|endpoint| interfaces.contains(&endpoint.saved.id.ifname)).count();
    if known_count == endpoints.len() || (known_count == 0 && !daemon.live_restore_enabled) {
        return Ok(None);
    }

    let cause = "an earlier version of cnm has connected it to several overlays, and Docker uses live-restore";
    let warning = if known_count == 0 {
        Error::config(format!("container {name} can crash dockerd after dockerd's next restart: {cause}"))
            .with_details(format!("before you restart or upgrade Docker, run `docker restart {name}`"))
    } else {
        let pid = container.state.pid;
        Error::config(format!("dockerd can crash when container {name} stops or is disconnected: {cause}"))
            .with_details(format!(
                "stop the container while dockerd is down: run `systemctl stop docker.socket docker` and `kill {pid}` \
                 (`kill -KILL {pid}` if the process ignores that); when it has exited, run `systemctl start docker` \
                 and `docker start {name}`"
            ))
    };
    Ok(Some(warning))
}
