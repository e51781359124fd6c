//! Says on which Kubernetes node a trace must run, if its client is a pod of another node.

use std::env;

use cni_protocol::Error;
use model::Family;

use super::connection::TraceOptions;
use super::inventory::pods::find_node;

/// Returns an error with the command that runs the same trace on the client's node. `None` unless the client is a pod
/// whose node is known, and is not this one.
pub(super) fn refer_to_clients_node(options: &TraceOptions) -> Option<Error> {
    let TraceOptions { from, to, .. } = options;
    let node = find_node(from)?;
    // A pod with `hostNetwork` is not in the inventory, even on its own node.
    if env::var("NODE_NAME").is_ok_and(|own| own == node.name) {
        return None;
    }

    let mut command = options.command_for(&to.name);
    if let Some(family) = options.family {
        command += if family == Family::V6 { " -6" } else { " -4" };
    }
    if let Some(size) = options.size {
        command += &format!(" --size {size}");
    }

    let error = Error::config(format!("{from} runs on the node {}, so the trace must run there", node.name));
    Some(error.with_details(node.command(&command)))
}
