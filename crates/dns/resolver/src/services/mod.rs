//! Virtual addresses. When a container first asks for `NAME.vip.internal`, the resolver gives the container rules that
//! translate the service's address to its replicas. From then on, it keeps these rules up to date.
//!
//! The thread that answers queries only decides what must change. Two other threads change the kernel: one writes the
//! rules, and one scans conntrack.
//!
//! - `registry` lists the services of one container, and compares them with what the kernel has.
//! - `sandbox` lets queries and requests change that list, and wait for the kernel.
//! - `follower` notices when replicas change.
//! - `writer` gives each container with changes its turn in the other threads.
//! - `kernel` has the work of these threads.

mod follower;
mod kernel;
mod registry;
mod sandbox;
mod writer;

pub(crate) use self::follower::Follower;
pub(crate) use self::registry::{ServiceAttachment, WantedService};
pub(crate) use self::sandbox::{Resolution, SandboxServices};
