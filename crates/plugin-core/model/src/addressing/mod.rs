//! Types and calculations for addresses.

pub(crate) mod arithmetic;
pub(crate) mod family;
pub(crate) mod host_subnet;
pub(crate) mod ingress;
pub(crate) mod mac;
pub(crate) mod padded_subnet;
