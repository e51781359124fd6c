//! Docker's container network model as plain values: networks, endpoints, and the objects that they have in the kernel.
//!
//! Plugins only describe the kernel objects that they want. A [`Driver`], such as `bridge`, describes a network and its
//! endpoints. A [`Chained`] plugin, such as `portmap`, describes what it adds to an existing endpoint. The crate
//! `lifecycle` creates, checks and deletes the described objects through the trait [`Kernel`]. This crate does no I/O.

#![forbid(unsafe_code)]

mod addressing;
pub mod configuration;
mod description;
mod dns;
mod firewall;
mod hash;
mod host_settings;
pub mod interface;
mod kernel;
mod kernel_names;
pub mod keys;
mod link;
mod overlay_agent;
pub mod pod_admission;
pub mod pod_policy;
mod problem;
mod routing;
mod shaping;
mod tuning;

pub use addressing::arithmetic::{address_bits, offset_address};
pub use addressing::family::Family;
pub use addressing::host_subnet::{default_host_prefix, other_host_subnets, preferred_host_subnet};
pub use addressing::ingress::{IngressTarget, ingress_address, ingress_addresses, ingress_subnet, is_ingress_address};
pub use addressing::mac::Mac;
pub use addressing::padded_subnet::parse_padded_subnet;
pub use cni_protocol::{AttachmentId, print_to_stderr};
pub use description::chained::{Adjustment, Chained, Cleanup};
pub use description::driver::{
    Context, Driver, Endpoint, EndpointLinks, ExistingLinks, Isolation, Join, LinkLifetime, Need, Network,
};
pub use description::host::Host;
pub use description::host_device::{host_device, is_attached_by_cnm};
pub use description::limits::Limit;
pub use description::plugin_kind;
pub use description::resource::{BridgeEntries, Resource, SharedResource, Sysctl};
pub use dns::server::{DnsEntry, DnsServer, RuntimeResolver, is_domain_name};
pub use dns::service::{
    DOCKER_GATEWAY_BRIDGE, EndpointMode, Readiness, ReadinessCauses, SHORT_ID_LENGTH, VIRTUAL_DOMAIN, VIRTUAL_PREFIX,
    VirtualAddress, aliases, group_by_service, service_of_virtual_name, virtual_name,
};
pub use firewall::allow_list::{
    ALLOW_LIST_KEYS, AllowEntry, AllowList, AllowLists, AllowedPeer, NOT_PUBLIC, NamePattern, PortRange, Restriction,
    is_globally_routable, is_public_subnet, misspelt_allow_list_key, similar_allow_list_key,
};
pub use firewall::backend::Backend;
pub use firewall::forwarding::{ACCEPT_PUBLISHED_PORTS, Forwarding, ForwardingBackend, Ingress};
pub use firewall::intent::{ControlPlane, Inbound, Intent, VxlanSenders};
pub use firewall::publish::{Hairpin, Protocol, Publication, PublishedPort, SetMark};
pub use firewall::rule_owner::{RuleConflict, RuleOwner, RuleOwnerId};
pub use firewall::traits::{BlockedInterfaces, Firewall, PluginRules, RecordOccasion, Recorder};
pub use host_settings::HostSettings;
pub use kernel::change::Change;
pub use kernel::errno;
pub use kernel::error::KernelError;
pub use kernel::feature::KernelFeature;
pub use kernel::netns::Netns;
pub use kernel::socket_table::ListedSocket;
pub use kernel::state_files::StateFiles;
pub use kernel::traits::{
    ALL_LINKS, AddressState, DefaultRoute, HostLock, Kernel, LinkInOtherNetns, LockMode, LockableKernel, RouteLookup,
    SearchResult,
};
pub use kernel_names::link_group::{is_endpoint_group, is_shared_group, leaving_group, network_group, shared_group};
pub use kernel_names::tag::OwnerTag;
pub use kernel_names::{
    KernelNames, attachment_of_alias, attachment_of_iptables_comment, internal_parent, is_network_alias,
    is_route_metric, network_alias, network_of_alias,
};
pub use link::comparison::compare_link;
pub use link::{
    CreatedLink, FdbEntry, Flood, IpvlanFlag, IpvlanMode, Link, LinkKind, LinkName, LinkSpec, MacvlanMode, Neighbour,
    Parent, Peer, PortFlags, PortVlan, Tap, VlanRange, Vxlan,
};
pub use overlay_agent::{
    ENCRYPTED_UNDERLAY, FIREWALL_LAYOUT, OVERLAY_AGENT_DIRECTORY, OVERLAY_AGENT_FALLBACK, OVERLAY_AGENT_SOCKET,
    PENDING_LISTS_FILE, REPAIR_COUNT_FILE,
};
pub use problem::quote;
pub use problem::{Problem, Severity};
pub use routing::policy_rule::{LinkNetwork, PolicyRule};
pub use routing::route::{Address, Route};
pub use routing::rule::{RoutingRule, RuleAction};
pub use routing::sandbox::{KeptRoutes, Source, SourceRouting, SourceRule, VrfPort};
pub use shaping::{
    Classification, HtbClass, IngressQdisc, LIMITED_CLASS, LimitedTraffic, PacketAddress, QdiscChange, Qdiscs,
    RateLimit, RootQdisc, STAMP, STAMP_FILTER_HANDLE, Shaping, SubnetFilter, TokenBucket, UNLIMITED_CLASS,
    UNLIMITED_RATE,
};
pub use tuning::sysctl_value::is_same_sysctl_value;
pub use tuning::{Attributes, SavedAttributes, Tuning};
