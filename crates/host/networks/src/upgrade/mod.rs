//! The steps of the upgrade from the last release. The next release replaces them.

pub mod before;

use std::collections::HashSet;

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::own_keys::has_own_protection;
use cni_runtime::plugin_chain::join_errors;
use cni_runtime::plugin_kind::CNM_TUNING;
use cni_runtime::required_plugins;
use cni_runtime::runtime::Runtime;
use installed_runtimes::ignored_keys;
use netfilter::Redirection;

use crate::default_drop::{self, ChainPorts, format_ports};
use crate::store;

/// Returns the upgrade's firewall report for the user. It says which published ports the upgrade has opened or closed.
///
/// `chains_before` and `chains` list the ports of each chain that drops by default, before and after the upgrade.
pub fn describe_ports(chains_before: &[ChainPorts], chains: &[ChainPorts]) -> String {
    let mut text = String::new();
    let mut chains = chains.to_vec();
    chains.retain(ChainPorts::has_ports);

    for chain in &chains {
        let Some(before) = chains_before.iter().find(|before| before.chain == chain.chain) else { continue };
        let name = &chain.chain;
        let closed = common_ports(&before.open, &chain.closed);
        if !closed.is_empty() {
            text += &format!("the upgrade has closed these published ports in {name}: {}\n", format_ports(&closed));
        }
        let opened = common_ports(&before.closed, &chain.open);
        if !opened.is_empty() {
            text +=
                &format!("the upgrade has added rules that open these ports in {name}: {}\n", format_ports(&opened));
        }
    }
    text + &default_drop::describe(&chains)
}

fn common_ports(first: &[Redirection], second: &[Redirection]) -> Vec<Redirection> {
    let first: HashSet<&Redirection> = first.iter().collect();
    second.iter().filter(|port| first.contains(port)).cloned().collect()
}

/// Makes the protected networks that 0.9.0 has created require cnm's plugins, by changing their files. Warns of each
/// runtime that cannot start their containers any more.
///
/// # Errors
/// If a file cannot be read or written. The call can then be repeated.
pub fn require_own_plugins(runtime: &Runtime) -> Result<(), Error> {
    let networks = list_unguarded_networks(runtime)?;
    if networks.is_empty() {
        return Ok(());
    }
    if !runtime.has_plugin(CNM_TUNING) {
        return Err(Error::internal(format!("no directory of CNI_PATH has the plugin {CNM_TUNING}")));
    }

    let lock = runtime.lock_configurations()?;
    let edit = |network: &NetworkConfig| store::conflist::edit(&network.file, required_plugins::require);
    let errors = Vec::from_iter(networks.iter().filter_map(|network| edit(network).err()));
    drop(lock);

    let mut changed = store::read_networks(runtime)?.networks;
    changed.retain(|changed| networks.iter().any(|network| network.file == changed.file));
    for warning in ignored_keys::find(runtime, &changed).warnings {
        runtime.warn(warning);
    }
    join_errors(&errors)
}

/// Whether the host has a network that [`require_own_plugins`] must still change.
pub fn has_networks_of_last_release(runtime: &Runtime) -> Result<bool, Error> {
    Ok(!list_unguarded_networks(runtime)?.is_empty())
}

fn list_unguarded_networks(runtime: &Runtime) -> Result<Vec<NetworkConfig>, Error> {
    let mut networks = store::read_networks(runtime)?.networks;
    networks.retain(|network| network.metadata.origin == Origin::Cnm && !network.is_built_in());
    networks.retain(|network| has_own_protection(network) && network.required_plugins().is_empty());
    Ok(networks)
}
