//! Executes `setup` in a second process, so that nothing is left if one of the two is killed.
//!
//! podman does not call `teardown` after a `setup` that was killed. If the first process is killed, the second one
//! cannot print its answer, and disconnects the container. If the second one or netavark is killed, the first one does
//! that.

use std::io::{self, Write};

use cni::Error;
use libcni::runtime::Runtime;
use networks::new_network::Driver;
use serde_json::Value;
use system::process::{Call, own_path, run};

use crate::container;
use crate::messages::{Request, parse};

/// The argument of the second process.
pub(crate) const SETUP: &str = "setup-in-second-process";

/// Starts the second process, and prints its answer.
///
/// # Errors
/// The error of the second process, or if it was killed.
pub(crate) fn start(runtime: &Runtime, driver: Driver, netns: &str, input: &[u8]) -> Result<(), Error> {
    let program = own_path().ok_or_else(|| Error::internal("the path of this program is unknown"))?;
    let call = Call { arguments: &[SETUP, netns], stdin: input, outlives_parent: true, ..Call::new(program) };
    let output = run(&call).map_err(|error| Error::io("start", program, error))?;
    // Warnings, which podman shows. Ignore errors: there is no other place for them.
    let _ = io::stderr().write_all(&output.stderr);
    let request = parse(input)?;
    if output.status.code().is_none() {
        let undone = container::teardown(runtime, driver, netns, &request);
        let details = undone.err().map_or_else(|| "everything was undone".to_owned(), |error| error.to_string());
        return Err(Error::internal(format!("the driver was killed ({})", output.ending())).with_details(details));
    }
    let answer: Value = parse(&output.stdout)?;
    match answer["error"].as_str() {
        Some(error) => Err(Error::internal(error)),
        None => print(&answer, runtime, driver, netns, &request),
    }
}

/// Connects a container and prints the answer. This is what the second process does.
///
/// # Errors
/// Any failure. Then everything that was done is undone.
pub(crate) fn setup(runtime: &Runtime, driver: Driver, netns: &str, request: &Request) -> Result<(), Error> {
    let answer = container::setup(runtime, driver, netns, request)?;
    print(&answer, runtime, driver, netns, request)
}

/// Prints the answer. If nobody reads it, disconnects the container.
fn print(answer: &Value, runtime: &Runtime, driver: Driver, netns: &str, request: &Request) -> Result<(), Error> {
    writeln!(io::stdout(), "{answer}").or_else(|_| container::teardown(runtime, driver, netns, request))
}
