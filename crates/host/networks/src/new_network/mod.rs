//! Translates the options of `docker network create` and `podman network create` to a CNI configuration (`.conflist`).

pub(crate) mod allow_lists;
mod cluster_options;
mod conflist;
mod description;
mod document;
mod driver;
pub mod error;
mod ipam;
pub(crate) mod mtu;
mod option_help;
pub(crate) mod options;
pub(crate) mod parsed_options;
mod routes;
pub mod safety_options;
#[cfg(test)]
mod tests;

pub use cluster_options::cluster_options;
pub(crate) use cluster_options::may_differ_between_hosts;
pub(crate) use conflist::{derived_vni, dns_plugin};
pub use description::{Families, NewNetwork, NewSubnet};
pub use document::Conflist;
pub(crate) use document::EndpointSettings;
pub(crate) use driver::HOST_LOCAL_IPAM;
pub use driver::{Driver, IpamDriver, parse_driver, parse_ipam_driver};
pub(crate) use ipam::complete_default_routes;
pub use option_help::option_help;
pub use options::{INTERFACE_PREFIX, families, option_names};
pub use routes::Route;
pub use safety_options::{check_replacement, collect_options};
