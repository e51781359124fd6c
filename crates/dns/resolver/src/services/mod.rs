//! Virtual addresses. When a container first asks for `vip.NAME`, the resolver gives the container rules that translate
//! the service's address to its replicas. From then on, it keeps these rules up to date.
//!
//! - `sandbox` has the services of one container.
//! - `kernel` writes their rules and routes.
//! - `follower` notices when replicas change.

mod follower;
mod kernel;
mod sandbox;

pub(crate) use follower::Follower;
pub(crate) use sandbox::{SandboxServices, ServiceAttachment};
