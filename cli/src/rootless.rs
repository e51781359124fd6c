//! Rootless podman: it has its own network, mount and user namespace, in which it executes drivers.
//!
//! Outside of these namespaces, `cnm` of the same user reads the user's networks. To reach their containers, it
//! executes itself in the namespaces.

use std::env;

use cni::{Code, Error};
use libcni::configuration::find_network;
use libcni::runtime::Runtime;
use networks::store::{self, podman::is_rootless};
use system::process::{is_root, replace_process};

use crate::arguments::NetworkCommand;

/// If the command is about containers in networks of rootless podman, executes it in podman's namespaces. Otherwise it
/// returns.
///
/// # Errors
/// If podman cannot be executed.
pub(crate) fn enter_namespaces(runtime: &Runtime, command: &NetworkCommand) -> Result<(), Error> {
    let Some(names) = command.networks() else { return Ok(()) };
    if is_root() {
        return Ok(());
    }

    let mut networks = store::read_networks(runtime)?.networks;
    networks.retain(is_rootless);
    let is_named = names.is_empty() || names.iter().any(|name| find_network(&networks, name).is_some());
    if networks.is_empty() || !is_named {
        return Ok(());
    }

    let program =
        env::current_exe().map_err(|error| Error::internal(format!("the path of cnm is unknown: {error}")))?;
    let arguments = ["unshare", "--rootless-netns"].map(Into::into).into_iter().chain([program.into()]);
    let error = replace_process("podman", arguments.chain(env::args_os().skip(1)));
    Err(Error::new(Code::Io, format!("cannot execute podman: {error}"))
        .with_details("only podman can enter the network namespace of its containers"))
}
