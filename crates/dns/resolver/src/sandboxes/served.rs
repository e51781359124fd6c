//! The resolver's sockets in one sandbox.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;

use dns_tables::DnsMethod;
use model::KernelError;
use resolver_client::SandboxFile;

use super::podman::is_podmans;
use super::redirection::{Installed, Redirection};
use super::{Failure, Sandboxes};
use crate::handler::{Handler, SocketLocation};
use crate::inherited_sockets::InheritedSockets;
use crate::listener::{AbortOnDrop, Listener};
use crate::podman::ContainerResolvConf;
use crate::services::{SandboxServices, ServiceAttachment};

/// What the resolver has found at the path of a network namespace when it opened its sockets there.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PathView {
    /// The network namespace.
    Namespace,
    /// Only the file on which the runtime has mounted the network namespace. The mount is in another mount namespace,
    /// as in a systemd unit with `PrivateTmp=yes`.
    MountPoint {
        /// `/proc/PID/ns/net` of the process that was last found in the network namespace.
        process_path: Option<String>,
    },
    /// Nothing, or the path could not be examined.
    Nothing,
}

impl PathView {
    fn of(file: &SandboxFile) -> Self {
        match file.is_at(&file.path) {
            Ok(true) => Self::Namespace,
            Ok(false) if Path::new(&file.path).exists() => Self::MountPoint { process_path: None },
            _ => Self::Nothing,
        }
    }
}

/// A sandbox in which queries are answered.
pub(super) struct ServedSandbox {
    pub(super) file: SandboxFile,
    pub(super) path_view: PathView,
    /// How many consecutive calls of `Sandboxes::close_abandoned` have found no process in the sandbox.
    pub(super) scans_without_process: u32,
    /// The handler that all sockets of the sandbox share.
    pub(super) handler: Rc<Handler>,
    /// The virtual addresses that the container has asked for.
    pub(super) services: Rc<SandboxServices>,
    /// The resolver's listening sockets in this sandbox, by address.
    ///
    /// Empty if the resolver has no way to receive queries: the kernel cannot redirect them, and another DNS server
    /// occupies 127.0.0.11.
    pub(super) listeners: BTreeMap<SocketAddr, Listener>,
    /// Which destination addresses are redirected to the listeners.
    pub(super) redirection: Redirection,
    /// How nftables rules redirect DNS queries to the resolver's sockets. Without rules, the sockets bind port 53
    /// directly.
    pub(super) method: Option<DnsMethod>,
    /// Reports when the container joins or leaves a network. Only podman's containers have one.
    pub(super) address_follower: Option<AbortOnDrop>,
}

impl Sandboxes {
    /// Returns a sandbox without sockets. `names` are the files of its networks.
    pub(super) fn new_sandbox(
        &self,
        file: &SandboxFile,
        names: Vec<String>,
        redirection: Redirection,
    ) -> ServedSandbox {
        let services = self.services.new_sandbox();
        let location = SocketLocation::Sandbox(Rc::clone(&services));
        let handler = Handler::new(location, names, &self.networks, &self.upstream);
        if is_podmans(file) {
            handler.resolv_conf.get_or_init(|| ContainerResolvConf::new(file));
        }
        ServedSandbox {
            file: file.clone(),
            path_view: PathView::of(file),
            scans_without_process: 0,
            handler,
            services,
            listeners: BTreeMap::new(),
            redirection,
            method: None,
            address_follower: None,
        }
    }
}

impl ServedSandbox {
    /// Changes which addresses are redirected. It installs the rules even if nothing has changed, so that `cnm repair`
    /// restores rules that another program has deleted.
    pub(super) fn redirect(
        &mut self,
        path: &str,
        redirection: Redirection,
        inherited: &mut InheritedSockets,
    ) -> Result<(), Failure> {
        if self.method.is_some() {
            let sockets = self.listeners.keys().copied().collect();
            let installed = redirection.install(path, Some((&self.redirection, &sockets)), inherited)?;
            self.listen(installed)?;
        }
        self.redirection = redirection;
        self.update_aardvark();
        Ok(())
    }

    pub(super) fn update_aardvark(&self) {
        self.handler.set_podman_networks(&self.redirection.podman_networks, DnsMethod::passed_query_port(self.method));
    }

    /// Loads the virtual addresses of the sandbox's `attachments`, and deletes all others.
    pub(super) fn update_services(&self, attachments: &[ServiceAttachment]) -> Result<(), KernelError> {
        let socket = self.listeners.values().next().map(Listener::socket);
        self.services.set_attachments(attachments, socket.unwrap_or_default())
    }

    /// Starts serving the newly opened sockets, and closes the sockets that are not needed any more.
    pub(super) fn listen(&mut self, installed: Installed) -> Result<(), Failure> {
        self.method = installed.method;
        self.listeners.retain(|address, _| installed.needed_addresses.contains(address));
        for (address, sockets) in installed.new_sockets {
            let listener = sockets.listen(Rc::clone(&self.handler));
            let listener =
                listener.map_err(|error| format!("cannot use the DNS sockets in {}: {error}", self.file.path))?;
            self.listeners.insert(address, listener);
        }
        Ok(())
    }
}
