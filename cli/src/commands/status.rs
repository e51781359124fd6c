//! `cnm status`: the state of the host, or of one network.

use cni::Error;
use docker_driver::Containers;
use libcni::runtime::Runtime;
use networks::health::{self, Network, NetworkReport, Problem};
use serde_json::json;
use system::process::is_root;

use crate::hosts::tested_table;
use crate::output::{Output, Style, sort_key};

/// `cnm status`.
pub(crate) fn of_host(runtime: &Runtime, style: Style) -> Result<Output, Error> {
    docker_driver::catch_up(runtime, Containers::New);
    let mut report = health::examine_host(runtime)?;
    report.networks.sort_by_cached_key(|network| sort_key(&network.name));

    let daemons: Vec<_> = report.daemons.iter().map(|daemon| [daemon.name, daemon.state].map(str::to_owned)).collect();
    let mut tables = vec![style.table(["DAEMON", "STATE"], &daemons)];
    if !report.networks.is_empty() {
        let rows: Vec<_> = report.networks.iter().map(network_row).collect();
        tables.push(style.table(["NETWORK", "DRIVER", "CONTAINERS", "STATE"], &rows));
    }
    if !report.hosts.is_empty() {
        tables.push(tested_table(&report.hosts, style));
    }

    let mut text = tables.join("\n") + &problems_text(&report.problems, style);
    if report.problems.is_empty() {
        text += &format!("\n{}\n", style.green("no problems"));
    }
    text += &unchecked_text(report.networks.iter().map(|network| network.unchecked).sum());
    Ok(Output::new(text, json!(report)).with_problems(!report.problems.is_empty()))
}

fn network_row(network: &Network) -> [String; 4] {
    let state = if network.ready { "ready" } else { "has problems" };
    [network.name.clone(), network.driver.clone(), network.containers.to_string(), state.to_owned()]
}

/// `cnm status NETWORK`.
pub(crate) fn of_network(runtime: &Runtime, argument: &str, style: Style) -> Result<Output, Error> {
    if is_root() {
        docker_driver::catch_up(runtime, Containers::New);
    }
    let NetworkReport { network, has_status, problems, unchecked } = health::examine_network(runtime, argument)?;

    let mut text = if problems.is_empty() {
        style.green(&format!("{} is ready", network.name))
    } else {
        format!("containers can be connected to {}, but it has problems", network.name)
    };
    if !has_status {
        text += &format!(
            " (the plugins exist and support CNI {}; run as root, those that support CNI 1.1.0 also check the host)",
            network.version
        );
    }
    text += &format!("\n{}{}", problems_text(&problems, style), unchecked_text(unchecked));

    let mut json = json!({"network": network.name, "ready": problems.is_empty(), "asked": has_status});
    if !problems.is_empty() {
        json["problems"] = json!(problems);
    }
    if unchecked > 0 {
        json["unchecked"] = json!(unchecked);
    }
    Ok(Output::new(text, json).with_problems(!problems.is_empty()))
}

fn problems_text(problems: &[Problem], style: Style) -> String {
    problems.iter().map(|problem| style.problem(&problem.msg, &problem.details)).collect()
}

fn unchecked_text(count: usize) -> String {
    let containers = if count == 1 { "container was" } else { "containers were" };
    if count == 0 {
        String::new()
    } else {
        format!("{count} {containers} not checked: `cnm repair --dry-run` says why\n")
    }
}
