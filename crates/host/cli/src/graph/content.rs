//! The networks, containers and hosts that `cnm graph` draws, independent of the output format.

use diagnosis::services::Service;
use serde::Serialize;

use crate::output::{Length, fit, sort_key};
use crate::services::list_replicas;

/// How many containers of a network are drawn without `--no-trunc`.
const MAX_CONTAINERS: usize = 20;
/// How many services of a network are drawn without `--no-trunc`.
const MAX_SERVICES: usize = 20;

/// A network with its containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GraphNetwork {
    pub(crate) name: String,
    /// The network's driver, as Docker names it, such as `bridge` or `overlay`. Empty if the network's configuration
    /// file was deleted.
    pub(crate) driver: String,
    pub(crate) subnets: Vec<String>,
    pub(crate) containers: Vec<Container>,
    /// How many containers are not drawn.
    pub(crate) more_containers: usize,
    /// The network's ingress ports, each with the containers that serve it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) ports: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) services: Vec<Service>,
    /// Problems of the network itself.
    pub(crate) problems: Vec<String>,
}

/// A container's interface in a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Container {
    pub(crate) name: String,
    /// The name for people, if `name` is only the path of a network namespace.
    #[serde(skip)]
    pub(crate) display_name: Option<String>,
    pub(crate) ifname: String,
    /// The interface's IP addresses, without prefix lengths.
    pub(crate) addresses: Vec<String>,
    /// Published ports: `8080→80/tcp`.
    pub(crate) ports: Vec<String>,
    pub(crate) problems: Vec<String>,
}

/// A host with its containers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GraphHost {
    pub(crate) name: String,
    /// The address of the host's agent, and the round-trip time to the host.
    pub(crate) details: Vec<String>,
    pub(crate) problems: Vec<String>,
    /// The host's containers, grouped by network. Only each network's name and containers are used.
    pub(crate) networks: Vec<GraphNetwork>,
    pub(crate) path: HostPath,
}

/// The state of the path to a host, from the host on which `cnm graph` runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum HostPath {
    /// `cnm graph` runs on the host itself.
    #[default]
    Local,
    Working,
    /// The host is down, or is unreachable in one of the drawn networks.
    Broken,
    /// The path cannot be tested, because the host's agent is unreachable.
    Unknown,
}

impl GraphNetwork {
    fn sort(&mut self) {
        self.containers.sort_by_cached_key(|container| (sort_key(&container.name), container.ifname.clone()));
    }

    /// Replaces the containers' names for scripts with their names for people.
    pub(crate) fn use_display_names(&mut self) {
        for container in &mut self.containers {
            if let Some(name) = container.display_name.take() {
                container.name = name;
            }
        }
        // A truncated list keeps its order, which has the containers with problems first.
        if self.more_containers == 0 {
            self.sort();
        }
    }

    /// Sorts the containers. [`Length::Short`] also truncates a long list, and keeps containers with problems in
    /// preference to healthy ones.
    pub(crate) fn arrange(&mut self, length: Length) {
        self.sort();
        if length == Length::Short && self.containers.len() > MAX_CONTAINERS {
            self.containers.sort_by_key(|container| container.problems.is_empty());
            self.more_containers = self.containers.len() - MAX_CONTAINERS;
            self.containers.truncate(MAX_CONTAINERS);
        }
    }

    /// Returns the lines for the network's services, with at most `width` characters. A short list prefers the services
    /// that have a replica which is not ready.
    pub(super) fn service_lines(&self, length: Length, width: usize) -> Vec<String> {
        const INDENT: &str = "  ";
        let mut services = Vec::from_iter(&self.services);
        if length == Length::Short && services.len() > MAX_SERVICES {
            services.sort_by_key(|service| service.count_ready() == service.replicas.len());
            services.truncate(MAX_SERVICES);
        }

        let mut lines = Vec::new();
        for service in &services {
            let title = format!("service {} at {}", service.name, itertools::join(&service.virtual_addresses, ", "));
            lines.extend(wrap(title.split(' '), " ", width));
            let replicas = wrap(list_replicas(service, length).split(' '), " ", width - INDENT.len());
            lines.extend(replicas.iter().map(|line| format!("{INDENT}{line}")));
        }
        if services.len() < self.services.len() {
            lines.push(format!("… {} more services (--no-trunc)", self.services.len() - services.len()));
        }
        lines
    }

    /// Returns the line that counts the omitted containers, if there are any.
    pub(super) fn more_text(&self) -> Option<String> {
        (self.more_containers > 0).then(|| format!("… {} more (--no-trunc)", self.more_containers))
    }
}

/// Puts words into lines of at most `width` characters. Longer words are shortened.
pub(super) fn wrap<'a>(words: impl IntoIterator<Item = &'a str>, separator: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        let word = fit(word, width);
        match lines.last_mut() {
            Some(line) if line.chars().count() + separator.len() + word.chars().count() <= width => {
                line.push_str(separator);
                line.push_str(&word);
            }
            _ => lines.push(word),
        }
    }
    lines
}
