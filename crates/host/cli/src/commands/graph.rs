//! `cnm graph`: draws networks with their containers, services, published ports and problems.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use agent_protocol::status::Status;
use cni_protocol::{AttachmentId, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::port_mapping::{PortMapping, PortRange};
use cni_runtime::repair::RepairMode;
use cni_runtime::runtime::Runtime;
use diagnosis::services::{Service, set_hosts};
use engine_client::owner::DOCKERS_PORTS;
use linux::Linux;
use networks::cluster::agent;
use networks::ingress::has_ingress;
use networks::properties::driver;
use networks::repair::{Outcome, repair_attachments};
use networks::store;
use networks::store::attachments::Attachments;
use networks::store::snapshot::HostSnapshot;
use serde_json::json;
use system::process::is_root;
use system::progress;

use crate::arguments::GraphArguments;
use crate::graph::{Container, GraphNetwork, cluster, svg, text};
use crate::ingress_ports::list_ingress_ports;
use crate::output::{Length, Output, Style};
use crate::services;

/// Runs `cnm graph [NETWORK…]`, which draws the networks as text or SVG.
///
/// To find problems, the command runs the plugins' CHECK for each container. CHECK requires root privileges, so it is
/// skipped for other users.
///
/// # Errors
/// If a network on the command line does not exist, or files cannot be read.
pub(crate) fn graph(runtime: &Runtime, arguments: &GraphArguments, style: Style) -> Result<Output, Error> {
    let snapshot = HostSnapshot::new(runtime);
    let configurations = snapshot.networks()?;
    let no_attachments = Attachments::new(Vec::new());
    let attachments = snapshot.readable_attachments()?.unwrap_or(&no_attachments);
    let kernel = if is_root() { Some(Linux::open(None)?) } else { None };
    let mut host = Host { runtime, configurations, attachments, kernel };

    let names = host.select_networks(&arguments.networks)?;
    let mut services = if is_root() { host.read_services(&names) } else { BTreeMap::new() };
    let status = if is_root() { host.query_agent(arguments, &services) } else { Status::default() };
    let differences = if is_root() { host.find_differences(&names) } else { HashMap::new() };

    let length = if arguments.no_trunc { Length::Full } else { Length::Short };
    let mut networks = Vec::new();
    for name in progress::count("network", names) {
        let mut network = host.describe_network(&name)?;
        network.ports = list_ingress_ports(&status, &name);
        network.services = services.remove(&name).unwrap_or_default();
        set_hosts(&mut network.services, &name, &status);
        host.add_containers(&mut network, &differences);
        network.arrange(length);
        networks.push(network);
    }

    if networks.is_empty() && status.hosts.is_empty() {
        runtime.note("there is nothing to draw: no network was created, and no container is connected");
    }

    let json = json!(networks);
    networks.iter_mut().for_each(GraphNetwork::use_display_names);
    let text = if arguments.svg {
        svg::draw(&cluster::hosts(&networks, &status, length), &networks, length)
    } else {
        text::draw(&networks, length, style)
    };
    Ok(Output::new(text, json))
}

/// What the graph is read from.
struct Host<'a> {
    runtime: &'a Runtime,
    configurations: &'a [NetworkConfig],
    attachments: &'a Attachments,
    /// Finding links requires root, so this is `None` for other users.
    kernel: Option<Linux>,
}

impl Host<'_> {
    /// Returns the names of the networks to draw. If the command line has no `arguments`, these are the user-defined
    /// networks, and all networks that have containers or host links.
    fn select_networks(&mut self, arguments: &[String]) -> Result<BTreeSet<String>, Error> {
        let saved_results = self.attachments.all();
        if !arguments.is_empty() {
            return arguments.iter().map(|name| store::used_network_name(self.runtime, name, saved_results)).collect();
        }

        let user_defined = self.configurations.iter().filter(|network| !network.is_built_in());
        let mut names: BTreeSet<String> = user_defined.map(|network| network.name.clone()).collect();
        let visible_results = saved_results.iter().filter(|saved| !saved.is_loopback());
        names.extend(visible_results.map(|saved| saved.id.network.clone()));
        if let Some(kernel) = &mut self.kernel {
            names.extend(lifecycle::networks_with_links(kernel)?);
        }
        Ok(names)
    }

    /// Returns the services of the named networks, by network. Only root can read them.
    fn read_services(&self, names: &BTreeSet<String>) -> BTreeMap<String, Vec<Service>> {
        let selected = self.configurations.iter().filter(|network| names.contains(&network.name));
        let with_dns = selected.filter(|network| network.has_plugin(PluginKind::Dnsname));
        with_dns.map(|network| (network.name.clone(), services::read_or_warn(self.runtime, &network.name))).collect()
    }

    /// Asks `overlay-agent` for the ingress ports, the hosts of replicas and, for an SVG image, whether the other hosts
    /// are reachable. Returns an empty status if the graph needs none of these, or if the agent cannot be asked.
    fn query_agent(&self, arguments: &GraphArguments, services: &BTreeMap<String, Vec<Service>>) -> Status {
        let has_remote_replica = services.values().flatten().any(Service::has_remote_replica);
        let status = if arguments.svg {
            agent::examine_hosts()
        } else if self.configurations.iter().any(has_ingress) || has_remote_replica {
            agent::status()
        } else {
            return Status::default();
        };

        let needs_agent =
            self.configurations.iter().filter_map(NetworkConfig::overlay).any(|overlay| overlay.uses_agent());
        status.unwrap_or_else(|error| {
            if needs_agent {
                self.runtime.warn(format!("other hosts and ingress ports are not shown: {error}"));
            }
            Status::default()
        })
    }

    /// Checks the containers of the named networks in one dry run, and returns the problems of each damaged container.
    fn find_differences(&self, names: &BTreeSet<String>) -> HashMap<AttachmentId, Vec<Error>> {
        let selected = Vec::from_iter(names.iter().flat_map(|name| self.attachments.of(name)).cloned());
        let outcomes = repair_attachments(self.runtime, &selected, self.attachments.all(), RepairMode::DryRun);

        let mut differences = HashMap::new();
        for (saved, outcome) in selected.into_iter().zip(outcomes) {
            if let Outcome::Repaired(errors) | Outcome::ForeignDifferences(errors) | Outcome::Failed(errors) = outcome {
                differences.insert(saved.id, errors);
            }
        }
        differences
    }

    /// Describes a network's driver and subnets, and reports a deleted configuration file as a problem.
    fn describe_network(&mut self, name: &str) -> Result<GraphNetwork, Error> {
        let mut network = GraphNetwork { name: name.to_owned(), ..GraphNetwork::default() };
        let Some(configuration) = self.configurations.iter().find(|configuration| configuration.name == name) else {
            network.problems = self.problems_without_file(name)?;
            return Ok(network);
        };

        network.driver = driver(configuration).to_owned();
        network.subnets = configuration.subnets();
        // If `cnm`, podman or Docker has created a network that is known only from saved results, its file was deleted.
        // Any other program (`Origin::Other`) may just keep its file in a directory that cnm does not read.
        if configuration.is_from_cached_result && configuration.metadata.origin != Origin::Other {
            network.problems = self.problems_without_file(name)?;
        }
        Ok(network)
    }

    fn add_containers(&self, network: &mut GraphNetwork, differences: &HashMap<AttachmentId, Vec<Error>>) {
        let mut needs_repair = false;
        for saved in self.attachments.of(&network.name) {
            let mut problems = Vec::from_iter(differences.get(&saved.id).into_iter().flatten().map(Error::to_string));
            if self.attachments.is_deleted(saved) {
                let command = format!("cnm prune {}", network.name);
                problems = vec![format!("its network namespace was deleted: remove what is left with `{command}`")];
            } else {
                needs_repair |= !problems.is_empty();
            }
            network.containers.push(describe_container(self.runtime, saved, problems));
        }
        if needs_repair {
            network.problems.push(format!("restore what is missing or different with `cnm repair {}`", network.name));
        }
    }

    /// Returns the problems to show for a network without a usable configuration file: the file's error, or else its
    /// deletion and any host links that are left unused.
    fn problems_without_file(&mut self, name: &str) -> Result<Vec<String>, Error> {
        if let Some(advice) = store::invalid_file_advice(self.runtime, name) {
            return Ok(vec![advice]);
        }
        let mut problems = vec!["its configuration file was deleted".to_owned()];
        let links = self.kernel.as_mut().map_or(Ok(Vec::new()), |kernel| lifecycle::unused_links(kernel, name))?;
        if !links.is_empty() {
            let names = itertools::join(links.iter().map(|link| &link.name), ", ");
            problems.push(format!("its interfaces {names} are unused: remove them with `cnm prune`"));
        }
        Ok(problems)
    }
}

fn describe_container(runtime: &Runtime, saved: &SavedResult, problems: Vec<String>) -> Container {
    let without_prefix_length = |address: &str| address.split('/').next().unwrap_or_default().to_owned();
    Container {
        name: container::name_or_sandbox(saved),
        display_name: container::name_in_id(saved).map(str::to_owned),
        ifname: saved.id.ifname.clone(),
        addresses: saved.addresses().into_iter().map(without_prefix_length).collect(),
        ports: published_ports(runtime, saved),
        problems,
    }
}

/// Returns an attachment's published ports, like `8080→80/tcp`. They include the ports that Docker publishes itself,
/// without the plugin `portmap`.
fn published_ports(runtime: &Runtime, saved: &SavedResult) -> Vec<String> {
    let mut mappings = match network_of(runtime, saved) {
        Ok(network) if network.metadata.origin != Origin::Docker => saved.published_ports(&network),
        // Docker publishes each port, even if the network has no `portmap`. Without the network's configuration, only
        // the requested ports are known.
        _ => saved.port_mappings(),
    };
    if let Some(dockers_ports) = saved.capabilities.get(DOCKERS_PORTS) {
        mappings.extend(PortMapping::parse_list(dockers_ports));
    }
    PortRange::join(&mappings).iter().map(describe_range).collect()
}

fn describe_range(range: &PortRange<'_>) -> String {
    let address = match range.first.host_ip.as_deref() {
        None | Some("0.0.0.0" | "::") => String::new(),
        Some(v6) if v6.contains(':') => format!("[{v6}]:"),
        Some(v4) => format!("{v4}:"),
    };
    format!("{address}{}→{}/{}", range.host_ports(), range.container_ports(), range.first.protocol)
}
