//! The JSON bodies of the requests that Docker sends to cnm's network and IPAM driver.
//!
//! Docker omits an empty field, or sends it as `null`. It may also send a missing address as an empty string.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// The name of the driver, and of its binary.
pub const DRIVER: &str = "cnm-overlay";

/// Parses and validates a network or endpoint id, because the id becomes part of file names.
fn id<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let id = String::deserialize(deserializer)?;
    cni_protocol::validate_container_id(&id).map(|()| id).map_err(serde::de::Error::custom)
}

/// The body of `RequestPool`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct PoolRequest {
    pub(crate) pool: Option<IpNet>,
    pub(crate) v6: bool,
}

/// The body of `RequestAddress` and `ReleaseAddress`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AddressRequest {
    /// The subnet of the address. Docker sends a pool id here, and the pool ids of cnm's driver are subnets.
    #[serde(rename = "PoolID")]
    pub(crate) subnet: IpNet,
    pub(crate) address: Option<IpAddr>,
    #[serde(default)]
    pub(crate) options: BTreeMap<String, Value>,
}

/// The body of `CreateNetwork` and `DeleteNetwork`.
#[derive(Debug, Deserialize)]
pub(crate) struct NetworkRequest {
    #[serde(rename = "NetworkID", deserialize_with = "id")]
    pub(crate) id: String,
    #[serde(default, rename = "IPv4Data")]
    pub(crate) ipv4: Vec<PoolData>,
    #[serde(default, rename = "IPv6Data")]
    pub(crate) ipv6: Vec<PoolData>,
    #[serde(default, rename = "Options")]
    pub(crate) settings: NetworkSettings,
}

/// A subnet of a new network.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct PoolData {
    /// Equals [`DRIVER`] if cnm's IPAM driver manages the subnet.
    pub(crate) address_space: String,
    pub(crate) pool: Option<IpNet>,
}

/// The flags of `docker network create`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NetworkSettings {
    #[serde(rename = "com.docker.network.generic")]
    pub(crate) options: BTreeMap<String, String>,
    #[serde(rename = "com.docker.network.internal")]
    pub(crate) internal: bool,
}

/// The body of `CreateEndpoint`, `Join`, `EndpointOperInfo` and `DeleteEndpoint`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct EndpointRequest {
    #[serde(rename = "NetworkID", deserialize_with = "id")]
    pub(crate) network_id: String,
    #[serde(rename = "EndpointID", deserialize_with = "id")]
    pub(crate) id: String,
    /// The interface's addresses. Only `CreateEndpoint` sends them.
    #[serde(default)]
    pub(crate) interface: Interface,
    #[serde(default)]
    pub(crate) options: BTreeMap<String, Value>,
    /// The path of the network namespace. Only in `Join`.
    #[serde(default)]
    pub(crate) sandbox_key: String,
}

/// The IP and MAC addresses that Docker passes for an endpoint's interface.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Interface {
    pub(crate) address: Option<IpNet>,
    #[serde(rename = "AddressIPv6")]
    pub(crate) address_ipv6: Option<IpNet>,
    pub(crate) mac_address: String,
}
