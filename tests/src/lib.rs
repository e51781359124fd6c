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

mod calls;
pub mod cluster;
pub mod connectivity;
pub mod daemons;
pub mod damage;
pub mod del_tests;
pub mod dns_messages;
mod features;
mod packets;
mod process;
mod random;
mod services;
pub mod session;
mod state;
mod tool;
mod topology;
pub mod trace;

pub use calls::call::{Call, RunningCall};
pub use calls::chain::{Chain, RuntimeArguments};
pub use calls::conf::Conf;
pub use calls::fault::Fault;
pub use calls::kill_point::{KillPoint, SystemCalls};
pub use calls::kill_test::KillTest;
pub use calls::outcome::{AddResult, Failure, Outcome};
pub use calls::plugins::{Plugins, example, target_directory};
pub use features::{Feature, require_features};
pub use packets::capture::{Capture, Frame};
pub use packets::dns::{DnsReply, FakeDnsServer};
pub use packets::traffic::{EchoServer, Pings};
pub use packets::vxlan::{Checksum, VxlanPacket};
pub use process::{Finished, Running, eventually, try_eventually};
pub use random::Random;
pub use services::firewalld::Firewalld;
pub use services::service_manager::ServiceManager;
pub use services::watcher::Watcher;
pub use state::firewall::Ruleset;
pub use state::links::Link;
pub use state::normalized::{NormalizedState, RandomNames};
pub use state::routes::{Address, Route};
pub use state::snapshot::Snapshot;
pub use tool::find_tool;
pub use topology::host::{Host, OUTSIDE, UPLINK};
pub use topology::lan::Lan;
pub use topology::namespace::Namespace;
pub use topology::root::Root;
pub use topology::sandbox::Sandbox;
