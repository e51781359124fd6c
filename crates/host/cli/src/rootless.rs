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

use crate::arguments::NetworkCommand;

/// Re-executes `cnm` in rootless podman's namespaces if the command concerns the user's rootless networks. Otherwise
/// does nothing.
pub(crate) fn enter_namespaces(runtime: &Runtime, command: &NetworkCommand) -> Result<(), Error> {
    let Some(names) = command.networks() else { return Ok(()) };
    let is_trace = matches!(command, NetworkCommand::Trace(_));
    enter_namespaces_for(runtime, names, if is_trace { UseOfPodman::AnyNetwork } else { UseOfPodman::CnmNetworks })
}

/// Which of rootless podman's containers a command serves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UseOfPodman {
    /// The containers in cnm's networks.
    CnmNetworks,
    /// The containers in cnm's networks and in podman's own networks.
    AnyNetwork,
}

/// Like [`enter_namespaces`], for a command that concerns the networks `names`, or all networks if there are no names.
pub(crate) fn enter_namespaces_for(runtime: &Runtime, names: &[String], served: UseOfPodman) -> Result<(), Error> {
    if is_root() {
        return Ok(());
    }

    let mut networks = store::read_networks(runtime)?.networks;
    networks.retain(is_rootless);
    let concerns_rootless = names.is_empty() || names.iter().any(|name| find_network(&networks, name).is_some());
    let has_other_containers = served == UseOfPodman::AnyNetwork && has_rootless_storage();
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
