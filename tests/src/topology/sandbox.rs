//! Sandboxes: the network namespaces that a container runtime creates for containers.

use std::ops::Deref;
use std::sync::Arc;

use nix::mount::{MntFlags, umount2};

use crate::Namespace;

/// A network namespace that is mounted in the host's `/run/netns`. It has all methods of [`Namespace`].
#[derive(Debug)]
pub struct Sandbox {
    namespace: Arc<Namespace>,
    path: String,
}

impl Sandbox {
    pub(crate) fn new(namespace: Arc<Namespace>) -> Self {
        let path = format!("/run/netns/{}", namespace.label());
        Self { namespace, path }
    }

    /// Returns a sandbox that a container runtime has created.
    pub(crate) fn at(namespace: Arc<Namespace>, path: &str) -> Self {
        Self { namespace, path: path.into() }
    }

    /// Returns the path for `CNI_NETNS`.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the sandbox's name, which is also the default container id of calls.
    #[must_use]
    pub fn name(&self) -> &str {
        self.namespace.label()
    }

    /// Unmounts the sandbox. An empty file remains at its path, as after a reboot. This value keeps the namespace
    /// alive.
    ///
    /// # Panics
    /// If the sandbox is not mounted.
    #[track_caller]
    pub fn unmount(&self) {
        let done = self.namespace.enter(|| umount2(self.path.as_str(), MntFlags::MNT_DETACH));
        done.unwrap_or_else(|error| panic!("unmount {}: {error}", self.path));
    }

    /// Deletes the sandbox: its path and the namespace.
    ///
    /// # Panics
    /// If the path cannot be removed.
    #[track_caller]
    pub fn delete(self) {
        self.unmount();
        let done = self.namespace.enter(|| std::fs::remove_file(&self.path));
        done.unwrap_or_else(|error| panic!("remove {}: {error}", self.path));
    }
}

impl Deref for Sandbox {
    type Target = Namespace;

    fn deref(&self) -> &Namespace {
        &self.namespace
    }
}
