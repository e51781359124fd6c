//! Creates, lists, changes and deletes links, like `ip link`.
//!
//! The module `message` builds and parses the rtnetlink messages that are common to all links. The module `kind`
//! handles the settings that are specific to one kind of link, such as a bridge.

mod alternative_name;
pub(crate) mod bridge_port;
pub(crate) mod cache;
mod create;
mod delete;
mod injector;
mod kind;
mod list;
mod message;
mod move_link;
pub(crate) mod netns_id;
mod offload;
mod other_netns;
mod tap;
mod vxlan;
mod wait_up;

pub use alternative_name::add_alternative_name;
pub(crate) use create::create;
pub(crate) use delete::delete_link;
pub use injector::Injector;
pub(crate) use injector::is_injector;
pub use list::list_all;
pub(crate) use list::{find_in_group, get, is_known_kind, list, select};
pub use message::set_tunnel_address;
pub(crate) use message::{
    delete, delete_group, parse as parse_link, rename, set, set_arp_notify, set_flag, set_nf_call_iptables,
};
pub(crate) use move_link::move_link;
pub(crate) use other_netns::{delete_in_other_netns, find_in_other_netns};
pub(crate) use wait_up::wait_up;
