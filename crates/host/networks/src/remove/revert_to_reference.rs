//! Prepares the running containers for the uninstallation of cnm's plugins, so that the containers keep working. They
//! are handed over to the plugins' [successors](super::successors).
//!
//! A successor's DEL cannot delete rules from cnm's nftables tables. So each container's firewall rules are converted
//! to the form that the successors expect:
//!
//! - Published ports: cnm calls ADD of the successor's `portmap`, and then deletes its own rules for these ports.
//! - Masquerading: cnm adds the iptables rules that the successor's `bridge` or `ptp` would have created.
//!
//! The new rules exist before any old rule is deleted, so no connection is interrupted. The rules that a network's
//! containers share are kept.

use std::path::Path;

use cni_protocol::json::{Json, Node};
use cni_protocol::{Command, Error, Version};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::{NetworkConfig, Plugin};
use cni_runtime::container;
use cni_runtime::endpoint::{LinkState, Locator, saved_veths};
use cni_runtime::metadata::Origin;
use cni_runtime::own_keys::{self, OwnKey};
use cni_runtime::plugin_chain::{PluginChain, network_of};
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::required_plugins;
use cni_runtime::runtime::Runtime;
use cni_runtime::views::GatewayMode;
use linux::Linux;
use model::{Family, KernelNames};
use netfilter::HostFirewall;
use serde::Serialize;

use super::dependent_networks::{self, DependentNetworks};
use super::successors::{Successor, Successors};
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
    /// The networks that depend on cnm.
    #[serde(flatten)]
    pub networks: DependentNetworks,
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

impl Container {
    fn new(saved: &SavedResult, reasons: Vec<String>) -> Self {
        Self { container: container::describe(saved), network: saved.id.network.clone(), reasons }
    }
}

/// Converts the firewall rules of running containers, so that the successors can disconnect these containers. Calling
/// it again is safe.
///
/// If cnm's package is about to be removed, `removed_directory` is the package's plugin directory.
///
/// # Errors
/// If the containers cannot be listed. A failure to convert one container's rules only appears in the report.
pub fn revert_to_reference(runtime: &Runtime, removed_directory: Option<&Path>) -> Result<RevertReport, Error> {
    release_networks(runtime)?;
    let mut saved_results = runtime.saved_results()?;
    saved_results.iter_mut().try_for_each(|saved| release_container(runtime, saved))?;
    let locator = Locator::default();
    let mut successors = Successors::new(runtime.clone(), removed_directory);
    let mut firewall = HostFirewall::new(linux::is_own_address);
    let networks = store::networks(runtime)?;
    let mut containers = Vec::new();
    for saved in saved_results.iter().filter(|saved| !saved.is_loopback()) {
        let endpoint = match locator.try_locate(saved) {
            Ok(endpoint) => endpoint,
            Err(error) => {
                containers.push(Container::new(saved, vec![error.to_string()]));
                continue;
            }
        };
        let has_nftables_ports = firewall.has_ports_in_nftables(&saved.id)?;
        // Skip stopped containers. Also skip the containers that another project's plugin has connected, unless cnm's
        // nftables tables have rules for their published ports.
        if !endpoint.is_in_use || (endpoint.link_state == LinkState::Foreign && !has_nftables_ports) {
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
            Ok(network) => {
                let mut of_driver = successors.of_driver(stored_network.unwrap_or(&network));
                let successors = of_driver.as_mut().unwrap_or(&mut successors);
                let mut conversion =
                    Conversion { firewall: &mut firewall, network: &network, saved: &located, has_nftables_ports };
                conversion.run(successors)
            }
            Err(error) => vec![error.to_string()],
        };
        containers.push(Container::new(saved, reasons));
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

    let networks = dependent_networks::find(runtime, removed_directory, &[])?;
    let (handed_over, to_restart) = containers.into_iter().partition(|container| container.reasons.is_empty());
    Ok(RevertReport { handed_over, to_restart, networks })
}

/// Lets the successors run the networks that cnm has created, unless the user has chosen a protection that they lack.
fn release_networks(runtime: &Runtime) -> Result<(), Error> {
    let mut networks = store::read_networks(runtime)?.networks;
    networks.retain(|network| {
        network.metadata.origin == Origin::Cnm
            && !network.required_plugins().is_empty()
            && !dependent_networks::has_chosen_protection(network)
    });
    for network in networks {
        let _lock = runtime.lock_configurations()?;
        store::conflist::edit(&network.file, required_plugins::release)?;
    }
    Ok(())
}

/// Lets the successor of `tuning` get a container's DEL, for which runtimes use the configuration that they have saved.
fn release_container(runtime: &Runtime, saved: &mut SavedResult) -> Result<(), Error> {
    let Ok(original) = Json::parse(&saved.config) else { return Ok(()) };
    let mut config = original.clone();
    required_plugins::release(&mut config);
    if config == original {
        return Ok(());
    }
    saved.config = config.to_string().into_bytes();
    runtime.cache.update(saved)
}

/// The conversion of one container's firewall rules.
struct Conversion<'a> {
    firewall: &'a mut HostFirewall,
    network: &'a NetworkConfig,
    saved: &'a SavedResult,
    /// Whether cnm's nftables tables have rules for the container's published ports.
    has_nftables_ports: bool,
}

impl Conversion<'_> {
    /// Converts a container's firewall rules to the form that the reference plugins expect. Returns the reasons why the
    /// container still depends on cnm.
    fn run(&mut self, successors: &mut Successors<'_>) -> Vec<String> {
        let Self { network, saved, .. } = *self;
        // Find the CNI version in which the runtime calls the plugins for this container. The saved result of ADD shows
        // it. `network.version` is only a fallback, because cnm and the runtime may choose different versions from the
        // list `cniVersions`.
        let version = saved.result.as_ref().and_then(|result| result.get("cniVersion")?.as_str());
        let version = version.unwrap_or(&network.version);
        let mut reasons = Vec::new();
        let mut outdated_plugins = Vec::new();
        for plugin in &network.plugins {
            for (name, conf) in plugin.with_ipam() {
                reasons.extend(successors.find_dependency_on_cnm(name, &conf));
            }

            let Successor::Foreign(binary) = successors.find(&plugin.name) else { continue };
            if !successors.supports_version(&binary, version) {
                outdated_plugins.push(plugin.name.as_str());
            }
            let converted = match plugin.kind() {
                PluginKind::Bridge | PluginKind::Ptp => self.convert_masquerading(plugin).map_err(|error| {
                    format!("cannot create the masquerading rules that the reference plugin expects: {error}")
                }),
                PluginKind::Portmap if self.has_nftables_ports => {
                    self.convert_ports(&successors.runtime, plugin, &binary).map_err(|error| {
                        format!(
                            "the rules for its published ports will remain after the container stops, because cnm \
                             cannot convert the rules for the reference plugin `portmap`: {error}"
                        )
                    })
                }
                // Let the reference plugin `firewall` add its own rules. Without them, its CHECK fails, and Nomad then
                // stops the container.
                PluginKind::Firewall => self
                    .add_by_successor(&successors.runtime, plugin, &binary)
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

    /// Adds the iptables masquerading rules that the reference `bridge` or `ptp` would have created for a container.
    /// The DEL of these plugins fails if the rules are missing.
    fn convert_masquerading(&mut self, driver: &Plugin) -> Result<(), Error> {
        let saved = self.saved;
        let conf = driver.driver_conf();
        let is_connected_by_cnm = saved_veths(saved).any(|name| name == saved.id.host_link());
        // The reference plugins' rules masquerade with the outgoing interface's address. Do not add them if the network
        // has a fixed outbound address or a gateway mode without NAT, because they would override that setting.
        let has_custom_nat = driver.kind() == PluginKind::Bridge
            && Family::BOTH.into_iter().any(|family| {
                conf.outbound_address(family).is_some()
                    || matches!(conf.gateway_mode(family), Some(GatewayMode::Routed | GatewayMode::Isolated))
            });
        if !is_connected_by_cnm || !conf.masquerades()? || has_custom_nat {
            return Ok(());
        }

        Ok(self.firewall.masquerade_by_iptables(&saved.id, &saved.ip_nets())?)
    }

    /// Publishes a container's ports again with `binary`, the successor's `portmap`. Then deletes the ports from cnm's
    /// nftables tables.
    fn convert_ports(&mut self, runtime: &Runtime, portmap: &Plugin, binary: &Path) -> Result<(), Error> {
        if let Some(OwnKey { name, .. }) = own_keys::used_by_plugin(&portmap.name, &Node::root(&portmap.conf)).first() {
            return Err(Error::config(format!(
                "the reference portmap ignores {name}, so it would publish the ports on the wrong host addresses"
            )));
        }

        self.add_by_successor(runtime, portmap, binary)?;
        Ok(self.firewall.delete_ports_in_nftables(&self.saved.id)?)
    }

    /// Calls ADD of another project's plugin `binary`, so that it creates its own firewall rules for a running
    /// container. `plugin` is its entry in the network's configuration.
    fn add_by_successor(&self, runtime: &Runtime, plugin: &Plugin, binary: &Path) -> Result<(), Error> {
        let Self { network, saved, .. } = *self;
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
}
