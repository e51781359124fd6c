//! `cnm status`: checks the current state of the daemons, the networks and the other hosts.
//!
//! [`examine_host`] checks everything, and [`examine_network`] checks one network. Both collect [`Findings`]: the
//! problems, the checks that were run ("examined"), and the checks that were skipped ("not examined").

mod allow_lists;
mod cluster;
mod containers;
mod daemons;
mod dns;
mod engines;
mod findings;
mod health;
mod ignored_keys;
mod plans;
mod pod_network;
mod routes;
mod safety_settings;

use std::path::Path;
use std::{fs, io};

use agent_protocol::CONFIG_FILE;
use agent_protocol::status::Host;
use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_choice::has_foreign_link;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::{Runtime, is_rootless_podman};
use model::Problem;
use networks::cluster::{agent, definitions};
use networks::create::remote_overlays;
use networks::default_drop::{ChainPorts, default_drop_chains};
use networks::engines::multi_engine;
use networks::properties::driver;
use networks::repair::host;
use networks::store::attachments::Attachments;
use networks::store::conflist::is_for_pods;
use networks::store::invalid_file::InvalidFile;
use networks::store::podman::{find_ignored_allow_lists, is_rootless};
use networks::store::snapshot::HostSnapshot;
use networks::{cni_status, store};
use serde::Serialize;
use system::process::is_root;
use system::progress;

pub use self::allow_lists::ListsInForce;
use self::containers::Containers;
pub use self::daemons::Daemon;
pub use self::findings::Findings;
use crate::probes::{Coverage, Probes};

/// What `cnm status` is never able to check. The report lists this text under "not examined".
const NEVER_EXAMINED: &str = "single rules of other firewalls, routes by packet marks, and what is beyond the hosts";
const ROOT_SUBJECT: &str =
    "root's networks and daemons, which a user without root cannot see; to examine them, run `cnm status` as root";
const STATUS_SUBJECT: &str = "that containers can be started";

/// The state of one network on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NetworkStatus {
    /// The network's name.
    pub name: String,
    /// The network's driver, under the name that Docker uses.
    pub driver: String,
    /// The number of the network's containers on this host.
    pub containers: usize,
    /// The number of containers that were not checked, for example because another project's plugin has connected them.
    pub unchecked: usize,
    /// Whether the network has no problem, and accepts new containers.
    pub ready: bool,
    /// `None` if the lists are unknown.
    #[serde(rename = "allowLists")]
    pub allow_lists: Option<ListsInForce>,
}

/// The state of this host.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    /// The state of each of cnm's daemons on this host.
    pub daemons: Vec<Daemon>,
    /// The host's networks. A built-in network, such as `bridge`, is listed only if it has containers.
    pub networks: Vec<NetworkStatus>,
    /// The other hosts of the cluster.
    pub hosts: Vec<Host>,
    /// The problems, and the checks that were run or skipped.
    #[serde(flatten)]
    pub findings: Findings,
    /// The results of the probes.
    pub probes: Probes,
    /// Other programs' firewall chains that drop forwarded packets by default. A chain is listed only if it filters the
    /// packets of a published port.
    #[serde(rename = "droppingChains", skip_serializing_if = "Vec::is_empty")]
    pub default_drop_chains: Vec<ChainPorts>,
    /// The deleted containers and networks that still have firewall rules. Such stale rules do not count as a problem,
    /// because a runtime may be about to delete them.
    #[serde(rename = "staleRules", skip_serializing_if = "Option::is_none")]
    pub stale_rules: Option<String>,
}

/// The networks that `cnm status` examines, and their containers.
#[derive(Clone, Copy)]
struct Scope<'a> {
    runtime: &'a Runtime,
    /// The attachments of the whole host.
    attachments: &'a Attachments,
    networks: &'a [NetworkConfig],
    /// The network's name, if the user has asked about a single network.
    only_network: Option<&'a str>,
}

impl Scope<'_> {
    fn includes(self, network: &str) -> bool {
        self.only_network.is_none_or(|name| name == network)
    }
}

/// Checks the daemons, all networks, the firewall and the other hosts of the cluster. Needs root.
pub fn examine_host(snapshot: &HostSnapshot<'_>) -> Result<Report, Error> {
    let runtime = snapshot.runtime;
    let mut invalid_files = snapshot.files()?.invalid_files.clone();
    let attachments = snapshot.attachments()?;
    let mut networks = snapshot.networks_without_warnings()?.to_vec();
    networks.retain(|network| !network.is_built_in() || attachments.has_network(&network.name));
    // podman's package brings a file for its default network, which podman 5 does not use.
    networks.retain(|network| network.name != "podman" || is_used(runtime, network, attachments));
    let mut report = Report::default();
    // Root's containers and daemons are outside rootless podman's namespaces.
    if is_rootless_podman() {
        networks.retain(|network| is_rootless(network) || attachments.has_network(&network.name));
        invalid_files.retain(|(file, _)| !file.starts_with(&runtime.config_dir));
        report.findings.not_examined.push(ROOT_SUBJECT.into());
    }

    for (file, reason) in invalid_files {
        report.findings.add(describe_invalid_file(runtime, &file, &reason, &networks));
    }

    let scope = Scope { runtime, attachments, networks: &networks, only_network: None };
    let is_agent_down = report.add_cluster_and_probes(scope);
    let findings = &mut report.findings;
    if !is_agent_down {
        for network in remote_overlays::networks_hiding_overlays(&networks) {
            findings.add_error(&network.name, remote_overlays::hidden_overlay_error(network));
        }
    }
    report.daemons.extend(daemons::examine(findings, &multi_engine::descriptions_in(snapshot)?));
    pod_network::examine(findings, &networks);
    engines::examine_docker_policy(findings);
    engines::examine_podman_backend(findings);
    health::examine(findings);
    safety_settings::examine(findings, &networks, Coverage::WholeHost);
    ignored_keys::examine_runtimes(findings, runtime, &networks);
    for (network, warning) in find_ignored_allow_lists() {
        findings.add_warning(&network, warning);
    }
    containers::examine_port_conflicts(findings, scope);
    containers::examine_ports_in_both_backends(findings, attachments.all());
    containers::examine_admin_rules(findings);

    let mut containers = Containers::check(scope);
    for network in progress::count("network", &networks) {
        let name = &network.name;
        // Skip STATUS for an overlay while the agent is down: the plugin would only report the agent's failure again.
        let lacks_agent = is_agent_down && definitions::is_agent_overlay(network);
        let error = if lacks_agent { None } else { examine_cni_status(findings, snapshot, network).err() };
        let can_start = !lacks_agent && error.is_none();
        if let Some(error) = error {
            if is_used(runtime, network, attachments) {
                findings.add_error(name, error);
            } else {
                findings.add_warning(name, advise_for_unused(network, error));
            }
        }
        let unchecked = containers.report(findings, name);
        allow_lists::examine(findings, scope, network);
        containers::examine_addresses(findings, network, attachments);

        report.networks.push(NetworkStatus {
            name: name.clone(),
            driver: driver(network).to_owned(),
            containers: attachments.of(name).count(),
            unchecked,
            ready: can_start,
            allow_lists: allow_lists::in_force(scope, network).ok(),
        });
    }

    containers.report_unsaved(findings);
    plans::examine(findings, scope);
    dns::examine(findings, scope);

    findings.add_probes(&report.probes);
    for network in &mut report.networks {
        network.ready &= !findings.has_problem_in(&network.name);
    }

    containers::record_unsaved_as_not_examined(findings, scope);
    let host_result = report.add_host();
    // Scripts can find this text in the list `examined` of `cnm status --json`, so it must not change.
    report.findings.record_check("firewall chains that drop by default", host_result);
    report.findings.not_examined.push(NEVER_EXAMINED.into());
    Ok(report)
}

/// Returns the problem of an invalid configuration file. It is only a warning, except in these cases:
///
/// - The file configures the network of Kubernetes pods.
/// - A network has containers but no valid file, and the file mentions that network or cannot be read.
fn describe_invalid_file(runtime: &Runtime, file: &Path, reason: &str, networks: &[NetworkConfig]) -> Problem {
    let content = fs::read(file).map(|bytes| InvalidFile::new(file, &bytes));
    let may_mention = |name: &str| match &content {
        Ok(content) => content.mentions(name),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    };
    let network = networks.iter().find(|network| network.is_from_cached_result && may_mention(&network.name));
    let msg = format!("{} cannot be used: {reason}", file.display());
    if is_for_pods(&runtime.config_dir, file) || network.is_some() {
        Problem { network: network.map(|network| network.name.clone()), ..Problem::error(msg, "correct the error") }
    } else {
        Problem::warning(msg, format!("correct the error, or delete {} if no network needs it", file.display()))
    }
}

/// Whether a network appears to be in use: it has a container, is meant for pods, or was created by cnm, podman or
/// Docker.
///
/// A network that meets none of these conditions may be just an example configuration that a package has installed.
fn is_used(runtime: &Runtime, network: &NetworkConfig, attachments: &Attachments) -> bool {
    network.metadata.origin != Origin::Other
        || is_for_pods(&runtime.config_dir, &network.file)
        || attachments.of(&network.name).any(|saved| !attachments.is_deleted(saved))
}

/// Replaces the advice for a network that nothing seems to use. Following the plugin's advice could harm the networks
/// of the program that has installed the file.
fn advise_for_unused(network: &NetworkConfig, error: Error) -> Error {
    error.with_details(format!(
        "no container is known to use {}, so you may ignore this; if a runtime needs that file, see `cnm status {}`",
        network.file.display(),
        network.name
    ))
}

/// Checks that a network is ready for new containers (see [`cni_status::check_network`]). Records in `findings` whether
/// this check was run or skipped.
///
/// Returns true if every plugin was called, and an error if the network is not ready.
fn examine_cni_status(
    findings: &mut Findings,
    snapshot: &HostSnapshot<'_>,
    network: &NetworkConfig,
) -> Result<bool, Error> {
    let name = &network.name;
    let runtime = snapshot.runtime;
    if let Some(reason) = find_reason_to_skip_status(snapshot, network)? {
        findings.not_examined.push(format!("{STATUS_SUBJECT} in network {name}, because {reason}"));
        return Ok(false);
    }

    if let Some(warning) = network.overlay().and_then(|overlay| overlay.find_shared_addresses()) {
        findings.add_warning(name, warning);
    }
    ignored_keys::examine_plugins(findings, runtime, network);
    let has_status = cni_status::check_network(runtime, network)?;
    if has_status {
        findings.record_check(STATUS_SUBJECT, Ok(()));
    } else if is_root() {
        let reason = "this check needs cniVersion 1.1.0 in the configuration, and plugins that support it";
        findings.not_examined.push(format!("{STATUS_SUBJECT} in network {name}, because {reason}"));
    }
    Ok(has_status)
}

fn find_reason_to_skip_status(snapshot: &HostSnapshot<'_>, network: &NetworkConfig) -> Result<Option<String>, Error> {
    let runtime = snapshot.runtime;
    // If a network is known only from a container's saved result, that container's runtime may have its own plugin
    // directory. So if cnm's `CNI_PATH` lacks one of the plugins, skip the check instead of reporting an error.
    if network.is_from_cached_result
        && let Some(plugin) = network.plugins.iter().find(|plugin| !runtime.is_own_plugin(&plugin.name))
    {
        return Ok(Some(format!("CNI_PATH has no plugin `{}` from cnm", plugin.name)));
    }
    // A running container proves that its runtime has found another project's plugin.
    if network.metadata.origin == Origin::Other
        && let Some(plugin) = network.plugins.iter().find(|plugin| !runtime.has_plugin(&plugin.name))
        && let attachments = snapshot.attachments()?
        && attachments.of(&network.name).any(|saved| has_foreign_link(attachments.locator(), saved))
    {
        return Ok(Some(format!("the plugin `{}` is not in cnm's CNI_PATH", plugin.name)));
    }
    // Skip Multus: it only passes STATUS on to the pod network, which `cnm status` checks separately. The call would
    // also fail inside cnm's Kubernetes pod, where the socket of Multus's daemon is not mounted.
    let Some(multus) = network.plugin(PluginKind::Multus) else { return Ok(None) };
    runtime.find(multus)?;
    Ok(Some("it uses Multus".into()))
}

/// The result of [`examine_network`].
#[derive(Debug, Clone)]
pub struct NetworkReport {
    /// The configuration of the examined network.
    pub network: NetworkConfig,
    /// Whether all of the network's plugins were called with CNI's STATUS command. See [`cni_status::check_network`].
    pub has_status: bool,
    /// The network's problems, and the checks that were run or skipped.
    pub findings: Findings,
    /// The number of containers that were not checked. See [`NetworkStatus::unchecked`].
    pub unchecked: usize,
    /// The results of the probes.
    pub probes: Probes,
    /// `None` if the lists are unknown.
    pub allow_lists: Option<ListsInForce>,
}

/// Checks one network and its containers. `argument` is the network's name or id.
///
/// # Errors
/// If the network does not exist, or cannot accept new containers.
pub fn examine_network(snapshot: &HostSnapshot<'_>, argument: &str) -> Result<NetworkReport, Error> {
    let runtime = snapshot.runtime;
    let network = match remote_overlays::find(snapshot, argument) {
        Some(network) if !runtime.cache.has_attachment_to(&network.name) => {
            // The overlay exists only on other hosts. Check that `cnm` would be able to create it on this host, too.
            remote_overlays::definition_for_creation(&network.name).map(|_| network)?
        }
        _ => snapshot.network(argument)?,
    };
    store::refuse_ignored_file(runtime, &network)?;
    let mut findings = Findings::default();
    let has_status = examine_cni_status(&mut findings, snapshot, &network)?;
    if !is_root() {
        findings.not_examined.push("the host and the containers; to examine them, run `cnm status` as root".into());
        let probes = Probes::default();
        return Ok(NetworkReport { network, has_status, findings, unchecked: 0, probes, allow_lists: None });
    }

    let networks = std::slice::from_ref(&network);
    safety_settings::examine(&mut findings, networks, Coverage::OnlyNetworks);
    ignored_keys::examine_runtimes(&mut findings, runtime, networks);
    let attachments = snapshot.attachments()?;
    let scope = Scope { runtime, attachments, networks, only_network: Some(&network.name) };
    let mut containers = Containers::check(scope);
    let unchecked = containers.report(&mut findings, &network.name);
    containers.report_unsaved(&mut findings);
    allow_lists::examine(&mut findings, scope, &network);
    containers::examine_addresses(&mut findings, &network, attachments);
    dns::examine(&mut findings, scope);
    plans::examine(&mut findings, scope);
    containers::examine_port_conflicts(&mut findings, scope);
    containers::examine_admin_rules(&mut findings);
    containers::record_unsaved_as_not_examined(&mut findings, scope);
    if network.name == pod_routes::NETWORK {
        pod_network::examine(&mut findings, networks);
    }
    let status = definitions::is_agent_overlay(&network).then(agent::examine_hosts).transpose()?;
    let probes = cluster::examine_and_probe(&mut findings, status.as_ref(), scope);
    // If a firewall's policy or catch-all rule drops the network's packets, fail with `Code::LimitedConnectivity`
    // instead of returning a report.
    if findings.problems.is_empty()
        && let Some(cut_off) = probes.cut_off.iter().find(|cut_off| cut_off.is_default_drop)
    {
        return Err(cut_off.error.clone());
    }
    findings.add_probes(&probes);
    findings.not_examined.push(NEVER_EXAMINED.into());
    let allow_lists = allow_lists::in_force(scope, &network).ok();
    Ok(NetworkReport { network, has_status, findings, unchecked, probes, allow_lists })
}

impl Report {
    /// Runs the checks that concern the whole host, and adds their results. They look for ignored router
    /// advertisements, firewall chains that drop by default, and rules of deleted containers or networks.
    fn add_host(&mut self) -> Result<(), Error> {
        for difference in networks::routing_block::find_differences()? {
            self.findings.add(Problem::error(difference, "run `cnm repair`"));
        }
        for difference in linux::host_firewall().find_unknown_layout()? {
            self.findings.add(Problem::error(difference, "run `cnm repair`, and save the ruleset again"));
        }
        if let Some(names) = host::find_uplinks_without_advertisements()? {
            let msg = format!("router advertisements on {names} are ignored, because cnm has enabled IPv6 forwarding");
            let advice = "run `cnm repair`; it sets accept_ra to 2, so that they are accepted";
            self.findings.add(Problem::error(msg, advice));
        }
        self.default_drop_chains = default_drop_chains()?;
        self.default_drop_chains.retain(ChainPorts::has_ports);
        self.stale_rules = host::find_stale_rules()?;
        Ok(())
    }

    /// Adds the state of `overlay-agent` and of the other hosts, and the probes. Returns true if this host needs the
    /// agent, but the agent does not answer.
    fn add_cluster_and_probes(&mut self, scope: Scope<'_>) -> bool {
        if is_rootless_podman() {
            self.daemons.push(Daemon { name: agent::PROGRAM, state: "unknown" });
            return false;
        }
        let is_needed = !matches!(Path::new(CONFIG_FILE).try_exists(), Ok(false))
            || scope.networks.iter().any(definitions::is_agent_overlay)
            || agent::is_running();
        let status = is_needed.then(agent::examine_hosts);
        let response = status.as_ref().and_then(|status| status.as_ref().ok());
        self.probes = cluster::examine_and_probe(&mut self.findings, response, scope);
        let state = match status {
            None => "not needed",
            Some(Ok(status)) => {
                self.hosts = status.hosts;
                "running"
            }
            Some(Err(Error { msg, details, .. })) => {
                self.findings.add(Problem::error(msg, details));
                "failed"
            }
        };
        self.daemons.push(Daemon { name: agent::PROGRAM, state });
        state == "failed"
    }
}
