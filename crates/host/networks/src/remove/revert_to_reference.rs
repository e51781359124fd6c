//! Prepares the running containers for the uninstallation of cnm's plugins, so that the containers keep working. They
//! are handed over to the *successors*: the plugins that take the place of cnm's plugins, usually the CNI reference
//! plugins.
//!
//! A successor's DEL cannot delete rules from cnm's nftables tables. So each container's firewall rules are converted
//! to the form that the successors expect:
//!
//! - Published ports: cnm calls ADD of the successor's `portmap`, and then deletes its own rules for these ports.
//! - Masquerading: cnm adds the iptables rules that the successor's `bridge` or `ptp` would have created.
//!
//! The new rules exist before any old rule is deleted, so no connection is interrupted. The rules that a network's
//! containers share are kept.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use cni_protocol::json::Node;
use cni_protocol::{Command, Error, Version};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::{NetworkConfig, Plugin};
use cni_runtime::container;
use cni_runtime::endpoint::{LinkState, Locator, saved_veths};
use cni_runtime::metadata::Origin;
use cni_runtime::own_keys::{self, OwnKey};
use cni_runtime::plugin_chain::{PluginChain, network_of};
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use cni_runtime::version_response::parse_supported_versions;
use cni_runtime::views::GatewayMode;
use ipnet::IpNet;
use linux::Linux;
use model::{Family, KernelNames};
use netfilter::HostFirewall;
use plugin_process::delegate;
use serde::Serialize;
use system::file::is_failed_read;
use system::programs::is_own_binary;

use crate::store;

/// The result of [`revert_to_reference`]: which containers work without cnm, and which containers and networks still
/// depend on it.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RevertReport {
    /// The containers that work without cnm.
    pub handed_over: Vec<Container>,
    /// The containers that still depend on cnm, and must be restarted.
    pub to_restart: Vec<Container>,
    /// The networks whose configuration depends on cnm, by name, each with the reasons.
    pub networks_to_change: BTreeMap<String, Vec<String>>,
}

/// A running container in a network.
#[derive(Debug, Serialize)]
pub struct Container {
    /// The container's name and interface, like `app (eth0)`.
    pub container: String,
    /// The name of the network.
    pub network: String,
    /// The reasons why the container still depends on cnm. Empty if it works without cnm.
    pub reasons: Vec<String>,
}

/// Converts the firewall rules of running containers, so that the successors can disconnect these containers. Calling
/// it again is safe.
///
/// If cnm's package is about to be removed, `removed_directory` is the package's plugin directory.
///
/// # Errors
/// If the containers cannot be listed. A failure to convert one container's rules only appears in the report.
pub fn revert_to_reference(runtime: &Runtime, removed_directory: Option<&Path>) -> Result<RevertReport, Error> {
    let saved_results = runtime.saved_results()?;
    let locator = Locator::default();
    let mut successors = Successors { runtime, removed_directory, by_name: BTreeMap::new(), versions: BTreeMap::new() };
    let mut firewall = HostFirewall::new(linux::is_own_address);
    let networks = store::networks(runtime)?;
    let mut containers = Vec::new();
    for saved in saved_results.iter().filter(|saved| !saved.is_loopback()) {
        let endpoint = match locator.try_locate(saved) {
            Ok(endpoint) => endpoint,
            Err(error) => {
                let container = container::describe(saved);
                containers.push(Container {
                    container,
                    network: saved.id.network.clone(),
                    reasons: vec![error.to_string()],
                });
                continue;
            }
        };
        let port_rules = if firewall.has_ports_in_nftables(&saved.id)? {
            PortRules::InCnmTables
        } else {
            PortRules::NoneOrElsewhere
        };
        // Skip stopped containers. Also skip the containers that another project's plugin has connected, unless cnm's
        // nftables tables have rules for their published ports.
        if !endpoint.is_in_use
            || (endpoint.link_state == LinkState::Foreign && port_rules == PortRules::NoneOrElsewhere)
        {
            continue;
        }

        let located = saved.with_netns(&endpoint.netns);
        let stored_network = networks.iter().find(|network| network.name == saved.id.network);
        let reasons = match network_of(runtime, saved) {
            Ok(network) if successors.loses_driver(stored_network.unwrap_or(&network)) => {
                vec![
                    "cnm's network driver is being uninstalled; without the driver, Docker or podman can neither \
                     disconnect the container nor free its ports"
                        .into(),
                ]
            }
            Ok(network) => successors.convert_attachment(&mut firewall, &network, &located, port_rules),
            Err(error) => vec![error.to_string()],
        };
        containers.push(Container { container: container::describe(saved), network: located.id.network, reasons });
    }

    // The loop above finds only the containers whose runtime has saved the result of ADD.
    for endpoint in lifecycle::connected_endpoints(&mut Linux::open(None)?, None)? {
        if saved_results.iter().all(|saved| saved.id.container != endpoint.container) {
            containers.push(Container {
                container: format!("{} ({})", endpoint.container, endpoint.ifname),
                network: endpoint.network,
                reasons: vec![
                    "the runtime has saved no result of CNI ADD in /var/lib/cni, so cnm cannot convert the \
                     container's firewall rules for the reference plugins"
                        .into(),
                ],
            });
        }
    }
    // Delete the firewall rules of containers that the reference plugins have already disconnected. Those plugins' DEL
    // leaves cnm's rules behind.
    lifecycle::delete_stale_rules(&mut Linux::open(None)?)?;

    let mut networks_to_change = BTreeMap::new();
    for network in networks.iter().filter(|network| !network.is_built_in()) {
        let reasons = successors.find_network_dependencies(network);
        if !reasons.is_empty() {
            networks_to_change.insert(network.name.clone(), reasons);
        }
    }

    let (handed_over, to_restart) = containers.into_iter().partition(|container| container.reasons.is_empty());
    Ok(RevertReport { handed_over, to_restart, networks_to_change })
}

/// Whether cnm's nftables tables have rules for a container's published ports.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PortRules {
    InCnmTables,
    NoneOrElsewhere,
}

/// Finds the successors and hands containers over to them.
struct Successors<'a> {
    runtime: &'a Runtime,
    /// The plugin directory of cnm's package, if the package is about to be removed.
    removed_directory: Option<&'a Path>,
    /// A cache of the successors, by plugin name.
    by_name: BTreeMap<String, Successor>,
    /// The CNI versions that other projects' plugins support, by the path of the binary.
    versions: BTreeMap<PathBuf, Vec<String>>,
}

/// The binary that will run under a plugin's name, such as `bridge`, after cnm's plugins are uninstalled.
#[derive(Clone, PartialEq)]
enum Successor {
    /// Another project's plugin, at this path.
    Foreign(PathBuf),
    /// cnm's plugin stays installed, because `cnm uninstall` has no earlier plugin of this name to restore.
    StillCnm,
    /// No binary: cnm's plugin is removed with its package.
    Removed,
    /// No directory in cnm's plugin search path has this plugin. It is assumed to be another project's.
    Unknown,
    /// A binary of this name cannot be read, for this reason.
    Unreadable(String),
}

impl Successors<'_> {
    fn find(&mut self, name: &str) -> Successor {
        let Self { runtime, removed_directory, by_name, .. } = self;
        by_name
            .entry(name.to_owned())
            .or_insert_with(|| find_successor(&runtime.path, *removed_directory, name))
            .clone()
    }

    /// Whether the network uses cnm's driver for podman or Docker, and that driver is being removed with the package.
    fn loses_driver(&self, network: &NetworkConfig) -> bool {
        self.removed_directory.is_some() && matches!(network.metadata.origin, Origin::Podman | Origin::Docker)
    }

    /// Returns the reasons why new containers could not use a network after cnm's plugins are uninstalled. Plugins of
    /// cnm that stay installed keep working, and are not reported.
    fn find_network_dependencies(&mut self, network: &NetworkConfig) -> Vec<String> {
        if self.loses_driver(network) {
            return vec!["it uses cnm's driver for Docker or podman, which is being uninstalled".into()];
        }

        let mut reasons = Vec::new();
        let mut outdated_plugins = Vec::new();
        for plugin in &network.plugins {
            let conf = Node::root(&plugin.conf);
            let ipam = plugin.ipam();
            let ipam = ipam.as_ref().and_then(|ipam| Some((ipam.name()?, ipam.node())));
            for (name, conf) in [(plugin.name.as_str(), &conf)].into_iter().chain(ipam) {
                match self.find(name) {
                    Successor::Removed => reasons.extend(self.find_dependency_on_cnm(name, conf)),
                    Successor::Foreign(binary) => {
                        reasons.extend(describe_own_keys(name, conf));
                        if !self.supports_version(&binary, &network.version) {
                            outdated_plugins.push(name.to_owned());
                        }
                    }
                    Successor::Unreadable(reason) => reasons.push(reason),
                    Successor::StillCnm | Successor::Unknown => {}
                }
            }
        }
        if !outdated_plugins.is_empty() {
            reasons.push(format!(
                "these plugins lack CNI {} support: {}",
                network.version,
                outdated_plugins.join(", ")
            ));
        }
        reasons
    }

    /// Converts a container's firewall rules to the form that the reference plugins expect. Returns the reasons why the
    /// container still depends on cnm.
    fn convert_attachment(
        &mut self,
        firewall: &mut HostFirewall,
        network: &NetworkConfig,
        saved: &SavedResult,
        port_rules: PortRules,
    ) -> Vec<String> {
        // Find the CNI version in which the runtime calls the plugins for this container. The saved result of ADD shows
        // it. `network.version` is only a fallback, because cnm and the runtime may choose different versions from the
        // list `cniVersions`.
        let version = saved.result.as_ref().and_then(|result| result.get("cniVersion")?.as_str());
        let version = version.unwrap_or(&network.version);
        let mut reasons = Vec::new();
        let mut outdated_plugins = Vec::new();
        for plugin in &network.plugins {
            reasons.extend(self.find_dependency_on_cnm(&plugin.name, &Node::root(&plugin.conf)));
            if let Some(ipam) = plugin.ipam()
                && let Some(name) = ipam.name()
            {
                reasons.extend(self.find_dependency_on_cnm(name, ipam.node()));
            }

            let Successor::Foreign(binary) = self.find(&plugin.name) else { continue };
            if !self.supports_version(&binary, version) {
                outdated_plugins.push(plugin.name.as_str());
            }
            let converted = match plugin.kind() {
                PluginKind::Bridge | PluginKind::Ptp => {
                    convert_masquerading(firewall, plugin, saved).map_err(|error| {
                        format!("cannot create the masquerading rules that the reference plugin expects: {error}")
                    })
                }
                PluginKind::Portmap if port_rules == PortRules::InCnmTables => {
                    convert_ports(self.runtime, firewall, network, plugin, &binary, saved).map_err(|error| {
                        format!(
                            "the rules for its published ports will remain after the container stops, because cnm \
                             cannot convert the rules for the reference plugin `portmap`: {error}"
                        )
                    })
                }
                // Let the reference plugin `firewall` add its own rules. Without them, its CHECK fails, and Nomad then
                // stops the container.
                PluginKind::Firewall => add_by_successor(self.runtime, network, plugin, &binary, saved)
                    .map_err(|error| format!("the reference plugin `firewall` cannot add its rules: {error}")),
                _ => Ok(()),
            };
            reasons.extend(converted.err());
        }
        if !outdated_plugins.is_empty() {
            reasons.push(format!(
                "these plugins lack CNI {version} support, so they cannot disconnect the container: {}",
                outdated_plugins.join(", ")
            ));
        }
        reasons
    }

    /// Whether a plugin supports a version of CNI. If its VERSION command fails, support is assumed.
    fn supports_version(&mut self, binary: &Path, version: &str) -> bool {
        let query_versions = || {
            let response = delegate::execute(binary, &[("CNI_COMMAND", "VERSION")], br#"{"cniVersion":"1.0.0"}"#);
            parse_supported_versions(&response.unwrap_or_default())
        };
        let versions = self.versions.entry(binary.to_owned()).or_insert_with(query_versions);
        versions.is_empty() || version.is_empty() || versions.iter().any(|supported| supported == version)
    }

    /// Returns the reason why a container that uses the plugin `name` with this configuration still depends on cnm.
    /// Returns `None` if it does not.
    fn find_dependency_on_cnm(&mut self, name: &str, conf: &Node<'_>) -> Option<String> {
        match self.find(name) {
            Successor::StillCnm => Some(format!(
                "it uses cnm's `{name}` plugin, and cnm has no backup of an earlier `{name}` plugin to restore"
            )),
            Successor::Removed => {
                Some(format!("its plugin `{name}` is being uninstalled with cnm, and no replacement is installed"))
            }
            Successor::Unknown => None,
            Successor::Unreadable(reason) => Some(reason),
            Successor::Foreign(_) if PluginKind::from_name(name) == PluginKind::Dhcp => Some(
                "the DHCP daemon of cnm renews its lease; the reference DHCP daemon cannot start while cnm's daemon \
                 is running"
                    .into(),
            ),
            Successor::Foreign(_) if PluginKind::from_name(name) == PluginKind::Dnsname => {
                Some("only cnm's DNS server (cnm-resolver) can resolve the container's names".into())
            }
            Successor::Foreign(_) => describe_own_keys(name, conf),
        }
    }
}

/// Determines which binary, if any, runtimes will execute for the plugin `name` after cnm is uninstalled. `path` is the
/// plugin search path, like `CNI_PATH`.
///
/// cnm's binaries in `removed_directory` still exist, but they will be deleted with the package.
fn find_successor(path: &str, removed_directory: Option<&Path>, name: &str) -> Successor {
    // If the plugin is in the directory of cnm's package, the runtime may be configured to search only that directory.
    // In that case, another project's binary in a different directory cannot be relied on as the successor.
    let is_packaged = removed_directory.is_some_and(|removed_directory| removed_directory.join(name).exists());
    for directory in path.split(':').filter(|directory| !directory.is_empty()).map(Path::new) {
        let binary = directory.join(name);
        let is_cnm_binary = match is_own_binary(&binary) {
            Ok(is_cnm_binary) => is_cnm_binary,
            Err(error) if is_failed_read(&error) => {
                return Successor::Unreadable(Error::io("read", &binary, error).to_string());
            }
            Err(_) => continue,
        };
        let is_package_directory = Some(directory) == removed_directory;
        if !is_cnm_binary {
            if is_packaged && !is_package_directory {
                continue;
            }
            return Successor::Foreign(binary);
        }
        if !is_package_directory {
            return Successor::StillCnm;
        }

        // If cnm's package has replaced another package's plugin, dpkg-divert has renamed that plugin to
        // `NAME.distrib`. It gets its name back when cnm's package is removed.
        let diverted = directory.join(format!("{name}.distrib"));
        if fs::exists(&diverted).unwrap_or_default() {
            return Successor::Foreign(diverted);
        }
        return Successor::Removed;
    }
    Successor::Unknown
}

/// Returns a message that lists the configuration keys which only cnm's plugin supports, or `None` if there are none.
fn describe_own_keys(name: &str, conf: &Node<'_>) -> Option<String> {
    let keys = own_keys::used_by_plugin(name, conf);
    (!keys.is_empty()).then(|| format!("the reference plugin {name} ignores {}", own_keys::join_names(&keys)))
}

/// Adds the iptables masquerading rules that the reference `bridge` or `ptp` would have created for a container. The
/// DEL of these plugins fails if the rules are missing.
fn convert_masquerading(firewall: &mut HostFirewall, driver: &Plugin, saved: &SavedResult) -> Result<(), Error> {
    let conf = driver.driver_conf();
    let is_connected_by_cnm = saved_veths(saved).any(|name| name == saved.id.host_link());
    // The reference plugins' rules masquerade with the outgoing interface's address. Do not add them if the network has
    // a fixed outbound address or a gateway mode without NAT, because they would override that setting.
    let has_custom_nat = driver.kind() == PluginKind::Bridge
        && Family::BOTH.into_iter().any(|family| {
            conf.outbound_address(family).is_some() || conf.gateway_mode(family) == Some(GatewayMode::WithoutNat)
        });
    if !is_connected_by_cnm || !conf.masquerades()? || has_custom_nat {
        return Ok(());
    }

    let addresses: Vec<IpNet> = saved.addresses().iter().filter_map(|address| address.parse().ok()).collect();
    Ok(firewall.masquerade_by_iptables(&saved.id, &addresses)?)
}

/// Publishes a container's ports again with `binary`, the successor's `portmap`. Then deletes the ports from cnm's
/// nftables tables.
fn convert_ports(
    runtime: &Runtime,
    firewall: &mut HostFirewall,
    network: &NetworkConfig,
    portmap: &Plugin,
    binary: &Path,
    saved: &SavedResult,
) -> Result<(), Error> {
    if let Some(OwnKey { name, .. }) = own_keys::used_by_plugin(&portmap.name, &Node::root(&portmap.conf)).first() {
        return Err(Error::config(format!(
            "the reference portmap ignores {name}, so it would publish the ports on the wrong host addresses"
        )));
    }

    add_by_successor(runtime, network, portmap, binary, saved)?;
    Ok(firewall.delete_ports_in_nftables(&saved.id)?)
}

/// Calls ADD of another project's plugin `binary`, so that it creates its own firewall rules for a running container.
/// `plugin` is its entry in the network's configuration.
fn add_by_successor(
    runtime: &Runtime,
    network: &NetworkConfig,
    plugin: &Plugin,
    binary: &Path,
    saved: &SavedResult,
) -> Result<(), Error> {
    // The reference plugins before 1.6 do not support CNI 1.1.0.
    let version = network.known_version()?.min(Version::V1_0_0).as_str().to_owned();
    let network = NetworkConfig { version, ..network.clone() };
    let chain = PluginChain::new(runtime, &network, saved)?;
    let added = chain.call_binary(Command::Add, plugin, binary);
    // Undo the ADD if it failed, or if the runtime has stopped the container meanwhile. In the second case, the
    // runtime's DEL may have run before this ADD, so nothing else would delete the new rules.
    if added.is_err() || !runtime.cache.contains(saved) {
        let deleted = chain.call_binary(Command::Del, plugin, binary);
        added.and(deleted)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_entry_of_the_search_path_is_not_the_current_directory() {
        // Tests run in the crate's directory.
        assert!(matches!(find_successor(".", None, "Cargo.toml"), Successor::Foreign(_)));
        assert!(matches!(find_successor("/nonexistent:", None, "Cargo.toml"), Successor::Unknown));
    }
}
