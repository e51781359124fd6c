//! Reads and changes the running kernel's network configuration. [`Linux`] implements [`model::Kernel`], the trait
//! through which the crate `lifecycle` executes the CNI commands.
//!
//! Each kind of kernel object has a module that reads and changes it: `link`, `address`, `route`, `rule`, `neighbour`
//! (which also handles FDB entries), `tc` (queueing disciplines) and `sysctl`. The module `change` sends several
//! changes in one batch, and `sockets` has the netlink sockets. `state_files` saves the state that cannot be stored in
//! the kernel.

mod address;
mod change;
mod kernel;
mod kernel_feature;
mod link;
mod monitor;
pub mod named_netns;
pub mod neighbour;
mod netns;
mod packet_socket;
mod proc_net;
mod route;
mod router_solicitation;
pub mod routing_table;
mod rtnetlink;
mod rule;
mod sockets;
mod state_files;
mod sysctl;
mod tc;

pub use address::{prefer_stable_source, stable_source};
pub use kernel::{Linux, host_firewall};
pub use link::list_all as list_host_links;
pub use link::{Injector, add_alternative_name, set_tunnel_address};
pub use monitor::{HostChange, HostMonitor, open_address_monitor};
pub use netns::{
    Sandbox, SandboxError, netns_cookie, netns_of_socket, netns_paths_of_processes, run_in_netns, run_in_netns_of,
};
pub use packet_socket::PacketSocket;
pub use proc_net::{list_listeners, list_sockets};
pub use route::{find_lan_user, is_own_address, outside_address};
pub use router_solicitation::solicit_routers;

/// Enables a process-wide cache of the host's links and of nftables sets and chains. They are then read from the kernel
/// again only after a change, which speeds up commands that visit every network or container.
///
/// Call this function in the host's network namespace.
pub fn cache_lists() {
    link::cache::enable();
    netfilter::cache_lists();
}
