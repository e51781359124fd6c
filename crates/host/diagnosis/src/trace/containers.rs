//! Lists this host's containers with their addresses, so that `cnm trace` can resolve and print their names.
//!
//! A container need not use CNI.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;

use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::container;
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::id::is_prefix_of;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::runtime::Runtime;
use linux::named_netns;
use networks::store::engine_containers::EngineContainer;
use packet_trace::{Container, Namespace, Source};
use system::running::processes_named;

/// The containers of this host.
pub(super) struct Containers {
    /// Containers that share a network namespace, as in a pod, have a single entry.
    pub(super) all: Vec<Container>,
    saved_results: Vec<SavedResult>,
    engine_containers: Vec<EngineContainer>,
}

impl Containers {
    /// Lists this host's containers from three sources: the saved CNI results, the conmon processes of podman and
    /// CRI-O, and `engine_containers`, which the caller has fetched from Docker.
    pub(super) fn list(runtime: &Runtime, mut engine_containers: Vec<EngineContainer>) -> Result<Self, Error> {
        let mut saved_results = runtime.saved_results()?;
        saved_results.retain(|saved| !saved.is_loopback());
        engine_containers.extend(processes_named("conmon").iter().filter_map(|process| read_conmon(process)));

        let locator = Locator::default();
        // The same container can appear both in `saved_results` and in `engine_containers`, so identify it by its
        // network namespace. Use the namespace's inode number as the key, because a namespace can have several paths.
        let mut by_inode: BTreeMap<u64, Container> = BTreeMap::new();
        for saved in &saved_results {
            let endpoint = locator.locate(saved);
            let (NetnsState::Exists, Some(inode)) = (endpoint.netns_state, inode(&endpoint.netns)) else { continue };
            let container = by_inode.entry(inode).or_insert_with(|| Container {
                name: container::name_or_sandbox(saved),
                netns: endpoint.netns,
                addresses: Vec::new(),
                internal_network: Some(saved.id.network.clone()),
            });
            container.addresses.extend(saved.ips().filter(|address| !address.is_loopback()));
            if !network_of(runtime, saved).is_ok_and(|network| network.driver_conf().is_internal()) {
                container.internal_network = None;
            }
        }

        // `read_container` fails for containers that have just ended, or that use the host's network. Skip them.
        for container in
            engine_containers.iter().filter_map(|container| read_container(&container.name, container.netns()).ok())
        {
            let Some(inode) = inode(&container.netns) else { continue };
            let known = by_inode.entry(inode).or_insert_with(|| container.clone());
            for address in container.addresses {
                if !known.addresses.contains(&address) {
                    known.addresses.push(address);
                    // This address is in no saved CNI result, so it belongs to an unknown network, which may not be
                    // internal.
                    known.internal_network = None;
                }
            }
        }
        Ok(Self { all: by_inode.into_values().collect(), saved_results, engine_containers })
    }

    pub(super) fn with_address(&self, address: IpAddr) -> Option<&Container> {
        self.all.iter().find(|container| container.addresses.contains(&address))
    }

    /// Finds a container, pod or sandbox by its name, id or path, and returns it as the source of a trace. For a
    /// container that uses the host's network namespace, returns the host.
    ///
    /// The returned `Source` does not select a source IP address: its `Option<IpAddr>` is `None`.
    pub(super) fn find(&mut self, argument: &str) -> Result<Option<Source>, Error> {
        let Some(netns) = self.find_netns(argument)? else { return Ok(None) };
        if inode(&netns) == inode("/proc/self/ns/net") {
            return Ok(Some(Source::Host(None)));
        }
        if let Some(known) = self.all.iter().find(|container| inode(&container.netns) == inode(&netns)) {
            return Ok(Some(Source::Container(known.clone(), None)));
        }
        let container = read_container(argument, netns)?;
        self.all.push(container.clone());
        Ok(Some(Source::Container(container, None)))
    }

    /// Returns the path of the network namespace that a command-line argument refers to. The argument may be a path,
    /// the name of a sandbox, or the name or id of a container or pod.
    fn find_netns(&self, argument: &str) -> Result<Option<String>, Error> {
        if argument.starts_with(['/', '.']) {
            return Ok(Some(argument.to_owned()));
        }
        let sandbox = named_netns::path(argument);
        if named_netns::is_valid_name(argument) && sandbox.exists() {
            return Ok(Some(sandbox.to_string_lossy().into_owned()));
        }
        if let Some(container) = self.engine_containers.iter().find(|container| container.name == argument) {
            return Ok(Some(container.netns()));
        }

        let mut saved_results = self.saved_results.clone();
        let mut name = argument;
        // A pod may be given as `NAMESPACE/NAME`, with its Kubernetes namespace.
        if let Some((namespace, pod)) = argument.split_once('/') {
            saved_results.retain(|saved| saved.args.contains(&("K8S_POD_NAMESPACE".into(), namespace.into())));
            name = pod;
        }
        let Some(saved) = container::find(&saved_results, name)? else {
            return Ok(self
                .engine_containers
                .iter()
                .find(|container| is_prefix_of(argument, &container.id))
                .map(EngineContainer::netns));
        };
        let endpoint = Locator::default().locate(saved);
        if endpoint.netns_state != NetnsState::Exists {
            let msg = format!("container {argument} is not running, or its network namespace is not visible here");
            return Err(Error::new(Code::UnknownContainer, msg)
                .with_details("start the container; if it is running, run `cnm trace` directly on its host"));
        }
        Ok(Some(endpoint.netns))
    }
}

fn inode(path: &str) -> Option<u64> {
    Some(fs::metadata(path).ok()?.ino())
}

fn read_container(name: &str, netns: String) -> Result<Container, Error> {
    let container = Container { name: name.to_owned(), netns, ..Container::default() };
    Ok(Container { addresses: Namespace::of(&container)?.global_addresses(), ..container })
}

/// Reads a container from the command line of conmon, which podman and CRI-O start for each container.
fn read_conmon(process: &str) -> Option<EngineContainer> {
    let command_line = fs::read_to_string(format!("{process}/cmdline")).ok()?;
    let value = |option: &str| command_line.split('\0').skip_while(|word| *word != option).nth(1);
    // `-p` names the container's PID file, `-c` its id, and `-n` its name.
    let pid = fs::read_to_string(value("-p")?).ok()?.trim().parse().ok()?;
    Some(EngineContainer { id: value("-c")?.to_owned(), name: value("-n")?.to_owned(), pid })
}
