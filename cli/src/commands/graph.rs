//! `cnm graph`: draws networks with their containers, published ports and problems.

use std::collections::{BTreeMap, BTreeSet};

use agent_protocol::status::Status;
use cni::Error;
use libcni::cache::Attachment;
use libcni::container;
use libcni::endpoint::{Locator, NetnsState};
use libcni::metadata::Origin;
use libcni::parallel;
use libcni::repair::{RepairMode, repair};
use libcni::runtime::Runtime;
use linux::Linux;
use networks::cluster::agent;
use networks::connect::host_ports::mapping_field;
use networks::ingress::has_ingress;
use networks::properties::driver;
use networks::store::{self, docker::DOCKERS_PORTS};
use serde_json::{Value, json};
use system::process::is_root;
use system::progress;

use crate::arguments::GraphArguments;
use crate::graph::{Container, GraphNetwork, cluster, svg, text};
use crate::ingress_ports::{PublishedPort, ports_of_hosts};
use crate::output::{Length, Output, Style};

/// `cnm graph [NETWORK…]`. Only root sees the problems that CHECK finds.
///
/// # Errors
/// If a network does not exist, or files cannot be read.
pub(crate) fn graph(runtime: &Runtime, arguments: &GraphArguments, style: Style) -> Result<Output, Error> {
    let mut configurations = store::networks(runtime)?;
    let attachments = runtime.readable_attachments()?.unwrap_or_default();
    store::results::add_networks(runtime, &mut configurations, &attachments);
    let mut host = if is_root() { Some(Linux::open(None)?) } else { None };

    let mut names = BTreeSet::new();
    for argument in &arguments.networks {
        names.insert(store::used_network_name(runtime, argument, &attachments)?);
    }
    if names.is_empty() {
        let custom = configurations.iter().filter(|network| !network.is_built_in()).map(|network| network.name.clone());
        names.extend(custom);
        let visible = attachments.iter().filter(|attachment| !attachment.is_loopback());
        names.extend(visible.map(|attachment| attachment.network.clone()));
        if let Some(host) = &mut host {
            names.extend(lifecycle::networks_with_links(host)?);
        }
    }

    // Ingress ports come from the agent. The SVG image also shows the other hosts, and whether they are reachable.
    let needs_agent = is_root() && (arguments.svg || configurations.iter().any(has_ingress));
    let status = if !needs_agent {
        Status::default()
    } else if arguments.svg {
        agent::examine_hosts().unwrap_or_default()
    } else {
        agent::status().unwrap_or_default()
    };
    let ports = ports_of_hosts(&status);
    let shown: Vec<&Attachment> = attachments.iter().filter(|attachment| names.contains(&attachment.network)).collect();
    let locator = Locator::default();
    let described =
        parallel::visit(runtime, &shown, |runtime, attachment| describe_container(runtime, &locator, attachment));
    let mut containers: BTreeMap<&str, Vec<(&Attachment, Container)>> = BTreeMap::new();
    for (attachment, container) in shown.into_iter().zip(described) {
        containers.entry(&attachment.network).or_default().push((attachment, container));
    }

    let mut networks = Vec::new();
    for name in progress::count("network", names) {
        let mut network = GraphNetwork::default();
        let mut has_differences = false;
        for (attachment, container) in containers.remove(name.as_str()).unwrap_or_default() {
            has_differences |= !container.problems.is_empty() && locator.netns_state(attachment) != NetnsState::Deleted;
            network.containers.push(container);
        }
        match configurations.iter().find(|network| network.name == name) {
            Some(configuration) => {
                network.driver = driver(configuration).to_owned();
                network.subnets = configuration.subnets();
                if configuration.is_from_cached_result && configuration.metadata.origin != Origin::Other {
                    network.problems = problems_without_file(host.as_mut(), &name)?;
                }
            }
            None => network.problems = problems_without_file(host.as_mut(), &name)?,
        }
        network.ports = ports.iter().filter(|port| port.network == name).map(describe_port).collect();
        if has_differences {
            network.problems.push(format!("restore what is missing or different with `cnm repair {name}`"));
        }
        network.sort();
        if !arguments.no_trunc {
            network.shorten();
        }
        networks.push(GraphNetwork { name, ..network });
    }

    let text = if arguments.svg {
        let length = if arguments.no_trunc { Length::Full } else { Length::Short };
        svg::draw(&cluster::hosts(&networks, &status, length), &networks)
    } else {
        text::draw(&networks, style)
    };
    Ok(Output::new(text, json!(networks)))
}

fn describe_port(port: &PublishedPort) -> String {
    format!("{} of all hosts → {}", port.port, port.containers.join(", "))
}

/// Returns the problems of a network whose file was deleted. Unused links are listed only with `host`, which needs
/// root.
fn problems_without_file(host: Option<&mut Linux>, name: &str) -> Result<Vec<String>, Error> {
    let mut problems = vec!["its file was deleted".to_owned()];
    let links = host.map_or(Ok(Vec::new()), |host| lifecycle::unused_links(host, name))?;
    if !links.is_empty() {
        let links: Vec<String> = links.into_iter().map(|link| link.name).collect();
        problems.push(format!("nothing uses its links {}: remove them with `cnm prune`", links.join(", ")));
    }
    Ok(problems)
}

fn describe_container(runtime: &Runtime, locator: &Locator, attachment: &Attachment) -> Container {
    let address = |address: &str| address.split('/').next().unwrap_or_default().to_owned();
    Container {
        name: container::name_or_sandbox(attachment),
        ifname: attachment.ifname.clone(),
        addresses: attachment.addresses().into_iter().map(address).collect(),
        ports: published_ports(attachment),
        problems: problems(runtime, locator, attachment),
    }
}

/// Returns an attachment's published ports, like `8080→80/tcp`.
fn published_ports(attachment: &Attachment) -> Vec<String> {
    let mappings =
        ["portMappings", DOCKERS_PORTS].into_iter().filter_map(|key| attachment.capabilities.get(key)?.as_array());
    let describe = |mapping: &Value| {
        let host = mapping_field(mapping, "hostPort");
        let container = mapping_field(mapping, "containerPort");
        let address = match mapping_field(mapping, "hostIP").as_str().unwrap_or_default() {
            "" | "0.0.0.0" | "::" => String::new(),
            v6 if v6.contains(':') => format!("[{v6}]:"),
            v4 => format!("{v4}:"),
        };
        let protocol = mapping_field(mapping, "protocol").as_str().filter(|protocol| !protocol.is_empty());
        format!("{address}{host}→{container}/{}", protocol.unwrap_or("tcp").to_ascii_lowercase())
    };
    mappings.flatten().map(describe).collect()
}

/// Returns a container's problems: a deleted network namespace, or the differences that CHECK finds.
fn problems(runtime: &Runtime, locator: &Locator, attachment: &Attachment) -> Vec<String> {
    if locator.netns_state(attachment) == NetnsState::Deleted {
        let command = format!("cnm prune {}", attachment.network);
        return vec![format!("its network namespace was deleted: remove what is left with `{command}`")];
    }
    if !is_root() {
        return Vec::new();
    }
    match repair(runtime, locator, attachment, RepairMode::DryRun) {
        Ok(report) => report.differences.iter().map(ToString::to_string).collect(),
        Err(error) => vec![error.to_string()],
    }
}
