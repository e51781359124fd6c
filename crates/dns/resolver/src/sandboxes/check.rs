//! Answers the plugin's CHECK: whether the queries of a container reach the resolver.

use std::rc::Rc;

use resolver_client::RESOLVER_ADDRESS;

use super::netns_path::find_netns_path;
use super::{Failure, Sandboxes, podman};

impl Sandboxes {
    /// Checks that DNS queries in the sandbox of the attachment `tag` can reach a DNS server. Also checks the
    /// gateways. Returns the rest of the check, which examines the virtual addresses.
    pub(crate) fn check(
        &mut self,
        tag: &str,
        plugin_pid: Option<i32>,
    ) -> Result<impl Future<Output = Result<(), String>> + use<>, Failure> {
        self.gateways.check()?;
        let file = self.attachments.get(tag).ok_or("cnm-resolver does not know the container; run `cnm repair`")?;
        let sandbox = self.served.get(&file.inode);
        let sandbox =
            sandbox.ok_or_else(|| format!("cnm-resolver has no socket in {}; run `cnm repair`", file.path))?;
        let path = find_netns_path(file, plugin_pid)?.ok_or_else(|| Failure::DeletedNetns(file.path.clone()))?;
        // If another DNS server was using 127.0.0.11, cnm's resolver does not answer at that address. So check that the
        // other server has not exited.
        if sandbox.redirection.has_foreign_resolver && !self.has_foreign_resolver(file, &path)? {
            return Err(format!("no DNS server answers at {RESOLVER_ADDRESS} in {}", file.path).into());
        }

        let broken = |problem| Err(format!("{problem} in {}; run `cnm repair`", file.path).into());
        if sandbox.method.is_some() && !sandbox.redirection.exists(&path)? {
            return broken("the firewall rule for DNS queries is missing");
        }
        let indexes = self.networks.get_all(&sandbox.handler.network_names())?;
        if podman::find_networks(file, &path, &indexes)? != sandbox.redirection.podman_networks {
            return broken("cnm-resolver has missed a change of podman's networks");
        }

        let services = Rc::clone(&sandbox.services);
        let path = file.path.clone();
        Ok(async move { services.check().await.map_err(|error| format!("{error} in {path}; run `cnm repair`")) })
    }
}
