//! What a network's file contains besides the plugins: its id, labels and options, as podman 4, nerdctl and `cnm` write them.

use std::collections::BTreeMap;
use std::fs;
use std::time::SystemTime;

use serde_json::Value;

use super::Network;
use crate::id::network_id;

/// Whether the file was written by `cnm network create`: then its value is [`CNM`].
pub(crate) const CREATED_BY: &str = "createdBy";
/// The value of [`CREATED_BY`].
pub(crate) const CNM: &str = "cnm";
/// The id of a network of podman 5.
pub(crate) const PODMAN_ID: &str = "podmanID";
/// The id of a network of Docker.
pub(crate) const DOCKER_ID: &str = "dockerID";
/// The key in `args` with the options of `--ipam-opt`.
pub(crate) const IPAM_OPTIONS: &str = "ipam_options";
/// The time of networks that have no file, as Docker prints it.
const NO_TIME: &str = "0001-01-01T00:00:00Z";

/// What container engines know about a network, and plugins do not need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Metadata {
    /// 64 hexadecimal digits.
    pub(crate) id: String,
    pub(crate) labels: BTreeMap<String, String>,
    /// The options of the driver.
    pub(crate) options: BTreeMap<String, String>,
    /// The options of the IPAM driver.
    pub(crate) ipam_options: BTreeMap<String, String>,
    /// Whether `cnm network create` has created the network.
    pub(crate) created_by_cnm: bool,
    /// Whether it is a network of podman 5.
    pub(crate) created_by_podman: bool,
    /// Whether it is a network of Docker with our driver.
    pub(crate) created_by_docker: bool,
}

impl Network {
    pub(crate) fn metadata(&self) -> Metadata {
        let conf: Value = serde_json::from_slice(&self.bytes).unwrap_or_default();
        let id = ["nerdctlID", PODMAN_ID, DOCKER_ID].into_iter().find_map(|key| conf[key].as_str());
        let mut labels = texts(&conf["args"]["podman_labels"]);
        labels.extend(texts(&conf["nerdctlLabels"]));
        Metadata {
            id: id.map_or_else(|| network_id(&self.name), str::to_owned),
            labels,
            options: texts(&conf["args"]["podman_options"]),
            ipam_options: texts(&conf["args"][IPAM_OPTIONS]),
            created_by_cnm: conf[CREATED_BY] == CNM,
            created_by_podman: conf[PODMAN_ID].is_string(),
            created_by_docker: conf[DOCKER_ID].is_string(),
        }
    }

    /// Whether the network exists without a file.
    pub(crate) fn is_built_in(&self) -> bool {
        self.file.as_os_str().is_empty()
    }

    /// When the file was written.
    pub(crate) fn modified(&self) -> Option<SystemTime> {
        fs::metadata(&self.file).and_then(|file| file.modified()).ok()
    }

    /// When the file was written, like `2026-12-18T16:38:19Z`.
    pub(crate) fn created(&self) -> String {
        self.modified().map_or_else(|| NO_TIME.to_owned(), |time| humantime::format_rfc3339_seconds(time).to_string())
    }
}

/// The members of an object whose values are texts.
fn texts(object: &Value) -> BTreeMap<String, String> {
    let members = object.as_object().into_iter().flatten();
    members.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}
