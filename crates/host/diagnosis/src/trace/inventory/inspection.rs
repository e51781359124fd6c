//! Asks Docker and podman about their containers and networks, and converts the answers to the trace's form.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use cni_protocol::Error;
use cni_runtime::runtime::is_rootless_podman;
use engine_client::container::{ContainerInfo, PortBindings};
use engine_client::docker::{add_stop_reasons, api};
use engine_client::network::{NetworkInfo, PodmanNetworkInfo};
use engine_client::owner::Engine;
use engine_client::podman::internals::{Conmon, Conmons, has_podman_containers};
use engine_client::podman::{PodInfo, Podman};
use system::programs;

use super::known::{Attachment, ComposeService, KnownContainer, KnownNetwork, PublishedPort, State};

const PODMAN_TIMEOUT: Duration = Duration::from_secs(20);

/// What an engine says about all its containers, running or not, and about its networks.
#[derive(Default)]
pub(super) struct Inspection {
    pub(super) containers: Vec<ContainerInfo>,
    pub(super) networks: Vec<KnownNetwork>,
    pub(super) pods: Vec<PodInfo>,
    pub(super) version: Option<u32>,
}

impl Inspection {
    pub(super) fn of_docker() -> Result<Self, Error> {
        let mut containers = api::inspect_containers()?;
        add_stop_reasons(&mut containers);
        let networks = api::inspect_networks()?.into_iter().filter_map(describe_docker_network).collect();
        let daemon = if containers.is_empty() { None } else { api::daemon().ok() };
        Ok(Self { containers, networks, pods: Vec::new(), version: daemon.and_then(|daemon| daemon.major_version()) })
    }

    /// Asks each podman of this host. Without a container, podman is not run, because it would create directories.
    pub(super) fn of_podman(conmons: &Conmons) -> Result<Self, Error> {
        let mut podmans = BTreeSet::from_iter(conmons.iter().filter_map(Conmon::podman));
        // CRI-O shares podman's storage, but its conmon processes name no podman.
        if conmons.iter().next().is_none()
            && (is_rootless_podman() || has_podman_containers())
            && programs::find("podman", "podman").is_ok()
        {
            podmans.insert(Podman::default());
        }

        let mut inspection = Self::default();
        let mut inspected = BTreeSet::new();
        for podman in podmans {
            // Two podmans may have the same containers, and differ only in an option like `--events-backend`.
            let listed = podman.container_ids(PODMAN_TIMEOUT)?;
            let ids = Vec::from_iter(listed.iter().filter(|id| inspected.insert((*id).clone())).map(String::as_str));
            if !ids.is_empty() {
                inspection.containers.extend(podman.inspect(&ids, PODMAN_TIMEOUT)?);
                inspection.pods.extend(podman.pods(PODMAN_TIMEOUT)?);
                inspection.networks.extend(podman.networks(PODMAN_TIMEOUT)?.into_iter().map(describe_podman_network));
            }
        }
        Ok(inspection)
    }
}

/// Describes one of Docker's networks. `None` for `host` and `none`.
fn describe_docker_network(network: NetworkInfo) -> Option<KnownNetwork> {
    let NetworkInfo { name, driver, internal: is_internal, options, ipam, .. } = network;
    if driver == "host" || driver == "null" {
        return None;
    }
    let option = |name: &str| options.get(&format!("com.docker.network.bridge.{name}")).map(String::as_str);
    let is_off = |name| matches!(option(name).map(str::to_ascii_lowercase).as_deref(), Some("false" | "f" | "0"));
    let is_gateway = driver == "bridge" && !is_internal;
    Some(KnownNetwork {
        name,
        engine: Engine::Docker,
        driver: driver.trim_start_matches("cnm-").to_owned(),
        subnets: ipam.config.iter().filter_map(|config| config.subnet.parse().ok()).collect(),
        is_internal,
        has_dns: option("default_bridge") != Some("true"),
        isolates_containers: is_off("enable_icc"),
        masquerades: is_gateway && !is_off("enable_ip_masquerade") && option("gateway_mode_ipv4") != Some("routed"),
        can_publish_ports: !is_internal && !driver.ends_with("vlan"),
        dns_servers: Vec::new(),
        engine_driver: driver,
        options,
    })
}

fn describe_podman_network(network: PodmanNetworkInfo) -> KnownNetwork {
    let driver = network.driver.trim_start_matches("cnm-");
    let is_internal = network.internal;
    let is_unmanaged = network.options.get("mode").is_some_and(|mode| mode == "unmanaged");
    KnownNetwork {
        name: network.name,
        engine: Engine::Podman,
        driver: driver.to_owned(),
        subnets: network.subnets.iter().filter_map(|config| config.subnet.parse().ok()).collect(),
        is_internal,
        has_dns: network.dns_enabled,
        isolates_containers: false,
        masquerades: driver == "bridge" && !is_internal && !is_unmanaged,
        can_publish_ports: !is_internal && !driver.ends_with("vlan"),
        dns_servers: network.network_dns_servers,
        engine_driver: network.driver,
        options: network.options,
    }
}

/// Describes a container, without looking at the kernel. `networks` are its engine's networks.
///
/// If the container has joined another one's network namespace, `netns_owner` is that container's id or name.
pub(super) fn describe_container(
    engine: Engine,
    container: &ContainerInfo,
    networks: &[Rc<KnownNetwork>],
) -> KnownContainer {
    let state = match container.state.status.as_str() {
        "paused" => State::Paused,
        "running" | "stopping" => State::Running,
        _ => State::Stopped,
    };
    let label = |name: &str| container.config.labels.get(&format!("com.docker.compose.{name}")).cloned();
    let mode = &container.host_config.network_mode;

    let attachments = container.network_settings.networks.iter().filter_map(|(name, endpoint)| {
        Some(Attachment {
            network: Rc::clone(networks.iter().find(|network| network.name == *name)?),
            addresses: endpoint.addresses().collect(),
            aliases: endpoint.names().cloned().collect(),
            lasting_addresses: container.static_addresses(endpoint),
        })
    });
    // The engine lists the ports that it has published, with the numbers that it has chosen. If there are none, the
    // container may still have asked for some.
    let mut ports = list_ports(&container.network_settings.ports);
    if ports.is_empty() {
        ports = list_ports(&container.host_config.port_bindings);
    }

    // A container of `compose run` does not get its service's name.
    let is_one_off = label("oneoff").as_deref() == Some("True");
    let service = if is_one_off { None } else { label("project").zip(label("service")) };

    KnownContainer {
        name: container.name().to_owned(),
        id: container.id.clone(),
        engine,
        state,
        pid: Some(container.state.pid).filter(|pid| *pid != 0 && state != State::Stopped),
        uses_host_network: mode == "host",
        uses_pasta: mode == "pasta",
        is_one_off,
        // podman-compose sets the label even without a unit.
        is_of_unit: service.is_none() && container.config.labels.contains_key("PODMAN_SYSTEMD_UNIT"),
        netns_owner: mode.strip_prefix("container:").map(str::to_owned),
        is_restarting: container.state.restarting,
        crash_status: container.state.crash_status(),
        start_error: Some(container.state.error.trim().to_owned()).filter(|error| !error.is_empty()),
        service: service.map(|(project, name)| ComposeService { project, name }),
        attachments: attachments.collect(),
        ports,
        dns_servers: container.host_config.dns.iter().filter_map(|server| server.parse().ok()).collect(),
        ..KnownContainer::default()
    }
}

/// Describes a container of podman or CRI-O, as far as its conmon's command line does.
pub(super) fn container_of_conmon(conmon: &Conmon) -> Option<KnownContainer> {
    Some(KnownContainer {
        id: conmon.container_id()?.clone(),
        pid: Some(conmon.container_pid().ok()??),
        name: conmon.container_name()?.clone(),
        engine: if conmon.podman().is_some() { Engine::Podman } else { Engine::Other },
        ..KnownContainer::default()
    })
}

/// Gives a pod's infra container the name of its pod, by which users and DNS know it.
pub(super) fn name_after_pod(container: &mut KnownContainer, pods: &[PodInfo]) {
    if let Some(pod) = pods.iter().find(|pod| pod.infra_id == container.id) {
        container.infra_container = Some(std::mem::replace(&mut container.name, pod.name.clone()));
    }
}

fn list_ports(bindings: &PortBindings) -> Vec<PublishedPort> {
    let mut ports = Vec::new();
    for (key, list) in bindings {
        let Some((port, protocol)) = key.split_once('/') else { continue };
        let (Ok(container_port), Some(protocol)) = (port.parse(), PublishedPort::parse_protocol(protocol)) else {
            continue;
        };
        for binding in list {
            let Ok(host_port) = binding.host_port.parse() else { continue };
            let host_address = binding.host_ip.parse::<IpAddr>().ok().filter(|address| !address.is_unspecified());
            ports.push(PublishedPort { host_address, host_port, container_port, protocol });
        }
    }
    // Docker lists a port once for each address family.
    ports.dedup();
    ports
}
