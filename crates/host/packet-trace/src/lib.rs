//! Sends probe packets, and explains where the kernel drops them. `docs/design/trace.md` describes the method.
//!
//! [`trace`] follows one connection for `cnm trace`. [`HostProbes`] sends the probes of `cnm status`, which stay inside
//! the host. This crate does not read network configurations or query container runtimes, so the caller must pass in
//! the list of containers.

mod connection;
mod diagnosis;
mod host_probes;
mod names;
mod namespace;
mod path;
mod probe;
mod report;
mod sender;
mod session;
mod steps;
pub mod tracer;

pub use connection::{Forwarder, Request, Translator, trace};
pub use diagnosis::remedy::WrongSetting;
pub use host_probes::{HostProbes, Masquerading, Observation};
pub use names::{Answer, DNS_PORT, Resolution, RootDirectory, StubResolver, ask};
pub use namespace::{Container, Listener, Namespace};
pub use probe::Protocol;
pub use report::{
    Cause, CauseKind, Delivery, Departure, DroppingRule, Fault, PacketSizes, Report, Step, StepKind, Verdict,
};
pub use sender::{Entrance, Source};
