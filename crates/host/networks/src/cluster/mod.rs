//! Manages this host's part in a cluster.
//!
//! - `agent` sends requests to this host's agent.
//! - `agent_files` writes the agent's configuration, and reads its state files.
//! - `definitions` exchanges the settings of overlays with the other hosts.
//! - `membership` creates, joins and leaves a cluster.

pub mod agent;
mod agent_files;
pub mod definitions;
pub mod membership;
