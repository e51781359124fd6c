//! Queries Docker's HTTP API for networks and containers.
//!
//! cnm's network driver needs the API because Docker's calls to a driver omit some details, such as the names of the
//! network and the container.

use std::io::Read;
use std::time::Duration;

use cni_protocol::{Code, Error};
use model::Readiness;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use system::running::processes_named;

use super::http::{self, SOCKET};
use crate::container::{ContainerInfo, health_of_status};
use crate::network::NetworkInfo;

/// The API timeout while Docker or a user waits for cnm. Docker responds within milliseconds, except while it starts.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for API requests that cnm's driver makes in the background, after it has replied to Docker's `Join`.
/// The timeout is long, because a starting dockerd responds only after it has started all containers.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(600);

/// An entry in Docker's list of containers.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerSummary {
    /// The container's id.
    pub id: String,
    /// The container's name as `/NAME`, and a `/CONTAINER/ALIAS` for each `--link` to the container.
    names: Vec<String>,
    state: String,
    /// A text like `Up 2 minutes (health: starting)`. Docker before version 29 has no other field for the health.
    status: String,
}

impl ContainerSummary {
    /// Returns the container's name, without the leading slash.
    pub fn name(&self) -> &str {
        self.names.iter().map(|name| name.trim_start_matches('/')).find(|name| !name.contains('/')).unwrap_or_default()
    }

    /// Returns the health that an inspection of the container would report.
    pub fn health(&self) -> Readiness {
        match self.state.as_str() {
            "paused" => Readiness::Paused,
            "running" => {
                let check = self.status.split_once('(').map_or("", |(_, rest)| rest.trim_end_matches(')'));
                health_of_status(check.trim_start_matches("health: "))
            }
            _ => Readiness::Starting,
        }
    }
}

/// The daemon's version and settings, from `docker info`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DaemonInfo {
    server_version: String,
    /// Whether the containers go on running while dockerd is stopped.
    pub live_restore_enabled: bool,
}

impl DaemonInfo {
    /// Returns Docker's major version, or `None` for a development build.
    pub fn major_version(&self) -> Option<u32> {
        self.server_version.split('.').next()?.parse().ok()
    }
}

/// Inspects the network with this id. Returns `None` if Docker does not know the network.
pub fn network(id: &str, timeout: Duration) -> Result<Option<NetworkInfo>, Error> {
    get(&format!("/networks/{id}"), timeout)
}

/// Inspects the container with this name or id, or returns `None` if it was removed. Blocks while the container is
/// starting.
pub fn container(name: &str, timeout: Duration) -> Result<Option<ContainerInfo>, Error> {
    get(&format!("/containers/{name}/json"), timeout)
}

/// Whether dockerd is running. If it is not, a request would start it through systemd's socket activation.
pub fn is_docker_running() -> bool {
    !processes_named("dockerd").is_empty()
}

/// Returns the daemon's version and settings.
pub fn daemon() -> Result<DaemonInfo, Error> {
    Ok(get("/info", TIMEOUT)?.unwrap_or_default())
}

/// Inspects all of Docker's containers, running or not. Returns an empty list while dockerd is stopped.
pub fn inspect_containers() -> Result<Vec<ContainerInfo>, Error> {
    if !is_docker_running() {
        return Ok(Vec::new());
    }
    let summaries: Vec<ContainerSummary> = get("/containers/json?all=1", TIMEOUT)?.unwrap_or_default();
    summaries.iter().filter_map(|summary| container(&summary.id, TIMEOUT).transpose()).collect()
}

/// Inspects all of Docker's networks. Returns an empty list while dockerd is stopped.
pub fn inspect_networks() -> Result<Vec<NetworkInfo>, Error> {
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
pub fn stopped_containers(
    name_and_id: [&str; 2],
    limit: usize,
    timeout: Duration,
) -> Result<Vec<ContainerSummary>, Error> {
    let filters = encode_filters(&json!({"network": name_and_id, "status": ["created", "exited", "restarting"]}));
    Ok(get(&format!("/containers/json?all=1&limit={limit}&filters={filters}"), timeout)?.unwrap_or_default())
}

/// Encodes the parameter `filters` of a URL.
pub(super) fn encode_filters(filters: &Value) -> String {
    filters.to_string().bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Whether `docker inspect` of a container responds within `timeout`. dockerd locks a container while connecting it to
/// a network, and the inspection waits for that lock.
pub fn is_unlocked(id: &str, timeout: Duration) -> bool {
    http::send_once(&format!("/containers/{id}/json"), timeout)
        .and_then(|mut connection| connection.read_exact(&mut [0]))
        .is_ok()
}

/// Sends a GET request to Docker's API, and parses the JSON response. Returns `None` if the object does not exist.
fn get<T: DeserializeOwned>(path: &str, timeout: Duration) -> Result<Option<T>, Error> {
    let response = http::send_once(path, timeout).and_then(|mut connection| http::read_response(&mut connection));
    let document = response.map_err(|error| {
        Error::new(Code::TryAgain, format!("Docker does not answer at {SOCKET}: {error}"))
            .with_details("check `systemctl status docker`, and try again when Docker has started")
    })?;
    document.as_ref().map(parse).transpose()
}

/// Parses JSON from Docker, and treats empty fields as missing.
pub fn parse<T: DeserializeOwned>(document: &Value) -> Result<T, Error> {
    crate::json::parse("Docker", document)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_has_the_health_of_each_container() {
        let health = |state: &str, status: &str| {
            parse::<ContainerSummary>(&json!({"State": state, "Status": status})).unwrap().health()
        };
        assert_eq!(health("running", "Up 2 minutes"), Readiness::Ready);
        assert_eq!(health("running", "Up 2 minutes (healthy)"), Readiness::Ready);
        assert_eq!(health("running", "Up 2 minutes (unhealthy)"), Readiness::Unhealthy);
        assert_eq!(health("running", "Up 1 second (health: starting)"), Readiness::Starting);
        assert_eq!(health("paused", "Up 2 minutes (Paused)"), Readiness::Paused);
        assert_eq!(health("restarting", "Restarting (1) 2 seconds ago"), Readiness::Starting);
    }
}
