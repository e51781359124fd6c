//! Compares `cnm trace` and the probes of `cnm status` with real connections.

mod connection;
mod outage;
mod shell;
pub mod site;

pub use connection::Connection;
pub use outage::Outage;
pub use shell::{Probe, Shell, Status};
