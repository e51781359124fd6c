//! `cnm network update`: changes a network's [live keys](model::keys::live) in its file, and in its running containers.

mod cluster_lists;
mod file;
mod values;

use std::path::Path;

use agent_protocol::lists::{ListEdit, NetworkLists};
use cni_protocol::{Code, Error};
use cni_runtime::cache::{SavedResult, attached_to};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container::name_or_sandbox;
use cni_runtime::endpoint::{LinkState, Locator};
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_chain::join_errors;
use cni_runtime::repair::{RepairMode, reason_to_skip};
use cni_runtime::runtime::{Runtime, is_rootless_podman, lock_network};
use cni_runtime::sandbox::{self, without_var};
use engine_client::podman::internals::lock_networks;
use installed_runtimes::ignored_keys;
use model::keys::firewall::ALLOW_TO;
use model::keys::vxlan_overlay::ENCRYPTED;
use model::{ALLOW_LIST_KEYS, LockMode, PENDING_LISTS_FILE};

use self::file::ChangedFile;
pub use self::values::{Edit, NewValue};
use crate::cluster::{agent, definitions};
use crate::cni_status::safety_keys::check_names;
use crate::cni_status::{check_plugins, is_invalid_configuration};
use crate::connect::attach::apply_plan;
use crate::container_plan::{check_internal_network, group_by_container};
use crate::engines::multi_engine;
use crate::repair::{Outcome, Unsaved, join_ingress_networks, repair_with_unsaved};
use crate::{ingress, store};

/// What an update has done.
pub struct Update {
    /// The network, as it was before.
    pub network: NetworkConfig,
    /// The keys' new values.
    pub values: Vec<NewValue>,
    /// What the overlay's other hosts must change. `None` if the update does not concern them.
    shared: Option<Vec<ListEdit>>,
}

/// The origin of an update: this host's command, or another host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Requester {
    User,
    OtherHost,
}

/// Changes the keys of the network `argument`. An overlay's allow-lists change on all of its hosts.
///
/// # Errors
/// If a value is invalid, or does not reach all running containers. The files and rules are then as before, unless the
/// error says otherwise.
pub fn update(runtime: &Runtime, argument: &str, edits: &[(String, Edit)]) -> Result<Update, Error> {
    refuse_podmans_own(runtime, argument)?;
    // An earlier change of another host must not undo this one. If it fails, this update may be the remedy.
    apply_cluster_edits(runtime).unwrap_or_else(|error| runtime.warn(error));

    let mut update = update_this_host(runtime, argument, edits, Requester::User)?;
    if let Some(shared) = update.shared.take() {
        cluster_lists::publish(runtime, &update.network.name, shared)?;
    }
    Ok(update)
}

/// Applies the changes of allow-lists that `cnm network update` has made on other hosts. Continues after a failure.
pub fn apply_cluster_edits(runtime: &Runtime) -> Result<(), Error> {
    if is_rootless_podman() || matches!(Path::new(PENDING_LISTS_FILE).try_exists(), Ok(false)) {
        return Ok(());
    }

    let mut errors = Vec::new();
    for lists in cluster_lists::read_all()?.iter().filter(|lists| lists.edits.iter().any(|edit| edit.is_pending)) {
        let context = format!("cannot apply another host's change of network {}", lists.network);
        errors.extend(apply_pending(runtime, lists).err().map(|error| error.context(context)));
    }
    join_errors(&errors)
}

fn apply_pending(runtime: &Runtime, lists: &NetworkLists) -> Result<(), Error> {
    let network = store::network(runtime, &lists.network)?;
    if definitions::is_agent_overlay(&network) {
        let edits = cluster_lists::to_own_edits(runtime, &network, lists)?;
        if !edits.is_empty() {
            update_this_host(runtime, &lists.network, &edits, Requester::OtherHost)?;
        }
    }
    cluster_lists::confirm(lists)
}

fn update_this_host(
    runtime: &Runtime,
    argument: &str,
    edits: &[(String, Edit)],
    requester: Requester,
) -> Result<Update, Error> {
    let name = store::network(runtime, argument)?.name;
    let read = || -> Result<Vec<NetworkConfig>, Error> {
        Ok(multi_engine::descriptions(runtime)?.into_iter().filter(|network| network.name == name).collect())
    };
    // podman takes these locks in the same order.
    let is_podmans = read()?.iter().any(|network| network.metadata.origin == Origin::Podman);
    let podman_lock = if is_podmans { Some(lock_networks()?) } else { None };
    let files_lock = if is_rootless_podman() { None } else { Some(runtime.lock_configurations()?) };
    let network_lock = lock_network(&name, LockMode::Exclusive)?;

    let network = store::network(runtime, &name)?;
    if network.is_built_in() {
        return Err(Error::config(format!("network {name} is built in, and has no file"))
            .with_details("create a network of your own with `cnm network create`"));
    }
    let has_other_hosts = definitions::is_agent_overlay(&network) && agent::may_know_other_hosts();
    let in_cluster = if has_other_hosts { cluster_lists::read(&name) } else { Ok(NetworkLists::default()) };
    let known = in_cluster.as_ref().cloned().unwrap_or_default();
    let values = values::compute(runtime, &network, edits, &known)?;

    let mut shared = None;
    let names_a_list = values.iter().any(|value| ALLOW_LIST_KEYS.contains(&value.key.name));
    if has_other_hosts && names_a_list && requester == Requester::User {
        let changes = cluster_lists::describe_change(runtime, &network, edits, &values, &known)?;
        match in_cluster {
            Ok(_) => shared = Some(changes),
            Err(_) if changes.is_empty() => {}
            Err(error) => {
                return Err(
                    error.context(format!("network {name} is unchanged, because its other hosts cannot follow"))
                );
            }
        }
    }

    let mut files = Vec::new();
    for description in read()? {
        let file = ChangedFile::prepare(runtime, &description, &values)?;
        check(runtime, &description, &file.network)?;
        files.push(file);
    }
    refuse_skipped_containers(runtime, &name).map_err(|error| error.context(format!("network {name} is unchanged")))?;

    let changes_allow_to = values.iter().any(|value| value.key.name == ALLOW_TO.name);
    let applied = files.iter().try_for_each(ChangedFile::write).and_then(|()| apply(runtime, &network));
    if let Err(error) = applied {
        return Err(undo(runtime, &network, &files, error));
    }
    if changes_allow_to {
        choose_gateways(runtime, &name).map_err(|error| {
            error.context(format!("network {name} has the change, but a gateway has not followed it"))
        })?;
    }

    drop((podman_lock, files_lock, network_lock));
    if values.iter().any(|value| value.key.name == ENCRYPTED.name) {
        definitions::define(&store::network(runtime, &name)?);
    }
    if network.overlay().is_some() {
        join_ingress_networks(runtime, Some(&name)).unwrap_or_else(|error| runtime.warn(error));
    }
    match store::network(runtime, &name) {
        Ok(updated) => {
            if updated.required_plugins().is_empty() {
                ignored_keys::warn(runtime, &updated);
            }
            if let Err(error) = runtime.allow_lists(&updated).and_then(|lists| check_internal_network(&updated, &lists))
            {
                runtime.warn(format!("network {name}: {error}"));
            }
        }
        Err(error) => runtime.warn(error),
    }
    Ok(Update { network, values, shared })
}

/// Fails for a network of podman's own drivers. podman's package brings a CNI file `podman`, which podman 5 ignores.
fn refuse_podmans_own(runtime: &Runtime, name: &str) -> Result<(), Error> {
    let mut advice = "create a network with `podman network create -d cnm-bridge`".to_owned();
    if name == "podman" && !runtime.cache.has_attachment_to(name) {
        advice += "; with podman 4, repeat the command while a container runs";
    } else if store::network(runtime, name).is_ok()
        || store::invalid_file_advice(runtime, name).is_some()
        || store::podman::subnets_by_network().iter().all(|(other, _)| other != name)
    {
        return Ok(());
    } else {
        advice = format!("remove it with `podman network rm {name}`, and {advice}");
    }
    Err(Error::config(format!("network {name} has podman's own driver, which knows none of these keys"))
        .with_details(advice))
}

/// Validates the new configuration. Ignores an error about the host if the old configuration gets it, too.
fn check(runtime: &Runtime, old: &NetworkConfig, new: &NetworkConfig) -> Result<(), Error> {
    let lists = runtime.allow_lists(new)?;
    check_names(new, &lists)?;
    let had_open_dns = runtime.allow_lists(old).is_ok_and(|old| old.to.is_some_and(|list| !list.limits_dns()));
    if had_open_dns && lists.to.is_some_and(|list| !list.0.is_empty() && list.limits_dns()) {
        runtime.note("without internet in allowTo, only listed names resolve; `cnm refused` shows the others");
    }
    let Err(error) = check_plugins(runtime, new) else { return Ok(()) };
    // The agent refuses an overlay that lacks another host's list, which this update may be about to add.
    let is_invalid = is_invalid_configuration(&error) && !definitions::is_agent_overlay(old);
    if is_invalid || check_plugins(runtime, old).err().as_ref() != Some(&error) { Err(error) } else { Ok(()) }
}

/// Restores the files and rules. Returns `error`, extended with the network's resulting state.
fn undo(runtime: &Runtime, network: &NetworkConfig, files: &[ChangedFile], error: Error) -> Error {
    let name = &network.name;
    let file_errors = Vec::from_iter(files.iter().filter_map(|file| file.undo().err()));
    if let Err(undo_error) = join_errors(&file_errors) {
        let msg = format!("the change of network {name} has failed, but its file still has it: {}", error.msg);
        let advice = format!("{undo_error}; correct that, and repeat the command or give the former value");
        return Error::new(error.code, msg).with_details(advice);
    }

    // Ignore the containers that the repair skips: the update has skipped them, too.
    let undone = repair_containers(runtime, network).and_then(|outcomes| {
        let errors = outcomes.into_iter().filter_map(|(_, outcome)| find_error(&outcome).cloned());
        join_errors(&Vec::from_iter(errors))
    });
    match undone {
        Ok(()) => error.context(format!("network {name} is unchanged")),
        Err(_) => {
            let msg =
                format!("the file of network {name} is unchanged, but its containers may have a part of the change");
            let advice = format!("correct that error, and run `cnm repair {name}`");
            Error::new(error.code, format!("{msg}: {error}")).with_details(advice)
        }
    }
}

/// Fails if a repair would not call the plugins of one of the network's containers.
fn refuse_skipped_containers(runtime: &Runtime, network: &str) -> Result<(), Error> {
    let runtime = &runtime.batched();
    let locator = Locator::default();
    for saved in &containers_of(&runtime.complete_saved_results()?, network) {
        // The repair reports an error, or finds that the container has ended.
        if let Ok(Some(reason)) = reason_to_skip(runtime, &locator, saved, RepairMode::HostOnly) {
            return Err(unreached(saved, skipped(&reason)));
        }
    }
    Ok(())
}

/// Gives a network's running containers the values in its file.
fn apply(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    for (saved, outcome) in repair_containers(runtime, network)? {
        let error = match &outcome {
            Outcome::NotChecked(reason) => Some(skipped(reason)),
            _ => find_error(&outcome).cloned(),
        };
        if let Some(error) = error {
            return Err(unreached(&saved, error));
        }
    }
    Ok(())
}

fn skipped(reason: &str) -> Error {
    Error::config(reason).with_details("stop that container, and repeat the command")
}

fn unreached(saved: &SavedResult, cause: Error) -> Error {
    // Without a saved result, only the container's id is known.
    let name = if saved.netns.is_empty() { saved.id.container.clone() } else { name_or_sandbox(saved) };
    cause.context(format!("the change does not reach {name}"))
}

fn containers_of(all: &[SavedResult], network: &str) -> Vec<SavedResult> {
    attached_to(all, network).filter(|saved| !ingress::is_empty_sandbox(saved)).cloned().collect()
}

fn repair_containers(runtime: &Runtime, network: &NetworkConfig) -> Result<Vec<(SavedResult, Outcome)>, Error> {
    let all = runtime.complete_saved_results()?;
    let saved_results = containers_of(&all, &network.name);
    let unsaved = Unsaved::OfNetwork(&network.name);
    let (outcomes, others) = repair_with_unsaved(runtime, &saved_results, &all, unsaved, RepairMode::HostOnly);
    let of_network = others.into_iter().filter(|(saved, _)| saved.id.network == network.name);
    Ok(saved_results.into_iter().zip(outcomes).chain(of_network).collect())
}

/// Returns why the repair of a container has failed, unless that container has ended.
fn find_error(outcome: &Outcome) -> Option<&Error> {
    let Outcome::Failed(errors) = outcome else { return None };
    errors.iter().find(|error| !matches!(error.code, Code::InvalidNetns | Code::UnknownContainer))
}

/// Lets the default routes of a network's containers follow its new `allowTo`.
fn choose_gateways(runtime: &Runtime, network: &str) -> Result<(), Error> {
    let all = runtime.complete_saved_results()?;
    for saved_results in group_by_container(&all).into_values().filter(|saved_results| saved_results.len() > 1) {
        let Some(saved) = saved_results.iter().find(|saved| saved.id.network == network) else { continue };
        let _lock = sandbox::lock(&saved.netns)?;
        let endpoint = Locator::default().try_locate(saved)?;
        if endpoint.link_state != LinkState::Marked || endpoint.netns != saved.netns {
            continue;
        }
        // The container may have joined or left a network before it was locked.
        let current = runtime.cache.read_mentioning(&[without_var(&saved.netns)])?;
        current.check_complete()?;
        if current.saved_results.contains(saved) {
            apply_plan(runtime, saved, &current.saved_results)
                .map_err(|error| error.context(name_or_sandbox(saved)).with_details("run `cnm repair`"))?;
        }
    }
    Ok(())
}
