//! `PLUGIN --batch`: one process answers many calls, for commands of `cnm` that visit every container of the host.
//!
//! A request is two lines: the `CNI_*` variables as a JSON object, and the configuration. The reply is one line: the
//! exit status, a space, and what the plugin would print. The process caches netlink dumps while they do not change, so
//! a call takes the same time with any number of containers.

use std::io::{self, BufRead, Write};

use cni::json::{Json, Node};
use cni::{Plugin, respond};

/// The command-line argument that selects batch mode.
pub const BATCH_ARGUMENT: &str = "--batch";

/// Answers requests until stdin ends. `inherited` looks up a variable in this process's environment if a request does
/// not set it.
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
        // The reply must be one line. Replacing newlines is safe, because in JSON they are only white space.
        io::stdout().write_all(format!("{} {}\n", reply.exit, reply.stdout.replace('\n', " ")).as_bytes())?;
    }
    Ok(())
}
