//! Reads the names in Docker's own networks from Docker's files, for the time in which dockerd does not answer.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use system::file::file_names;

/// A container's `config.v2.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Container {
    name: String,
    network_settings: NetworkSettings,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NetworkSettings {
    networks: Option<BTreeMap<String, Endpoint>>,
}

#[derive(Deserialize)]
struct Endpoint {
    /// Empty while the container is stopped.
    #[serde(rename = "IPAddress")]
    address: String,
    #[serde(rename = "Aliases")]
    aliases: Option<Vec<String>>,
    #[serde(rename = "DNSNames")]
    dns_names: Option<Vec<String>>,
}

/// `/etc/docker/daemon.json`.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Settings {
    data_root: PathBuf,
}

/// The running containers in one of Docker's networks.
#[derive(Debug, Default)]
struct Network {
    addresses: HashSet<IpAddr>,
    names: HashSet<String>,
}

/// Docker's networks, by name.
#[derive(Debug, Default)]
pub(crate) struct SavedNetworks(BTreeMap<String, Network>);

impl SavedNetworks {
    /// Reads the files of all containers. `None` if one of them cannot be read.
    pub(crate) fn read() -> Option<Self> {
        let settings = fs::read("/etc/docker/daemon.json").ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let root = settings.map_or_else(|| "/var/lib/docker".into(), |settings: Settings| settings.data_root);
        Self::read_containers(&root.join("containers"))
    }

    fn read_containers(directory: &Path) -> Option<Self> {
        let mut networks = Self::default();
        for id in file_names(directory).ok()? {
            match fs::read(directory.join(id).join("config.v2.json")) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                bytes => networks.add(serde_json::from_slice(&bytes.ok()?).ok()?),
            }
        }
        Some(networks)
    }

    fn add(&mut self, container: Container) {
        for (network_name, endpoint) in container.network_settings.networks.into_iter().flatten() {
            let Ok(address) = endpoint.address.parse() else { continue };
            let network = self.0.entry(network_name.clone()).or_default();
            network.addresses.insert(address);
            let aliases = endpoint.aliases.iter().chain(&endpoint.dns_names).flatten().map(String::as_str);
            for name in aliases.chain([container.name.trim_start_matches('/')]) {
                network.names.insert(name.to_ascii_lowercase());
                network.names.insert(format!("{name}.{network_name}").to_ascii_lowercase());
            }
        }
    }

    /// Whether the networks with a client's `addresses` have a name. `None` if the files do not know the client.
    pub(crate) fn has_name(&self, addresses: &[IpAddr], name: &str) -> Option<bool> {
        let has_client = |network: &&Network| addresses.iter().any(|address| network.addresses.contains(address));
        self.0.values().filter(has_client).map(|network| network.names.contains(name)).max()
    }
}
