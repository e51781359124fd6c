//! `cnm status`: examines the daemons, the networks and the other hosts now.

use std::path::Path;

use agent_protocol::status::{Host, Status};
use agent_protocol::{CONFIG_FILE, Vni};
use cni::Error;
use libcni::cache::{Attachment, attached_to};
use libcni::configuration::NetworkConfig;
use libcni::container;
use libcni::endpoint::{Locator, NetnsState};
use libcni::metadata::Origin;
use libcni::repair::RepairMode;
use libcni::runtime::Runtime;
use model::OVERLAY_AGENT_SOCKET;
use serde::Serialize;
use system::daemon::has_systemd;
use system::process::is_root;
use system::programs::systemctl;
use system::{progress, running};

use crate::cluster::{agent, definitions};
use crate::create::adopt;
use crate::daemon_socket::{Listener, OnDemandDaemon, on_demand_daemons};
use crate::properties::driver;
use crate::repair::{Outcome, repair_attachments};
use crate::{readiness, store};

/// Something that an administrator should correct.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// The network that has it.
    pub network: Option<String>,
    /// The other host that it concerns.
    pub host: Option<String>,
    /// What is wrong.
    pub msg: String,
    /// How to correct it.
    pub details: String,
}

/// A daemon of this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Daemon {
    /// The name of its binary or unit.
    pub name: &'static str,
    /// `running`, `failed`, `stopped`, or `not needed`.
    pub state: &'static str,
}

/// A network of this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Network {
    /// Its name.
    pub name: String,
    /// Docker's name of its driver.
    pub driver: String,
    /// The number of its containers on this host.
    pub containers: usize,
    /// How many of them were not checked, for example because another project's plugin has connected them.
    pub unchecked: usize,
    /// Whether it has no problem.
    pub ready: bool,
}

/// The state of this host.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    /// All daemons.
    pub daemons: Vec<Daemon>,
    /// All networks, but built-in ones only if they have containers.
    pub networks: Vec<Network>,
    /// The other hosts of the cluster.
    pub hosts: Vec<Host>,
    /// What is wrong.
    pub problems: Vec<Problem>,
}

impl Problem {
    fn new(msg: impl Into<String>, details: impl Into<String>) -> Self {
        Self { network: None, host: None, msg: msg.into(), details: details.into() }
    }

    fn in_network(network: &str, Error { msg, details, .. }: Error) -> Self {
        let details = if details.is_empty() {
            format!("`cnm network inspect --pretty {network}` names its file")
        } else {
            details
        };
        Self { network: Some(network.to_owned()), ..Self::new(format!("network {network}: {msg}"), details) }
    }
}

/// Examines the whole host. It needs root.
///
/// # Errors
/// If the networks or the saved results cannot be read.
pub fn examine_host(runtime: &Runtime) -> Result<Report, Error> {
    let content = store::read_networks(runtime)?;
    let (mut networks, attachments) = (content.networks, runtime.attachments()?);
    networks.retain(|network| !network.is_built_in() || attached_to(&attachments, &network.name).next().is_some());
    let mut report = Report::default();
    for (file, reason) in content.invalid_files {
        report
            .problems
            .push(Problem::new(format!("{} cannot be used: {reason}", file.display()), "correct or delete it"));
    }

    let is_agent_down = report.add_cluster(&networks);
    report.add_daemons(&networks);
    for network in progress::count("network", &networks) {
        let name = &network.name;
        let containers: Vec<Attachment> = attached_to(&attachments, name).cloned().collect();
        // Its plugin would only repeat that the agent does not answer.
        let is_cut_off = is_agent_down && definitions::definition(network).is_some();
        if !is_cut_off && let Err(error) = readiness::status(runtime, network) {
            report.problems.push(Problem::in_network(name, error));
        }
        let (problem, unchecked) = check_containers(runtime, name, &containers, &attachments);
        report.problems.extend(problem);

        let ready = !is_cut_off && report.problems.iter().all(|problem| problem.network.as_ref() != Some(name));
        let (name, driver) = (name.clone(), driver(network).to_owned());
        report.networks.push(Network { name, driver, containers: containers.len(), unchecked, ready });
    }
    Ok(report)
}

/// The result of [`examine_network`].
#[derive(Debug, Clone)]
pub struct NetworkReport {
    /// The network.
    pub network: NetworkConfig,
    /// See [`readiness::status`].
    pub has_status: bool,
    /// What cuts off its containers. Empty without root.
    pub problems: Vec<Problem>,
    /// See [`Network::unchecked`].
    pub unchecked: usize,
}

/// Examines the network with a name or an id.
///
/// # Errors
/// If there is no such network, or no container can be connected to it.
pub fn examine_network(runtime: &Runtime, argument: &str) -> Result<NetworkReport, Error> {
    let network = match adopt::find(runtime, argument) {
        Some(network) => adopt::describe(&network.name).map(|_| network)?,
        None => store::needed_network(runtime, argument)?,
    };
    let has_status = readiness::status(runtime, &network)?;
    let (mut problems, mut unchecked) = (Vec::new(), 0);
    if is_root() {
        let attachments = runtime.attachments()?;
        let containers: Vec<Attachment> = attached_to(&attachments, &network.name).cloned().collect();
        let problem;
        (problem, unchecked) = check_containers(runtime, &network.name, &containers, &attachments);
        problems.extend(problem);

        if let Some(definition) = definitions::definition(&network) {
            let (status, _) = agent::status(true)?;
            problems.extend(cluster_problems(&status, std::slice::from_ref(&network), Some(definition.vni)));
        }
    }
    Ok(NetworkReport { network, has_status, problems, unchecked })
}

/// One problem for the containers of a network that differ from their configuration, and how many were not checked.
fn check_containers(
    runtime: &Runtime,
    network: &str,
    containers: &[Attachment],
    all: &[Attachment],
) -> (Option<Problem>, usize) {
    let locator = Locator::default();
    // Without a result, ADD has not ended.
    let is_running =
        |attachment: &&Attachment| attachment.result.is_some() && locator.netns_state(attachment) == NetnsState::Exists;
    let running: Vec<Attachment> = containers.iter().filter(is_running).cloned().collect();
    let outcomes = repair_attachments(runtime, &running, all, RepairMode::DryRun);
    let unchecked = outcomes.iter().filter(|outcome| matches!(outcome, Outcome::NotChecked(_))).count();
    let mut broken = running.iter().zip(outcomes).filter_map(|(attachment, outcome)| match outcome {
        Outcome::Repaired(errors) | Outcome::Failed(errors) => Some((attachment, errors.into_iter().next()?)),
        Outcome::Intact | Outcome::NotChecked(_) | Outcome::Disconnected => None,
    });

    let Some((attachment, error)) = broken.next() else { return (None, unchecked) };
    let others = match broken.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    let error = Error::config(format!("{}{others} may be cut off: {}", container::describe(attachment), error.msg))
        .with_details(format!("restore it with `cnm repair {network}`; `--dry-run` lists all differences"));
    (Some(Problem::in_network(network, error)), unchecked)
}

/// The problems that the agent reports, and the hosts that do not answer: all, or those that concern one network.
fn cluster_problems(status: &Status, networks: &[NetworkConfig], only: Option<Vni>) -> Vec<Problem> {
    let vnis: Vec<_> =
        networks.iter().filter_map(|network| Some((definitions::definition(network)?.vni, &network.name))).collect();
    let name_of =
        |vni: Option<Vni>| vnis.iter().find(|(other, _)| Some(*other) == vni).map(|(_, name)| (*name).clone());
    let selected =
        status.problems.iter().filter(|problem| only.is_none() || problem.vni.is_none() || problem.vni == only);
    let mut problems: Vec<Problem> = selected
        .map(|problem| Problem {
            network: name_of(problem.vni),
            host: problem.host.clone(),
            ..Problem::new(&problem.msg, &problem.details)
        })
        .collect();

    let is_concerned = |host: &&Host| only.is_none_or(|vni| host.tunnel_addresses.contains_key(&vni));
    for Host { name, down, address, .. } in status.hosts.iter().filter(|host| !host.alive).filter(is_concerned) {
        let (msg, details) = if *down {
            let remove = if name.contains(' ') { address.ip().to_string() } else { name.clone() };
            (format!("{name} is down"), format!("start it; if it does not return, run: cnm cluster rm {remove}"))
        } else {
            (
                format!("the agent of {name} is unreachable, so changes of containers are not passed on"),
                "run `cnm status` on that host".to_owned(),
            )
        };
        problems.push(Problem { network: name_of(only), host: Some(name.clone()), ..Problem::new(msg, details) });
    }
    problems
}

impl Report {
    /// Adds `overlay-agent` and the other hosts. Returns whether the agent is needed, and does not answer.
    fn add_cluster(&mut self, networks: &[NetworkConfig]) -> bool {
        let is_needed = Path::new(CONFIG_FILE).exists()
            || networks.iter().any(|network| definitions::definition(network).is_some())
            || matches!(Listener::at(Path::new(OVERLAY_AGENT_SOCKET)), Listener::Running(_));
        let state = match is_needed.then(|| agent::status(true)) {
            None => "not needed",
            Some(Ok((status, _))) => {
                self.problems.extend(cluster_problems(&status, networks, None));
                self.hosts = status.hosts;
                "running"
            }
            Some(Err(Error { msg, details, .. })) => {
                self.problems.push(Problem::new(msg, details));
                "failed"
            }
        };
        self.daemons.push(Daemon { name: agent::PROGRAM, state });
        state == "failed"
    }

    /// Adds the other daemons. If a container lacks its resolver or its lease, its CHECK reports that.
    fn add_daemons(&mut self, networks: &[NetworkConfig]) {
        for OnDemandDaemon { name, socket, .. } in on_demand_daemons() {
            let state = match Listener::at(&socket) {
                Listener::Running(_) => "running",
                Listener::Killed => "stopped",
                Listener::Absent => "not needed",
            };
            self.daemons.push(Daemon { name, state });
        }

        let is_watching = running::list().is_ok_and(|mut processes| {
            processes.any(|process| {
                let arguments = process.arguments();
                ["repair", "--watch"].iter().all(|word| arguments.iter().any(|other| other == word))
                    && process.shares_namespace("net")
            })
        });
        self.add_unit("cnm-repair.service", is_watching, false);
        if has_systemd() && networks.iter().any(|network| network.metadata.origin == Origin::Docker) {
            let unit = "cnm-overlay.socket";
            self.add_unit(unit, systemctl(&["is-active", unit]).is_ok(), true);
        }
    }

    /// Adds a systemd unit. It is a problem if it has failed, or if it `is_required` and does not run.
    fn add_unit(&mut self, name: &'static str, is_running: bool, is_required: bool) {
        let failure = if is_running { None } else { agent::failure_in_journal(name) };
        let state = match &failure {
            _ if is_running => "running",
            Some(_) => "failed",
            None => "stopped",
        };
        self.daemons.push(Daemon { name, state });

        let advice = format!("see `journalctl -u {name}`, and start it with: systemctl enable --now {name}");
        match failure {
            Some(reason) => self.problems.push(Problem::new(format!("{name} has failed: {reason}"), advice)),
            None if is_required && !is_running => {
                self.problems.push(Problem::new(format!("{name} is stopped"), advice))
            }
            None => {}
        }
    }
}
