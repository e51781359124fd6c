//! Handles Docker's calls `CreateNetwork` and `DeleteNetwork` for cnm's overlay driver.
//!
//! The driver saves each network's settings in a file. Docker passes the network's id to `CreateNetwork`, but not its
//! name, so the saved settings lack the name at first. As soon as Docker's API lists the network, `complete_from_api`
//! fetches the name and saves it.
//!
//! Docker, podman and `cnm` share one overlay if they create it with the same name and subnets.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use cni_protocol::{Code, Error};
use cni_runtime::cache::attached_to;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::id::short_id;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::runtime::Runtime;
use engine_client::docker::api;
use ipnet::IpNet;
use networks::cluster::definitions;
use networks::connect::mistakes::warn_of_missing_cluster;
use networks::create::checks::{check_bursts, check_configuration, check_conflicts, has_dns};
use networks::create::defaults::Defaults;
use networks::engines::multi_engine;
use networks::new_network::NewNetwork;
use networks::remove::{IfInUse, remove_network};
use networks::store::docker::{self as docker_store, DockerNetwork};
use networks::{ingress, store};
use serde_json::{Value, json};
use system::wait::try_wait_until;

use crate::clean_up::{disconnect, is_docker_endpoint};
use crate::messages::{NetworkRequest, NetworkSettings};
use crate::network_checks::{
    check_inherited_options, check_ipam_driver, check_one_subnet_per_family, check_options, check_subnets_are_free,
};

/// The longest time that Docker may need after `CreateNetwork` until its API lists the network.
const CREATION_TIME: Duration = Duration::from_secs(60);
const CREATION_INTERVAL: Duration = Duration::from_millis(100);

/// `CreateNetwork`: validates a new network, and saves its settings in a file.
///
/// # Errors
/// If the network is invalid, or its subnet is in use. If `--ipam-driver` is missing, the error shows the correct
/// `docker network create` command.
pub(crate) fn create(runtime: &Runtime, request: &NetworkRequest) -> Result<Value, Error> {
    let subnets: Vec<IpNet> = request.ipv4.iter().chain(&request.ipv6).filter_map(|data| data.pool).collect();
    let NetworkSettings { ref options, internal } = request.settings;
    check_ipam_driver(runtime, request, &subnets)?;
    check_options(options)?;
    let mut options = options.clone();
    let defaults = Defaults::add_protections(&mut options, check_options)?;
    check_one_subnet_per_family(&subnets)?;

    // Lock, so that no network that is created concurrently gets the same subnet.
    let _lock = runtime.lock_configurations()?;
    forget_deleted_networks(runtime);
    let networks = store::networks(runtime)?;
    let mut new = DockerNetwork {
        id: request.id.clone(),
        name: None,
        subnets,
        ranges: Vec::new(),
        internal,
        dns: has_dns(runtime),
        options,
        labels: BTreeMap::new(),
    };

    let network = new.to_cni(&runtime.config_dir)?;
    check_bursts(&network)?;
    // If `cnm` or podman has created an overlay with the same subnets on this host, Docker shares that overlay. Sharing
    // also requires that both networks have the same name. Docker does not pass the name to `CreateNetwork`, so
    // `complete_from_api` compares the names later.
    if let Some(existing) = find_overlay_with(&networks, &new.subnets)
        && !is_any_used_by_docker(&new.subnets)?
    {
        // Docker's network inherits the options of the overlay that `cnm` or podman has created. Copy them right away,
        // because the user may delete that overlay (`cnm rm`, `podman network rm`) before Docker starts its first
        // container.
        let mut with_inherited = NewNetwork { name: existing.name.clone(), ..new.to_new_network() };
        multi_engine::inherit_options(runtime, &mut with_inherited, Origin::Docker, &networks)?;
        check_inherited_options(&new, &with_inherited)?;
        new.options = with_inherited.options;
    } else {
        check_subnets_are_free(runtime, &new, &networks)?;
    }

    // The default of `encrypted` depends on the cluster's overlay of the same name, so `complete_from_api` checks it.
    let mut checked = new.clone();
    checked.options.entry("encrypted".into()).or_insert_with(|| "false".into());
    check_configuration(runtime, &checked.to_cni(&runtime.config_dir)?).map_err(|error| defaults.explain(error))?;
    warn_of_missing_cluster(runtime, &network);
    new.write().map(|()| json!({}))
}

/// Whether an existing Docker network with this driver uses one of `subnets`.
fn is_any_used_by_docker(subnets: &[IpNet]) -> Result<bool, Error> {
    for (_, network) in docker_store::read_all() {
        match network {
            Ok(network) if network.subnets.iter().any(|subnet| subnets.contains(subnet)) => return Ok(true),
            Err(error) if error.code == Code::Io => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(false)
}

/// Finds an overlay that `cnm` or podman has created, and that has exactly these subnets.
fn find_overlay_with<'a>(networks: &'a [NetworkConfig], subnets: &[IpNet]) -> Option<&'a NetworkConfig> {
    let subnets = BTreeSet::from_iter(subnets.iter().copied());
    let mut overlays = networks.iter().filter(|network| multi_engine::is_joinable(network, Origin::Docker));
    overlays.find(|network| BTreeSet::from_iter(network.ip_subnets()) == subnets)
}

/// Advertises a new overlay and its settings to the other hosts of the cluster.
///
/// With the option `ingress`, the function also creates the overlay's links and rules on this host.
///
/// Call this after responding to `CreateNetwork`: until then, Docker's API does not report the network's name.
///
/// # Errors
/// If Docker does not report the name, the network conflicts with another one, or its links cannot be created. The
/// driver then tries again when the first container starts, and at that point the user sees the error.
pub(crate) fn announce(runtime: &Runtime, request: &NetworkRequest) -> Result<(), Error> {
    let Some(network) = docker_store::read_network(&docker_store::path(&request.id))? else { return Ok(()) };
    // Poll, because Docker does not notify the driver when it has finished creating the network.
    try_wait_until(CREATION_TIME, CREATION_INTERVAL, || {
        Ok::<_, Error>(!network.file().exists() || api::network(&network.id, api::TIMEOUT)?.is_some())
    })?;

    let network = complete_from_api(runtime, network)?;
    if ingress::has_ingress(&network) {
        ingress::join(runtime, &network)?;
    }
    Ok(())
}

/// `DeleteNetwork`: removes a network.
///
/// Docker does not know about network namespaces that were connected with `cnm connect`, so it may remove a network
/// that they still use. The driver cannot prevent that, because Docker ignores its errors. So the driver disconnects
/// these namespaces.
///
/// If the same overlay is also a network of `cnm` or podman on this host, the overlay remains, and the namespaces stay
/// connected.
pub(crate) fn delete(runtime: &Runtime, request: &NetworkRequest) -> Result<Value, Error> {
    let file = docker_store::path(&request.id);
    let _lock = runtime.lock_configurations()?;
    match docker_store::read_network(&file) {
        Ok(Some(network)) => remove(runtime, &network)?,
        Ok(None) => {}
        // The file may be intact, and a later clean-up needs it.
        Err(error) if error.code == Code::Io => {
            return Err(error.with_details("correct that error, and remove the network with `cnm network rm`"));
        }
        Err(error) => {
            eprintln!("{error}; deleting this file; run `cnm prune` to remove the network's stale state");
            if let Some(network) = recover_from_saved_results(runtime, &request.id)? {
                remove_forgotten(runtime, &network)?;
            }
            docker_store::delete_endpoints(&request.id, |_| true)?;
            docker_store::delete(&file)?;
        }
    }
    Ok(json!({}))
}

/// Recovers the configuration of the network `id`, whose file is damaged. Each saved result contains a copy of its
/// network's configuration.
fn recover_from_saved_results(runtime: &Runtime, id: &str) -> Result<Option<NetworkConfig>, Error> {
    let saved_results = runtime.saved_results()?;
    let mut networks = saved_results.iter().filter_map(|saved| network_of(runtime, saved).ok());
    let network = networks.find(|network| network.metadata.id == id);
    Ok(network.map(|network| NetworkConfig { file: docker_store::path(id), ..network }))
}

/// Removes a Docker network from this host, and deletes the file with its saved settings.
fn remove(runtime: &Runtime, network: &DockerNetwork) -> Result<(), Error> {
    // The driver fetches a network's name from Docker before the first container starts. So if `name` is still missing,
    // the network has never had a container, and there is nothing to delete but its file.
    if network.name.is_some() {
        remove_forgotten(runtime, &network.to_cni(&runtime.config_dir)?)?;
    }
    docker_store::delete(&network.file())
}

/// Removes a network that Docker has deleted, and the stale state of its endpoints.
pub fn remove_forgotten(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let saved_results = runtime.saved_results()?;
    // If the same overlay is also a network of `cnm` or podman on this host, disconnect only Docker's containers.
    let is_shared = multi_engine::other_engine(runtime, network)?.is_some();
    attached_to(&saved_results, &network.name)
        .filter(|saved| !is_shared || is_docker_endpoint(network, saved))
        .try_for_each(|saved| disconnect(runtime, network, saved))?;
    docker_store::delete_endpoints(&network.metadata.id, |_| true)?;
    remove_network(runtime, network, IfInUse::Refuse).map(drop)
}

/// Removes the saved networks that Docker does not know, for example because its data directory was deleted.
fn forget_deleted_networks(runtime: &Runtime) {
    // Docker's API does not list a network while Docker is still creating it. So keep a network if its file is recent
    // and the driver has not yet been able to fetch its name.
    let is_old = |file: &Path| {
        let created = fs::metadata(file).and_then(|file| file.modified());
        created.is_ok_and(|time| !SystemTime::now().duration_since(time).is_ok_and(|age| age < CREATION_TIME))
    };
    for (file, network) in docker_store::read_all() {
        if let Ok(network) = network
            && (network.name.is_some() || is_old(&file))
            && matches!(api::network(&network.id, api::TIMEOUT), Ok(None))
            && let Err(error) = remove(runtime, &network)
        {
            eprintln!("{}: cannot remove this network, which Docker has deleted: {error}", file.display());
        }
    }
}

/// Finds the saved Docker network that has this subnet. Subnets are unique on a host.
///
/// # Errors
/// Fails if no network has the subnet, but one of the networks' files is damaged or unreadable. That file may
/// describe the wanted network, so `None` could be wrong.
pub(crate) fn find_by_subnet(subnet: IpNet) -> Result<Option<DockerNetwork>, Error> {
    let mut damaged = None;
    for (file, network) in docker_store::read_all() {
        match network {
            Ok(network) if network.subnets.contains(&subnet) => return Ok(Some(network)),
            Ok(_) => {}
            Err(error) => damaged = Some((file, error)),
        }
    }

    let Some((file, error)) = damaged else { return Ok(None) };
    if error.code == Code::Io {
        return Err(error);
    }
    let id = file.file_stem().unwrap_or_default().to_string_lossy();
    Err(error.with_details(format!(
        "this file describes a Docker network; remove the network with `docker network rm {}`, and create it again \
         with the same options",
        short_id(&id)
    )))
}

/// Returns a network's CNI configuration. If the saved settings do not yet include the network's name, first fetches
/// the name, IP ranges and labels from Docker's API, and saves them.
///
/// The name is needed to derive the default VNI, which must be the same on all hosts. Docker's network id cannot serve
/// for that, because it differs from host to host.
///
/// # Errors
/// If Docker does not report the name, or the network conflicts with an existing network.
pub(crate) fn complete_from_api(runtime: &Runtime, mut network: DockerNetwork) -> Result<NetworkConfig, Error> {
    if network.name.is_some() {
        return network.to_cni(&runtime.config_dir);
    }
    let info = api::network(&network.id, api::TIMEOUT)?;
    let _lock = runtime.lock_configurations()?;
    if let Some(saved) = docker_store::read_network(&network.file())?.filter(|saved| saved.name.is_some()) {
        // Another driver process has saved the network's name while this process waited for the lock.
        return saved.to_cni(&runtime.config_dir);
    }

    // The network may have been removed while this process waited for the lock.
    let info = if network.file().exists() { info } else { None };
    let info = info.ok_or_else(|| {
        Error::new(Code::Internal, format!("Docker has no network {}", network.id))
            .with_details("it was removed or is still being created; check `docker network ls`, and try again")
    })?;
    let name = &info.name;
    cni_protocol::validate_network_name(name).map_err(|_| {
        Error::config(format!("an overlay cannot have the name {name:?}")).with_details(
            "create it again with a name that begins with a letter or digit, and has only ASCII letters, digits, \
             `_`, `.` and `-`",
        )
    })?;

    network.name = Some(name.to_owned());
    network.ranges = info.ipam.config.iter().filter_map(|config| config.ip_range).collect();
    network.labels = info.labels;
    let networks = store::networks(runtime)?;
    if let Some(other) = find_overlay_with(&networks, &network.subnets).filter(|other| other.name != *name) {
        return Err(Error::config(format!("network {name} uses the same subnet as the network {}", other.name))
            .with_details(format!(
                "remove {name}, and create it again with another --subnet, or with the name {} to join that network",
                other.name
            )));
    }

    let mut new = network.to_new_network();
    let existing = multi_engine::inherit_options(runtime, &mut new, Origin::Docker, &networks)?;
    check_inherited_options(&network, &new)?;
    network.options = new.options;

    let cni = network.to_cni(&runtime.config_dir)?;
    let defaults = Defaults::add_protections(&mut BTreeMap::new(), |_| Ok(()))?;
    let explain = |error: Error| defaults.explain(error.into());
    if let Some(existing) = existing {
        multi_engine::check_same_overlay_settings(&cni, existing).map_err(explain)?;
        // Docker joins the existing overlay, so skip the remaining steps, which are for a new overlay.
        return network.write().map(|()| cni);
    }
    check_conflicts(runtime, &cni, &networks).map_err(explain)?;
    // Let the plugins check the configuration again. During `CreateNetwork`, the network's short id stood in for its
    // name. `overlay-agent` needs the real name to compare the new settings with the settings of the overlay's running
    // containers.
    check_configuration(runtime, &cni)?;
    network.write()?;
    definitions::define(&cni);
    Ok(cni)
}

/// Fetches the missing names of saved Docker networks from Docker's API, and saves each name that `is_wanted` accepts.
/// Ignores errors, because Docker may be stopped.
///
/// The saved settings lack the name for a moment after `docker network create`. They lack it for longer if
/// Docker did not answer then.
pub fn learn_names(runtime: &Runtime, is_wanted: impl Fn(&str) -> bool) {
    let unnamed = docker_store::read_all()
        .into_iter()
        .filter_map(|(_, network)| network.ok())
        .filter(|network| network.name.is_none());
    for network in unnamed {
        if api::network(&network.id, api::TIMEOUT).is_ok_and(|info| info.is_some_and(|info| is_wanted(&info.name))) {
            let _ = complete_from_api(runtime, network);
        }
    }
}
