//! Compares `cnm trace` and the probes of `cnm status` with real connections.

mod connection;
mod outage;
mod shell;
pub mod site;
mod verdicts;

pub use connection::Connection;
pub use outage::Outage;
pub use shell::{Probe, Shell, Status};
pub use verdicts::check_fault_is_shown;
