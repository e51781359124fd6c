//! Hands running containers over to the plugins that take the place of cnm's, usually the reference plugins.
//!
//! Their DEL does not know the tables of cnm. So the next `portmap` publishes the ports again, and masquerading gets
//! the rules that the next driver expects. Both exist before anything is deleted, so no connection is interrupted. The
//! rules that a network's containers share stay.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use cni::json::Node;
use cni::{Command, Error, Version};
use ipnet::IpNet;
use libcni::cache::Attachment;
use libcni::configuration::{NetworkConfig, Plugin};
use libcni::container;
use libcni::endpoint::{LinkState, Locator, recorded_veths};
use libcni::metadata::Origin;
use libcni::own_keys::{self, OwnKey};
use libcni::plugin_chain::{PluginChain, network_of};
use libcni::plugin_kind::PluginKind;
use libcni::runtime::Runtime;
use libcni::views::GatewayMode;
use linux::Linux;
use model::Family;
use netfilter::HostFirewall;
use plugin::delegate;
use serde::Serialize;
use serde_json::Value;
use system::programs::is_own_binary;

use crate::store;

/// What [`revert_to_reference`] has done and found.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RevertReport {
    /// The containers that the next plugins can disconnect, and start again as they are.
    pub handed_over: Vec<Container>,
    /// The containers that need something of cnm.
    pub to_restart: Vec<Container>,
    /// The networks whose next containers would miss something of cnm, with what that is.
    pub networks_to_change: BTreeMap<String, Vec<String>>,
}

/// A running container in a network.
#[derive(Debug, Serialize)]
pub struct Container {
    /// Its name and its interface.
    pub container: String,
    /// The name of the network.
    pub network: String,
    /// What it needs of cnm.
    pub reasons: Vec<String>,
}

/// Hands over the containers that cnm has connected. `leaving` is the directory of a package that is about to be
/// removed. It can be repeated.
///
/// # Errors
/// If the containers cannot be listed. A container that cannot be handed over is no error, but is reported.
pub fn revert_to_reference(runtime: &Runtime, leaving: Option<&Path>) -> Result<RevertReport, Error> {
    let attachments = runtime.attachments()?;
    let locator = Locator::default();
    let mut successors = Successors { runtime, leaving, known: BTreeMap::new(), versions: BTreeMap::new() };
    let mut firewall = HostFirewall::new(linux::is_own_address);
    let networks = store::networks(runtime)?;
    let mut containers = Vec::new();
    for attachment in attachments.iter().filter(|attachment| !attachment.is_loopback()) {
        let endpoint = locator.locate(attachment);
        let ports = if firewall.has_ports_in_nftables(&attachment.owner())? {
            Ports::InCnmTables
        } else {
            Ports::NoneOrElsewhere
        };
        if !endpoint.is_in_use || (endpoint.link_state == LinkState::Foreign && ports == Ports::NoneOrElsewhere) {
            continue;
        }

        let located = attachment.with_netns(&endpoint.netns);
        let stored = networks.iter().find(|network| network.name == attachment.network);
        let reasons = match network_of(runtime, attachment) {
            Ok(network) if successors.loses_driver(stored.unwrap_or(&network)) => {
                vec![
                    "its network driver is removed, so its runtime can neither disconnect it nor free its ports".into(),
                ]
            }
            Ok(network) => successors.convert_attachment(&mut firewall, &network, &located, ports),
            Err(error) => vec![error.to_string()],
        };
        containers.push(Container { container: container::describe(attachment), network: located.network, reasons });
    }

    for endpoint in lifecycle::connected_endpoints(&mut Linux::open(None)?, None)? {
        if attachments.iter().all(|saved| saved.container_id != endpoint.container) {
            containers.push(Container {
                container: format!("{} ({})", endpoint.container, endpoint.ifname),
                network: endpoint.network,
                reasons: vec!["its runtime has saved no result in /var/lib/cni, so it was not handed over".into()],
            });
        }
    }
    // The next plugins may have disconnected containers already, without knowing these rules.
    lifecycle::delete_stale_rules(&mut Linux::open(None)?)?;

    let needs = networks.iter().filter(|network| !network.is_built_in());
    let needs = needs.map(|network| (network.name.clone(), successors.find_needs_of_network(network)));
    let networks_to_change = needs.filter(|(_, reasons)| !reasons.is_empty()).collect();
    let (handed_over, to_restart) = containers.into_iter().partition(|container| container.reasons.is_empty());
    Ok(RevertReport { handed_over, to_restart, networks_to_change })
}

/// Where a container's published ports are. The reference `portmap` cannot delete them from cnm's nftables tables.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ports {
    InCnmTables,
    NoneOrElsewhere,
}

/// The plugins that runtimes call from now on.
struct Successors<'a> {
    runtime: &'a Runtime,
    leaving: Option<&'a Path>,
    known: BTreeMap<String, Successor>,
    /// The CNI versions that other projects' plugins support, by the path of the binary.
    versions: BTreeMap<PathBuf, Vec<String>>,
}

/// Which binary runtimes will execute for a plugin name after the revert.
#[derive(Clone, PartialEq)]
enum Successor {
    /// Another project's plugin, at this path.
    Foreign(PathBuf),
    /// cnm's plugin, which has not replaced another project's plugin.
    Own,
    /// No binary: cnm's plugin is removed with its package.
    Removed,
    /// The plugin is in no known directory, so it is not cnm's.
    Unknown,
}

impl Successors<'_> {
    fn find(&mut self, name: &str) -> Successor {
        let Self { runtime, leaving, known, .. } = self;
        known.entry(name.to_owned()).or_insert_with(|| find_successor(&runtime.path, *leaving, name)).clone()
    }

    /// Whether the network has a driver for podman or Docker, which is removed with the package.
    fn loses_driver(&self, network: &NetworkConfig) -> bool {
        self.leaving.is_some() && matches!(network.metadata.origin, Origin::Podman | Origin::Docker)
    }

    /// What the next containers of a network would miss. Plugins of cnm that stay miss nothing.
    fn find_needs_of_network(&mut self, network: &NetworkConfig) -> Vec<String> {
        if self.loses_driver(network) {
            return vec!["its driver is removed".into()];
        }

        let mut reasons = Vec::new();
        let mut outdated = Vec::new();
        for plugin in &network.plugins {
            let conf = Node::root(&plugin.conf);
            let ipam = plugin.ipam();
            let ipam = ipam.as_ref().and_then(|ipam| Some((ipam.name()?, ipam.node())));
            for (name, conf) in [(plugin.name.as_str(), &conf)].into_iter().chain(ipam) {
                match self.find(name) {
                    Successor::Removed => reasons.extend(self.find_needs(name, conf)),
                    Successor::Foreign(program) => {
                        reasons.extend(describe_own_keys(name, conf));
                        if !self.supports(&program, &network.version) {
                            outdated.push(name.to_owned());
                        }
                    }
                    Successor::Own | Successor::Unknown => {}
                }
            }
        }
        if !outdated.is_empty() {
            reasons.push(format!("these plugins lack CNI {}: {}", network.version, outdated.join(", ")));
        }
        reasons
    }

    /// Converts the rules of an attachment. Returns what it still needs of cnm.
    fn convert_attachment(
        &mut self,
        firewall: &mut HostFirewall,
        network: &NetworkConfig,
        attachment: &Attachment,
        ports: Ports,
    ) -> Vec<String> {
        // A runtime may have chosen another one of `cniVersions` than cnm would.
        let version = attachment.result.as_ref().and_then(|result| result.get("cniVersion")?.as_str());
        let version = version.unwrap_or(&network.version);
        let mut reasons = Vec::new();
        let mut outdated = Vec::new();
        for plugin in &network.plugins {
            reasons.extend(self.find_needs(&plugin.name, &Node::root(&plugin.conf)));
            if let Some(ipam) = plugin.ipam()
                && let Some(name) = ipam.name()
            {
                reasons.extend(self.find_needs(name, ipam.node()));
            }

            let Successor::Foreign(program) = self.find(&plugin.name) else { continue };
            if !self.supports(&program, version) {
                outdated.push(plugin.name.as_str());
            }
            let converted = match plugin.kind() {
                PluginKind::Bridge | PluginKind::Ptp => convert_masquerading(firewall, plugin, attachment)
                    .map_err(|error| format!("its masquerading was not handed over: {error}")),
                PluginKind::Portmap if ports == Ports::InCnmTables => {
                    convert_ports(self.runtime, firewall, network, plugin, &program, attachment)
                        .map_err(|error| format!("its published ports stay redirected after it has stopped: {error}"))
                }
                // Its CHECK fails without its own rules, and Nomad then ends the container.
                PluginKind::Firewall => add_by_successor(self.runtime, network, plugin, &program, attachment)
                    .map_err(|error| format!("its firewall rules were not handed over: {error}")),
                _ => Ok(()),
            };
            reasons.extend(converted.err());
        }
        if !outdated.is_empty() {
            reasons.push(format!(
                "these plugins cannot disconnect it, because they lack CNI {version}: {}",
                outdated.join(", ")
            ));
        }
        reasons
    }

    /// Whether a plugin supports a version of CNI. One that does not list its versions counts as supporting it.
    fn supports(&mut self, program: &Path, version: &str) -> bool {
        let ask = || {
            let stdout =
                delegate::execute(program, &[("CNI_COMMAND", "VERSION")], br#"{"cniVersion":"1.0.0"}"#).ok()?;
            serde_json::from_value(serde_json::from_slice::<Value>(&stdout).ok()?["supportedVersions"].take()).ok()
        };
        let versions = self.versions.entry(program.to_owned()).or_insert_with(|| ask().unwrap_or_default());
        versions.is_empty() || version.is_empty() || versions.iter().any(|supported| supported == version)
    }

    /// What the successor of a plugin cannot do for a container with this configuration.
    fn find_needs(&mut self, name: &str, conf: &Node<'_>) -> Option<String> {
        match self.find(name) {
            Successor::Own => Some(format!("it uses the plugin {name} of cnm, which has replaced no other")),
            Successor::Removed => {
                Some(format!("its plugin {name} is removed, and no other one is installed in its place"))
            }
            Successor::Unknown => None,
            Successor::Foreign(_) if PluginKind::from_name(name) == PluginKind::Dhcp => {
                Some("the DHCP daemon of cnm renews its lease, and blocks the socket of the next daemon".into())
            }
            Successor::Foreign(_) if PluginKind::from_name(name) == PluginKind::Dnsname => {
                Some("its names are known only to cnm-resolver".into())
            }
            Successor::Foreign(_) => describe_own_keys(name, conf),
        }
    }
}

/// Searches the directories of `path` for a plugin, as they are after the package in `leaving` is removed.
fn find_successor(path: &str, leaving: Option<&Path>, name: &str) -> Successor {
    // A runtime that has called the package's plugin may know no other directory.
    let is_packaged = leaving.is_some_and(|leaving| leaving.join(name).exists());
    for directory in path.split(':').map(Path::new) {
        let program = directory.join(name);
        match is_own_binary(&program) {
            Ok(false) if is_packaged && Some(directory) != leaving => {}
            Ok(false) => return Successor::Foreign(program),
            Ok(true) if Some(directory) == leaving => {
                let diverted = directory.join(format!("{name}.distrib"));
                if fs::exists(&diverted).unwrap_or_default() {
                    return Successor::Foreign(diverted);
                }
                return Successor::Removed;
            }
            Ok(true) => return Successor::Own,
            Err(_) => {}
        }
    }
    Successor::Unknown
}

/// Names the keys of a plugin's configuration that the reference plugin ignores, if it has some.
fn describe_own_keys(name: &str, conf: &Node<'_>) -> Option<String> {
    let keys = own_keys::of_plugin(name, conf);
    (!keys.is_empty()).then(|| format!("the reference plugin {name} ignores {}", own_keys::join_names(&keys)))
}

/// Adds the masquerading rules of the reference plugins, whose DEL fails without them.
fn convert_masquerading(firewall: &mut HostFirewall, driver: &Plugin, attachment: &Attachment) -> Result<(), Error> {
    let conf = driver.driver_conf();
    let owner = attachment.owner();
    let is_of_cnm = recorded_veths(attachment).any(|name| name == owner.host_link());
    // The additional rules would override an outbound address, or a gateway mode without NAT.
    let overrides = driver.kind() == PluginKind::Bridge
        && Family::BOTH.into_iter().any(|family| {
            conf.outbound_address(family).is_some() || conf.gateway_mode(family) == Some(GatewayMode::WithoutNat)
        });
    if !is_of_cnm || !conf.masquerades()? || overrides {
        return Ok(());
    }

    let addresses: Vec<IpNet> = attachment.addresses().iter().filter_map(|address| address.parse().ok()).collect();
    Ok(firewall.masquerade_by_iptables(&owner, &addresses)?)
}

/// Lets `program` publish the ports of an attachment, and deletes them from the tables of cnm.
fn convert_ports(
    runtime: &Runtime,
    firewall: &mut HostFirewall,
    network: &NetworkConfig,
    portmap: &Plugin,
    program: &Path,
    attachment: &Attachment,
) -> Result<(), Error> {
    if let Some(OwnKey { name, .. }) = own_keys::of_plugin(&portmap.name, &Node::root(&portmap.conf)).first() {
        return Err(Error::config(format!("without {name}, they would be published at other addresses")));
    }

    add_by_successor(runtime, network, portmap, program, attachment)?;
    Ok(firewall.delete_ports_in_nftables(&attachment.owner())?)
}

/// Calls ADD of `program` in the place of a chained plugin.
fn add_by_successor(
    runtime: &Runtime,
    network: &NetworkConfig,
    plugin: &Plugin,
    program: &Path,
    attachment: &Attachment,
) -> Result<(), Error> {
    // The reference plugins before 1.6 do not support CNI 1.1.0.
    let version = network.known_version()?.min(Version::V1_0_0).as_str().to_owned();
    let network = NetworkConfig { version, ..network.clone() };
    let chain = PluginChain::new(runtime, &network, attachment)?;
    let added = chain.call_program(Command::Add, plugin, program);
    // The runtime may have stopped the container meanwhile. Its DEL has not seen the new rules then.
    if added.is_err() || !runtime.cache.contains(attachment) {
        let deleted = chain.call_program(Command::Del, plugin, program);
        added.and(deleted)?;
    }
    Ok(())
}
