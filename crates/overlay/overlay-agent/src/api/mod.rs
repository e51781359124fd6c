//! The agent's interfaces for other programs: its Unix socket, the metrics, and the status that both report.

mod host_counts;
pub mod metrics;
pub mod socket;
pub(crate) mod status;
