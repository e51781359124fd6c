//! Applies one network's option `host_binding_ipv4` to the same ports in the container's other networks.
//!
//! The firewall drops the connections that another network redirects on this host. But that network could still open
//! the port at the container's own address, or on an overlay's other hosts. And commands would show it as open.

use std::collections::HashMap;
use std::net::IpAddr;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::plugin_chain::{network_of, replace_ports};
use cni_runtime::port_mapping::{PORT_MAPPINGS, PortMapping};
use cni_runtime::runtime::Runtime;
use serde_json::{Value, json};

use crate::store::attachments::attachments_of;

/// The host address to which a network binds each port, by the port's protocol and number.
type Bindings = HashMap<(String, u16), IpAddr>;

/// Gives the ports of the new attachment `saved` the host addresses to which the container's other networks bind them.
pub fn inherit(
    runtime: &Runtime,
    network: &NetworkConfig,
    saved: &mut SavedResult,
    host_results: &[SavedResult],
) -> Result<(), Error> {
    if !saved.capabilities.contains_key(PORT_MAPPINGS) {
        return Ok(());
    }
    let mut bindings = Bindings::new();
    let others = attachments_of(saved, host_results).into_iter().skip(1);
    for other in others.filter(|other| other.capabilities.contains_key(PORT_MAPPINGS)) {
        bindings.extend(read_bindings(other, &network_of(runtime, other)?));
    }
    bind(saved, network, &bindings);
    Ok(())
}

/// Passes the host addresses of the connected attachment `saved` on to the same ports in the container's other
/// networks. Returns the saved results of these networks, as they are afterwards.
pub(super) fn pass_on(
    runtime: &Runtime,
    network: &NetworkConfig,
    saved: &SavedResult,
    host_results: &[SavedResult],
) -> Result<Vec<SavedResult>, Error> {
    let bindings = read_bindings(saved, network);
    let mut others = Vec::from_iter(attachments_of(saved, host_results).into_iter().skip(1).cloned());
    if bindings.is_empty() {
        return Ok(others);
    }
    for other in others.iter_mut().filter(|other| other.capabilities.contains_key(PORT_MAPPINGS)) {
        let mut bound = other.clone();
        bind(&mut bound, &network_of(runtime, other)?, &bindings);
        if bound != *other {
            replace_ports(runtime, &bound)?;
            *other = bound;
        }
    }
    Ok(others)
}

/// Returns the address of a network's `host_binding_ipv4`, unless it stands for all addresses.
fn bound_address(network: &NetworkConfig) -> Option<IpAddr> {
    network.default_host_ip().filter(|address| !address.is_unspecified())
}

fn read_bindings(saved: &SavedResult, network: &NetworkConfig) -> Bindings {
    let Some(address) = bound_address(network) else { return Bindings::new() };
    let without_address = saved.port_mappings().into_iter().filter(|mapping| mapping.host_ip.is_none());
    without_address.map(|mapping| ((mapping.protocol, mapping.host_port), address)).collect()
}

/// Writes the `bindings` into the mappings that have no address, unless `network` has its own address for them. Removes
/// a mapping if the network lacks the family of its address.
fn bind(saved: &mut SavedResult, network: &NetworkConfig, bindings: &Bindings) {
    if bindings.is_empty() || bound_address(network).is_some() {
        return;
    }
    let Some(Value::Array(entries)) = saved.capabilities.get_mut(PORT_MAPPINGS) else { return };

    let subnets = network.ip_subnets();
    for entry in std::mem::take(entries) {
        let without_address = PortMapping::parse(&entry).filter(|mapping| mapping.host_ip.is_none());
        let binding = without_address.as_ref().and_then(|port| bindings.get(&(port.protocol.clone(), port.host_port)));
        let (Some(mapping), Some(address)) = (without_address, binding) else {
            entries.push(entry);
            continue;
        };
        if subnets.is_empty() || subnets.iter().any(|subnet| subnet.addr().is_ipv4() == address.is_ipv4()) {
            entries.push(json!(PortMapping { host_ip: Some(address.to_string()), ..mapping }));
        }
    }
}
