//! What plugins describe: networks, endpoints and their resources, and what a plugin may read from the host.

pub(crate) mod chained;
pub(crate) mod driver;
pub(crate) mod host;
pub(crate) mod host_device;
pub(crate) mod parent;
pub(crate) mod resource;
