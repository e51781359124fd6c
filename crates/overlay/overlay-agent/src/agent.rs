//! Runs `overlay-agent`.
//!
//! The agent needs an IP address at which the other hosts can reach this host.

mod dataplane;
mod encryption;
mod liveness;
mod machine;
mod main_loop;
pub(crate) mod own_address;
mod process;
pub mod signals;
#[cfg(test)]
mod simulation;
mod state;
#[cfg(test)]
mod tests;
mod underlay;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use agent_protocol::{Request, Response};
use system::log;
use tokio::time::Instant;

use crate::api::status;
use crate::problem::Problem;
use machine::RealMachine;
use main_loop::{Agent, Exit};
use process::Process;
use signals::{Signal, Signals};
use state::StateDirectory;

/// Pause between two attempts to find the address of this host.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the agent until SIGTERM. When the agent exits, the FDB and neighbour entries that it has created stay in the
/// kernel, so the containers remain connected.
///
/// The agent reads the configuration file `config`, and listens on the Unix socket `socket` for requests from the
/// plugin `vxlan-overlay` and from `cnm`. In the directory `state`, it saves the data that must survive a restart.
///
/// # Errors
/// If the configuration is not valid, another agent runs on this host, or the agent may not change the network.
pub async fn run(config: &Path, socket: &Path, state: &Path, signals: Signals) -> anyhow::Result<()> {
    let process = Process::start(Box::new(RealMachine), config, socket, signals).await?;
    // The fallback directory for state files is next to the socket, by default `/run/overlay-agent.state`.
    run_process(process, state, &socket.with_extension("state")).await
}

/// Runs the main loop until SIGTERM, and restarts the loop whenever this host's address changes. State files that
/// cannot be saved in the directory `state` are saved in the directory `fallback`.
async fn run_process(mut process: Process, state: &Path, fallback: &Path) -> anyhow::Result<()> {
    process.underlay = state::read_underlay(state, fallback);
    let Some(mut address) = wait_for_address(&mut process).await else { return Ok(()) };
    let mut state = StateDirectory::open(state, fallback, &process.config.name, address.ip())?;
    let mut is_behind_nat = false;

    loop {
        match Agent::start(&mut process, &mut state, address, is_behind_nat).await?.run().await? {
            Exit::Terminated => return Ok(()),
            // The restarted main loop advertises the host's WireGuard address instead of `address`.
            Exit::BehindNat => is_behind_nat = true,
            Exit::Rejoin => state.replace_id(),
            Exit::AddressChanged => {
                // Remember the host's old address, so that `cnm overlay` can warn about the change. No warning is
                // needed if the host has only returned to an earlier address: from A to B, and back to A.
                let has_returned =
                    process.previous_address.is_some_and(|(previous, _)| process.machine.has_address(previous));
                process.previous_address = if has_returned { None } else { Some((address.ip(), Instant::now())) };
                is_behind_nat = false;
            }
        }

        let Some(new_address) = wait_for_address(&mut process).await else { return Ok(()) };
        address = new_address;
    }
}

/// Waits until this host has an address that the other hosts can reach. Returns `None` after SIGTERM.
async fn wait_for_address(process: &mut Process) -> Option<SocketAddr> {
    let mut logged = String::new();
    loop {
        let signal = tokio::select! {
            signal = process.signals.next() => Some(signal),
            address = process.machine.find_address(&process.config) => match address.and_then(|ip| process.check_address(ip)) {
                Ok(address) => return Some(SocketAddr::new(address, process.config.port)),
                Err(error) => {
                    let reason = format!("{error:#}");
                    if reason != logged {
                        log::warn(format!("{reason}; waiting for an address"));
                        logged = reason;
                    }
                    pause_without_address(process, &logged).await
                }
            },
        };

        match signal {
            Some(Signal::Terminate) => return None,
            Some(Signal::Reload) => drop(process.reload()),
            None => {}
        }
    }
}

/// Pauses for [`ADDRESS_INTERVAL`] while this host has no address. Returns early with the signal if one arrives.
///
/// Requests on the agent's socket are handled during the pause:
///
/// - A request for the agent's status is answered with one error, whose text is `reason`: why the host has no address.
/// - Any other request gets no response. An ADD of the plugin `vxlan-overlay` copes with that by reading the agent's
///   state files.
async fn pause_without_address(process: &mut Process, reason: &str) -> Option<Signal> {
    let end = Instant::now() + ADDRESS_INTERVAL;
    loop {
        tokio::select! {
            () = tokio::time::sleep_until(end) => return None,
            signal = process.signals.next() => return Some(signal),
            pending = process.server.next() => if matches!(pending.request, Request::Status {} | Request::Examine {}) {
                let problem = Problem::error(
                    reason,
                    "overlay-agent continues by itself once this host has its address; no restart is needed",
                );
                pending.respond(Response::Status(status::without_cluster(vec![problem])));
            } else {
                // A network with `ingress` needs a host subnet, and the agent cannot reserve one yet. So save a request
                // for such a network, and let the main loop reserve it later. The main loop could not find the network
                // by itself, because the kernel does not show which networks have `ingress`.
                process.remember_ingress_request(&pending.request);
            },
        }
    }
}
