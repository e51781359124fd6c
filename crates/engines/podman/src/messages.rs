//! The JSON messages of netavark's plugin API, through which podman 5 calls cnm's network drivers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cni_protocol::{AddResult, Code, Error};
use networks::store::podman::PodmanNetwork;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::ports::PortMapping;

/// Parses a JSON message of netavark's plugin API.
pub(crate) fn parse<T: DeserializeOwned>(input: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(input).map_err(|error| {
        Error::new(Code::Decoding, format!("the request on stdin does not follow netavark's plugin API 1: {error}"))
            .with_details(
                "if podman has sent it, please report this as a bug in cnm, with the output of `podman version`",
            )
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

/// The options of a container on a network.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct NetworkOptions {
    pub(crate) interface_name: String,
    pub(crate) aliases: Option<Vec<String>>,
    pub(crate) static_ips: Option<Vec<IpAddr>>,
    pub(crate) static_mac: Option<String>,
    /// Further options from `--network NAME:KEY=VALUE`, such as `host_interface_name`.
    pub(crate) options: Option<BTreeMap<String, String>>,
}

/// Converts a CNI result to the response to `setup` (netavark's `StatusBlock`). The response has the interface for
/// `podman inspect`, and the name servers for resolv.conf.
///
/// # Errors
/// If the CNI result does not list the container's interface `ifname`.
pub(crate) fn status_block(result: &AddResult, ifname: &str) -> Result<Value, Error> {
    let has_name = |interface: &&cni_protocol::Interface| interface.name == ifname && !interface.sandbox.is_empty();
    let interface = result.interfaces.iter().find(has_name);
    let interface = interface.ok_or_else(|| {
        Error::internal(format!("the CNI plugins' result does not list the interface {ifname}"))
            .with_details("this is a bug in cnm, please report it")
    })?;
    let addresses = result.ips.iter().filter(|ip| result.interface_of(ip).is_none_or(|other| other == interface));
    let subnets: Vec<Value> =
        addresses.map(|ip| json!({"ipnet": ip.address.to_string(), "gateway": ip.gateway})).collect();
    Ok(json!({
        "interfaces": {ifname: {"mac_address": interface.mac, "subnets": subnets}},
        "dns_server_ips": result.dns.nameservers,
        "dns_search_domains": result.dns.search,
    }))
}
