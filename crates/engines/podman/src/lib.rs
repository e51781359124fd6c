//! Drivers for netavark, which sets up the networks of podman 5: `overlay`, `cnm-bridge` and `cnm-macvlan`.
//!
//! Each driver's executable is a link to the binary `cnm`. netavark executes it with the argument `create`, `setup`,
//! `teardown` or `info`, and a JSON document on stdin. The driver translates podman's network to a CNI configuration,
//! and connects containers as `cnm connect` does.

mod container;
mod create;
mod dns_servers;
mod document;
mod messages;
mod ports;
mod reload;
mod rootless;
mod second_process;
mod stale;
#[cfg(test)]
mod tests;

use std::io::{self, Read, Write};
use std::process::ExitCode;

use cni_protocol::{Code, Error, print_to_stderr};
use cni_runtime::runtime::Runtime;
use dns_servers::Inspection;
use messages::parse;
use networks::new_network::Driver;
pub use networks::store::podman::find_driver;
use serde_json::{Value, json};

/// The version of netavark's plugin interface.
const API_VERSION: &str = "1.0.0";

/// Runs the subcommand that netavark or podman has passed on the command line, and prints the JSON response.
pub fn run(driver: Driver) -> ExitCode {
    let arguments: Vec<String> = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (response, status) = match execute(driver, &arguments) {
        Ok(response) => (response, ExitCode::SUCCESS),
        Err(error) => (Some(json!({"error": error.to_string()})), ExitCode::FAILURE),
    };
    // Ignore a write error: it means that the caller has stopped reading.
    let _ = response.map(|response| writeln!(io::stdout(), "{response}"));
    status
}

/// Runs the subcommand in `arguments`. Returns the JSON response, or `None` if the caller has nothing to print.
fn execute(driver: Driver, arguments: &[&str]) -> Result<Option<Value>, Error> {
    let runtime = Runtime::from_environment().with_warning_handler(|warning| print_to_stderr(warning));
    let runtime = runtime.with_engine_networks(networks::store::read_engine_network).with_chain_process();
    match arguments {
        ["info"] => Ok(Some(json!({"version": env!("CARGO_PKG_VERSION"), "api_version": API_VERSION}))),
        ["create"] => create::create(&runtime, driver, parse(&read_input()?)?).map(Some),
        ["setup", netns] if reload::is_running() => {
            block_signals()?;
            reload::setup(&runtime, driver, netns, &parse(&read_input()?)?).map(Some)
        }
        [dns_servers::INSPECT, netns, container, podman_pid, configured @ ..] => {
            Inspection { runtime: &runtime, netns, container, podman_pid }.run(configured).map(|()| None)
        }
        // `setup` and its child process print their responses themselves, so they return `None`.
        ["setup", netns] => {
            block_signals()?;
            second_process::setup(&runtime, driver, netns, &parse(&read_input()?)?).map(|()| None)
        }
        ["teardown", netns] => {
            // Do not wait for the kernel's RCU grace period (10 to 30 ms) after a link or a rule is deleted.
            system::grace_period::enable_background_waits();
            block_signals()?;
            let request = parse(&read_input()?)?;
            if !reload::keeps_connected(&runtime, &request)? {
                container::teardown(&runtime, driver, netns, &request)?;
            }
            Ok(None)
        }
        _ => Err(Error::new(Code::InvalidEnvironment, "this program is a network driver, which podman executes")
            .with_details("do not run it by hand; run `podman network create -d DRIVER`, or the command `cnm`")),
    }
}

fn read_input() -> Result<Vec<u8>, Error> {
    let mut input = Vec::new();
    io::stdin()
        .read_to_end(&mut input)
        .map_err(|error| Error::new(Code::Io, format!("cannot read the request from stdin: {error}")))?;
    Ok(input)
}

/// Blocks termination signals in this process. Ctrl-C then kills only the CNI plugin that runs as a child process, and
/// the driver survives to roll back the unfinished change.
fn block_signals() -> Result<(), Error> {
    system::process::block_termination_signals()
        .map_err(|error| Error::internal(format!("cannot block termination signals: {error}")))
}
