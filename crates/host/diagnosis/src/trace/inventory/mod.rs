//! Records the facts for `cnm trace`: this host, its cluster, and its containers and networks, with or without CNI.
//!
//! The sources are the saved CNI results, Docker, podman, and the conmon processes of CRI-O. A container can appear in
//! several of them, and is recognised by its network namespace.

pub(super) mod cluster;
pub(super) mod host;
mod inspection;
pub(super) mod known;
pub(super) mod pods;
mod saved;

use std::cell::LazyCell;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::rc::Rc;

use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use cni_runtime::id::is_prefix_of;
pub(super) use engine_client::owner::Engine;
use engine_client::podman::internals::Conmons;
use itertools::Itertools;
use linux::named_netns;
use networks::store::results;
use networks::store::snapshot::HostSnapshot;
use packet_trace::Namespace;

use self::cluster::ClusterFacts;
use self::host::HostFacts;
use self::inspection::Inspection;
pub(super) use self::known::{KnownContainer, KnownNetwork, PublishedPort, State};

/// What is known before a probe is sent.
pub(super) struct Inventory {
    pub(super) host: HostFacts,
    /// Recorded at the first use, because the tests of broken paths take seconds.
    pub(super) cluster: LazyCell<ClusterFacts, Box<dyn FnOnce() -> ClusterFacts>>,
    /// Docker's major version, if it is known.
    pub(super) docker_version: Option<u32>,
    /// A container that owns a network namespace comes before the containers that have joined it.
    pub(super) containers: Vec<KnownContainer>,
    pub(super) networks: Vec<Rc<KnownNetwork>>,
    /// The configurations of the networks that use cnm's plugins.
    pub(super) configurations: Vec<NetworkConfig>,
    /// The saved results of all containers, including those that have ended without DEL.
    pub(super) saved_results: Vec<SavedResult>,
    /// Whether all engines have answered. If not, a container that is missing here may still exist.
    pub(super) is_complete: bool,
}

impl Default for Inventory {
    fn default() -> Self {
        Self {
            host: HostFacts::default(),
            cluster: LazyCell::new(Box::new(ClusterFacts::default)),
            docker_version: None,
            containers: Vec::new(),
            networks: Vec::new(),
            configurations: Vec::new(),
            saved_results: Vec::new(),
            is_complete: true,
        }
    }
}

impl Inventory {
    /// Reads the inventory for a trace with these two `arguments`.
    pub(super) fn read(snapshot: &HostSnapshot<'_>, host: &Namespace, arguments: [&str; 2]) -> Result<Self, Error> {
        let mut inventory = Self::read_containers(snapshot)?;
        arguments.iter().try_for_each(|argument| inventory.add_netns(argument))?;

        let named = arguments.iter().filter_map(|argument| argument.trim_matches(['[', ']']).parse::<IpAddr>().ok());
        let of_containers = inventory.netns_owners().flat_map(|container| container.addresses.clone());
        inventory.host = HostFacts::read(host, of_containers.chain(named.map(|address| address.to_canonical())))?;

        let runtime = snapshot.runtime.clone();
        let networks = inventory.configurations.clone();
        inventory.cluster = LazyCell::new(Box::new(move || ClusterFacts::read(&runtime, &networks)));
        Ok(inventory)
    }

    fn read_containers(snapshot: &HostSnapshot<'_>) -> Result<Self, Error> {
        let docker = Inspection::of_docker();
        let runtime = snapshot.runtime;
        let attachments = snapshot.attachments()?;
        let saved_results = Vec::from_iter(attachments.all().iter().filter(|saved| !saved.is_loopback()).cloned());
        let mut inventory = Self {
            containers: saved::list_containers(runtime, attachments.locator(), &saved_results),
            saved_results,
            docker_version: docker.as_ref().ok().and_then(|docker| docker.version),
            ..Self::default()
        };
        match snapshot.files() {
            Ok(files) => {
                inventory.networks.extend(files.networks.iter().map(saved::describe_network).map(Rc::new));
                inventory.configurations = snapshot.networks_without_warnings()?.to_vec();
            }
            Err(error) => {
                runtime.warn(format!("networks without containers are not examined: {error}"));
                results::add_networks(runtime, &mut inventory.configurations, attachments);
            }
        }

        let conmons = Conmons::list();
        // `podman inspect` fails as a whole if one container is removed just before it.
        let podman = Inspection::of_podman(&conmons).or_else(|_| Inspection::of_podman(&conmons));
        for (engine, name, inspection) in [(Engine::Docker, "Docker", docker), (Engine::Podman, "podman", podman)] {
            match inspection {
                Ok(inspection) => inventory.add_engine(engine, inspection),
                Err(error) => {
                    runtime.warn(format!("{name} has not described its containers: {error}"));
                    inventory.is_complete = false;
                }
            }
        }
        for container in conmons.iter().filter_map(inspection::container_of_conmon) {
            if inventory.containers.iter().all(|known| known.id != container.id) {
                inventory.add(container);
            }
        }
        Ok(inventory)
    }

    fn add_engine(&mut self, engine: Engine, inspection: Inspection) {
        let correct = |network| Rc::new(saved::correct_by_file(network, &self.configurations));
        let networks = Vec::from_iter(inspection.networks.into_iter().map(correct));
        let describe = |container| inspection::describe_container(engine, container, &networks);
        let mut containers = Vec::from_iter(inspection.containers.iter().map(describe));

        containers.iter_mut().for_each(|container| inspection::name_after_pod(container, &inspection.pods));
        containers.sort_by_cached_key(|container| (container.netns_owner.is_some(), container.name.clone()));
        containers.into_iter().for_each(|container| self.add(container));
        self.networks.extend(networks);
    }

    /// Adds a container that an engine has reported, or merges it with the saved results of its network namespace.
    fn add(&mut self, mut container: KnownContainer) {
        if let Some(pid) = container.pid {
            container.netns = format!("/proc/{pid}/ns/net");
            container.inode = inode(&container.netns);
            container.uses_host_network = container.inode == inode("/proc/self/ns/net");
        }
        if container.has_ended() {
            container = container.into_ended();
        }
        if container.has_netns() {
            match container.open() {
                Ok(namespace) => container.addresses = namespace.global_addresses(),
                Err(_) if container.has_ended() => container = container.into_ended(),
                Err(_) => return,
            }
        }

        // The network namespace and the saved results outlive a container for a moment.
        if container.state == State::Stopped {
            self.containers.retain(|saved| saved.id != container.id);
        }

        let has_same_netns = |known: &KnownContainer| container.has_netns() && known.inode == container.inode;
        let same_netns = self.containers.iter().position(has_same_netns);
        if let Some(index) = same_netns
            && self.containers[index].pid.is_none()
            && container.netns_owner.is_none()
        {
            merge_saved(&mut container, std::mem::take(&mut self.containers[index]));
            self.containers[index] = container;
            return;
        }

        let declared = container.netns_owner.take();
        let is_declared = |known: &&KnownContainer| [Some(&known.id), Some(&known.name)].contains(&declared.as_ref());
        if let Some(owner) =
            self.containers.iter().find(is_declared).or(same_netns.map(|index| &self.containers[index]))
        {
            container.netns_owner = Some(owner.name.clone());
            container.infra_container.clone_from(&owner.infra_container);
            container.has_lost_netns = container.has_netns() && owner.has_netns() && owner.inode != container.inode;
            if !container.has_lost_netns {
                container.attachments.clone_from(&owner.attachments);
                container.ports.clone_from(&owner.ports);
                container.saved_results.clone_from(&owner.saved_results);
            }
        }
        self.containers.push(container);
    }

    /// Returns the containers that were started in another container's network namespace.
    pub(super) fn members_of<'a>(&'a self, owner: &'a KnownContainer) -> impl Iterator<Item = &'a KnownContainer> {
        self.containers.iter().filter(|container| container.netns_owner.as_ref() == Some(&owner.name))
    }

    /// If an argument of `cnm trace` is a path or a name of `ip netns`, adds its network namespace unless it is known.
    fn add_netns(&mut self, argument: &str) -> Result<(), Error> {
        let Some(netns) = netns_path(argument) else { return Ok(()) };
        if self.in_netns(&netns).is_some() {
            return Ok(());
        }
        let mut container = KnownContainer {
            name: argument.to_owned(),
            engine: Engine::Cnm,
            inode: inode(&netns),
            uses_host_network: inode(&netns) == inode("/proc/self/ns/net"),
            netns,
            ..KnownContainer::default()
        };
        if !container.uses_host_network {
            container.addresses = container.open()?.global_addresses();
        }
        self.containers.push(container);
        Ok(())
    }

    /// Returns the running and paused containers that own a network namespace.
    pub(super) fn netns_owners(&self) -> impl Iterator<Item = &KnownContainer> {
        self.containers.iter().filter(|container| container.has_netns() && container.netns_owner.is_none())
    }

    pub(super) fn with_address(&self, address: IpAddr) -> Option<&KnownContainer> {
        self.netns_owners().find(|container| container.addresses.contains(&address))
    }

    /// Returns the owner of the network namespace at `path`.
    pub(super) fn in_netns(&self, path: &str) -> Option<&KnownContainer> {
        let inode = inode(path)?;
        // Many containers may use the host's namespace, and none of them owns it.
        let is_owner = |container: &KnownContainer| !container.uses_host_network || container.netns == path;
        self.containers.iter().find(|container| container.inode == Some(inode) && is_owner(container))
    }

    /// Finds the container that an argument of `cnm trace` names. The argument may be a path, the name of a sandbox,
    /// the name or id of a container or pod, or a Compose service.
    ///
    /// # Errors
    /// If the argument is ambiguous, or its container has a saved result but no network namespace.
    pub(super) fn find(&self, argument: &str) -> Result<Option<&KnownContainer>, Error> {
        if let Some(netns) = netns_path(argument) {
            return Ok(self.in_netns(&netns));
        }
        let named = || self.containers.iter().filter(|container| container.name == argument);
        if let Some(container) = named().find(|container| container.pid.is_some()) {
            return Ok(Some(container));
        }

        let saved = self.find_saved_result(argument)?;
        let of_saved = |saved| self.containers.iter().find(|container| container.saved_results.contains(saved));
        let by_id = self.containers.iter().find(|container| is_prefix_of(argument, &container.id));
        if let Some(container) = saved.and_then(of_saved).or(named().find(|container| container.inode.is_none())) {
            return Ok(Some(container));
        }
        match self.find_service(argument)?.or(by_id) {
            None if saved.is_some() => {
                let msg = format!("container {argument} is not running, or its network namespace is not visible here");
                Err(Error::new(Code::UnknownContainer, msg)
                    .with_details("start the container; if it is running, run `cnm trace` directly on its host"))
            }
            container => Ok(container),
        }
    }

    /// Finds a saved result by a container's name or id, or by `NAMESPACE/POD`.
    fn find_saved_result(&self, argument: &str) -> Result<Option<&SavedResult>, Error> {
        let Some((namespace, pod)) = argument.split_once('/') else {
            return container::find(&self.saved_results, argument);
        };
        let mut in_namespace = self.saved_results.clone();
        in_namespace.retain(|saved| saved.args.contains(&("K8S_POD_NAMESPACE".into(), namespace.into())));
        let saved = container::find(&in_namespace, pod)?;
        Ok(self.saved_results.iter().find(|other| Some(*other) == saved))
    }

    /// Finds a container of the Compose service `SERVICE` or `PROJECT/SERVICE`. Prefers a running one.
    fn find_service(&self, argument: &str) -> Result<Option<&KnownContainer>, Error> {
        let mut replicas = Vec::new();
        for container in &self.containers {
            let Some(service) = &container.service else { continue };
            let full_name = format!("{}/{}", service.project, service.name);
            if service.name == argument || full_name == argument {
                replicas.push((full_name, container));
            }
        }
        if replicas.iter().any(|(_, container)| container.state != State::Stopped) {
            replicas.retain(|(_, container)| container.state != State::Stopped);
        }

        let names = Vec::from_iter(replicas.iter().map(|(full_name, _)| full_name).sorted().dedup());
        if names.len() > 1 {
            return Err(Error::config(format!("several Compose projects have a service {argument}"))
                .with_details(format!("write one of these: {}", names.iter().join(", "))));
        }
        Ok(replicas.first().map(|(_, container)| *container))
    }
}

/// Adds what the saved results say to an engine's description of the same container. For the networks that cnm's
/// plugins have connected, the saved results are more exact.
fn merge_saved(container: &mut KnownContainer, saved: KnownContainer) {
    // CRI-O gives conmon an internal name.
    if container.engine == Engine::Other {
        container.name = saved.name;
        container.engine = saved.engine;
    }
    for mut attachment in saved.attachments {
        if let Some(index) = container.attachments.iter().position(|own| own.network.name == attachment.network.name) {
            let of_engine = container.attachments.remove(index);
            // The CNI configuration of podman 4 has no key for `--internal`.
            Rc::make_mut(&mut attachment.network).is_internal |= of_engine.network.is_internal;
            attachment.lasting_addresses.extend(of_engine.lasting_addresses);
        }
        container.attachments.push(attachment);
    }
    container.saved_results = saved.saved_results;
    // An interface that is down has lost its IPv6 addresses, but the user still means this container by them.
    for address in saved.addresses {
        if !container.addresses.contains(&address) {
            container.addresses.push(address);
        }
    }
    container.ports.extend(saved.ports);
    container.ports.sort_unstable();
    container.ports.dedup();
}

/// Returns the path of the network namespace if an argument is such a path, or a name of `ip netns`.
fn netns_path(argument: &str) -> Option<String> {
    if argument.starts_with(['/', '.']) {
        return Some(argument.to_owned());
    }
    let path = named_netns::path(argument);
    if named_netns::is_valid_name(argument) && path.exists() { Some(path.to_string_lossy().into_owned()) } else { None }
}

fn inode(path: &str) -> Option<u64> {
    Some(fs::metadata(path).ok()?.ino())
}
