//! Typed views of a network's plugins, so that other modules need not know the keys of the JSON.
//!
//! Keys are case-insensitive, as in the plugins. A view reads a key only when it is asked for it, and treats an invalid
//! value as missing unless the method returns a `Result`. So a network with a wrong key can be listed and removed.

mod chained;
mod driver;
mod ipam;
mod overlay;
#[cfg(test)]
mod tests;

pub use chained::{BANDWIDTH_KEYS, BandwidthLimit, PortmapConf};
pub use driver::{DriverConf, GatewayMode};
pub use ipam::{AUX_ADDRESSES, AddressRange, IpamConf, StaticAddress};
pub use overlay::{OverlayConf, OverlaySettings};
