//! The harness of the black-box tests. Each test gets its own host (network and mount namespace) with sandboxes, runs
//! the built plugins on it as a container runtime does, and looks at links, routes, firewall rules and traffic.
//!
//! The harness does not use the plugins' code, only their protocol and the usual tools (`ip`, `nft`, `ping`). So the
//! same tests also run with other plugins, for example the reference plugins: see [`Plugins`].
//!
//! ```no_run
//! use cnm_tests::{Conf, Host};
//!
//! let host = Host::new();
//! let (one, two) = (host.sandbox("one"), host.sandbox("two"));
//! let web = Conf::bridge("web").subnet("10.1.2.0/24").with("isGateway", true);
//! host.add(&web, &one).succeeds();
//! let result = host.add(&web, &two).result();
//! one.assert_reaches(result.ip());
//! ```
//!
//! Nothing is skipped: if a privilege or a program is missing, the test fails and prints the command that installs it.
//! Only the test process holds the namespaces, so a killed test leaves nothing behind.

#![forbid(unsafe_code)]

mod call;
mod capture;
mod chain;
pub mod cluster;
mod conf;
pub mod connectivity;
pub mod daemons;
pub mod del_tests;
mod dns;
pub mod dns_messages;
mod features;
mod firewall;
mod firewalld;
mod host;
mod kill_point;
mod kill_test;
mod lan;
mod links;
mod mounts;
mod namespace;
mod normalized;
mod outcome;
mod plugins;
mod process;
mod queues;
mod root;
mod routes;
mod sandbox;
mod service_manager;
mod snapshot;
mod sysctl;
mod traffic;
mod vxlan;
mod watcher;

pub use call::{Call, RunningCall};
pub use capture::{Capture, Frame};
pub use chain::{Attachment, Chain};
pub use conf::Conf;
pub use dns::FakeDnsServer;
pub use features::{Feature, require_features};
pub use firewall::Ruleset;
pub use firewalld::Firewalld;
pub use host::{Host, OUTSIDE, UPLINK};
pub use kill_point::{KillPoint, SystemCalls};
pub use kill_test::KillTest;
pub use lan::Lan;
pub use links::Link;
pub use namespace::Namespace;
pub use normalized::{NormalizedState, RandomNames};
pub use outcome::{AddResult, Failure, Outcome};
pub use plugins::{Plugins, target_directory};
pub use process::{Finished, Running, eventually};
pub use root::Root;
pub use routes::{Address, Route};
pub use sandbox::Sandbox;
pub use service_manager::ServiceManager;
pub use snapshot::Snapshot;
pub use traffic::{EchoServer, Pings};
pub use vxlan::{Checksum, VxlanPacket};
pub use watcher::Watcher;
