//! The daemon `cnm-resolver`: the DNS server that containers reach at 127.0.0.11, as in Docker.
//!
//! One process serves all containers of the host. It opens sockets inside each container's network namespace. So it
//! works in every kind of network, and the queries pass no firewall of the host.
//!
//! | module | contents |
//! |---|---|
//! | `control` | handles the plugins' requests; ends the process when no container is left |
//! | `sandboxes` | opens and closes the sockets in the sandboxes, and redirects port 53 to them |
//! | `gateways` | opens additional sockets on the networks' gateway addresses, for clients such as the host itself |
//! | `listener` | receives queries, by UDP and TCP |
//! | `handler` | answers or forwards the queries of one sandbox or gateway |
//! | `message` | parses queries and builds responses |
//! | `allow_lists` | opens the addresses of the names in `allowTo`, and records refused names |
//! | `worker` | runs blocking work in a thread |
//! | `services` | gives containers the virtual addresses that they ask for, and keeps their rules up to date |
//! | `docker` | passes queries on to Docker's own DNS server |
//! | `podman` | finds the networks of podman's own driver that a container is in, and asks their DNS server |
//! | `network` | indexes the containers of one network by name and address |
//! | `networks` | caches each network's data, which it reads from files that plugins and `overlay-agent` write |
//! | `upstream` | sends a query to one upstream server, and receives the response |
//! | `forward` | decides when each upstream server is queried, and which response the client gets |
//! | `privileges` | drops the capabilities that are not needed |
//! | `inherited_sockets` | takes over the sockets of the resolver that ran before an upgrade |

#![forbid(unsafe_code)]

mod allow_lists;
mod control;
mod docker;
mod forward;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod gateways;
mod handler;
mod inherited_sockets;
mod listener;
mod message;
mod network;
mod networks;
mod podman;
mod privileges;
mod sandboxes;
mod services;
#[cfg(test)]
mod testing;
mod upstream;
mod worker;

use std::fs::File;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use model::LockMode;
use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};
use resolver_client::{Directory, PROGRAM};
use system::lock::try_lock_file;
use system::log;
use system::wait::{try_wait_until, wait_until};
use tokio::runtime::Builder;
use tokio::task::LocalSet;

use crate::inherited_sockets::InheritedSockets;

/// The greatest number of open files that Linux permits by default (`fs.nr_open`).
const MAX_OPEN_FILES: rlim_t = 1 << 20;
/// How long to wait for another resolver process to exit and release its lock.
const END_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two attempts to take the lock that keeps a second resolver from running. A starting resolver has
/// to poll for this lock, because flock(2) has no timeout.
const LOCK_INTERVAL: Duration = Duration::from_millis(5);
/// How long a failed step of the resolver's start is repeated.
const START_RETRY_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two attempts of such a step.
const START_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the resolver until no container needs it.
pub fn main() -> ExitCode {
    if let Some(argument) = std::env::args().nth(1) {
        let version = env!("CARGO_PKG_VERSION");
        let purpose = "answers the DNS queries of containers. The plugin dnsname starts it; it has no options.";
        // Unlike `println!`, this does not panic if the write fails, for example on a closed pipe.
        let _ = writeln!(io::stdout(), "{PROGRAM} {version}: {purpose}");
        let is_known = matches!(argument.as_str(), "--help" | "-h" | "--version" | "-V");
        return if is_known { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::error(format!("the DNS server for containers exits: {error}; `cnm repair` starts it again"));
            ExitCode::FAILURE
        }
    }
}

/// Runs a step of the resolver's start, and repeats it for a moment if it fails. During an upgrade, an exit would close
/// the sockets of all containers. `what` describes the step for the log.
fn retry<T>(what: &str, mut step: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut outcome = step();
    if let Err(error) = &outcome {
        log::warn(format!("cannot {what}: {error}; trying again"));
        wait_until(START_RETRY_TIMEOUT, START_RETRY_INTERVAL, || {
            outcome = step();
            outcome.is_ok()
        });
    }
    outcome
}

fn run() -> io::Result<()> {
    let descriptors = retry("list the inherited sockets", system::process::take_inherited_descriptors)?;
    // Raise `RLIMIT_NOFILE`: the resolver needs four sockets for each container, and the usual limit is 1,024. In a
    // user namespace, even root cannot raise the hard limit. In that case, raise only the soft limit, up to the hard
    // limit.
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, MAX_OPEN_FILES, MAX_OPEN_FILES)
        .or_else(|_| setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit))?;

    let directory = Directory::unlocked();
    retry("create the resolver's directory", || directory.create())?;
    let mut inherited = InheritedSockets::new(descriptors);
    let lock_file = match inherited.lock.take() {
        Some(file) => file,
        None => retry("open the resolver's directory", || File::open(directory.path()))?,
    };
    // The lock keeps a second resolver from running.
    let take_lock = || try_wait_until(END_TIMEOUT, LOCK_INTERVAL, || try_lock_file(&lock_file, LockMode::Exclusive));
    if !retry("lock the resolver's directory", take_lock)? {
        // Another resolver holds the lock, and has not exited in time. Leave the work to that resolver.
        return Ok(());
    }

    // Drop the capabilities before starting any thread, because they are per thread.
    if let Err(error) = privileges::drop_unneeded() {
        log::warn(format!(
            "cannot drop capabilities: {error}; DNS works, but the resolver keeps more privileges than it needs. \
             Check whether seccomp or a security module denies capset or prctl"
        ));
    }
    let runtime = retry("create the event loop", || Builder::new_current_thread().enable_io().enable_time().build())?;
    LocalSet::new().block_on(&runtime, control::serve(&directory, &lock_file, inherited))
}
