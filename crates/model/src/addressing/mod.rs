//! Address families, MAC addresses, and the host subnets and ingress addresses of overlays.

pub(crate) mod family;
pub(crate) mod host_subnet;
pub(crate) mod ingress;
pub(crate) mod mac;
