//! The trait `Driver`, and the types in which a driver describes kernel objects.

use std::io;
use std::path::Path;

use cni_protocol::json::Json;
use cni_protocol::{AddResult, Error, Request};

use crate::{AttachmentId, Backend, ForwardingBackend, Host, KernelFeature, Mac, Resource, SharedResource};

/// The read-only access to the host that a driver has while it parses its configuration.
pub struct Context<'a> {
    /// Returns the host's preferred firewall backend. This queries the kernel, so call it only if the configuration
    /// needs a backend and names none.
    pub preferred_backend: &'a dyn Fn() -> Backend,
    /// Whether the host can use a firewall backend.
    pub can_use: &'a dyn Fn(Backend) -> bool,
    /// Links, addresses and routes of the host, for example to find the default interface.
    pub host: &'a dyn Host,
    /// Sends a line of JSON to `overlay-agent` on this host, and returns the response. An error means that the agent
    /// does not run.
    pub overlay_agent: &'a dyn Fn(&str) -> io::Result<String>,
    /// Reads a file of the host.
    pub read_file: &'a dyn Fn(&Path) -> io::Result<String>,
}

/// The kernel objects that a network has on this host. All its endpoints share them, and every ADD creates the missing
/// ones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Network {
    /// The shared objects, in the order in which they are created.
    pub resources: Vec<SharedResource>,
    /// How long the network keeps its host links.
    pub lifetime: LinkLifetime,
    /// Whether DEL and GC keep the network's links and firewall rules even if no endpoint remains. For example, an
    /// overlay with a routing mesh (`ingress`) still needs them to forward connections to containers on other hosts.
    ///
    /// Once the network's configuration is removed, `cnm network rm` or `cnm prune` deletes the links and rules.
    pub outlives_endpoints: bool,
    /// Where DEL and GC look for the links of remaining endpoints, to find out whether the shared objects are still in
    /// use.
    pub endpoint_links: EndpointLinks,
    /// Name of the link through which the host reaches the containers of a macvlan network with `hostAccess`. The link
    /// has one route for each endpoint. DEL recognises an endpoint's route by its metric
    /// ([`route_metric`](crate::KernelNames::route_metric)).
    pub access_link: Option<String>,
    /// Name of the bridge that has static FDB and neighbour entries for each container ([`Resource::BridgeEntries`]).
    pub bridge_entries: Option<String>,
    /// Names of links that ADD creates only with some configurations. DEL and GC always look for them, because the
    /// configuration may have changed since ADD.
    pub optional_links: Vec<String>,
}

impl Network {
    /// Describes a network whose endpoints are links of this `kind` in their sandboxes, such as macvlans.
    #[must_use]
    pub fn in_sandboxes(kind: &'static str, resources: Vec<SharedResource>) -> Self {
        // If ADD may create links on the host, the DEL of the last container must delete them. ADD can create every
        // link in `resources`, except a parent like `eth0` that must already exist (`created_as: None`).
        let must_exist =
            |resource: &SharedResource| matches!(resource, SharedResource::Parent { created_as: None, .. });
        let lifetime =
            if resources.iter().all(must_exist) { LinkLifetime::UntilGc } else { LinkLifetime::UntilLastEndpoint };
        Self { resources, lifetime, endpoint_links: EndpointLinks::InSandboxes { kind }, ..Self::default() }
    }
}

/// How long a network keeps the host links that it created (bridge, VLAN parent, VXLAN device).
///
/// With either lifetime, the network's shared firewall rules are removed with the last endpoint. The exception is a
/// network with [`Network::outlives_endpoints`], which keeps both its links and its rules.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LinkLifetime {
    /// The network's host links, such as its bridge, stay until the runtime calls GC with an empty list of valid
    /// attachments. DEL keeps the links, just as the reference plugin's DEL keeps its bridge.
    #[default]
    UntilGc,
    /// The network's host links, such as a VLAN parent, are deleted with its last endpoint. Two networks therefore
    /// cannot share such a link.
    ///
    /// During ADD, the host links look unused until the new endpoint's link exists. ADD holds the host lock (shared)
    /// during that time, so that another container's DEL does not delete them.
    UntilLastEndpoint,
}

/// Where the links of a network's endpoints are. DEL and GC find them by their link group ([`crate::network_group`]).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum EndpointLinks {
    /// The endpoints share no objects, so DEL and GC need not look for remaining endpoints.
    #[default]
    None,
    /// Each endpoint has a link in the host's network namespace.
    OnHost {
        /// Name of the bridge that the links are attached to; `None` if they are not bridge ports.
        bridge: Option<String>,
    },
    /// Each endpoint has a link only in its sandbox. Such endpoints have no firewall rules.
    InSandboxes {
        /// `IFLA_INFO_KIND` of the links.
        kind: &'static str,
    },
}

/// The kernel objects that ADD creates for an endpoint before it has IP addresses.
///
/// An *endpoint*, Docker's term for an attachment, is a container's interface in one network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// The link that connects the sandbox with the network. ADD creates it first; if its name is taken, ADD fails and
    /// nothing was changed. `None` for drivers that create no link.
    pub link: Option<crate::LinkSpec>,
    /// The container's kernel objects besides its link, in the order in which ADD creates them.
    pub resources: Vec<Resource>,
}

/// The kernel objects that depend on a container's IP addresses, together with the result of ADD.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Join {
    /// Objects that the endpoints share, for example gateway addresses.
    pub network: Vec<SharedResource>,
    /// Objects of the endpoint: addresses, routes, masquerading.
    pub endpoint: Vec<Resource>,
    /// Objects that ADD creates before `endpoint`, but only if another program has created the network's bridge.
    pub on_foreign_bridge: Vec<Resource>,
    /// Name of the container's bridge port, if it has one. ADD waits until the port forwards frames, because the first
    /// packets of the container would be lost otherwise.
    pub port: Option<String>,
    /// The MAC address that ADD sets on the container's interface, if the driver derives it from the IP address
    /// ([`Mac::of_ip`]). With `None`, the interface keeps its MAC address.
    pub mac: Option<Mac>,
    /// Name of the sandbox link whose addresses ADD announces (gratuitous ARP, unsolicited neighbour advertisements)
    /// once the bridge port forwards frames.
    pub announce: Option<String>,
    /// The container's name. ADD writes it into the alias of the container's host-side link. In an overlay network,
    /// `overlay-agent` advertises the name to the other hosts.
    pub name: Option<String>,
    /// Existing links that ADD lists in its result.
    pub existing_links: Option<ExistingLinks>,
    /// The result of ADD. MAC addresses and MTUs are filled in later, with the kernel's values.
    pub result: AddResult,
}

/// Existing links that ADD lists in its result although it has not created them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingLinks {
    /// The sandbox's loopback interface `lo`, with its addresses.
    Loopback,
    /// All links of the host, with their addresses.
    Host,
}

/// Which network namespaces a driver accepts as sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// Any namespace except the host's, as with all reference plugins. The host's namespace is refused with
    /// `Code::InvalidNetns`.
    Private,
    /// Only the host's namespace, as with Docker's network `host`.
    Host,
}

/// Something that ADD needs from the host. STATUS checks it.
///
/// STATUS reports an unmet need with one of two error codes:
///
/// - `Code::NotAvailable` if ADD would fail.
/// - `Code::LimitedConnectivity` if ADD would succeed, but containers would have limited connectivity. Only cnm's own
///   commands, such as `cnm status`, get this error; a runtime gets success instead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Need {
    /// The host must be able to use this firewall backend.
    Firewall(Backend),
    /// The kernel must have all these features. The link kinds that the driver creates need not be listed, because
    /// STATUS checks them anyway.
    KernelFeatures(Vec<KernelFeature>),
    /// A need that only some containers have, for example containers with bandwidth limits. If it is unmet, STATUS
    /// reports `Code::LimitedConnectivity` instead of `Code::NotAvailable`.
    ForSome(Box<Need>),
    /// The host must be able to use this backend of the plugin `firewall` ([`Forwarding`](crate::Forwarding)).
    Forwarding(ForwardingBackend),
    /// The kernel must support the rules of [`AllowLists`](crate::AllowLists).
    AllowLists,
    /// The host must have a parent interface of this name. STATUS reports `Code::NotAvailable` if the interface is
    /// missing, and `Code::LimitedConnectivity` if it is down.
    Parent(String),
    /// If the host's link of this name is down, STATUS reports `Code::LimitedConnectivity`. A missing link is fine,
    /// because ADD creates it.
    NotDown(String),
    /// The bridge of this name must have VLAN filtering on. If the bridge does not exist yet, the kernel must support
    /// VLAN filtering.
    VlanFiltering(String),
    /// The module `br_netfilter` must be loaded; otherwise STATUS reports `Code::LimitedConnectivity`.
    BridgeNetfilter,
    /// The container DNS server, `cnm-resolver`, must be installed.
    DnsServer,
}

/// A *driver*: a plugin that creates a container's interface, such as `bridge` or `macvlan`.
///
/// It only describes a network and its endpoints. The crate `lifecycle` creates, compares and deletes the described
/// objects.
pub trait Driver: Sized {
    /// The `type` in configurations, for example `bridge`.
    const TYPE: &'static str;
    /// The introduction of the plugin's `--help`. Its [keys](crate::keys) follow.
    const HELP: &'static str;

    /// Which network namespaces the driver accepts as sandbox.
    const ISOLATION: Isolation = Isolation::Private;

    /// Whether the driver has keys of its own, or calls an IPAM plugin.
    const HAS_SETTINGS: bool = true;

    /// Reads and checks a configuration, and fills in defaults.
    ///
    /// # Errors
    /// `Code::InvalidConfig` or `Code::UnsupportedField`, with the key's JSON path and its value.
    fn parse(request: &Request, context: &Context<'_>) -> Result<Self, Error>;

    /// Returns the `type` of the IPAM plugin that gives the addresses; `None` if the network has none.
    fn ipam(&self) -> Option<&str> {
        None
    }

    /// Returns a modified `ipam` object to pass to the IPAM plugin, or `None` to pass the configuration unchanged.
    fn ipam_conf(&self) -> Option<&Json> {
        None
    }

    /// Whether [`Self::ipam_conf`] may have further address ranges if the same request is parsed again.
    fn can_get_new_ranges(&self) -> bool {
        false
    }

    /// Describes the kernel objects that the network's containers share on this host, such as a bridge.
    fn network(&self) -> Network {
        Network::default()
    }

    /// Describes the objects, such as the veth pair, that an endpoint needs before it gets IP addresses. The
    /// container's interface gets the MAC address `mac`, unless the configuration specifies one.
    fn endpoint(&self, _attachment: &AttachmentId, _mac: Mac) -> Endpoint {
        Endpoint::default()
    }

    /// Describes the kernel objects that depend on the IP addresses of `attachment`, such as routes and masquerading,
    /// and the result of ADD.
    ///
    /// `ipam_result` is empty without an IPAM plugin. `sandbox` is `CNI_NETNS`.
    ///
    /// # Errors
    /// When the IPAM result cannot be used, for example if it has no address.
    fn join(&self, attachment: &AttachmentId, sandbox: &str, ipam_result: AddResult) -> Result<Join, Error>;

    /// Returns ADD's additional requirements on the host, such as a firewall backend. STATUS checks them.
    fn needs(&self) -> Vec<Need> {
        Vec::new()
    }
}
