//! The networks of Docker that have our driver: `/var/lib/cnm/docker/ID.json`. Docker describes a network only when it is created.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cni::{Code, Error};
use ipnet::IpNet;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::GATEWAY_ONLY;
use crate::configuration::{DOCKER_ID, Directory, Network};
use crate::id::short_id;
use crate::new_network::{Driver, NewNetwork, NewSubnet};

const FOLDER: &str = "/var/lib/cnm/docker";
/// The metric of the default route. That of Docker's own interface in the container has priority.
const METRIC: &str = "4096";

/// A network of Docker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DockerNetwork {
    /// 64 hexadecimal digits, different on each host.
    pub(crate) id: String,
    /// `None` until the first container is started.
    pub(crate) name: Option<String>,
    pub(crate) subnets: Vec<IpNet>,
    /// `--ip-range`: the parts of the subnets with the addresses for this host's containers.
    pub(crate) ranges: Vec<IpNet>,
    pub(crate) internal: bool,
    /// Whether containers on other hosts find those of this host by name.
    pub(crate) dns: bool,
    pub(crate) options: BTreeMap<String, String>,
    pub(crate) labels: BTreeMap<String, String>,
}

impl DockerNetwork {
    /// The file of the network.
    pub(crate) fn file(&self) -> PathBuf {
        path(&self.id)
    }

    /// The description that `cnm network create` uses. As long as the name is unknown, it has the id.
    pub(super) fn to_new_network(&self) -> NewNetwork {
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
    pub(super) fn to_cni(&self, configurations: &Path) -> Result<Network, Error> {
        let mut new = self.to_new_network();
        new.options.entry("metric".into()).or_insert_with(|| METRIC.into());
        let mut conflist = new.conflist()?;
        if let Some(plugins) = conflist["plugins"].as_array_mut() {
            // Docker publishes the ports on this host, by its own interface in the container.
            plugins.retain(|plugin| plugin["type"] != "portmap" || plugin["ingress"] == true);
            // `portmap` is last, so that a container whose port is refused has its names.
            plugins.sort_by_key(|plugin| plugin["type"] == "portmap");
            for plugin in plugins.iter_mut().filter(|plugin| plugin["type"] == "dnsname") {
                plugin["capabilities"][GATEWAY_ONLY] = json!(true);
            }
        }
        conflist["args"]["podman_options"] = json!(self.options);
        conflist[DOCKER_ID] = json!(self.id);
        conflist["loadOnlyInlinedPlugins"] = json!(true);
        let network = Network::from_saved(conflist.to_string().as_bytes(), configurations)?;
        Ok(Network { file: self.file(), ..network })
    }

    /// Saves the network.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(super) fn write(&self) -> Result<(), Error> {
        write(&self.file(), &json!(self))
    }
}

/// The file of a network.
pub(super) fn path(id: &str) -> PathBuf {
    Path::new(FOLDER).join(format!("{id}.json"))
}

/// The file of an endpoint in the network with this id.
pub(super) fn endpoint_path(network: &str, endpoint: &str) -> PathBuf {
    Path::new(FOLDER).join(network).join(endpoint)
}

/// Deletes the files of a network's endpoints whose ids are selected.
///
/// # Errors
/// If one cannot be deleted.
pub(super) fn delete_endpoints(network: &str, is_selected: impl Fn(&str) -> bool) -> Result<(), Error> {
    let folder = Path::new(FOLDER).join(network);
    let entries = fs::read_dir(&folder).into_iter().flatten().flatten();
    entries
        .filter(|entry| is_selected(&entry.file_name().to_string_lossy()))
        .try_for_each(|entry| delete(&entry.path()))?;
    // Fails if it has other endpoints.
    let _ = fs::remove_dir(folder);
    Ok(())
}

/// Reads a file. `None` if it does not exist.
///
/// # Errors
/// If it is not valid.
pub(super) fn read<T: DeserializeOwned>(file: &Path) -> Result<Option<T>, Error> {
    let invalid = |reason: String| Error::new(Code::Io, format!("cannot read {}: {reason}", file.display()));
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(invalid(error.to_string())),
        Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|error| invalid(error.to_string())),
    }
}

/// Writes a file at once, so that other processes never see a part of it.
///
/// # Errors
/// If it cannot be written.
pub(super) fn write(file: &Path, document: &Value) -> Result<(), Error> {
    // Two processes may write files of different networks at the same time.
    let new = file.with_extension("new");
    let write = || {
        file.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(&new, document.to_string())?;
        fs::rename(&new, file)
    };
    write().map_err(|error| Error::new(Code::Io, format!("cannot write {}: {error}", file.display())))
}

/// Deletes a file, if it exists.
///
/// # Errors
/// If it cannot be deleted.
pub(super) fn delete(file: &Path) -> Result<(), Error> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Error::new(Code::Io, format!("cannot delete {}: {error}", file.display())))
        }
        _ => Ok(()),
    }
}

/// All networks of Docker with our driver, also those whose name is unknown.
pub(crate) fn read_all() -> Vec<(PathBuf, Result<DockerNetwork, Error>)> {
    let Ok(entries) = fs::read_dir(FOLDER) else { return Vec::new() };
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
    files.sort();
    // Another process may delete a file after it was listed.
    let read = |file: PathBuf| read(&file).transpose().map(|network| (file, network));
    files.into_iter().filter_map(read).collect()
}

/// Adds Docker's networks, except those without a name and those whose name is taken.
pub(crate) fn add_networks(directory: &mut Directory, configurations: &Path) {
    for (file, saved) in read_all() {
        match saved.and_then(|saved| Ok((saved.name.is_some(), saved.to_cni(configurations)?))) {
            Ok((true, network)) if directory.networks.iter().all(|other| other.name != network.name) => {
                directory.networks.push(network);
            }
            Ok(_) => {}
            Err(error) => directory.invalid_files.push((file, error.to_string())),
        }
    }
}
