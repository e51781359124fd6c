//! Gives `cnm` access to the containers of rootless podman. Rootless podman sets up its networks in separate user,
//! mount and network namespaces, not in the host's.
//!
//! `cnm` can read a user's networks from outside of these namespaces. To reach the containers, it re-executes itself
//! with `podman unshare`.

use std::env;

use cni_protocol::{Code, Error};
use cni_runtime::configuration::find_network;
use cni_runtime::runtime::Runtime;
use engine_client::podman::internals::has_rootless_storage;
use networks::store::{self, podman::is_rootless};
use system::process::{is_root, replace_process};

use crate::arguments::{Command, NetworkCommand};

/// Re-executes `cnm` in rootless podman's namespaces if the command concerns the user's rootless networks. Otherwise
/// does nothing.
pub(crate) fn enter_namespaces(runtime: &Runtime, command: &Command) -> Result<(), Error> {
    // Only `cnm trace` also serves the containers in podman's own networks.
    let (names, is_trace) = match command {
        Command::Network(command) | Command::NetworkGroup(command) if let Some(names) = command.networks() => {
            (names, matches!(command, NetworkCommand::Trace(_)))
        }
        Command::Drain { .. } => ([].as_slice(), false),
        _ => return Ok(()),
    };
    if is_root() {
        return Ok(());
    }

    let mut networks = store::read_networks(runtime)?.networks;
    networks.retain(is_rootless);
    let concerns_rootless = names.is_empty() || names.iter().any(|name| find_network(&networks, name).is_some());
    let has_other_containers = is_trace && has_rootless_storage();
    if (networks.is_empty() || !concerns_rootless) && !has_other_containers {
        return Ok(());
    }

    let program = env::current_exe().map_err(|error| {
        Error::internal(format!("cannot find the running cnm binary through /proc/self/exe: {error}"))
    })?;
    let arguments = ["unshare", "--rootless-netns"].map(Into::into).into_iter().chain([program.into()]);
    let error = replace_process("podman", arguments.chain(env::args_os().skip(1)));
    Err(Error::new(Code::Io, format!("cannot execute podman: {error}"))
        .with_details("only podman can enter the network namespace of its containers"))
}
