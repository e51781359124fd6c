//! The output of `network inspect`, which differs between Docker and podman.

#![expect(missing_docs, reason = "the fields are those of the engines' outputs")]

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::Deserialize;

use crate::container::EndpointInfo;

/// A network, as Docker describes it.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkInfo {
    pub name: String,
    pub driver: String,
    pub internal: bool,
    pub options: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    #[serde(rename = "IPAM")]
    pub ipam: Ipam,
    pub containers: BTreeMap<String, EndpointInfo>,
}

impl NetworkInfo {
    /// Returns the name of the container that has the endpoint `id`, or `None` if Docker does not know the endpoint.
    #[must_use]
    pub fn container_name(&self, id: &str) -> Option<&str> {
        self.containers.values().find(|endpoint| endpoint.id == id).map(|endpoint| endpoint.name.as_str())
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Ipam {
    pub config: Vec<Subnet>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Subnet {
    #[serde(alias = "Subnet")]
    pub subnet: String,
    #[serde(rename = "IPRange")]
    pub ip_range: Option<IpNet>,
}

/// A network, as podman describes it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PodmanNetworkInfo {
    pub name: String,
    pub driver: String,
    pub internal: bool,
    pub dns_enabled: bool,
    pub options: BTreeMap<String, String>,
    pub subnets: Vec<Subnet>,
    pub network_dns_servers: Vec<IpAddr>,
}
