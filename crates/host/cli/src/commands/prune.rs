//! `cnm prune`: removes the links, firewall rules and address reservations of deleted containers. Also removes the
//! networks that no container uses.

use cni_protocol::{AttachmentId, Error};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container::display_name;
use cni_runtime::endpoint::Locator;
use cni_runtime::runtime::Runtime;
use itertools::Itertools;
use networks::remove::prune::{self, PruneOptions, Report};
use networks::remove::remove_unused;
use serde_json::{Value, json};

use crate::arguments::PruneArguments;
use crate::filter::{Usage, is_selected};
use crate::inspect::endpoints_json;
use crate::output::{Output, Style, confirm, fit};

/// Returns the networks that `cnm prune` should remove because no container uses them. Like `docker network prune`, it
/// first asks the user for confirmation, except with `--force` or `--dry-run`.
pub(crate) fn choose_unused_networks(
    runtime: &Runtime,
    arguments: &PruneArguments,
) -> Result<Vec<NetworkConfig>, Error> {
    // `cnm prune NETWORK` removes only stale state, never a network.
    if arguments.network.is_some() {
        return Ok(Vec::new());
    }
    let mut unused = prune::unused_networks(runtime)?;
    unused.retain(|network| is_selected(&arguments.filter, network, Usage::Unused));
    if unused.is_empty() || arguments.force || arguments.dry_run {
        return Ok(unused);
    }

    let names: Vec<&str> = unused.iter().map(|network| network.name.as_str()).collect();
    let question = format!("No container uses these networks: {}\nRemove them?", names.join(", "));
    Ok(if confirm(&question)? { unused } else { Vec::new() })
}

/// Runs `cnm prune [NETWORK]`, which removes the stale links, firewall rules and address reservations of a network.
///
/// Without NETWORK, it does so for every network, and a failure in one network does not stop the others. It then also
/// removes the networks in `unused`, which the caller gets from [`choose_unused_networks`].
pub(crate) fn prune(
    runtime: &Runtime,
    arguments: PruneArguments,
    unused: &[NetworkConfig],
    style: Style,
) -> Result<Output, Error> {
    let PruneArguments { network, all, keep, dry_run, .. } = arguments;
    let options = PruneOptions { all, keep, dry_run };
    // The locator reads nothing before its first use, which is after the pruning.
    let locator = &Locator::default();
    if let Some(network) = network {
        let report = prune::prune(runtime, &network, &options)?;
        return Ok(Output::new(report_text(&report, &options, style), report_json(locator, &report, &options)));
    }

    // `prune_all` skips the `unused` networks, because `remove_unused` prunes them.
    let pruned = prune::prune_all(runtime, &options, unused)?;
    let removed = remove_unused(runtime, unused, &options)?;
    let (reports, errors): (Vec<_>, _) = pruned.into_iter().chain(removed).partition_result();
    let text = reports.iter().map(|report| report_text(report, &options, style)).collect();
    let json = reports.iter().map(|report| report_json(locator, report, &options)).collect();
    Ok(Output { text, json, errors })
}

fn report_text(report: &Report, options: &PruneOptions, style: Style) -> String {
    let (disconnected, deleted, removal) = if options.dry_run {
        ("would be disconnected", "links that would be deleted", "the network would be removed")
    } else {
        ("disconnected", "deleted links", "removed the network")
    };
    let removal = format!("{removal}, because no container uses it\n");
    if report.is_network_removed && report.is_empty() {
        return format!("{}: {removal}", report.network);
    }

    let mut text = format!("{}: {} {disconnected}, {} kept\n", report.network, report.removed.len(), report.kept.len());
    for saved in &report.removed {
        let AttachmentId { container, ifname, .. } = &saved.id;
        let line = format!("{ifname} of {} ({container})", display_name(saved));
        text.push_str(&format!("  {} {}\n", style.bold("-"), fit(&line, usize::MAX)));
    }
    if !report.links.is_empty() {
        text.push_str(&format!("  {deleted}: {}\n", report.links.join(", ")));
    }
    if !report.called.is_empty() {
        text.push_str(&format!("  plugins that have cleaned up: {}\n", report.called.join(", ")));
    }
    if let Some(note) = &report.note {
        text.push_str(&format!("  {note}\n"));
    }
    if report.is_network_removed {
        text.push_str(&format!("  {removal}"));
    }
    text
}

/// Returns a network's report for `--json`. The JSON key `asked` lists the plugins that were called with GC.
fn report_json(locator: &Locator, report: &Report, options: &PruneOptions) -> Value {
    json!({
        "network": report.network,
        "dryRun": options.dry_run,
        "removed": endpoints_json(locator, &report.removed),
        "kept": endpoints_json(locator, &report.kept),
        "links": report.links,
        "asked": report.called,
        "note": report.note,
        "networkRemoved": report.is_network_removed,
    })
}
