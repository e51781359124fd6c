//! The network driver `cnm-overlay` of Docker Engine: one network on several hosts, without Swarm.
//!
//! Docker calls a driver by HTTP on a Unix socket. For each connection, systemd starts the binary `cnm` under the name
//! `cnm-overlay`, with the connection as stdin. That process handles one call.
//!
//! When a container starts, Docker calls `RequestAddress`, `CreateEndpoint`, `Join` and `EndpointOperInfo`. When the
//! container stops, Docker calls `Leave`, `DeleteEndpoint` and `ReleaseAddress`.
//!
//! `Join` connects the container by running the CNI plugins, like `cnm connect`. Docker adds a second interface, which
//! has the default route and the published ports, as for its own overlay networks. If the network has the option
//! `ingress`, the plugin `portmap` also publishes the ports on all hosts.

mod addresses;
mod advice;
mod before_28;
mod clean_up;
mod container;
mod endpoint;
mod hand_over;
mod http;
mod messages;
mod network;
mod network_checks;
mod requester;
#[cfg(test)]
mod tests;

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

pub use clean_up::is_forgotten;
use cni_protocol::{Code, Error, print_to_stderr};
use cni_runtime::metadata::Origin;
use cni_runtime::runtime::Runtime;
pub use container::{Containers, catch_up};
use engine_client::docker::api::parse;
pub use messages::DRIVER;
use messages::NetworkSettings;
pub use network::{learn_names, remove_forgotten};
use networks::connect::mistakes::missing_cluster_advice;
use networks::ingress;
use serde_json::{Value, json};

/// Serves one call from Docker. stdin is the connected socket.
pub fn run() -> ExitCode {
    match serve() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn serve() -> Result<(), Error> {
    let runtime = Runtime::from_environment().with_warning_handler(|warning| print_to_stderr(warning));
    let runtime = runtime.with_engine_networks(networks::store::read_engine_network).with_chain_process();
    let failed = |error: io::Error| Error::new(Code::Io, format!("cannot communicate with Docker: {error}"));
    let connection = UnixStream::from(io::stdin().as_fd().try_clone_to_owned().map_err(failed)?);
    // stdin is not a socket if a user has started the driver by hand.
    if connection.local_addr().is_err() {
        return Err(Error::new(
            Code::InvalidEnvironment,
            format!("{DRIVER} is a network driver that only Docker can run"),
        )
        .with_details(format!(
            "use it with: {}",
            advice::suggest_create_command(&runtime, &[], &NetworkSettings::default())
        )));
    }

    // Block termination signals, so that Ctrl-C or `systemctl stop` cannot end the driver in the middle of a change.
    // The signal still kills a CNI plugin that runs as a child process, and the driver then rolls the change back.
    system::process::block_termination_signals().map_err(failed)?;
    let (call, request) = http::read_request(&connection).map_err(failed)?;
    let response = handle_call(&runtime, &call, &request).map_err(|error| add_cluster_advice(&call, error));
    if let Err(error) = &response {
        eprintln!("{call}: {error}");
    }

    let has_succeeded = response.is_ok();
    // Docker reads `Err` from network drivers, and `Error` from IPAM drivers.
    let response = response.unwrap_or_else(|error| json!({"Err": error.to_string(), "Error": error.to_string()}));
    http::write_response(&connection, &response).map_err(failed)?;
    if has_succeeded { run_after_response(&runtime, &call, &request) } else { Ok(()) }
}

/// If `docker network create` fails on a host that is not in a cluster, extends the error with advice on how to set up
/// a cluster.
///
/// Docker's protocol has no warnings, so an error is the only message from the driver that the user sees.
fn add_cluster_advice(call: &str, error: Error) -> Error {
    // These errors already say what the host lacks, and have the same advice if that is the agent.
    let is_about_host = matches!(error.code, Code::NotAvailable | Code::LimitedConnectivity | Code::TryAgain);
    if matches!(call, "IpamDriver.RequestPool" | "NetworkDriver.CreateNetwork")
        && !is_about_host
        && let Some(advice) = missing_cluster_advice()
    {
        return Error::new(error.code, format!("{error} (also, {advice})"));
    }
    error
}

/// Does the work that must wait until the driver has responded to Docker's call. For example, Docker's API lists a new
/// endpoint or network only after the response.
fn run_after_response(runtime: &Runtime, call: &str, request: &Value) -> Result<(), Error> {
    match call {
        // Docker has just started, possibly after a reboot, which has deleted the links of the networks with the option
        // `ingress`.
        "Plugin.Activate" => ingress::join_all(runtime, |network| network.metadata.origin == Origin::Docker),
        "NetworkDriver.CreateNetwork" => network::announce(runtime, &parse(request)?),
        "NetworkDriver.Join" => container::update_after_join(runtime, &parse(request)?),
        _ => Ok(()),
    }
}

fn handle_call(runtime: &Runtime, call: &str, request: &Value) -> Result<Value, Error> {
    match call {
        // This is Docker's first call after each start.
        "Plugin.Activate" => {
            clean_up::clean_up(runtime);
            Ok(json!({"Implements": ["NetworkDriver", "IpamDriver"]}))
        }
        // Declare the scope `local`, because a driver with the scope `global` would need Swarm. `GwAllocChecker` makes
        // Docker send the call `GwAllocCheck`, which asks whether a network needs a gateway address.
        "NetworkDriver.GetCapabilities" => Ok(json!({"Scope": "local", "GwAllocChecker": true})),
        // Tell Docker not to reserve a gateway address, because each host has its own gateway.
        "NetworkDriver.GwAllocCheck" => Ok(json!({"SkipIPv4": true, "SkipIPv6": true})),
        "IpamDriver.GetCapabilities" => Ok(json!({})),
        "IpamDriver.GetDefaultAddressSpaces" => {
            Ok(json!({"LocalDefaultAddressSpace": DRIVER, "GlobalDefaultAddressSpace": DRIVER}))
        }
        // If the driver's process is killed during a call, Docker retries the call with an empty body.
        _ if request.is_null() => {
            Err(Error::new(Code::TryAgain, format!("{DRIVER} was interrupted")).with_details("try again"))
        }
        "NetworkDriver.CreateNetwork" => network::create(runtime, &parse(request)?),
        "NetworkDriver.DeleteNetwork" => network::delete(runtime, &parse(request)?),
        "NetworkDriver.CreateEndpoint" => endpoint::create(&parse(request)?),
        "NetworkDriver.DeleteEndpoint" => endpoint::delete(runtime, &parse(request)?),
        "NetworkDriver.Join" => endpoint::join(runtime, &parse(request)?),
        "NetworkDriver.EndpointOperInfo" => endpoint::finish_join(runtime, &parse(request)?),
        "IpamDriver.RequestPool" => addresses::request_pool(runtime, &parse(request)?),
        "IpamDriver.RequestAddress" => addresses::request(runtime, &parse(request)?),
        "IpamDriver.ReleaseAddress" => addresses::release(runtime, &parse(request)?),
        // All other calls, such as `Leave`, need no action.
        _ => Ok(json!({})),
    }
}
