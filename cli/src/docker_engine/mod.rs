//! The network driver `cnm-overlay` of Docker Engine: one network on several hosts, without Swarm.
//!
//! Docker calls a driver by HTTP on a Unix socket. systemd accepts the connections, and starts `cnm` under the name of the driver for
//! each of them, with the connection as stdin. A process answers one call.
//!
//! The calls for a container come in this order: `RequestAddress`, `CreateEndpoint`, `Join`; when it ends, `Leave`, `DeleteEndpoint`,
//! `ReleaseAddress`. `Join` connects it with the CNI plugins, like `cnm connect`. Docker adds a second interface, which has the
//! default route and the published ports, as for its own overlay networks. With `ingress`, `portmap` publishes them on all hosts.

mod addresses;
mod api;
mod clean_up;
mod container;
mod endpoint;
mod http;
mod later_sandbox;
mod network;
pub(crate) mod saved;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;

pub(crate) use addresses::recent_placeholders;
pub(crate) use clean_up::is_forgotten;
use cni::{Code, Error};
pub(crate) use container::{Containers, catch_up};
pub(crate) use network::remove_forgotten;
use serde_json::{Value, json};

use crate::commands::ingress;
use crate::runtime::Runtime;

/// The name of the driver, and of its program.
pub(crate) const DRIVER: &str = "cnm-overlay";

/// The key in the capabilities of an attachment with the ports that only Docker publishes. No plugin gets them, but `cnm graph` shows them.
pub(crate) const DOCKERS_PORTS: &str = "dockerPortMappings";

/// How long Docker may need from one step of a container's start to the next one, in seconds.
const START_TIME: u64 = 60;

/// The capability of `dnsname` for containers in which Docker's own DNS server answers.
const GATEWAY_ONLY: &str = "gatewayOnly";

/// Whether a program with this name is the driver.
pub(crate) fn is_driver(program: &OsStr) -> bool {
    Path::new(program).file_name() == Some(OsStr::new(DRIVER))
}

/// Answers the call on stdin.
pub(crate) fn run() -> ExitCode {
    match serve() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn serve() -> Result<(), Error> {
    let runtime = Runtime::from_environment();
    let failed = |error: io::Error| Error::new(Code::Io, format!("the connection with Docker: {error}"));
    let connection = UnixStream::from(io::stdin().as_fd().try_clone_to_owned().map_err(failed)?);
    if connection.local_addr().is_err() {
        return Err(Error::new(Code::InvalidEnvironment, format!("{DRIVER} is a network driver, which Docker calls"))
            .with_details(format!("use it with: {}", network::command(&runtime, &[], false, &BTreeMap::new()))));
    }
    // Ctrl-C and systemd end only the running plugin. The driver then undoes what was done.
    system::process::block_termination_signals().map_err(failed)?;
    let (call, request) = http::read_request(&connection).map_err(failed)?;
    let answer = answer(&runtime, &call, &request);
    if let Err(error) = &answer {
        eprintln!("{call}: {error}");
    }
    let is_done = answer.is_ok();
    // Docker reads the first key of network drivers, and the second one of IPAM drivers.
    let answer = answer.unwrap_or_else(|error| json!({"Err": error.to_string(), "Error": error.to_string()}));
    http::write_answer(&connection, &answer).map_err(failed)?;
    if is_done { finish(&runtime, &call, &request) } else { Ok(()) }
}

/// Does what Docker must not wait for. Its API describes a container or a network only after the call was answered.
fn finish(runtime: &Runtime, call: &str, request: &Value) -> Result<(), Error> {
    match call {
        // After a boot, networks without containers have no links.
        "Plugin.Activate" => ingress::join_all(runtime, |network| network.metadata().created_by_docker),
        "NetworkDriver.CreateNetwork" => network::join_ingress(runtime, request),
        "NetworkDriver.Join" => container::describe_joined(runtime, request),
        _ => Ok(()),
    }
}

/// Executes a call of Docker, and returns the answer.
fn answer(runtime: &Runtime, call: &str, request: &Value) -> Result<Value, Error> {
    match call {
        // The first call after each start of Docker.
        "Plugin.Activate" => {
            clean_up::clean_up(runtime);
            Ok(json!({"Implements": ["NetworkDriver", "IpamDriver"]}))
        }
        "NetworkDriver.GetCapabilities" => Ok(json!({"Scope": "local", "GwAllocChecker": true})),
        // Docker reserves no address for a gateway. Each host has its own.
        "NetworkDriver.GwAllocCheck" => Ok(json!({"SkipIPv4": true, "SkipIPv6": true})),
        "IpamDriver.GetCapabilities" => Ok(json!({})),
        "IpamDriver.GetDefaultAddressSpaces" => {
            Ok(json!({"LocalDefaultAddressSpace": DRIVER, "GlobalDefaultAddressSpace": DRIVER}))
        }
        // Docker repeats a call without its arguments if the process that had to answer it was killed.
        _ if request.is_null() => {
            Err(Error::new(Code::TryAgain, format!("{DRIVER} was interrupted")).with_details("try again"))
        }
        "NetworkDriver.CreateNetwork" => network::create(runtime, request),
        "NetworkDriver.DeleteNetwork" => network::delete(runtime, request),
        "NetworkDriver.CreateEndpoint" => endpoint::create(request),
        "NetworkDriver.DeleteEndpoint" => endpoint::delete(runtime, request),
        "NetworkDriver.Join" => endpoint::join(runtime, request),
        "IpamDriver.RequestPool" => addresses::request_pool(runtime, request),
        "IpamDriver.RequestAddress" => addresses::request(runtime, request),
        "IpamDriver.ReleaseAddress" => addresses::release(runtime, request),
        // There is nothing to do for the others.
        _ => Ok(json!({})),
    }
}

/// A text of a request. Docker leaves out or sends `null` for what is empty.
fn text<'a>(request: &'a Value, key: &str) -> &'a str {
    request[key].as_str().unwrap_or_default()
}

/// An id in a request, which becomes a part of file names.
///
/// # Errors
/// If it is not valid.
fn id<'a>(request: &'a Value, key: &str) -> Result<&'a str, Error> {
    let id = text(request, key);
    cni::validate_container_id(id).map(|()| id).map_err(|error| error.context(key))
}
