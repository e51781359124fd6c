//! Queries Docker's HTTP API for networks and containers.
//!
//! cnm's network driver needs the API because Docker's calls to a driver omit some details, such as the names of the
//! network and the container.

use std::collections::BTreeMap;
use std::io::Read;
use std::net::IpAddr;
use std::time::Duration;

use cni_protocol::{Code, Error};
use ipnet::IpNet;
use networks::readiness::EngineState;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use system::running::processes_named;

use crate::http;
use crate::messages::parse;

pub(crate) const SOCKET: &str = "/run/docker.sock";
/// The API timeout while Docker or a user waits for cnm. Docker responds within milliseconds, except while it starts.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for API requests that cnm's driver makes in the background, after it has replied to Docker's `Join`.
/// The timeout is long, because a starting dockerd responds only after it has started all containers.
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

/// An endpoint in the response to `docker network inspect` or `docker container inspect`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct EndpointInfo {
    #[serde(rename = "EndpointID")]
    pub(crate) id: String,
    /// The container's name. It is set only in the response to `docker network inspect`.
    pub(crate) name: String,
    /// The container's DNS names in this network. Docker reports them since version 25.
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
    /// The addresses of `--link-local-ip`. Docker does not pass them to a driver.
    #[serde(rename = "LinkLocalIPs")]
    pub(crate) link_local: Vec<IpAddr>,
}

/// A container, as Docker describes it.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ContainerInfo {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) state: EngineState,
    pub(crate) config: ContainerConfig,
    pub(crate) network_settings: ContainerNetworks,
    host_config: HostConfig,
}

impl ContainerInfo {
    pub(crate) fn has_restart_policy(&self) -> bool {
        !matches!(self.host_config.restart_policy.name.as_str(), "" | "no")
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HostConfig {
    restart_policy: RestartPolicy,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct RestartPolicy {
    name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ContainerConfig {
    /// Empty for SIGTERM.
    pub(crate) stop_signal: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ContainerNetworks {
    pub(crate) networks: BTreeMap<String, EndpointInfo>,
    /// The published ports, keyed by container port and protocol, like `80/tcp`.
    pub(crate) ports: BTreeMap<String, Vec<PortBinding>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct PortBinding {
    pub(crate) host_ip: String,
    pub(crate) host_port: String,
}

/// An entry in Docker's list of containers.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ContainerSummary {
    pub(crate) id: String,
    /// The container's name as `/NAME`, and a `/CONTAINER/ALIAS` for each `--link` to the container.
    names: Vec<String>,
}

impl ContainerSummary {
    /// Returns the container's name, without the leading slash.
    pub(crate) fn name(&self) -> &str {
        self.names.iter().map(|name| name.trim_start_matches('/')).find(|name| !name.contains('/')).unwrap_or_default()
    }
}

/// The daemon's version and settings, from `docker info`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct DaemonInfo {
    server_version: String,
    pub(crate) live_restore_enabled: bool,
}

impl DaemonInfo {
    /// Returns Docker's major version, or `None` for a development build.
    pub(crate) fn major_version(&self) -> Option<u32> {
        self.server_version.split('.').next()?.parse().ok()
    }
}

/// A container's statistics, from `docker stats`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Statistics {
    /// The counters of each interface, by its name.
    networks: BTreeMap<String, Value>,
}

impl NetworkInfo {
    /// Returns the name of the container that has the endpoint `id`, or `None` if Docker does not know the endpoint.
    pub(crate) fn container_name(&self, id: &str) -> Option<&str> {
        self.containers.values().find(|endpoint| endpoint.id == id).map(|endpoint| endpoint.name.as_str())
    }
}

/// Inspects the network with this id. Returns `None` if Docker does not know the network.
pub(crate) fn network(id: &str, timeout: Duration) -> Result<Option<NetworkInfo>, Error> {
    get(&format!("/networks/{id}"), timeout)
}

/// Inspects the container with this name or id, or returns `None` if it was removed. Blocks while the container is
/// starting.
pub(crate) fn container(name: &str, timeout: Duration) -> Result<Option<ContainerInfo>, Error> {
    get(&format!("/containers/{name}/json"), timeout)
}

/// Whether dockerd is running. If it is not, a request would start it through systemd's socket activation.
pub(crate) fn is_docker_running() -> bool {
    !processes_named("dockerd").is_empty()
}

pub(crate) fn daemon() -> Result<DaemonInfo, Error> {
    Ok(get("/info", TIMEOUT)?.unwrap_or_default())
}

/// Returns the names of the interfaces that Docker knows in a container.
pub(crate) fn interfaces(container: &str) -> Result<Vec<String>, Error> {
    let statistics = get::<Statistics>(&format!("/containers/{container}/stats?stream=false&one-shot=true"), TIMEOUT)?;
    Ok(statistics.unwrap_or_default().networks.into_keys().collect())
}

/// Inspects all of Docker's containers, running or not. Returns an empty list while dockerd is stopped.
pub fn inspect_containers() -> Result<Vec<Value>, Error> {
    let mut containers = Vec::new();
    if !is_docker_running() {
        return Ok(containers);
    }
    for summary in get::<Vec<ContainerSummary>>("/containers/json?all=1", TIMEOUT)?.unwrap_or_default() {
        containers.extend(get::<Value>(&format!("/containers/{}/json", summary.id), TIMEOUT)?);
    }
    Ok(containers)
}

/// Inspects all of Docker's networks. Returns an empty list while dockerd is stopped.
pub fn inspect_networks() -> Result<Vec<Value>, Error> {
    if !is_docker_running() {
        return Ok(Vec::new());
    }
    Ok(get("/networks", TIMEOUT)?.unwrap_or_default())
}

/// Lists a network's containers that are stopped or starting. If there are more than `limit`, only the newest are
/// listed.
///
/// `name_and_id` holds the network's name and id. Both are needed, because a container's configuration may refer to the
/// network by either of them.
pub(crate) fn stopped_containers(
    name_and_id: [&str; 2],
    limit: usize,
    timeout: Duration,
) -> Result<Vec<ContainerSummary>, Error> {
    let filters = encode_filters(&json!({"network": name_and_id, "status": ["created", "exited", "restarting"]}));
    Ok(get(&format!("/containers/json?all=1&limit={limit}&filters={filters}"), timeout)?.unwrap_or_default())
}

/// Encodes the parameter `filters` of a URL.
pub(crate) fn encode_filters(filters: &Value) -> String {
    filters.to_string().bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Whether `docker inspect` of a container responds within `timeout`. dockerd locks a container while connecting it to
/// a network, and the inspection waits for that lock.
pub(crate) fn is_unlocked(id: &str, timeout: Duration) -> bool {
    http::send_get(SOCKET, &format!("/containers/{id}/json"), timeout)
        .and_then(|mut connection| connection.read_exact(&mut [0]))
        .is_ok()
}

/// Sends a GET request to Docker's API, and parses the JSON response. Returns `None` if the object does not exist.
fn get<T: DeserializeOwned>(path: &str, timeout: Duration) -> Result<Option<T>, Error> {
    let document = http::get(SOCKET, path, timeout).map_err(|error| {
        Error::new(Code::TryAgain, format!("Docker does not answer at {SOCKET}: {error}"))
            .with_details("check `systemctl status docker`, and try again when Docker has started")
    })?;
    document.as_ref().map(parse).transpose()
}
