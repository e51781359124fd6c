//! Asks `overlay-agent` how the other hosts define an overlay, so that the same command creates the same network on
//! each host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use agent_protocol::{CreateFlags, Creator, Request, SharedNetwork, VXLAN_PORT};
use cni::json::Node;
use ipnet::IpNet;
use libcni::configuration::NetworkConfig;
use libcni::metadata::Origin;
use model::default_host_prefix;
use serde::Deserialize;
use serde_json::Value;

use crate::cluster::agent;
use crate::new_network::{Driver, NewNetwork, NewSubnet, derived_vni};
use crate::properties::is_internal;

/// The options that [`take_over`] may add.
pub const OPTIONS: [&str; 6] = ["vni", "port", "mtu", "hostPrefix", "encrypted", "ingress"];
/// The names of the option for the VXLAN network identifier.
const VNI: [&str; 2] = ["vni", "com.docker.network.driver.overlay.vxlanid_list"];
/// The names of the option for the MTU.
pub const MTU: [&str; 2] = ["mtu", "com.docker.network.driver.mtu"];

/// The answer of the agent.
#[derive(Deserialize)]
struct Answer {
    network: Option<SharedNetwork>,
}

/// Takes over what the user has not chosen from the definition of the network on other hosts. Does nothing if no host
/// has it, or the agent does not run.
pub fn take_over(new: &mut NewNetwork) {
    if new.driver != Driver::Overlay || new.options.get("controlPlane").is_some_and(|name| name == "evpn") {
        return;
    }
    if let Some(network) = find(&new.name) {
        complete(new, network);
    }
}

/// How the other hosts define a network. `None` if none has it, or the agent does not run.
pub(crate) fn find(name: &str) -> Option<SharedNetwork> {
    agent::ask::<Answer>(&Request::Find { name: name.to_owned() }).ok()?.network
}

/// The description of a network that another host has.
pub(crate) fn to_new_network(network: &SharedNetwork) -> NewNetwork {
    let flags = if let Some(Creator::Cnm(flags)) = &network.creator { flags.clone() } else { CreateFlags::default() };
    let mut new = NewNetwork {
        name: network.name.clone(),
        driver: Driver::Overlay,
        subnets: Vec::new(),
        dhcp: false,
        internal: flags.internal,
        dns: !flags.disable_dns,
        dns_servers: flags.dns,
        options: flags.options,
        labels: flags.labels,
    };
    complete(&mut new, network.clone());
    new
}

/// Adds what a description lacks of a definition.
fn complete(new: &mut NewNetwork, network: SharedNetwork) {
    let prefix = network.host_prefixes.iter().find(|(subnet, prefix)| default_host_prefix(**subnet) != **prefix);
    let mut set = |names: &[&str], value: Option<String>| {
        if let Some(value) = value.filter(|_| !names.iter().any(|name| new.options.contains_key(*name))) {
            new.options.insert(names[0].to_owned(), value);
        }
    };
    set(&VNI, Some(network.vni).filter(|vni| *vni != derived_vni(&network.name)).map(|vni| vni.to_string()));
    set(&["port"], Some(network.port).filter(|port| *port != VXLAN_PORT).map(|port| port.to_string()));
    set(&MTU, network.mtu.map(|mtu| mtu.to_string()));
    set(&["encrypted"], network.encrypted.then(|| true.to_string()));
    set(&["ingress"], network.ingress.then(|| "true".to_owned()));
    if new.subnets.is_empty() {
        set(&["hostPrefix"], prefix.map(|(_, prefix)| prefix.to_string()));
        new.subnets = network.subnets.into_iter().map(NewSubnet::from).collect();
    }
}

/// Advertises to the other hosts how this one defines a network.
pub fn define(network: &NetworkConfig) {
    if let Some(shared) = definition(network) {
        // Without the agent, they learn it with the first container.
        let _ = agent::ask::<Answer>(&Request::Define(SharedNetwork { creator: creator(network, &shared), ..shared }));
    }
}

/// How a network was created. `None` if another host would not get the same plugins from the flags that are shared.
fn creator(network: &NetworkConfig, shared: &SharedNetwork) -> Option<Creator> {
    match network.metadata.origin {
        Origin::Podman => return Some(Creator::Podman),
        Origin::Docker => return Some(Creator::Docker),
        Origin::Other => return None,
        Origin::Cnm => {}
    }

    let conflist: Value = serde_json::from_slice(&network.bytes).ok()?;
    let creator = Creator::Cnm(CreateFlags {
        internal: is_internal(network),
        disable_dns: network.plugins.iter().all(|plugin| plugin.kind != "dnsname"),
        dns: serde_json::from_value(conflist["plugins"][0]["dns"]["nameservers"].clone()).unwrap_or_default(),
        options: network.metadata.options.clone(),
        labels: network.metadata.labels.clone(),
    });
    let copy = to_new_network(&SharedNetwork { creator: Some(creator.clone()), ..shared.clone() }).conflist().ok()?;
    let has_own_address = network.metadata.options.get("underlay").is_some_and(|name| name.parse::<IpAddr>().is_ok());
    (copy["plugins"] == conflist["plugins"] && !has_own_address).then_some(creator)
}

/// The definition of an overlay whose hosts find each other by `overlay-agent`. `None` for other networks.
pub fn definition(network: &NetworkConfig) -> Option<SharedNetwork> {
    let plugin = network.plugins.first().filter(|plugin| plugin.kind == Driver::Overlay.plugin())?;
    let conf = Node::root(&plugin.conf);
    let has = |key: &str| conf.get(key).ok().flatten().is_some_and(|value| !value.is_null());
    if ["peers", "group", "fdb"].into_iter().any(has) || conf.text("controlPlane").ok()? == Some("evpn") {
        return None;
    }

    let (mut subnets, mut host_prefixes) = (BTreeSet::new(), BTreeMap::<IpNet, u8>::new());
    if let Some(ipam) = plugin.ipam() {
        let sets = ipam.list("ranges").ok()?;
        let ranges = sets.iter().filter_map(|set| set.as_list().ok()).flatten();
        for range in ranges.chain([ipam]) {
            let Some(subnet) = range.cidr("subnet").ok()?.map(|subnet| subnet.trunc()) else { continue };
            subnets.insert(subnet);
            host_prefixes.extend(range.number("hostPrefix", 1..=128).ok()?.map(|prefix| (subnet, prefix)));
        }
    }

    Some(SharedNetwork {
        name: network.name.clone(),
        vni: conf.number("vni", 1..=0x00ff_ffff).ok()??,
        port: conf.number("port", 1..=u16::MAX).ok()?.unwrap_or(VXLAN_PORT),
        mtu: conf.number("mtu", 1..=u32::MAX).ok()?,
        subnets,
        host_prefixes,
        encrypted: conf.flag("encrypted").ok()?,
        ingress: conf.flag("ingress").ok()?,
        creator: None,
    })
}
