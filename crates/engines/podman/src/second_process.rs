//! Splits the network driver's command `setup` into two processes, so that a half-finished connection is undone even if
//! one process is killed.
//!
//! podman does not call `teardown` after a killed `setup`. So the driver (the parent) starts a second copy of itself
//! (the child), which does the work:
//!
//! - If the parent is killed, the child fails to write its response, and disconnects the container.
//! - If the child or netavark is killed, the parent disconnects the container.

use std::io::{self, Write};

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use networks::new_network::Driver;
use serde_json::Value;
use system::process::{Call, own_path, run};

use crate::container;
use crate::messages::{Request, parse};

/// The subcommand with which the driver starts its child process.
pub(crate) const SETUP: &str = "setup-in-second-process";

/// Runs `setup` in a child process, and prints the child's response.
///
/// # Errors
/// If the child fails or is killed.
pub(crate) fn start(runtime: &Runtime, driver: Driver, netns: &str, input: &[u8]) -> Result<(), Error> {
    let program = own_path().ok_or_else(|| {
        Error::internal("cnm's network driver cannot find its own binary")
            .with_details("this is a bug in cnm, please report it")
    })?;
    let call = Call { arguments: &[SETUP, netns], stdin: input, outlives_parent: true, ..Call::new(program) };
    let output = run(&call).map_err(|error| Error::io("start", program, error))?;
    // Pass the child's warnings on to podman, which shows them. A write error cannot be reported anywhere.
    let _ = io::stderr().write_all(&output.stderr);
    let request = parse(input)?;
    // A child without an exit code was killed by a signal.
    if output.status.code().is_none() {
        let undone = container::teardown(runtime, driver, netns, &request);
        let details = undone.err().map_or_else(
            || "its changes were undone; start or connect the container again".to_owned(),
            |error| format!("its changes could not be undone: {error}; remove the container, and run `cnm prune`"),
        );
        return Err(
            Error::internal(format!("cnm's network driver was killed ({})", output.ending())).with_details(details)
        );
    }
    let response: Value = parse(&output.stdout)?;
    match response["error"].as_str() {
        Some(error) => Err(Error::internal(error)),
        None => print_or_disconnect(&response, runtime, driver, netns, &request),
    }
}

/// Connects a container and prints the response. Runs in the child process.
///
/// # Errors
/// If any step fails. The completed steps are then undone.
pub(crate) fn setup(runtime: &Runtime, driver: Driver, netns: &str, request: &Request) -> Result<(), Error> {
    let response = container::setup(runtime, driver, netns, request)?;
    print_or_disconnect(&response, runtime, driver, netns, request)
}

/// Prints the response to `setup`, or disconnects the container if stdout cannot be written.
///
/// A failed write means that the reading process has died: netavark, or the parent if this process is the child.
fn print_or_disconnect(
    response: &Value,
    runtime: &Runtime,
    driver: Driver,
    netns: &str,
    request: &Request,
) -> Result<(), Error> {
    writeln!(io::stdout(), "{response}").or_else(|_| container::teardown(runtime, driver, netns, request))
}
