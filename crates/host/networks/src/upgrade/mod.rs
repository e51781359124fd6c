//! The steps of the upgrade from the last release. The next release replaces them.

pub mod before;
mod required_plugins;

pub use required_plugins::{has_networks_of_last_release, require_own_plugins};

use std::collections::HashSet;

use netfilter::Redirection;

use crate::default_drop::{self, ChainPorts, format_ports};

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
