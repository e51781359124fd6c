//! `cnm prune`: removes everything that belongs to deleted sandboxes, and networks that no container uses.

use std::io;

use cni::{Code, Error};

use crate::arguments::PruneArguments;
use crate::cache::{NetnsState, attached_to};
use crate::commands::cleaning::{Pruner, Report, open_host};
use crate::commands::ingress::has_ingress;
use crate::commands::remove::remove_network;
use crate::configuration::Network;
use crate::filter::is_selected;
use crate::output::{Output, Style};
use crate::runtime::Runtime;

/// Finds the networks of `cnm network create` that no container uses, and asks whether to remove them, like Docker. `--force` answers yes.
///
/// # Errors
/// If configurations or results cannot be read.
pub(crate) fn choose_unused_networks(runtime: &Runtime, arguments: &PruneArguments) -> Result<Vec<Network>, Error> {
    if arguments.network.is_some() {
        return Ok(Vec::new());
    }
    let (attachments, connected) = (runtime.attachments()?, lifecycle::connected_endpoints(&mut open_host()?)?);
    let is_used = |network: &Network| {
        attached_to(&attachments, &network.name).any(|attachment| attachment.netns_state() != NetnsState::Deleted)
            || connected.iter().any(|endpoint| endpoint.network == network.name)
    };
    let mut unused = runtime.networks()?;
    unused.retain(|network| {
        // With `ingress`, this host serves the containers of others.
        network.metadata().created_by_cnm
            && !has_ingress(network)
            && !is_used(network)
            && is_selected(&arguments.filter, network, false)
    });
    if unused.is_empty() || arguments.force || arguments.dry_run {
        return Ok(unused);
    }
    let names: Vec<&str> = unused.iter().map(|network| network.name.as_str()).collect();
    eprint!("No container uses these networks: {}\nRemove them? [y/N] ", names.join(", "));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|error| Error::new(Code::Io, format!("cannot read stdin: {error}")))?;
    let is_yes = matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes");
    Ok(if is_yes { unused } else { Vec::new() })
}

/// Removes what deleted sandboxes have left in a network.
///
/// # Errors
/// If something cannot be removed.
pub(crate) fn clean_network(runtime: &Runtime, network: &Network) -> Result<(), Error> {
    let arguments = PruneArguments::default();
    Pruner::new(runtime, &arguments)?.with_lock(&network.name, |pruner| pruner.prune_network(network)).map(drop)
}

/// `cnm prune [NETWORK]`: removes what deleted sandboxes have left in one network, or in all networks, including those whose
/// configuration was deleted. Then removes the networks `unused`. After a failure it continues.
///
/// # Errors
/// If there is no such network, or the links of the host or the results cannot be read.
pub(crate) fn prune(
    runtime: &Runtime,
    arguments: &PruneArguments,
    unused: &[Network],
    style: Style,
) -> Result<Output, Error> {
    let pruner = Pruner::new(runtime, arguments)?;
    if let Some(name) = &arguments.network {
        let name = runtime.network_name(name);
        let report = pruner.with_lock(&name, |pruner| pruner.prune_one(&name))?;
        return Ok(Output::new(report.text(arguments.dry_run, style), report.json(arguments.dry_run)));
    }
    let (mut reports, mut errors) = (Vec::new(), Vec::new());
    for result in pruner.prune_all(unused)?.into_iter().chain(remove_unused(&pruner, unused)?) {
        match result {
            Ok(report) => reports.push(report),
            Err(error) => errors.push(error),
        }
    }
    let text = reports.iter().map(|report| report.text(arguments.dry_run, style)).collect();
    let json = reports.iter().map(|report| report.json(arguments.dry_run)).collect();
    Ok(Output { text, json, errors })
}

/// Removes networks that no container uses.
fn remove_unused(pruner: &Pruner<'_>, unused: &[Network]) -> Result<Vec<Result<Report, Error>>, Error> {
    if unused.is_empty() {
        return Ok(Vec::new());
    }
    let Pruner { runtime, arguments, .. } = pruner;
    let _lock = runtime.lock_configurations()?;
    let remove = |network| {
        let mut report =
            if arguments.dry_run { pruner.prune_network(network)? } else { remove_network(runtime, network, false)? };
        report.is_network_removed = true;
        Ok(report)
    };
    Ok(unused.iter().map(remove).collect())
}
