//! A Linux kernel in memory, for tests of code that uses [`model::Kernel`]. It needs no root.
//!
//! [`FakeKernel`] has network namespaces, links, addresses, routes, sysctls and a firewall as plain values. They follow
//! the rules of Linux 6.18, with the side effects: what the kernel deletes with a link, or when a link goes down. The
//! test `like_linux` compares it with the real kernel. [`FaultyKernel`] wraps any kernel and makes one call fail, or
//! every call after a simulated kill.

#![forbid(unsafe_code)]

mod addresses;
mod background;
mod bridge_ports;
mod device;
mod dns;
mod fake_kernel;
mod faulty;
mod firewall;
mod kernel;
mod links;
mod namespace;
mod parents;
mod published_ports;
mod refusal;
mod routing;
mod snapshot;
mod state_files;
mod sysctls;
mod tc;
mod vxlan;

pub use dns::FakeDnsServer;
pub use fake_kernel::{FakeKernel, SandboxId};
pub use faulty::{Call, Fault, Faults, FaultyKernel, Hook};
pub use firewall::FakeFirewall;
pub use model::errno::*;
pub use snapshot::Snapshot;
pub use state_files::FakeStateFiles;
