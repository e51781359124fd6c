//! Finds the chains in other programs' firewalls (such as ufw) that drop forwarded packets by default. Reports which
//! published ports these chains block.

mod ports;

pub use ports::{ChainPorts, default_drop_chains, describe, ufw_advice_for};
pub(crate) use ports::{UNKNOWN_PORT, format_ports, forwarded_ports, ports_left_to_ufw, ufw_commands};
