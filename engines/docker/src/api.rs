//! Asks Docker about its networks and containers. Its calls of the driver do not have their names.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use cni::{Code, Error};
use ipnet::IpNet;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::http;
use crate::messages::parse;

const SOCKET: &str = "/run/docker.sock";
/// How long a call of Docker may wait for an answer. Docker answers within milliseconds, or not at all while it starts.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait after a call was answered. While Docker starts, it answers when all containers have started.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(600);

/// A network, as Docker describes it.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct NetworkInfo {
    pub(crate) name: String,
    pub(crate) labels: BTreeMap<String, String>,
    #[serde(rename = "IPAM")]
    pub(crate) ipam: Ipam,
    pub(crate) containers: BTreeMap<String, EndpointInfo>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Ipam {
    pub(crate) config: Vec<IpamConfig>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct IpamConfig {
    #[serde(rename = "IPRange")]
    pub(crate) ip_range: Option<IpNet>,
}

/// An endpoint in the description of a network or a container.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct EndpointInfo {
    #[serde(rename = "EndpointID")]
    pub(crate) id: String,
    /// The name of the container. Only in the description of a network.
    pub(crate) name: String,
    /// Since Docker 25.
    #[serde(rename = "DNSNames")]
    pub(crate) dns_names: Vec<String>,
    pub(crate) aliases: Vec<String>,
    #[serde(rename = "IPAMConfig")]
    pub(crate) requested: RequestedAddresses,
}

/// The addresses that the user has requested for an endpoint.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RequestedAddresses {
    /// `--link-local-ip`. Docker does not pass them to a driver.
    #[serde(rename = "LinkLocalIPs")]
    pub(crate) link_local: Vec<IpAddr>,
}

/// A container, as Docker describes it.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ContainerInfo {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) state: State,
    pub(crate) network_settings: ContainerNetworks,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct State {
    pub(crate) running: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ContainerNetworks {
    pub(crate) networks: BTreeMap<String, EndpointInfo>,
    /// By port and protocol in the container, like `80/tcp`.
    pub(crate) ports: BTreeMap<String, Vec<PortBinding>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct PortBinding {
    pub(crate) host_ip: String,
    pub(crate) host_port: String,
}

impl NetworkInfo {
    /// The name of an endpoint's container. `None` if Docker does not have the endpoint.
    pub(crate) fn container_name(&self, id: &str) -> Option<&str> {
        self.containers.values().find(|endpoint| endpoint.id == id).map(|endpoint| endpoint.name.as_str())
    }
}

/// The network with this id. `None` if Docker does not have it.
///
/// # Errors
/// If Docker does not answer in time.
pub(crate) fn network(id: &str, timeout: Duration) -> Result<Option<NetworkInfo>, Error> {
    get(&format!("/networks/{id}"), timeout)
}

/// The container with this name. If it is being started, Docker answers afterwards. `None` if it was removed.
///
/// # Errors
/// If Docker does not answer in time.
pub(crate) fn container(name: &str, timeout: Duration) -> Result<Option<ContainerInfo>, Error> {
    get(&format!("/containers/{name}/json"), timeout)
}

fn get<T: DeserializeOwned>(path: &str, timeout: Duration) -> Result<Option<T>, Error> {
    let document = http::get(SOCKET, path, timeout)
        .map_err(|error| Error::new(Code::TryAgain, format!("Docker does not answer at {SOCKET}: {error}")))?;
    document.as_ref().map(parse).transpose()
}
