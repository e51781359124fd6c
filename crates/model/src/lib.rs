//! Docker's container network model as plain values: networks, endpoints, and the objects that they have in the kernel.
//!
//! A [`Driver`] turns a configuration into descriptions: of a [`Network`] on this host, of an [`Endpoint`], and of what
//! its addresses need. A [`Chained`] plugin describes what it adds to an endpoint. The crate `lifecycle` creates,
//! compares and deletes the described objects through a [`Kernel`]. This crate does no I/O.

#![forbid(unsafe_code)]

mod backend;
mod chained;
mod change;
mod comparison;
pub mod configuration;
mod dns;
mod driver;
pub mod errno;
mod family;
mod firewall;
mod forwarding;
mod hash;
mod host;
mod host_device;
mod host_part;
mod host_settings;
mod ingress;
pub mod interface;
mod kernel;
mod kernel_error;
mod kernel_feature;
mod link;
mod mac;
mod netns;
mod owner;
mod parent;
mod publish;
mod resource;
mod route;
mod rule;
mod rule_owner;
mod sandbox_routing;
mod shaping;
mod state_files;
mod tuning;
mod upgrade;

pub use backend::Backend;
pub use chained::{Adjustment, Chained, Cleanup};
pub use change::Change;
pub use comparison::compare_link;
pub use dns::{DnsEntry, DnsServer, is_domain_name};
pub use driver::{
    Context, Driver, Endpoint, EndpointLinks, ExistingLinks, Isolation, Join, LinkLifetime, Need, Network,
};
pub use family::Family;
pub use firewall::{
    ControlPlane, ENCRYPTED_UNDERLAY, FIREWALL_LAYOUT, Firewall, Inbound, Intent, OVERLAY_AGENT_DIRECTORY,
    OVERLAY_AGENT_FALLBACK, OVERLAY_AGENT_POD_SOCKET, OVERLAY_AGENT_SOCKET, PluginRules, VxlanSenders,
};
pub use forwarding::{ACCEPT_PUBLISHED_PORTS, Forwarding, ForwardingBackend, Ingress};
pub use host::Host;
pub use host_device::{host_device, is_attached_by_us};
pub use host_part::{default_host_prefix, other_parts, preferred_part};
pub use host_settings::HostSettings;
pub use ingress::{IngressTarget, ingress_address, ingress_addresses, ingress_subnet, is_ingress_address};
pub use kernel::{DefaultRoute, HostLock, Kernel, LockMode, LockableKernel, OtherNetns, RouteLookup, SearchResult};
pub use kernel_error::KernelError;
pub use kernel_feature::KernelFeature;
pub use link::{
    CreatedLink, FdbEntry, Flood, IpvlanFlag, IpvlanMode, Link, LinkKind, LinkName, LinkSpec, MacvlanMode, Neighbour,
    Parent, Peer, PortFlags, PortVlan, Tap, VlanRange, Vxlan,
};
pub use mac::Mac;
pub use netns::Netns;
pub use owner::{Owner, OwnerTag, is_endpoint_group, is_shared_group, leaving_group, network_group, shared_group};
pub use publish::{Hairpin, Protocol, Publication, PublishedPort, SetMark};
pub use resource::{BridgeEntries, Resource, SharedResource, Sysctl};
pub use route::{Address, Route};
pub use rule::{RoutingRule, RuleAction};
pub use rule_owner::{RuleOwner, RuleOwnerId};
pub use sandbox_routing::{KeptRoutes, Source, SourceRouting, SourceRule, VrfPort};
pub use shaping::{
    HtbClass, IngressQdisc, LIMITED_CLASS, LimitedTraffic, PacketAddress, QdiscChange, Qdiscs, RateLimit, RootQdisc,
    Shaping, SubnetFilter, TokenBucket, UNLIMITED_CLASS, UNLIMITED_RATE,
};
pub use state_files::StateFiles;
pub use tuning::{Attributes, SavedAttributes, Tuning};
