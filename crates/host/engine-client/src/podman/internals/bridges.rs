//! Reads which networks of podman's own driver `bridge` have container DNS.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use cni_protocol::Error;
use serde::Deserialize;

use crate::files::{if_present, list_json_files, read_error};

/// The domain in which aardvark-dns has the names of containers.
pub const AARDVARK_DOMAIN: &str = "dns.podman";

/// A network of podman's own driver `bridge` with container DNS.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct DnsBridge {
    /// The network's name.
    pub name: String,
    driver: String,
    dns_enabled: bool,
    /// The bridge on the host.
    pub network_interface: String,
    /// Whether the network was created with `--internal`.
    pub internal: bool,
    network_dns_servers: Option<Vec<IpAddr>>,
    subnets: Option<Vec<Subnet>>,
    options: Option<Options>,
}

#[derive(Debug, Deserialize)]
struct Subnet {
    gateway: Option<IpAddr>,
}

#[derive(Debug, Deserialize)]
struct Options {
    mode: Option<String>,
}

impl DnsBridge {
    /// Reads these networks from one of podman's directories. Like podman, it skips invalid files.
    pub fn read_all(directory: &Path) -> Result<Vec<Self>, Error> {
        let mut bridges = Vec::new();
        for file in list_json_files(directory).map_err(|error| read_error(directory, &error))? {
            let Some(bytes) = if_present(&file, fs::read(&file))? else { continue };
            bridges.extend(serde_json::from_slice::<Self>(&bytes).ok());
        }
        bridges.retain(|network| network.driver == "bridge" && network.dns_enabled);
        Ok(bridges)
    }

    /// Whether aardvark-dns listens at `address`, which the bridge has.
    #[must_use]
    pub fn has_server_at(&self, address: IpAddr) -> bool {
        // The gateway of an unmanaged bridge may be another machine.
        let is_unmanaged = self.options.as_ref().is_some_and(|options| options.mode.as_deref() == Some("unmanaged"));
        is_unmanaged || self.subnets.iter().flatten().any(|subnet| subnet.gateway == Some(address))
    }

    /// Whether the network was created with `--dns`.
    #[must_use]
    pub fn has_upstream_servers(&self) -> bool {
        self.network_dns_servers.as_ref().is_some_and(|servers| !servers.is_empty())
    }
}
