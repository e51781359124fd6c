//! Typed views of the plugins' JSON in a network's configuration. A view, like `IpamConf`, has methods that return a
//! plugin's settings, so that other modules need not know the JSON keys.
//!
//! Keys are case-insensitive, as in the plugins. A view does not parse the whole JSON in advance: each method reads
//! only the keys that it needs. A method treats an invalid value as missing, unless the method returns a `Result`. So a
//! network can still be listed and removed if one of its values is invalid.

mod chained;
mod driver;
mod ipam;
mod overlay;
#[cfg(test)]
mod tests;

pub use chained::{BANDWIDTH_KEYS, PortmapConf};
pub use driver::{DriverConf, GatewayMode};
pub use ipam::{AddressRange, IpamConf, StaticAddress};
pub use overlay::{OverlayConf, OverlaySettings};
