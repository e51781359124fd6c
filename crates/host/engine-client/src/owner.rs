//! Decides from a saved result which engine its container belongs to.

use std::path::Path;

use cni_runtime::cache::SavedResult;
use cni_runtime::container::{engine_id, name_or_sandbox};
use cni_runtime::metadata::Origin;
use linux::named_netns;

use crate::podman::Podman;
use crate::podman::internals::{is_container_netns, is_in_podman_storage};

/// The key in `SavedResult::capabilities` that lists the ports which Docker publishes itself, without `portmap`. The
/// list is saved only for `cnm graph` to show, and no plugin receives it.
pub const DOCKERS_PORTS: &str = "dockerPortMappings";
/// A CNI capability of the plugin `dnsname`, which cnm's drivers for podman set. It makes a new container count as not
/// ready, until the watcher has asked podman about its health check.
pub const STARTING: &str = "starting";

/// The program with which the user manages a container or network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Engine {
    /// Docker Engine.
    Docker,
    /// podman.
    Podman,
    /// `cnm` itself, for sandboxes and the networks in `/etc/cni/net.d`.
    Cnm,
    /// A runtime that the kubelet calls.
    Kubernetes,
    /// A runtime that cannot connect a running container, such as nerdctl or Nomad.
    #[default]
    Other,
}

impl Engine {
    /// Returns the engine of an attachment's container. `origin` is the creator of its network, if that is known.
    #[must_use]
    pub fn of(saved: &SavedResult, origin: Option<Origin>) -> Self {
        if Path::new(&saved.netns) == named_netns::path(&name_or_sandbox(saved)) {
            return Self::Cnm;
        }
        match origin {
            Some(Origin::Docker) => Self::Docker,
            Some(Origin::Podman) => Self::Podman,
            _ if saved.args.iter().any(|(key, _)| key == "K8S_POD_NAMESPACE") => Self::Kubernetes,
            _ => Self::Other,
        }
    }

    /// Returns the command that has the subcommands `network create` and `network connect`.
    #[must_use]
    pub const fn command(self) -> Option<&'static str> {
        match self {
            Self::Docker => Some("docker"),
            Self::Podman => Some("podman"),
            Self::Cnm => Some("cnm"),
            Self::Kubernetes | Self::Other => None,
        }
    }
}

/// Returns Docker's id of an attachment's container, if Docker has connected it. The driver saves the id together with
/// Docker's ports, after it has saved the container's first health.
#[must_use]
pub fn docker_id(saved: &SavedResult) -> Option<&str> {
    if saved.capabilities.contains_key(DOCKERS_PORTS) { engine_id(saved) } else { None }
}

/// Returns the id of an attachment's container if podman may own it. podman calls its network namespaces `netns-…`, but
/// so can any other runtime. The proof is the container's conmon, or [`is_podmans`].
#[must_use]
pub fn possible_podman_id(saved: &SavedResult) -> Option<&str> {
    is_container_netns(&saved.netns).then_some(&saved.id.container)
}

/// Returns the id under which the watcher follows an attachment's container, if Docker or podman may own it.
#[must_use]
pub fn followed_id(saved: &SavedResult) -> Option<&str> {
    docker_id(saved).or_else(|| possible_podman_id(saved))
}

/// Whether root's podman is known to own an attachment's container, which has no conmon. Either cnm's driver for podman
/// has connected it, or it is in the default storage or in the storage of one of the `podmans`.
pub fn is_podmans<'a>(saved: &SavedResult, podmans: impl Iterator<Item = &'a Podman>) -> bool {
    if saved.capabilities.contains_key(STARTING) {
        return true;
    }
    // CRI-O shares podman's storage.
    Engine::of(saved, None) == Engine::Other
        && is_in_podman_storage(&saved.id.container, podmans.filter_map(Podman::storage))
}
