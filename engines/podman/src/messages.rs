//! The JSON documents of netavark's plugin interface.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cni::{AddResult, Code, Error};
use networks::store::podman::PodmanNetwork;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Parses a document of netavark.
pub(crate) fn parse<T: DeserializeOwned>(input: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(input).map_err(|error| {
        Error::new(Code::Decoding, format!("the request on stdin does not follow netavark's plugin API 1: {error}"))
    })
}

/// The input of `setup` and `teardown`: a container and one of its networks.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct Request {
    pub(crate) container_id: String,
    pub(crate) container_name: String,
    pub(crate) port_mappings: Option<Vec<PortMapping>>,
    pub(crate) network: PodmanNetwork,
    pub(crate) network_options: NetworkOptions,
}

/// A block of `range` consecutive published ports.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct PortMapping {
    #[serde(default)]
    pub(crate) host_ip: String,
    pub(crate) host_port: u16,
    pub(crate) container_port: u16,
    #[serde(default)]
    pub(crate) protocol: String,
    #[serde(default)]
    pub(crate) range: u16,
}

/// The options of a container on a network.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct NetworkOptions {
    pub(crate) interface_name: String,
    pub(crate) aliases: Option<Vec<String>>,
    pub(crate) static_ips: Option<Vec<IpAddr>>,
    pub(crate) static_mac: Option<String>,
    /// Options of podman's own drivers, such as `host_interface_name`.
    pub(crate) options: Option<BTreeMap<String, String>>,
}

impl PortMapping {
    /// Returns one `portMappings` entry for each port in the range.
    pub(crate) fn to_capability(&self) -> Vec<Value> {
        let entry = |offset: u16| {
            let port = |first: u16| u32::from(first) + u32::from(offset);
            let mut entry = json!({
                "hostPort": port(self.host_port),
                "containerPort": port(self.container_port),
                "protocol": if self.protocol.is_empty() { "tcp" } else { &self.protocol },
            });
            if !self.host_ip.is_empty() {
                entry["hostIP"] = json!(self.host_ip);
            }
            entry
        };
        (0..self.range.max(1)).map(entry).collect()
    }
}

/// Creates the answer to `setup`, netavark's status block: the interface for `podman inspect`, and the name servers for
/// resolv.conf.
///
/// # Errors
/// If the result does not have the interface.
pub(crate) fn status(result: &AddResult, ifname: &str) -> Result<Value, Error> {
    let has_name = |interface: &&cni::Interface| interface.name == ifname && !interface.sandbox.is_empty();
    let interface = result.interfaces.iter().find(has_name);
    let interface = interface.ok_or_else(|| Error::internal(format!("the plugins' result does not have {ifname}")))?;
    let addresses = result.ips.iter().filter(|ip| result.interface_of(ip).is_none_or(|other| other == interface));
    let subnets: Vec<Value> =
        addresses.map(|ip| json!({"ipnet": ip.address.to_string(), "gateway": ip.gateway})).collect();
    Ok(json!({
        "interfaces": {ifname: {"mac_address": interface.mac, "subnets": subnets}},
        "dns_server_ips": result.dns.nameservers,
        "dns_search_domains": result.dns.search,
    }))
}
