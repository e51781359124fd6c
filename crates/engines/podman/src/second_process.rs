//! Splits the network driver's command `setup` into two processes, so that a half-finished connection is undone even if
//! one process is killed.
//!
//! podman does not call `teardown` after a killed `setup`. So the driver (the parent) forks, and the child does the
//! work:
//!
//! - If the parent is killed, the child fails to write its response, and disconnects the container.
//! - If the child or netavark is killed, the parent disconnects the container.

use std::io::{self, Write};

use cni_protocol::Error;
use cni_runtime::runtime::Runtime;
use networks::new_network::Driver;
use serde_json::Value;
use system::process::Output;
use system::process::fork::{Role, supervise};

use crate::container;
use crate::messages::{Request, parse};

/// Connects a container in a child process, and prints the response. Returns in both processes.
///
/// # Errors
/// If any step fails, or the child is killed. The completed steps are then undone.
pub(crate) fn setup(runtime: &Runtime, driver: Driver, netns: &str, request: &Request) -> Result<(), Error> {
    let role = supervise().map_err(|error| Error::internal(format!("cannot start a second process: {error}")))?;
    let response = match role {
        Role::Child => container::setup(runtime, driver, netns, request)?,
        Role::Parent(output) => read_response(&output, runtime, driver, netns, request)?,
    };
    // A failed write means that the reader has died: netavark, or the parent if this process is the child.
    writeln!(io::stdout(), "{response}").or_else(|_| container::teardown(runtime, driver, netns, request))
}

/// Returns the child's response. Disconnects the container if the child was killed.
fn read_response(
    output: &Output,
    runtime: &Runtime,
    driver: Driver,
    netns: &str,
    request: &Request,
) -> Result<Value, Error> {
    // A child without an exit code was killed by a signal.
    if output.status.code().is_none() {
        let undone = container::teardown(runtime, driver, netns, request);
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
        None => Ok(response),
    }
}
