//! Connects a sandbox to a network: the sequence that `cnm connect` and the drivers of podman and Docker share.

use std::fs::File;

use cni::Error;
use libcni::cache::{Attachment, Object};
use libcni::configuration::NetworkConfig;
use libcni::plugin_chain::{attach, detach};
use libcni::runtime::{Runtime, lock_network};
use libcni::sandbox::{self, Sandbox};
use model::LockMode;

use crate::gateway_order::GatewayOrder;

/// The locks of a network and a sandbox. While it exists, no other process of cnm removes the network, or connects or
/// disconnects the sandbox.
pub struct Connector<'a> {
    runtime: &'a Runtime,
    /// The saved attachments of the host.
    pub attachments: Vec<Attachment>,
    _locks: (File, Option<File>),
}

impl<'a> Connector<'a> {
    /// Locks a network, and the sandbox at the path `netns`.
    ///
    /// # Errors
    /// If another process holds a lock for too long, or the saved attachments cannot be read.
    pub fn lock(runtime: &'a Runtime, network: &str, mode: LockMode, netns: &str) -> Result<Self, Error> {
        let locks = (lock_network(network, mode)?, sandbox::lock(netns)?);
        Ok(Self { runtime, attachments: runtime.attachments()?, _locks: locks })
    }

    /// Disconnects a stale attachment, whose interface is gone. The host may have crashed.
    ///
    /// # Errors
    /// All errors of the plugins.
    pub fn remove_stale(&mut self, stale: &Attachment) -> Result<(), Error> {
        detach(self.runtime, stale)?;
        self.attachments.retain(|attachment| attachment != stale);
        Ok(())
    }

    /// Calls ADD and saves its result, orders the sandbox's default routes, and returns what `finish` makes of the
    /// result.
    ///
    /// # Errors
    /// Any failure, also of `finish`. Then everything that was done is undone.
    pub fn connect<T>(
        &self,
        network: &NetworkConfig,
        attachment: &Attachment,
        finish: impl FnOnce(Object) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let has_interface = Sandbox::at(&attachment.netns).has_interface(&attachment.ifname)?;
        let result = attach(self.runtime, network, attachment, has_interface)?;

        let ordered = GatewayOrder::of(attachment, &self.attachments).map_or(Ok(()), |order| order.apply());
        let finished = ordered.and_then(|()| finish(result.clone()));
        if finished.is_err() {
            detach(self.runtime, &Attachment { result: Some(result), ..attachment.clone() })?;
        }
        finished
    }
}
