//! Migrates the host's firewall settings during `cnm upgrade`, and reports the effect on published ports. Also finds
//! networks whose outgoing packets the host drops.
//!
//! ufw drops forwarded packets by default, including connections to published ports. cnm before 0.4.0 adds rules that
//! accept these connections anyway. Later versions add such rules only with the setting `"acceptPublishedPorts": true`,
//! so an upgrade could close the ports.
//!
//! The first upgrade from a version before 0.4.0 therefore decides whether the host gets that setting. The decision
//! depends on whether ufw has a source restriction.
//!
//! - Without a source restriction, the upgrade writes the setting to `/etc/cni/cnm-firewall.json`, so the ports stay
//!   open.
//! - With a source restriction, the upgrade does not write the setting, which would admit all clients. Instead, it
//!   prints ufw commands with which the administrator can open the ports.

pub mod copied_options;
mod internal_lists;
mod isolation;
mod live_keys;
mod stop_signals;
pub mod ufw_rules;

pub use internal_lists::describe_opened_ports;
pub use isolation::describe_isolated_networks;
pub use live_keys::take_over_live_keys;
pub use stop_signals::save_stop_signals;

use std::collections::HashSet;
use std::fs;
use std::io::ErrorKind;

use cni_protocol::Error;
use cni_protocol::json::Json;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::repair::RepairMode;
use cni_runtime::runtime::Runtime;
use cni_runtime::views::GatewayMode;
use linux::Linux;
use model::{ACCEPT_PUBLISHED_PORTS, Family, ingress_addresses};
use netfilter::settings::{FILE, FirewallSettings, UPGRADE_STAMP};
use netfilter::{Redirection, is_settings_upgrade_pending};
use system::file::{self, Access, Durability};
use system::{programs, text};

use crate::default_drop::{self, ChainPorts, default_drop_chains, format_ports, ports_left_to_ufw, ufw_commands};
use crate::ingress::has_ingress;
use crate::properties::forwarding_device;
use crate::repair::repair;
use crate::store;
use ufw_rules::{AllowRule, ContainerSubnet};

/// Whether `version`, such as `0.3.0` or a package's `0.3.0-1`, is a release before 0.`minor`.0.
pub fn is_before(version: &str, minor: u32) -> bool {
    (1..minor).any(|earlier| version.starts_with(&format!("0.{earlier}.")))
}

/// The firewall's part of `cnm upgrade`. It remembers which published ports were open before the upgrade, and whether
/// the upgrade has set `acceptPublishedPorts`. [`Self::describe`] uses both to tell the user what has changed.
#[derive(Debug, Default)]
pub struct FirewallUpgrade {
    /// The chains that drop by default, as they were before the upgrade.
    chains_before: Vec<ChainPorts>,
    decision: Decision,
}

/// Whether the upgrade has set the host's `acceptPublishedPorts` to keep published ports open in ufw, or why not.
#[derive(Debug, Default)]
enum Decision {
    /// Nothing was changed, for one of these reasons:
    ///
    /// - The host has no ufw.
    /// - The administrator has already set `acceptPublishedPorts`.
    /// - This is not the first upgrade from a version before 0.4.0.
    #[default]
    NotNeeded,
    /// ufw is installed, but does not drop forwarded packets now.
    UfwInactive,
    /// ufw has a source restriction, but the host already has `"acceptPublishedPorts": true`, which admits all clients.
    SettingOverridesSourceRestriction,
    /// The upgrade has written `"acceptPublishedPorts": true` to the host's settings, so published ports stay open.
    KeepOpen,
    /// The upgrade has left `acceptPublishedPorts` unset, because ufw has a source restriction.
    ///
    /// The fields hold ufw's allow rules and the host's networks, which are needed to advise the user.
    LeaveToUfw { rules: Vec<AllowRule>, networks: Vec<NetworkConfig> },
}

impl FirewallUpgrade {
    /// Saves which published ports the host's firewalls leave open before the upgrade. On the first upgrade from a
    /// version before 0.4.0, also decides whether to set `acceptPublishedPorts` in the host's firewall settings.
    ///
    /// `previous_version` is the version that is being replaced, if the installer has passed it. A version before 0.4.0
    /// is also recognised by the comment that it has left on the nftables table `inet cnm`.
    ///
    /// # Errors
    /// If rules cannot be read, or a file cannot be written. The call can then be repeated.
    pub fn begin(runtime: &Runtime, previous_version: Option<&str>) -> Result<Self, Error> {
        let mut upgrade = Self { chains_before: default_drop_chains()?, decision: Decision::NotNeeded };
        let is_from_before_0_4 =
            previous_version.is_some_and(|version| is_before(version, 4)) || is_settings_upgrade_pending()?;
        if !is_from_before_0_4 {
            return Ok(upgrade);
        }

        if upgrade.chains_before.iter().any(|chain| chain.has_ufw) {
            upgrade.decision = migrate_setting(runtime)?;
        } else if programs::find("ufw", "ufw").is_ok() {
            upgrade.decision = Decision::UfwInactive;
        }
        // Create an empty file as a sign that the settings were migrated. If the administrator later removes
        // `acceptPublishedPorts`, the file keeps the next upgrade from setting it again.
        write(UPGRADE_STAMP, "")?;
        Ok(upgrade)
    }

    /// Returns the upgrade's firewall report for the user. It says how the upgrade has dealt with ufw, and which
    /// published ports it has opened or closed.
    ///
    /// `chains` lists the open and closed ports of each firewall chain, after the containers were upgraded.
    pub fn describe(&self, chains: &[ChainPorts]) -> String {
        let mut text = String::new();
        let mut chains = chains.to_vec();
        chains.retain(ChainPorts::has_ports);
        match &self.decision {
            Decision::NotNeeded => {}
            Decision::UfwInactive => {
                text += "ufw does not block published ports now. If you enable ufw with its default `deny (routed)`, \
                         open each published port with `ufw route allow`\n";
            }
            Decision::SettingOverridesSourceRestriction => {
                text += &format!(
                    "\"{ACCEPT_PUBLISHED_PORTS}\": true in {FILE} opens published ports to all clients, and so \
                     overrides ufw's source restriction (your `ufw route allow from` rules); remove that key\n"
                );
            }
            Decision::KeepOpen => {
                text += &format!(
                    "published ports stay open although ufw is active: the upgrade has set \
                     \"{ACCEPT_PUBLISHED_PORTS}\": true in {FILE}\n  \
                     to admit only some clients to a port, remove that key, then use `ufw route allow from`\n"
                );
            }
            Decision::LeaveToUfw { rules, networks } => {
                text += &describe_source_restriction(rules, networks, ports_left_to_ufw(&chains));
                // Hide ufw's chain from `default_drop::describe` below, which would advise `ufw route allow to any`.
                // That command would also open the ports that the administrator has limited to certain clients.
                // `describe_source_restriction` has already given the advice for ufw.
                chains.retain(|chain| !chain.has_ufw);
            }
        }

        for chain in &chains {
            let Some(before) = self.chains_before.iter().find(|before| before.chain == chain.chain) else { continue };
            let name = &chain.chain;
            let closed = common_ports(&before.open, &chain.closed);
            if !closed.is_empty() {
                text += &format!("the upgrade has closed these published ports in {name}: {}\n", format_ports(&closed));
            }
            let opened = common_ports(&before.closed, &chain.open);
            if !opened.is_empty() {
                text += &format!(
                    "the upgrade has added rules that open these ports in {name}: {}\n",
                    format_ports(&opened)
                );
            }
        }
        text + &default_drop::describe(&chains)
    }
}

fn common_ports(first: &[Redirection], second: &[Redirection]) -> Vec<Redirection> {
    let first: HashSet<&Redirection> = first.iter().collect();
    second.iter().filter(|port| first.contains(port)).cloned().collect()
}

/// Writes `"acceptPublishedPorts": true` to the host's firewall settings, so that published ports stay open although
/// ufw is active.
///
/// The setting is not written if ufw has a source restriction, the key already has a value, or an earlier upgrade has
/// already migrated the settings.
fn migrate_setting(runtime: &Runtime) -> Result<Decision, Error> {
    let rules = ufw_rules::read()?;
    let networks = all_networks(runtime)?;
    let mut subnets = subnets_of(&networks);
    let mut host = Linux::open(None)?;
    for rule in &rules {
        // Also count the rule's destination as a container subnet if it could be one, because `networks` may be
        // incomplete.
        subnets.extend(rule.possible_container_subnet(&mut host)?);
    }
    let has_source_restriction =
        subnets.iter().any(|subnet| rules.iter().any(|rule| rule.is_source_restriction_for(subnet)));
    match FirewallSettings::read()?.accepts_published {
        Some(true) if has_source_restriction => return Ok(Decision::SettingOverridesSourceRestriction),
        None if has_source_restriction => {
            // Repair each network that has `"acceptPublishedPorts": true` in its own configuration. Otherwise the
            // upgrade would open the network's restricted ports to all clients.
            //
            // cnm 0.3.0 protects such ports with iptables RETURN rules, which skip cnm's accept rules and let ufw
            // decide. A later step of the upgrade keeps these rules only if the network has an nftables chain whose
            // name ends in `//published`. The repair creates that chain.
            for network in networks.iter().filter(|network| accepts_published_ports(network)) {
                repair(runtime, Some(&network.name), RepairMode::Differences)?;
            }
            return Ok(Decision::LeaveToUfw { rules, networks });
        }
        None if !fs::exists(UPGRADE_STAMP).map_err(|error| Error::io("read", UPGRADE_STAMP, error))? => {}
        _ => return Ok(Decision::NotNeeded),
    }

    let existing = match text::read(FILE) {
        Err(error) if error.kind() == ErrorKind::NotFound => "{}".into(),
        result => result.map_err(|error| Error::io("read", FILE, error))?,
    };
    let mut settings = text::parse_typed(&existing, |text| Json::parse(text.as_bytes()))?;
    settings.set(ACCEPT_PUBLISHED_PORTS, Json::Bool(true));
    write(FILE, &format!("{}\n", settings.pretty()))?;
    Ok(Decision::KeepOpen)
}

/// Returns the advice for a host on which ufw has a source restriction.
///
/// `ports` are the published ports that need a `ufw route allow` rule to be reachable. The advice has a ufw command for
/// each of them, unless one of ufw's `rules` already opens the port.
///
/// The advice also has a warning for each network with `"acceptPublishedPorts": true` in its own configuration, because
/// that setting overrides the source restriction.
fn describe_source_restriction(rules: &[AllowRule], networks: &[NetworkConfig], mut ports: Vec<Redirection>) -> String {
    let subnets = subnets_of(networks);
    ports.retain(|port| !subnets.iter().any(|subnet| rules.iter().any(|rule| rule.admits_clients_to(port, subnet))));

    let mut text = String::from(
        "your ufw rules let only some clients reach containers (a source restriction). To respect these rules, \
         cnm stops opening published ports in ufw. Open each published port yourself, including the ports of stopped \
         containers, with a rule like `ufw route allow to any port CONTAINER_PORT proto tcp`\n",
    );
    if !ports.is_empty() {
        text += &format!("these ports are closed now: {}. To open them:\n", format_ports(&ports));
    }
    // Some ports need a ufw command that names the container's address. Suppose that a source restriction restricts
    // port 80 of one container, and another container publishes its port 80, too. The usual command, `ufw route allow
    // to any port 80`, would open port 80 of both containers to all clients.
    let needs_address = |port: &mut Redirection| {
        // ufw has no command for an SCTP port, or for a port whose number in the container is unknown.
        port.protocol != model::Protocol::Sctp
            && port.target.port() != default_drop::UNKNOWN_PORT
            && rules.iter().any(|rule| {
                rule.matches_port(port) && subnets.iter().any(|subnet| rule.is_source_restriction_for(subnet))
            })
    };
    for Redirection { protocol, target, .. } in ports.extract_if(.., needs_address) {
        let address = target.ip();
        let port = target.port();
        // If the container is on another host, `address` is an ingress address. ufw never sees the container's own
        // address then. So advise a rule for the whole range of ingress addresses (240.0.0.0/4 for IPv4).
        let range = ingress_addresses(Family::of(address));
        let to = if range.contains(&address) { range.to_string() } else { address.to_string() };
        text += &format!("  ufw route allow to {to} port {port} proto {protocol}\n");
    }
    text += &ufw_commands(&ports);

    for network in
        networks.iter().filter(|network| is_unprotected(network) && network.accept_published_ports().is_none())
    {
        // Do not advise `ufw route allow to SUBNET`: it would also open the ports that the administrator has limited to
        // certain clients.
        text += &format!(
            "network {} is nat-unprotected (other machines may connect directly to its containers), but ufw now \
             blocks such connections. To open a port of a container:\n  \
             ufw route allow to ADDRESS port PORT proto tcp\n",
            network.name
        );
    }
    for network in networks.iter().filter(|network| accepts_published_ports(network)) {
        text += &format!(
            "network {} has \"{ACCEPT_PUBLISHED_PORTS}\": true, which overrides ufw's source restriction: after the \
             next container restart or firewall reload, all clients can reach the published ports; remove that key\n",
            network.name
        );
    }
    text
}

fn accepts_published_ports(network: &NetworkConfig) -> bool {
    network.accept_published_ports() == Some(Json::Bool(true))
}

/// Whether other machines may connect to every port of a network's containers.
fn is_unprotected(network: &NetworkConfig) -> bool {
    let conf = network.driver_conf();
    Family::BOTH.into_iter().any(|family| conf.gateway_mode(family) == Some(GatewayMode::NatUnprotected))
}

/// Returns the networks that have a file or a container.
pub fn all_networks(runtime: &Runtime) -> Result<Vec<NetworkConfig>, Error> {
    let mut networks = store::read_networks(runtime)?.networks;
    store::results::add_networks(runtime, &mut networks, &runtime.saved_results()?);
    Ok(networks)
}

/// The subnets to which the host forwards the packets of published ports.
fn subnets_of(networks: &[NetworkConfig]) -> Vec<ContainerSubnet> {
    let mut subnets = Vec::new();
    for network in networks {
        let device = forwarding_device(network).unwrap_or_default();
        let mut addresses = network.ip_subnets();
        if has_ingress(network) {
            addresses.push(ingress_addresses(Family::V4));
        }
        subnets.extend(addresses.into_iter().map(|addresses| ContainerSubnet { device: device.clone(), addresses }));
    }
    subnets
}

fn write(path: &str, text: &str) -> Result<(), Error> {
    let temporary = format!("{path}.new");
    file::replace(path.as_ref(), temporary.as_ref(), text.as_bytes(), Access::Public, Durability::Synced)
        .map_err(|error| Error::io("write", path, error))
}
