//! Sending, capturing and decoding packets.

pub(crate) mod capture;
pub(crate) mod dns;
pub(crate) mod traffic;
pub(crate) mod vxlan;
