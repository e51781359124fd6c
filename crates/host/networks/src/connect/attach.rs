//! Connects a sandbox to a network: the sequence that `cnm connect` and the drivers of podman and Docker share.

use std::fs::File;

use cni_protocol::Error;
use cni_runtime::cache::{Object, SavedResult};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::endpoint::{LinkState, Locator};
use cni_runtime::plugin_chain::{IfnameState, attach, detach};
use cni_runtime::repair::RepairMode;
use cni_runtime::runtime::{Runtime, lock_network};
use cni_runtime::sandbox::{self, Sandbox};
use model::{Kernel, Link, LockMode, Netns};

use crate::cni_status::safety_keys::check_protections;
use crate::connect::{host_binding, podman_isolation};
use crate::container_plan::{Container, MisdirectedPorts, Ranking};
use crate::store::attachments::attachments_of;

/// Connects a container to a network, while it holds the locks of the network and of the sandbox. As long as a
/// `Connector` exists, no other cnm process removes the network, or connects or disconnects the container.
pub struct Connector<'a> {
    runtime: &'a Runtime,
    /// All saved results of the container that is being connected, and possibly other containers' results.
    pub saved_results: Vec<SavedResult>,
    _locks: (File, Option<File>),
}

impl<'a> Connector<'a> {
    /// Locks `network` and the container's network namespace at the path `netns`. Then reads all saved results.
    ///
    /// # Errors
    /// If another process holds a lock for too long, or the saved results cannot be read.
    pub fn lock(runtime: &'a Runtime, network: &str, mode: LockMode, netns: &str) -> Result<Self, Error> {
        Self::lock_and_read(runtime, network, mode, netns, || runtime.saved_results())
    }

    /// Like [`Connector::lock`], but lets `read` choose the saved results.
    pub(crate) fn lock_and_read(
        runtime: &'a Runtime,
        network: &str,
        mode: LockMode,
        netns: &str,
        read: impl FnOnce() -> Result<Vec<SavedResult>, Error>,
    ) -> Result<Self, Error> {
        let locks = (lock_network(network, mode)?, sandbox::lock(netns)?);
        Ok(Self { runtime, saved_results: read()?, _locks: locks })
    }

    /// A faster variant of [`Connector::lock`] for podman's driver. Takes a shared lock on the network of `saved`,
    /// and locks the container's network namespace.
    ///
    /// It is faster because it usually reads only this container's saved results. podman chooses the interface name and
    /// the addresses itself, so cnm does not need the other containers' results.
    pub fn lock_for(runtime: &'a Runtime, saved: &SavedResult) -> Result<Self, Error> {
        let locks = (lock_network(&saved.id.network, LockMode::Shared)?, sandbox::lock(&saved.netns)?);
        let sandbox = Sandbox::from_argument(&saved.netns)?;
        // The second argument can select the ports of one bridge; 0 selects all links.
        let links = sandbox.open()?.links(Netns::Sandbox, 0)?;
        let interfaces: Vec<&Link> = links.iter().filter(|link| link.up && link.name != "lo").collect();

        // For speed, first read only the results that are saved under this container id. If they do not account for all
        // of the container's interfaces, read the whole cache: `cnm connect` may have added an interface under another
        // container id.
        let mut saved_results = Vec::new();
        if !interfaces.is_empty() {
            saved_results = runtime.cache.read_container(&saved.id.container)?.saved_results;
        }
        if interfaces.iter().any(|link| saved_results.iter().all(|saved| saved.id.ifname != link.name)) {
            saved_results = runtime.saved_results()?;
        }
        Ok(Self { runtime, saved_results, _locks: locks })
    }

    /// Disconnects a stale attachment whose interface is gone, for example after a crash of the host.
    pub fn remove_stale(&mut self, stale: &SavedResult) -> Result<(), Error> {
        detach(self.runtime, stale)?;
        self.saved_results.retain(|saved| saved != stale);
        Ok(())
    }

    /// Calls ADD, saves the result, and applies the container's plan. Then passes the result to `finish`, and returns
    /// what `finish` returns.
    ///
    /// # Errors
    /// If any step fails, including `finish`. The completed steps are then undone.
    pub fn connect<T>(
        &self,
        network: &NetworkConfig,
        saved: &SavedResult,
        finish: impl FnOnce(Object) -> Result<T, Error>,
    ) -> Result<T, Error> {
        check_protections(network)?;
        let has_interface = Sandbox::at(&saved.netns).has_interface(&saved.id.ifname)?;
        let ifname_state = if has_interface { IfnameState::Taken } else { IfnameState::Free };
        let result = attach(self.runtime, network, saved, ifname_state)?;

        let saved = SavedResult { result: Some(result.clone()), ..saved.clone() };
        let finished = podman_isolation::restore(network, RepairMode::Differences)
            .and_then(|_| host_binding::pass_on(self.runtime, network, &saved, &self.saved_results))
            .and_then(|others| apply_plan(self.runtime, &saved, &others))
            .and_then(|()| finish(result));
        if finished.is_err() {
            detach(self.runtime, &saved)?;
            follow_disconnection(self.runtime, &saved, &self.saved_results);
        }
        finished
    }
}

/// Chooses the best gateway for the container of `saved`, and lets its published ports follow. `host_results` must
/// include the container's other saved results.
pub fn apply_plan(runtime: &Runtime, saved: &SavedResult, host_results: &[SavedResult]) -> Result<(), Error> {
    let container = Container::read(runtime, &attachments_of(saved, host_results))?;
    container.map_or(Ok(()), |container| container.apply(Ranking::Best, MisdirectedPorts::Move))
}

/// Applies the plan for the other networks of a container that has left the network of `saved`. A failure is only a
/// warning, because the container is disconnected.
pub fn follow_disconnection(runtime: &Runtime, saved: &SavedResult, host_results: &[SavedResult]) {
    let others = &attachments_of(saved, host_results)[1..];
    let Some(other) = others.first() else { return };
    // If the container has ended, its namespace path may belong to another container.
    let endpoint = Locator::default().locate(other);
    if endpoint.link_state != LinkState::Marked || endpoint.netns != other.netns {
        return;
    }
    let applied = Container::read_even_if_trivial(runtime, others).and_then(|container| {
        container.map_or(Ok(()), |container| container.apply(Ranking::Unchanged, MisdirectedPorts::Move))
    });
    if let Err(error) = applied {
        runtime.warn(format!("the container's ports may not answer in its other networks: {error}; run `cnm repair`"));
    }
}
