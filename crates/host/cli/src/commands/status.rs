//! Implements `cnm status`, which checks the whole host or one network.
//!
//! The module `diagnosis::status` runs the checks. This file formats their results as text and as JSON.

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::Runtime;
use diagnosis::probes::{ProbedConnection, Probes};
use diagnosis::status::{self, Findings, ListsInForce, NetworkReport, NetworkStatus};
use docker_driver::Containers;
use fast_path::{HostKind, Obstacle, State};
use model::Problem;
use networks::default_drop;
use networks::properties::has_pod_routes;
use networks::store::snapshot::HostSnapshot;
use serde_json::json;
use system::message::{and_more, short_list};
use system::process::is_root;

use crate::container_names::insert_names;
use crate::hosts::port_test_table;
use crate::output::{Detail, Output, Style, cell, escape_control_characters, sort_key};

/// Executes `cnm status` without an argument, which checks the whole host.
pub(crate) fn of_host(runtime: &Runtime, detail: Detail, style: Style) -> Result<Output, Error> {
    // Fetch the names and ports of new Docker containers from Docker's API, because the checks need them.
    docker_driver::catch_up(runtime, Containers::New);
    let snapshot = &HostSnapshot::new(runtime);
    let mut report = status::examine_host(snapshot)?;
    report.networks.sort_by_cached_key(|network| sort_key(&network.name));

    let daemons = report.daemons.iter().filter(|daemon| detail == Detail::Verbose || daemon.state != "not needed");
    let daemons = Vec::from_iter(daemons.map(|daemon| [daemon.name, daemon.state].map(str::to_owned)));
    let mut tables = vec![style.table(["DAEMON", "STATE"], &daemons)];
    if !report.networks.is_empty() {
        let rows: Vec<_> = report.networks.iter().map(network_row).collect();
        tables.push(style.table(["NETWORK", "DRIVER", "CONTAINERS", "STATE"], &rows));
        let lists = |network: &NetworkStatus| lists_line(&network.name, network.allow_lists.as_ref(), &report.findings);
        tables.push(report.networks.iter().map(lists).collect());
    }
    if !report.hosts.is_empty() {
        tables.push(port_test_table(&report.hosts, style));
    }

    tables.push(probes_text(&report.probes, detail, style));
    let fast_path = examine_fast_path(snapshot.networks_without_warnings()?);
    tables.push(escape_control_characters(&fast_path.text));
    tables.retain(|table| !table.is_empty());
    if !report.default_drop_chains.is_empty() {
        tables.push(default_drop::describe(&report.default_drop_chains));
    }
    if let Some(owners) = &report.stale_rules {
        tables.push(format!(
            "deleted containers or networks have left stale firewall rules: {owners}; `cnm repair` deletes the rules\n"
        ));
    }

    if detail == Detail::Verbose {
        tables.push(scope_text(&report.findings, style));
    }

    let mut text = tables.join("\n") + &findings_text(snapshot, &report.findings, style);
    if report.findings.problems.is_empty() {
        text += &format!("\n{}\n", summarize(&report.findings, &report.probes, style));
    }
    let mut json = json!(report);
    json["fastPath"] = fast_path.json;
    Ok(Output::new(text, json).with_problems(&report.findings.problems))
}

/// Describes the state of the fast path. The text is empty if the host has not asked for the fast path.
fn examine_fast_path(networks: &[NetworkConfig]) -> Output {
    let (host, daemon) = if networks.iter().any(has_pod_routes) {
        (HostKind::KubernetesNode, "cnm's pod")
    } else {
        (HostKind::Other, "cnm-repair.service")
    };
    let state = fast_path::examine(host);
    let (name, reason) = match &state {
        Ok(State::On) => ("on", None),
        Ok(State::Waiting) => ("off", Some(format!("the firewall has just changed, or {daemon} does not run"))),
        Ok(State::Off(obstacle)) => ("off", Some(obstacle.to_string())),
        Err(error) => ("unknown", Some(error.to_string())),
    };

    let text = match &reason {
        _ if state == Ok(State::Off(Obstacle::NotWanted)) => String::new(),
        Some(reason) => format!("fast path: {name}: {reason}\n"),
        None => format!("fast path: {name}\n"),
    };
    Output::new(text, json!({"state": name, "reason": reason}))
}

/// Returns the last line for a host without a `problem:`. It says "no problems" only if nothing above contradicts it.
fn summarize(findings: &Findings, probes: &Probes, style: Style) -> String {
    let all_probes = probes.outbound.iter().chain(&probes.pods).chain(&probes.ports);
    let closed = all_probes.filter(|probe| probe.is_finding()).count();

    let mut parts = Vec::new();
    let failed = findings.failed_checks.len();
    for (count, noun) in [(findings.warnings.len(), "warning"), (closed, "dropped probe"), (failed, "failed check")] {
        match count {
            0 => {}
            1 => parts.push(format!("1 {noun}")),
            _ => parts.push(format!("{count} {noun}s")),
        }
    }
    if parts.is_empty() { style.green("no problems") } else { style.bold(&(parts.join(" and ") + ", see above")) }
}

/// Says which allow-lists are in force in a network. Empty if it has none.
fn lists_line(network: &str, lists: Option<&ListsInForce>, findings: &Findings) -> String {
    const MAX_ENTRIES: usize = 10;

    let mut options = Vec::new();
    for (key, entries) in lists.into_iter().flatten().rev() {
        let Some(entries) = entries else { continue };
        let (shown, rest) = entries.split_at(entries.len().min(MAX_ENTRIES));
        options.push(format!("{key}={}{}", shown.join(","), and_more(rest.len())));
    }
    let mut state = match lists {
        None => "unknown".to_owned(),
        Some(_) if options.is_empty() => return String::new(),
        Some(_) => options.join("; "),
    };
    if let Some(names) = findings.unconfined.get(network) {
        state += &format!(" (another network leads out of it for {})", cell(&short_list(names, MAX_ENTRIES)));
    }
    if let Some(runtimes) = findings.allow_lists_ignored_by.get(network) {
        format!("lists for {network}, which {} would ignore: {state}\n", runtimes.join(" and "))
    } else if let Some(runtimes) = findings.unknown_runtimes.get(network) {
        format!("lists for {network}, which {} might ignore: {state}\n", runtimes.join(" and "))
    } else {
        format!("lists in force for {network}: {state}\n")
    }
}

fn network_row(network: &NetworkStatus) -> [String; 4] {
    let state = if network.ready { "ready" } else { "not ready" };
    [network.name.clone(), network.driver.clone(), network.containers.to_string(), state.to_owned()]
}

/// Executes `cnm status NETWORK`, which checks one network.
///
/// Two keys of the JSON output need an explanation:
/// - `asked`: whether cnm has called the network's plugins with the CNI command STATUS.
/// - `unchecked`: the number of containers that were not checked, for example because another project's plugin has
///   connected them.
pub(crate) fn of_network(runtime: &Runtime, argument: &str, detail: Detail, style: Style) -> Result<Output, Error> {
    if is_root() {
        docker_driver::catch_up(runtime, Containers::New);
    }
    let snapshot = &HostSnapshot::new(runtime);
    let NetworkReport { network, has_status, findings, unchecked, probes, allow_lists } =
        status::examine_network(snapshot, argument)?;

    let is_ready = findings.problems.is_empty();
    let mut text = if is_ready {
        style.green(&format!("{} is ready", network.name))
    } else {
        format!("containers can be connected to {}, but it has problems", network.name)
    };
    // If cnm has not called the plugins with the CNI command STATUS, "ready" only means that the plugins exist. Add a
    // note that says so.
    //
    // Omit the note if cnm knows the network only from a container's saved ADD result (`is_from_cached_result`). The
    // note claims that the plugins exist, but cnm may not have found such a network's plugins.
    if !has_status && !network.is_from_cached_result {
        text += &format!(
            " (the plugins exist and support CNI {}; a full readiness check needs root and plugins that support CNI \
             1.1.0)",
            network.version
        );
    }
    text += "\n";
    if detail == Detail::Verbose {
        text += &scope_text(&findings, style);
    }
    text += &findings_text(snapshot, &findings, style);
    text += &lists_line(&network.name, allow_lists.as_ref(), &findings);
    text += &probes_text(&probes, detail, style);
    if is_root() {
        let saved_results = Vec::from_iter(snapshot.attachments()?.of(&network.name).cloned());
        text += &default_drop::advise_opening_ports(&saved_results).unwrap_or_default();
    }

    let mut json = json!({"network": network.name, "ready": is_ready, "asked": has_status});
    json["examined"] = json!(findings.examined);
    json["notExamined"] = json!(findings.not_examined);
    json["allowLists"] = json!(allow_lists);
    json["probes"] = json!(probes);
    let mut findings_json = json!(findings);
    for (key, list) in [("problems", &findings.problems), ("warnings", &findings.warnings)] {
        if !list.is_empty() {
            json[key] = findings_json[key].take();
        }
    }
    if !findings.allow_lists_ignored_by.is_empty() {
        json["allowListsIgnoredBy"] = json!(findings.allow_lists_ignored_by);
    }
    if !findings.unconfined.is_empty() {
        json["unconfined"] = json!(findings.unconfined);
    }
    if unchecked > 0 {
        json["unchecked"] = json!(unchecked);
    }
    Ok(Output::new(text, json).with_problems(&findings.problems))
}

/// Formats a table of the probes that have not passed. `--verbose` adds the others, and those that were skipped.
fn probes_text(probes: &Probes, detail: Detail, style: Style) -> String {
    let all = probes.outbound.iter().chain(&probes.pods).chain(&probes.ports);
    let needs_attention = |probe: &&ProbedConnection| probe.is_finding() || probe.state == "unknown";
    let rows = Vec::from_iter(all.filter(|probe| detail == Detail::Verbose || needs_attention(probe)).map(probe_row));
    let mut text = if rows.is_empty() { String::new() } else { style.table(["PROBE", "NETWORK", "RESULT"], &rows) };
    if detail == Detail::Brief {
        return text;
    }
    for subject in &probes.not_probed {
        text += &format!("{} {}\n", style.dim("not probed:"), escape_control_characters(subject));
    }
    text
}

fn probe_row(ProbedConnection { network, from, to, protocol, state, cause }: &ProbedConnection) -> [String; 3] {
    let result = cause.as_ref().map_or(state.to_string(), |cause| format!("{state}: {}", cause.text));
    [format!("{from} → {to}/{protocol}"), network.clone().unwrap_or_default(), result]
}

fn scope_text(findings: &Findings, style: Style) -> String {
    let mut text = String::new();
    if !findings.examined.is_empty() {
        text += &format!("{} {}\n", style.dim("examined:"), escape_control_characters(&findings.examined.join("; ")));
    }
    // `findings_text` has the failed checks.
    let skipped = findings.not_examined.iter().filter(|subject| !findings.failed_checks.contains(subject));
    text.extend(skipped.map(|subject| not_examined_line(subject, style)));
    text
}

fn not_examined_line(subject: &str, style: Style) -> String {
    format!("{} {}\n", style.dim("not examined:"), escape_control_characters(subject))
}

fn findings_text(snapshot: &HostSnapshot<'_>, findings: &Findings, style: Style) -> String {
    // The details keep the paths: a command there may reconnect a container, whose name is unknown in between.
    let describe = |problem: &Problem| insert_names(snapshot, &problem.msg);
    let warnings = findings.warnings.iter().map(|warning| style.warning(&describe(warning), &warning.details));
    let problems = findings.problems.iter().map(|problem| style.problem(&describe(problem), &problem.details));
    let failed_checks = findings.failed_checks.iter().map(|subject| not_examined_line(subject, style));
    failed_checks.chain(warnings).chain(problems).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failed_check_keeps_the_summary_from_saying_no_problems() {
        let mut findings = Findings { not_examined: vec!["daemons: no /proc".into()], ..Findings::default() };
        assert_eq!(summarize(&findings, &Probes::default(), Style::PLAIN), "no problems");

        findings.failed_checks.clone_from(&findings.not_examined);
        assert_eq!(summarize(&findings, &Probes::default(), Style::PLAIN), "1 failed check, see above");
    }
}
