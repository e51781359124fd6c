//! Saves the Docker networks that use cnm's network driver `cnm-overlay`, and converts them to CNI configurations.
//!
//! Docker passes a network's settings to the driver only once, when it creates the network. So the driver keeps its own
//! copy in `/var/lib/cnm/docker/ID.json`. The directory `ID` next to that file has a file with the addresses of each
//! endpoint.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cni_protocol::{Code, Error};
use cni_runtime::cache::START_TIMEOUT;
use cni_runtime::configuration::{Directory, NetworkConfig};
use cni_runtime::id::short_id;
use cni_runtime::metadata::DOCKER_ID;
use cni_runtime::plugin_kind::PluginKind;
use engine_client::files::{list_json_files, read_error};
use ipnet::IpNet;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use system::file::{self, Access, Durability};

use super::stored;
use crate::new_network::{Driver, NewNetwork, NewSubnet};

const DIRECTORY: &str = "/var/lib/cnm/docker";
/// The metric of the overlay's default route. It is high, so that a container prefers the default route through the
/// interface that Docker itself adds.
const METRIC: &str = "4096";
/// A CNI capability of the plugin `dnsname`. It says that Docker's embedded DNS server occupies 127.0.0.11.
pub const GATEWAY_ONLY: &str = "gatewayOnly";
/// A CNI capability of the plugin `dnsname`. It puts cnm's resolver in front of Docker's embedded DNS server.
pub const INTERCEPT_DNS: &str = "interceptDns";
/// A CNI capability of the plugin `vxlan-overlay`. If it is true, ADD assigns no IPv6 address. The driver sets it when
/// Docker has requested no IPv6 address, because the container may then have IPv6 switched off.
pub const IPV4_ONLY: &str = "ipv4Only";
/// The prefix of a placeholder: a made-up container id under which an IP address is reserved.
///
/// Docker requests an address before the container has a network namespace. The real container takes the address over
/// when it is connected.
pub const PLACEHOLDER: &str = "docker-";
/// The made-up interface name of a [placeholder](PLACEHOLDER).
pub const PLACEHOLDER_IFNAME: &str = "address";

/// The saved settings of a Docker network that uses the driver `cnm-overlay`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DockerNetwork {
    /// Docker's network id: 64 hexadecimal digits. The same overlay has a different id on each host.
    pub id: String,
    /// The network's name. Docker passes only the id to its drivers, so the name is `None` until the driver has fetched
    /// it from Docker's API, at the latest when the first container starts.
    pub name: Option<String>,
    /// The network's subnets, at most one for each address family.
    pub subnets: Vec<IpNet>,
    /// `--ip-range`: the ranges from which this host's containers get their addresses.
    pub ranges: Vec<IpNet>,
    /// Whether the network was created with `docker network create --internal`.
    pub internal: bool,
    /// Whether containers on other hosts can resolve the names of this host's containers.
    pub dns: bool,
    /// The options of the driver.
    pub options: BTreeMap<String, String>,
    /// The labels from `docker network create --label`.
    pub labels: BTreeMap<String, String>,
}

impl DockerNetwork {
    /// Returns the path of the file in which this network is saved.
    pub fn file(&self) -> PathBuf {
        path(&self.id)
    }

    /// Converts the network to a [`NewNetwork`]. While the network's name is unknown, its short id serves as the name.
    pub fn to_new_network(&self) -> NewNetwork {
        let new_subnet = |&subnet: &IpNet| {
            let range = self.ranges.iter().find(|range| subnet.contains(*range));
            NewSubnet { subnet, gateway: None, range: range.map(|range| (range.network(), range.broadcast())) }
        };
        NewNetwork {
            name: self.name.clone().unwrap_or_else(|| short_id(&self.id).to_owned()),
            driver: Driver::Overlay,
            subnets: self.subnets.iter().map(new_subnet).collect(),
            internal: self.internal,
            dns: self.dns,
            options: self.options.clone(),
            labels: self.labels.clone(),
            ..NewNetwork::default()
        }
    }

    /// Converts the Docker network to a CNI configuration. Fails if its settings are invalid.
    pub fn to_cni(&self, config_dir: &Path) -> Result<NetworkConfig, Error> {
        let mut new = self.to_new_network();
        let options = new.options.clone();
        new.options.entry("metric".into()).or_insert_with(|| METRIC.into());
        let mut conflist = new.conflist()?;
        // Docker publishes ordinary ports itself, through a second interface that it adds to the container. So
        // `portmap` is needed only for ingress ports.
        conflist.publish_only_ingress_ports();
        conflist.add_capability(PluginKind::Overlay, IPV4_ONLY);
        conflist.add_capability(PluginKind::Dnsname, GATEWAY_ONLY);
        conflist.add_capability(PluginKind::Dnsname, INTERCEPT_DNS);
        conflist.mark_created_by_engine(DOCKER_ID, &self.id, &options);
        let network = conflist.to_network(config_dir)?;
        Ok(NetworkConfig { file: self.file(), ..network })
    }

    /// Saves the network.
    pub fn write(&self) -> Result<(), Error> {
        write(&self.file(), &json!(self))
    }
}

/// Fails if the options of a Docker network have an allow-list.
pub fn refuse_allow_lists(options: &BTreeMap<String, String>) -> Result<(), Error> {
    let Some(key) = model::ALLOW_LIST_KEYS.into_iter().find(|key| options.contains_key(*key)) else { return Ok(()) };
    let msg = format!(
        "option {key} cannot be enforced with Docker, whose containers have a second interface in docker_gwbridge"
    );
    Err(Error::config(msg).with_details("use a network with --internal instead, or run these containers with podman"))
}

/// Returns the path of the file for the Docker network with this id.
pub fn path(id: &str) -> PathBuf {
    Path::new(DIRECTORY).join(format!("{id}.json"))
}

/// Returns the path of the file with an endpoint's addresses. `network` and `endpoint` are Docker's ids.
pub fn endpoint_path(network: &str, endpoint: &str) -> PathBuf {
    Path::new(DIRECTORY).join(network).join(endpoint)
}

/// Deletes the endpoint files of the network with the id `network`. `is_selected` gets each endpoint's id, and returns
/// whether to delete its file.
pub fn delete_endpoints(network: &str, is_selected: impl Fn(&str) -> bool) -> Result<(), Error> {
    let directory = Path::new(DIRECTORY).join(network);
    let ids = file::file_names(&directory).map_err(|error| Error::io("list", &directory, error))?;
    ids.iter().filter(|id| is_selected(id.as_str())).try_for_each(|id| delete(&directory.join(id)))?;
    // Ignore the error: the directory must stay while it contains the files of other endpoints.
    let _ = fs::remove_dir(directory);
    Ok(())
}

/// Reads a JSON file of Docker's driver. Returns `None` if the file does not exist.
///
/// # Errors
/// [`Code::Decoding`] if the file is damaged, and [`Code::Io`] if its content is unknown.
pub fn read<T: DeserializeOwned>(file: &Path) -> Result<Option<T>, Error> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(read_error(file, &error)),
        Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|error| damaged(file, error)),
    }
}

/// Reads the file of a network, like [`read`].
pub fn read_network(file: &Path) -> Result<Option<DockerNetwork>, Error> {
    let Some(document) = read(file)? else { return Ok(None) };
    serde_json::from_value(stored::docker_network(document)).map(Some).map_err(|error| damaged(file, error))
}

fn damaged(file: &Path, error: serde_json::Error) -> Error {
    Error { code: Code::Decoding, ..Error::io("read", file, error) }
}

/// Replaces a JSON file of Docker's driver atomically, and syncs it to disk.
pub fn write(path: &Path, document: &Value) -> Result<(), Error> {
    // Each file has its own temporary name, because two processes may save different networks at the same time.
    let temporary = path.with_extension("new");
    file::replace(path, &temporary, document.to_string().as_bytes(), Access::Public, Durability::Synced)
        .map_err(|error| Error::io("write", path, error))
}

/// Deletes a file, if it exists.
pub fn delete(path: &Path) -> Result<(), Error> {
    file::remove(path).map_err(|error| Error::io("delete", path, error))
}

/// Returns the [placeholders](PLACEHOLDER) that have recently reserved an IP address in `network`.
///
/// If the reservation is recent, Docker may still be starting or stopping the container.
pub(crate) fn recent_placeholders(network: &str) -> Result<Vec<String>, Error> {
    let mut containers = host_local::recent_containers(network, START_TIMEOUT)?;
    containers.retain(|id| id.starts_with(PLACEHOLDER));
    Ok(containers)
}

/// Reads all saved Docker networks with their paths, including the networks whose names are not known yet. If the
/// directory cannot be read, the only entry is that error.
pub fn read_all() -> Vec<(PathBuf, Result<DockerNetwork, Error>)> {
    let directory = Path::new(DIRECTORY);
    let files = match list_json_files(directory) {
        Ok(files) => files,
        Err(error) => return vec![(directory.to_owned(), Err(read_error(directory, &error)))],
    };
    // Skip a file that another process has deleted since it was listed.
    files.into_iter().filter_map(|file| read_network(&file).transpose().map(|network| (file, network))).collect()
}

/// Adds the saved Docker networks to `directory`. Leaves out the networks whose names cnm has not yet fetched from
/// Docker's API.
pub(crate) fn add_networks(directory: &mut Directory, config_dir: &Path) -> Result<(), Error> {
    for (file, saved) in read_all() {
        let has_name = saved.as_ref().is_ok_and(|saved| saved.name.is_some());
        match saved.and_then(|saved| saved.to_cni(config_dir)) {
            Ok(network) if has_name => directory.networks.push(network),
            Ok(_) => {}
            Err(error) if error.code == Code::Io => return Err(error),
            Err(error) => directory.invalid_files.push((file, error.to_string())),
        }
    }
    Ok(())
}
