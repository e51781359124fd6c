//! `cnm network update`: changes a network's [live keys](model::keys::live) in its file, and in its running containers.

mod file;
mod values;

use cni_protocol::{Code, Error};
use cni_runtime::cache::{SavedResult, attached_to};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container::name_or_sandbox;
use cni_runtime::endpoint::Locator;
use cni_runtime::metadata::Origin;
use cni_runtime::repair::RepairMode;
use cni_runtime::runtime::{Runtime, is_rootless_podman, lock_network};
use cni_runtime::sandbox;
use model::LockMode;

use self::file::ChangedFile;
pub use self::values::{Edit, NewValue};
use crate::cni_status::safety_keys::check_names;
use crate::cni_status::{check_plugins, is_invalid_configuration};
use crate::connect::attach::order_gateways;
use crate::engines::multi_engine;
use crate::installed_runtimes::ignored_keys;
use crate::repair::{Outcome, join_ingress_networks, repair_attachments};
use crate::{ingress, store};

/// Changes the keys of the network `argument`. Returns the network, and the keys' new values.
///
/// # Errors
/// If a value is invalid, or does not reach all running containers. The files and rules are then as before.
pub fn update(
    runtime: &Runtime,
    argument: &str,
    edits: &[(String, Edit)],
) -> Result<(NetworkConfig, Vec<NewValue>), Error> {
    refuse_podmans_own(runtime, argument)?;
    let name = store::network(runtime, argument)?.name;
    let read = || -> Result<Vec<NetworkConfig>, Error> {
        Ok(multi_engine::descriptions(runtime)?.into_iter().filter(|network| network.name == name).collect())
    };
    // podman takes these locks in the same order.
    let is_podmans = read()?.iter().any(|network| network.metadata.origin == Origin::Podman);
    let podman_lock = if is_podmans { Some(store::podman::lock_networks()?) } else { None };
    let files_lock = if is_rootless_podman() { None } else { Some(runtime.lock_configurations()?) };
    let network_lock = lock_network(&name, LockMode::Exclusive)?;

    let network = store::network(runtime, &name)?;
    if network.is_built_in() {
        return Err(Error::config(format!("network {name} is built in, and has no file"))
            .with_details("create a network of your own with `cnm network create`"));
    }
    let values = values::compute(runtime, &network, edits)?;
    let mut files = Vec::new();
    for description in read()? {
        let file = ChangedFile::prepare(runtime, &description, &values)?;
        check(runtime, &description, &file.network)?;
        files.push(file);
    }

    if let Err(error) = files.iter().try_for_each(ChangedFile::write).and_then(|()| apply(runtime, &network)) {
        for undo_error in files.iter().filter_map(|file| file.undo().err()) {
            runtime.warn(format!("the change is not undone: {undo_error}"));
        }
        // Ignore the error: the same container fails again.
        let _ = apply(runtime, &network);
        return Err(error.context(format!("network {name} is unchanged")));
    }

    drop((podman_lock, files_lock, network_lock));
    if network.overlay().is_some() {
        join_ingress_networks(runtime, Some(&name)).unwrap_or_else(|error| runtime.warn(error));
    }
    match store::network(runtime, &name) {
        Ok(updated) => ignored_keys::warn(runtime, &updated),
        Err(error) => runtime.warn(error),
    }
    Ok((network, values))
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
    }
    Err(Error::config(format!("network {name} has podman's own driver, which knows none of these keys"))
        .with_details(advice))
}

/// Lets the plugins judge the new configuration. A fault of the host that the old one has, too, does not count.
fn check(runtime: &Runtime, old: &NetworkConfig, new: &NetworkConfig) -> Result<(), Error> {
    let lists = runtime.allow_lists(new)?;
    check_names(new, &lists)?;
    let had_open_dns = runtime.allow_lists(old).is_ok_and(|old| old.to.is_some_and(|list| !list.limits_dns()));
    if had_open_dns && lists.has_names() && lists.to.is_some_and(|list| list.limits_dns()) {
        runtime.note("with names and without internet, only listed names resolve; `cnm refused` shows the others");
    }
    match check_plugins(runtime, new) {
        Err(error)
            if is_invalid_configuration(&error) || check_plugins(runtime, old).err().as_ref() != Some(&error) =>
        {
            Err(error)
        }
        _ => Ok(()),
    }
}

/// Gives a network's running containers the values in its file.
fn apply(runtime: &Runtime, network: &NetworkConfig) -> Result<(), Error> {
    let all = runtime.complete_saved_results()?;
    let saved_results =
        Vec::from_iter(attached_to(&all, &network.name).filter(|saved| !ingress::is_empty_sandbox(saved)).cloned());
    let outcomes = repair_attachments(runtime, &saved_results, &all, RepairMode::HostOnly);
    for (saved, outcome) in saved_results.iter().zip(outcomes) {
        let has_ended = |error: &Error| matches!(error.code, Code::InvalidNetns | Code::UnknownContainer);
        let error = match outcome {
            Outcome::Failed(errors) => errors.into_iter().find(|error| !has_ended(error)),
            Outcome::NotChecked(reason) => {
                Some(Error::config(reason).with_details("stop that container, and repeat the command"))
            }
            Outcome::Intact | Outcome::Repaired(_) => choose_gateway(runtime, saved, &all).err(),
            Outcome::Disconnected | Outcome::ForeignDifferences(_) => None,
        };
        if let Some(error) = error {
            return Err(error.context(format!("the change does not reach {}", name_or_sandbox(saved))));
        }
    }
    Ok(())
}

/// Lets a container's default route follow the new `allowTo`.
fn choose_gateway(runtime: &Runtime, saved: &SavedResult, host_results: &[SavedResult]) -> Result<(), Error> {
    let has_other_networks =
        host_results.iter().any(|other| other.netns == saved.netns && other.id != saved.id && !other.is_loopback());
    if !has_other_networks || Locator::default().path(saved) != saved.netns {
        return Ok(());
    }
    let _lock = sandbox::lock(&saved.netns)?;
    order_gateways(runtime, saved, host_results)
}
