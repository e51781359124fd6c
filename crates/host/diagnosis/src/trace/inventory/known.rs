//! Containers, networks and published ports, in one form for all engines.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::{fmt, fs, io};

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use engine_client::owner::Engine;
use ipnet::IpNet;
use model::AllowList;
use model::keys::firewall::ALLOW_TO;
use packet_trace::{Container, Namespace, Protocol};

use super::host::Sockets;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Running,
    Paused,
    Stopped,
}

/// Which containers of other networks can reach a network's containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Isolation {
    Open,
    /// Only the containers of networks that are `Open`.
    Partial,
    Closed,
}

/// A network of cnm, Docker or podman.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownNetwork {
    pub(crate) name: String,
    pub(crate) engine: Engine,
    /// Docker's name for the driver, such as `bridge`, `macvlan` or `overlay`.
    pub(crate) driver: String,
    pub(crate) subnets: Vec<IpNet>,
    pub(crate) is_internal: bool,
    /// Whether the network's containers resolve each other's names.
    pub(crate) has_dns: bool,
    /// Whether the network has the option `icc=false`.
    pub(crate) isolates_containers: bool,
    /// Whether the network asks for masquerading of IPv4.
    pub(crate) masquerades: bool,
    pub(crate) can_publish_ports: bool,
    /// The upstream DNS servers that the network has instead of the host's.
    pub(crate) dns_servers: Vec<IpAddr>,
    /// The driver, as its engine's `network create` takes it. Empty if the engine has not described the network.
    pub(crate) engine_driver: String,
    /// The options with which the network was created.
    pub(crate) options: BTreeMap<String, String>,
}

impl KnownNetwork {
    /// Whether two descriptions mean one network. Docker and cnm each have a network `bridge`, whereas an overlay is
    /// the same for all engines.
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        let shares_subnet = self.subnets.iter().any(|subnet| other.subnet_with(subnet.addr()).is_some());
        self.name == other.name && (self.engine == other.engine || shares_subnet)
    }

    pub(crate) fn subnet_with(&self, address: IpAddr) -> Option<IpNet> {
        self.subnets.iter().copied().find(|subnet| subnet.contains(&address))
    }

    pub(crate) fn allow_to(&self) -> Option<AllowList> {
        AllowList::parse_option(ALLOW_TO.name, self.options.get(ALLOW_TO.name)?).ok()
    }

    pub(crate) fn has_allow_lists(&self) -> bool {
        model::ALLOW_LIST_KEYS.iter().any(|key| self.options.contains_key(*key))
    }

    /// Whether the network has podman's own driver `bridge`.
    pub(crate) fn is_of_netavark(&self) -> bool {
        self.engine == Engine::Podman && self.engine_driver == "bridge"
    }

    /// Returns how well the network keeps out the containers of other networks.
    pub(crate) fn isolation(&self) -> Isolation {
        let is_podmans_own = self.is_of_netavark();
        match self.options.get("isolate").map(String::as_str) {
            _ if self.is_internal => Isolation::Closed,
            Some("false") => Isolation::Open,
            None if is_podmans_own => Isolation::Open,
            Some("true") if is_podmans_own => Isolation::Partial,
            _ => Isolation::Closed,
        }
    }

    /// Whether this is the default network of Docker or podman, which cannot be removed.
    pub(crate) fn is_default(&self) -> bool {
        self.engine == Engine::Docker && !self.has_dns || self.name == "podman"
    }

    /// Whether only containers can have the network's addresses. Other bridge networks may include a LAN.
    pub(crate) fn is_private_to_host(&self) -> bool {
        self.driver == "bridge" && (self.masquerades || self.is_internal)
    }
}

/// A container's membership in a network.
#[derive(Debug, Clone)]
pub(crate) struct Attachment {
    pub(crate) network: Rc<KnownNetwork>,
    pub(crate) addresses: Vec<IpAddr>,
    /// The container's further DNS names in the network.
    pub(crate) aliases: Vec<String>,
    /// The addresses that the container gets again after a restart.
    pub(crate) lasting_addresses: Vec<IpAddr>,
}

/// A port that a container publishes, or was asked to publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PublishedPort {
    /// `None` for all addresses of the host.
    pub(crate) host_address: Option<IpAddr>,
    pub(crate) host_port: u16,
    pub(crate) container_port: u16,
    pub(crate) protocol: Protocol,
}

impl PublishedPort {
    /// Parses `tcp` or `udp`. Other protocols cannot be traced.
    pub(super) fn parse_protocol(text: &str) -> Option<Protocol> {
        [Protocol::Tcp, Protocol::Udp].into_iter().find(|protocol| protocol.to_string() == text)
    }

    pub(crate) fn is_at(&self, address: IpAddr) -> bool {
        self.host_address.is_none_or(|host_address| host_address == address)
    }
}

/// Formats the port as an option of `docker run`.
impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = match self.host_address {
            Some(IpAddr::V4(address)) => format!("{address}:"),
            Some(IpAddr::V6(address)) => format!("[{address}]:"),
            None => String::new(),
        };
        let suffix = if self.protocol == Protocol::Udp { "/udp" } else { "" };
        write!(f, "-p {address}{}:{}{suffix}", self.host_port, self.container_port)
    }
}

/// The service of a Compose project to which a container belongs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ComposeService {
    pub(crate) project: String,
    pub(crate) name: String,
}

/// A container, pod or sandbox of this host.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownContainer {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) engine: Engine,
    pub(crate) state: State,
    /// The id of the container's first process, if its engine has reported it.
    pub(crate) pid: Option<u32>,
    /// The path of the network namespace. Empty if the container is stopped.
    pub(crate) netns: String,
    /// The inode of the network namespace, which identifies it under all its paths.
    pub(crate) inode: Option<u64>,
    pub(crate) uses_host_network: bool,
    /// Whether pasta connects the container, and so has given it the host's addresses.
    pub(crate) uses_pasta: bool,
    /// Whether `compose run` has started the container.
    pub(crate) is_one_off: bool,
    /// The name of the container whose network namespace this one has joined, as in a pod.
    pub(crate) netns_owner: Option<String>,
    /// Whether `netns_owner` has been restarted since, and so has left this container behind in a dead namespace.
    pub(crate) has_lost_netns: bool,
    /// Whether the container is stopped because it ends at once each time that its engine starts it.
    pub(crate) is_restarting: bool,
    /// The exit status, if the container's program has ended without being stopped.
    pub(crate) crash_status: Option<i32>,
    /// The engine's error, if it has failed to start the container.
    pub(crate) start_error: Option<String>,
    /// For a pod of podman and its members: the name of the pod's infra container, which has the network namespace.
    pub(crate) infra_container: Option<String>,
    pub(crate) service: Option<ComposeService>,
    pub(crate) attachments: Vec<Attachment>,
    /// All addresses, including those in networks that cnm does not know.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) ports: Vec<PublishedPort>,
    /// The DNS servers of the option `--dns`.
    pub(crate) dns_servers: Vec<IpAddr>,
    /// Whether a systemd unit creates the container anew for each start.
    pub(crate) is_of_unit: bool,
    /// Whether the container has ended since its engine has described it.
    pub(crate) has_just_ended: bool,
    pub(crate) saved_results: Vec<SavedResult>,
    /// Recorded at the first use, because the kernel searches the sockets of the whole machine for each list.
    pub(crate) netns_facts: OnceCell<NetnsFacts>,
}

/// What is inside a container's network namespace. Empty if the container has ended.
#[derive(Debug, Clone, Default)]
pub(crate) struct NetnsFacts {
    pub(crate) sockets: Sockets,
    /// For each address, the index of its link's parent on the host.
    pub(crate) parents: BTreeMap<IpAddr, u32>,
}

impl KnownContainer {
    pub(crate) fn netns_facts(&self) -> &NetnsFacts {
        self.netns_facts.get_or_init(|| {
            let Ok(namespace) = self.open() else { return NetnsFacts::default() };
            let parent_of = |&address: &IpAddr| Some((address, namespace.link_with(address)?.parent));
            let parents = self.addresses.iter().filter_map(parent_of).collect();
            NetnsFacts { sockets: Sockets::read(&namespace), parents }
        })
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.pid.is_some() && fs::metadata(&self.netns).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    pub(crate) fn into_ended(self) -> Self {
        Self { state: State::Stopped, has_just_ended: true, pid: None, inode: None, netns: String::new(), ..self }
    }

    /// Whether the container runs, or is paused, in a network namespace other than the host's.
    pub(crate) const fn has_netns(&self) -> bool {
        self.inode.is_some() && !self.uses_host_network
    }

    pub(crate) fn networks(&self) -> impl Iterator<Item = &KnownNetwork> {
        self.attachments.iter().map(|attachment| &*attachment.network)
    }

    pub(crate) fn is_in(&self, network: &KnownNetwork) -> bool {
        self.networks().any(|own| own.is_same_as(network))
    }

    pub(crate) fn is_in_overlay(&self, name: &str) -> bool {
        self.networks().any(|network| network.name == name && network.driver == "overlay")
    }

    pub(crate) fn networks_shared_with<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a KnownNetwork> {
        self.networks().filter(|network| other.is_in(network))
    }

    pub(crate) fn shares_network_with(&self, other: &Self) -> bool {
        self.networks_shared_with(other).next().is_some()
    }

    /// Returns the container's published ports that have this port on the host.
    pub(crate) fn ports_from(&self, host_port: u16, protocol: Protocol) -> impl Iterator<Item = PublishedPort> {
        self.ports.iter().copied().filter(move |port| (port.host_port, port.protocol) == (host_port, protocol))
    }

    /// Returns the published ports that lead to this port of the container.
    pub(crate) fn ports_to(&self, own_port: u16, protocol: Protocol) -> impl Iterator<Item = PublishedPort> {
        self.ports.iter().copied().filter(move |port| (port.container_port, port.protocol) == (own_port, protocol))
    }

    pub(crate) fn attachment_with(&self, address: IpAddr) -> Option<&Attachment> {
        self.attachments.iter().find(|attachment| attachment.addresses.contains(&address))
    }

    /// Returns one of the container's networks if all of them are internal.
    pub(crate) fn internal_network(&self) -> Option<&KnownNetwork> {
        let knows_all_networks = self.addresses.iter().all(|address| self.attachment_with(*address).is_some());
        let is_isolated = knows_all_networks && self.networks().all(|network| network.is_internal);
        if is_isolated { self.networks().next() } else { None }
    }

    /// Whether other containers may expect to find this one under `name`, which may end in a network's name or domain.
    pub(crate) fn is_called(&self, name: &str) -> bool {
        let name = name.trim_end_matches('.');
        let domains = self.networks().map(|network| network.name.as_str()).chain(["dns.podman"]);
        let short_names = domains.filter_map(|domain| name.strip_suffix(domain)?.strip_suffix('.'));
        short_names.chain([name]).any(|name| self.names().any(|own| own.eq_ignore_ascii_case(name)))
    }

    pub(crate) fn project(&self) -> Option<&str> {
        Some(&self.service.as_ref()?.project)
    }

    /// Whether this is a pod of podman, and not one of its members.
    pub(crate) const fn is_pod(&self) -> bool {
        self.infra_container.is_some() && self.netns_owner.is_none()
    }

    /// Says that a stopped container does not run, to follow its name.
    pub(crate) fn describe_stop(&self) -> String {
        if let Some(error) = &self.start_error {
            return format!("is not running (its start has failed: {error})");
        }
        if self.has_just_ended {
            return "has just ended".into();
        }
        let state = if self.is_restarting { "keeps ending, and is being restarted" } else { "is not running" };
        self.crash_status.map_or(state.to_owned(), |status| format!("{state} (it has exited with status {status})"))
    }

    /// Whether the container would probably end again if it were started.
    pub(crate) const fn has_crashed(&self) -> bool {
        self.is_restarting || self.has_just_ended || self.crash_status.is_some()
    }

    /// Whether the container has addresses, but cnm knows none of their networks.
    pub(crate) const fn has_unknown_networks(&self) -> bool {
        self.attachments.is_empty() && !self.addresses.is_empty()
    }

    /// Returns the container's Compose service, its name and its aliases. The first is the name to use in advice.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let aliases = self.attachments.iter().flat_map(|attachment| &attachment.aliases);
        self.service.iter().map(|service| &service.name).chain([&self.name]).chain(aliases).map(String::as_str)
    }

    /// Returns the name of the container to which options like `--network` and `-p` must be given.
    pub(crate) fn owner_name(&self) -> &str {
        self.netns_owner.as_deref().unwrap_or(&self.name)
    }

    pub(crate) fn open(&self) -> Result<Namespace, Error> {
        if self.uses_host_network { Namespace::host() } else { Namespace::of(&self.to_traced()) }
    }

    /// Returns what the packet trace needs to know about the container.
    pub(crate) fn to_traced(&self) -> Container {
        let network_of = |&address: &IpAddr| Some((address, self.attachment_with(address)?.network.name.clone()));
        Container {
            name: self.name.clone(),
            netns: self.netns.clone(),
            addresses: self.addresses.clone(),
            networks: self.addresses.iter().filter_map(network_of).collect(),
            internal_network: self.internal_network().map(|network| network.name.clone()),
        }
    }
}
