//! The types with which a plugin reads the host's state, and describes the links, routes and firewall rules that it
//! needs. The crate `lifecycle` creates the described objects.

pub(crate) mod chained;
pub(crate) mod driver;
pub(crate) mod host;
pub(crate) mod host_device;
pub(crate) mod limits;
pub(crate) mod parent;
pub mod plugin_kind;
pub(crate) mod resource;
