//! Finds other programs' firewall chains that drop forwarded packets by default, and the published ports that they
//! block.

mod ports;

pub use ports::{ChainPorts, default_drop_chains, describe, ufw_advice_for};
pub(crate) use ports::{UNKNOWN_PORT, format_ports, forwarded_ports, ports_left_to_ufw, ufw_commands};
