//! The steps of `cnm upgrade`, and its report of the published ports that it has opened or closed.

pub mod before;
pub mod copied_options;
mod live_keys;
mod required_plugins;
mod stop_signals;
pub mod ufw_rules;

pub use live_keys::take_over_live_keys;
pub use required_plugins::require_own_plugins;
pub use stop_signals::save_stop_signals;

use std::collections::HashSet;

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::Runtime;
use model::{Family, ingress_addresses};
use netfilter::Redirection;

use crate::default_drop::{self, ChainPorts, format_ports};
use crate::ingress::has_ingress;
use crate::properties::forwarding_device;
use crate::store;
use ufw_rules::ContainerSubnet;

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
