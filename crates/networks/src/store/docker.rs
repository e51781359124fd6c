//! The networks of Docker that have the driver `cnm-overlay`: `/var/lib/cnm/docker/ID.json`. Docker describes a network
//! only when it is created.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cni::Error;
use ipnet::IpNet;
use libcni::configuration::{Directory, NetworkConfig};
use libcni::id::short_id;
use libcni::plugin_kind::PluginKind;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use system::file::{self, Access, Durability};

use crate::new_network::{Driver, NewNetwork, NewSubnet};

const DIRECTORY: &str = "/var/lib/cnm/docker";
/// The metric of the overlay's default route. It is high, so that the route by Docker's own interface has priority.
const METRIC: &str = "4096";
/// The capability of `dnsname` for containers in which Docker's own DNS server answers.
pub const GATEWAY_ONLY: &str = "gatewayOnly";
/// The capability of `vxlan-overlay` for containers that have switched IPv6 off.
pub const IPV4_ONLY: &str = "ipv4Only";
/// The key in the capabilities of an attachment with the ports that only Docker publishes. No plugin gets them, but
/// `cnm graph` shows them.
pub const DOCKERS_PORTS: &str = "dockerPortMappings";
/// The prefix of the container ids of placeholders, which have an address until Docker's container gets it.
pub const PLACEHOLDER: &str = "docker-";
/// The interface name of placeholders.
pub const PLACEHOLDER_IFNAME: &str = "address";
pub use libcni::cache::START_TIMEOUT;

/// A network of Docker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DockerNetwork {
    /// 64 hexadecimal digits, different on each host.
    pub id: String,
    /// `None` until the first container is started.
    pub name: Option<String>,
    /// At most one of each address family.
    pub subnets: Vec<IpNet>,
    /// `--ip-range`: the parts of the subnets with the addresses for this host's containers.
    pub ranges: Vec<IpNet>,
    /// `--internal`.
    pub internal: bool,
    /// Whether containers on other hosts can resolve the names of this host's containers.
    pub dns: bool,
    /// The options of the driver.
    pub options: BTreeMap<String, String>,
    /// `--label`.
    pub labels: BTreeMap<String, String>,
}

impl DockerNetwork {
    /// The file of the network.
    pub fn file(&self) -> PathBuf {
        path(&self.id)
    }

    /// The description that `cnm network create` uses. As long as the name is unknown, it has the id.
    pub fn to_new_network(&self) -> NewNetwork {
        let new_subnet = |subnet: &IpNet| NewSubnet {
            subnet: *subnet,
            gateway: None,
            range: self
                .ranges
                .iter()
                .find(|range| subnet.contains(*range))
                .map(|range| (range.network(), range.broadcast())),
        };
        NewNetwork {
            name: self.name.clone().unwrap_or_else(|| short_id(&self.id).to_owned()),
            driver: Driver::Overlay,
            subnets: self.subnets.iter().map(new_subnet).collect(),
            dhcp: false,
            internal: self.internal,
            dns: self.dns,
            dns_servers: Vec::new(),
            options: self.options.clone(),
            labels: self.labels.clone(),
        }
    }

    /// The CNI configuration.
    ///
    /// # Errors
    /// If the network is not valid.
    pub fn to_cni(&self, config_dir: &Path) -> Result<NetworkConfig, Error> {
        let mut new = self.to_new_network();
        new.options.entry("metric".into()).or_insert_with(|| METRIC.into());
        let mut conflist = new.conflist()?;
        // Docker publishes the ports on this host, by its own interface in the container.
        conflist.publish_only_ingress_ports();
        conflist.add_capability(PluginKind::Overlay, IPV4_ONLY);
        conflist.add_capability(PluginKind::Dnsname, GATEWAY_ONLY);
        conflist.mark_created_by_docker(&self.id, &self.options);
        let network = conflist.to_network(config_dir)?;
        Ok(NetworkConfig { file: self.file(), ..network })
    }

    /// Saves the network.
    pub fn write(&self) -> Result<(), Error> {
        write(&self.file(), &json!(self))
    }
}

/// The file of a network.
pub fn path(id: &str) -> PathBuf {
    Path::new(DIRECTORY).join(format!("{id}.json"))
}

/// The file of an endpoint in the network with this id.
pub fn endpoint_path(network: &str, endpoint: &str) -> PathBuf {
    Path::new(DIRECTORY).join(network).join(endpoint)
}

/// Deletes the files of a network's endpoints whose ids are selected.
pub fn delete_endpoints(network: &str, is_selected: impl Fn(&str) -> bool) -> Result<(), Error> {
    let directory = Path::new(DIRECTORY).join(network);
    let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| is_selected(&entry.file_name().to_string_lossy()))
        .try_for_each(|entry| delete(&entry.path()))?;
    // Fails if it has other endpoints.
    let _ = fs::remove_dir(directory);
    Ok(())
}

/// Reads a file. `None` if it does not exist.
///
/// # Errors
/// If it is not valid.
pub fn read<T: DeserializeOwned>(file: &Path) -> Result<Option<T>, Error> {
    let invalid = |reason: String| Error::io("read", file, reason);
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(invalid(error.to_string())),
        Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|error| invalid(error.to_string())),
    }
}

/// Writes a file.
pub fn write(path: &Path, document: &Value) -> Result<(), Error> {
    // Two processes may write files of different networks at the same time.
    let temporary = path.with_extension("new");
    file::replace(path, &temporary, document.to_string().as_bytes(), Access::Public, Durability::Synced)
        .map_err(|error| Error::io("write", path, error))
}

/// Deletes a file, if it exists.
pub fn delete(path: &Path) -> Result<(), Error> {
    file::remove(path).map_err(|error| Error::io("delete", path, error))
}

/// The container ids of the placeholders for containers that Docker may be starting or stopping.
pub(crate) fn recent_placeholders(network: &str) -> impl Iterator<Item = String> {
    host_local::recent_containers(network, START_TIMEOUT).into_iter().filter(|id| id.starts_with(PLACEHOLDER))
}

/// All networks of Docker with the driver of cnm, also those whose name is unknown.
pub fn read_all() -> Vec<(PathBuf, Result<DockerNetwork, Error>)> {
    let Ok(entries) = fs::read_dir(DIRECTORY) else { return Vec::new() };
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
    files.sort();
    // Another process may delete a file after it was listed.
    let read = |file: PathBuf| read(&file).transpose().map(|network| (file, network));
    files.into_iter().filter_map(read).collect()
}

/// Adds Docker's networks, except those without a name.
pub(crate) fn add_networks(directory: &mut Directory, config_dir: &Path) {
    for (file, saved) in read_all() {
        match saved.and_then(|saved| Ok((saved.name.is_some(), saved.to_cni(config_dir)?))) {
            Ok((true, network)) => directory.networks.push(network),
            Ok(_) => {}
            Err(error) => directory.invalid_files.push((file, error.to_string())),
        }
    }
}
