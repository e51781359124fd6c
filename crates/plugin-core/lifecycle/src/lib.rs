//! Implements the commands (verbs) ADD, DEL, CHECK, REPAIR, GC and STATUS for every driver and every chained plugin.
//!
//! A plugin only describes the kernel objects that it needs, with the types of the crate `model`. This crate creates,
//! compares and deletes those objects. It has no code for any particular driver. It makes no system calls itself, but
//! reaches the kernel through the trait [`model::Kernel`].
//!
//! | module | contents |
//! |---|---|
//! | `verbs` | one module for each verb of a driver, and one for chained plugins |
//! | `endpoint` | the interface that connects a sandbox to its network, such as a veth pair |
//! | `network` | deletes a network's shared objects, such as the bridge, after its last endpoint |
//! | `prev_result` | the result of ADD that the runtime passes to later verbs |
//! | `resources` | creates and compares resources, with one module for each kind |
//! | `scope` | whether CHECK and REPAIR look into the sandbox |
//! | `session` | caches links and batches changes during one call |
//! | `stale_rules` | finds and deletes the firewall rules of endpoints that do not exist any more |

#![forbid(unsafe_code)]

mod advice;
mod connected;
mod deletion;
mod endpoint;
mod errors;
mod ipam;
mod network;
mod prev_result;
mod resources;
mod scope;
mod session;
mod stale_rules;
mod unused;
mod verbs;
mod veth;

pub use connected::connected_endpoints;
pub use endpoint::on_host::is_reference_name;
pub use errors::Failures;
pub use ipam::Ipam;
pub use resources::firewall::{check as check_rules, repair as repair_rules};
pub use resources::routing::ip_forwarding::{accept_advertisements, enable_forwarding, uplinks_without_advertisements};
pub use resources::routing::routing_block::block_routing;
pub use scope::{ExpectedRules, Scope};
pub use stale_rules::{delete_selected_stale_rules, delete_stale_rules, find_stale_rules};
pub use unused::{delete_unused_links, disown_links, networks_with_links, unused_links};
pub use verbs::Verbs;
pub use verbs::chained::{
    add_chained, check_chained, clean_up, del_chained, gc_chained, record_chained, repair_chained,
};
pub use verbs::status::{Problems, check_needs};
