//! Batch mode (`PLUGIN --batch`), in which one plugin process answers many CNI calls. `cnm` uses it for commands that
//! visit every container of the host.
//!
//! A request is two lines on stdin: the `CNI_*` variables as a JSON object, and the configuration. The reply is one
//! line on stdout: the exit status, a space, and what the plugin would print.
//!
//! The process reuses the results of netlink dumps until the kernel's state changes. So the time for a call does not
//! grow with the number of containers.

use std::io::{self, BufRead, Write};

use cni_protocol::json::{Json, Node};
use cni_protocol::{Plugin, Reply, respond};

/// The command-line argument that selects batch mode.
pub const BATCH_ARGUMENT: &str = "--batch";

/// Answers requests until stdin ends.
///
/// If a request omits a `CNI_*` variable, the value comes from the function `inherited`, which reads this process's
/// environment.
pub(crate) fn serve_batch(plugin: &dyn Plugin, inherited: fn(&str) -> Option<String>) -> io::Result<()> {
    linux::cache_lists();
    let mut lines = io::stdin().lock().split(b'\n');
    while let (Some(variables), Some(configuration)) = (lines.next(), lines.next()) {
        let variables = Json::parse(&variables?).map_err(|error| io::Error::other(error.to_string()))?;
        let variable = |name: &str| match Node::root(&variables).string(name) {
            Ok(Some(value)) => Some(value.to_owned()),
            _ => inherited(name),
        };

        let mut configuration = configuration?;
        let reply = respond(plugin, &variable, &mut || Ok(std::mem::take(&mut configuration)));
        write_reply(&reply)?;
    }
    Ok(())
}

/// Writes a reply as one line. Replacing newlines is safe, because in JSON they are only white space.
pub(crate) fn write_reply(reply: &Reply) -> io::Result<()> {
    io::stdout().write_all(format!("{} {}\n", reply.exit, reply.stdout.replace('\n', " ")).as_bytes())
}
