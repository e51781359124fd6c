//! Opens and closes the resolver's sockets in the sandboxes.
//!
//! For each attachment, the plugin `dnsname` writes a sandbox file to `/run/cnm-dns/sandboxes`. The plugin then sends
//! the file's name, the attachment's tag, to the resolver, which reads the file.
//!
//! In each sandbox, the resolver opens sockets, and installs nftables rules that redirect DNS queries to these sockets.
//!
//! The resolver also listens on the gateways (module `gateways`).
//!
//! A namespace is identified by its inode and its cookie (`SO_NETNS_COOKIE`). The kernel reuses inodes, but not
//! cookies.

mod check;
mod deleted;
mod netns_path;
mod podman;
pub(crate) mod redirection;
mod served;

use std::collections::{BTreeSet, HashMap};
use std::fmt::Display;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::rc::Rc;

use itertools::Itertools;
use model::{KernelError, RuntimeResolver};
use resolver_client::{Directory, ResolvConf, SandboxFile};
use system::log;
use tokio::sync::mpsc::UnboundedSender;

use self::redirection::{Redirection, detect_foreign_resolver, in_sandbox};
use crate::gateways::Gateways;
use crate::inherited_sockets::InheritedSockets;
use crate::listener::Listener;
use crate::networks::{FileVersion, Networks};
use crate::services::{Follower, SandboxServices, ServiceAttachment};
use crate::upstream::Upstream;
use crate::worker::Worker;
use netns_path::find_netns_path;
use served::ServedSandbox;

/// The resolver's sockets in all sandboxes, and on all gateway addresses.
pub(crate) struct Sandboxes {
    directory: Directory,
    networks: Rc<Networks>,
    upstream: Rc<Upstream>,
    /// The content of each file in `/run/cnm-dns/sandboxes`, by tag.
    attachments: HashMap<String, SandboxFile>,
    /// The sandboxes that are served, by the inode of their network namespace.
    served: HashMap<u64, ServedSandbox>,
    pub(crate) gateways: Gateways,
    pub(crate) services: Rc<Follower>,
    /// The containers whose virtual addresses the last [`Self::update`] has changed.
    changed_services: Vec<Rc<SandboxServices>>,
    /// The sockets taken over from the resolver that ran before an upgrade. The first [`Self::update_all`] reuses or
    /// closes them.
    inherited: InheritedSockets,
    /// The stat(2) metadata of `/run/cnm-dns/networks` and `/run/cnm-dns/sandboxes` at the last [`Self::catch_up`].
    caught_up: Option<[FileVersion; 2]>,
    /// Whether something has failed that [`Self::update_all`] must try again.
    needs_retry: bool,
    /// The tags of the attachments that [`Self::update_all`] must update even if their sandbox is served.
    outdated: BTreeSet<String>,
    /// The errors that are in the log already, so that a retry does not repeat them there.
    logged: BTreeSet<String>,
    /// The tags of the attachments whose container has ended without DEL, and whose names `name_remover` removes.
    ended: BTreeSet<String>,
    name_remover: Worker,
    /// Gets the inode of a podman container's network namespace when its addresses change.
    address_changes: UnboundedSender<u64>,
}

/// Why the resolver has not updated or checked a sandbox.
#[derive(Debug, PartialEq, Eq, derive_more::Display, derive_more::From)]
pub(crate) enum Failure {
    /// The network namespace with this path is deleted, so another attempt would fail, too. Any other error may be gone
    /// at the next attempt.
    #[display("the network namespace {_0} does not exist any more")]
    DeletedNetns(String),
    #[from]
    Kernel(KernelError),
    #[from(String, &'static str)]
    Other(String),
}

impl Sandboxes {
    pub(crate) fn new(inherited: InheritedSockets, address_changes: UnboundedSender<u64>) -> Self {
        let networks = Rc::new(Networks::new(Directory::unlocked()));
        let upstream = Rc::new(Upstream::new(ResolvConf::PATH.into()));
        let gateways = Gateways::new(&networks, &upstream);
        Self {
            directory: Directory::unlocked(),
            services: Follower::start(&networks),
            changed_services: Vec::new(),
            networks,
            upstream,
            attachments: HashMap::new(),
            served: HashMap::new(),
            gateways,
            inherited,
            caught_up: None,
            needs_retry: false,
            outdated: BTreeSet::new(),
            logged: BTreeSet::new(),
            ended: BTreeSet::new(),
            name_remover: Worker::new("cnm-names"),
            address_changes,
        }
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let in_sandboxes = self.served.values().flat_map(|sandbox| sandbox.listeners.values());
        in_sandboxes.flat_map(Listener::descriptors).chain(self.gateways.descriptors())
    }

    /// Whether a container has a TCP connection to the resolver.
    pub(crate) fn has_connections(&self) -> bool {
        self.served.values().any(|sandbox| sandbox.handler.has_connections())
    }

    /// Whether the last container is known to be gone, so that the resolver can exit.
    pub(crate) fn are_unused(&mut self) -> bool {
        self.attachments.is_empty()
            && self.gateways.is_empty()
            && match self.directory.list_networks() {
                Ok(networks) => networks.is_empty(),
                Err(error) => {
                    self.retry_later(&error);
                    false
                }
            }
    }

    /// Whether an update has failed, so that [`Self::update_all`] must be called even without a request.
    pub(crate) const fn needs_retry(&self) -> bool {
        self.needs_retry
    }

    /// Logs a failure, and requests another call of [`Self::update_all`].
    fn retry_later(&mut self, error: &impl Display) {
        self.needs_retry = true;
        if self.logged.insert(error.to_string()) {
            log::warn(format!("cannot update container DNS: {error}; trying again"));
        }
    }

    /// Calls [`Self::update_all`] and returns its error messages, but only if the directory `networks` or `sandboxes`
    /// in `/run/cnm-dns` has changed since the last call. Skipping needless updates matters, because CNI's GC triggers
    /// this function once per network.
    pub(crate) fn catch_up(&mut self) -> Vec<String> {
        // Do not trust a very recent modification time, because a further change could get the same time.
        let settled = |path: PathBuf| FileVersion::of(&path).ok().flatten().filter(|version| !version.is_recent);
        let versions = settled(self.directory.networks()).zip(settled(self.directory.sandboxes())).map(Into::into);
        if versions.is_some() && versions == self.caught_up {
            return Vec::new();
        }
        self.caught_up = versions;
        self.update_all()
    }

    /// Opens the sockets of new attachments, and closes the sockets of removed attachments. Returns the error messages.
    pub(crate) fn update_all(&mut self) -> Vec<String> {
        let mut errors = self.update_all_once();
        // Repeat a failed update before the next query is answered, and before the inherited sockets are closed. No
        // container then notices a single failure.
        if self.needs_retry {
            errors = self.update_all_once();
        }
        if !self.needs_retry {
            self.logged.clear();
        }
        self.inherited = InheritedSockets::default();
        self.changed_services.clear();
        errors
    }

    fn update_all_once(&mut self) -> Vec<String> {
        self.needs_retry = false;
        self.networks.expire();
        self.close_deleted();
        let listed: BTreeSet<String> = match self.directory.list_sandboxes() {
            Ok(listed) => listed.into_iter().collect(),
            Err(error) => {
                self.retry_later(&error);
                return vec![error.to_string()];
            }
        };

        // Skip the sandboxes that are already served: entering thousands of them would be slow.
        let is_served =
            |tag: &String| self.attachments.get(tag).is_some_and(|file| self.served.contains_key(&file.inode));
        let removed = self.attachments.keys().filter(|tag| !listed.contains(*tag));
        let unserved = listed.iter().filter(|tag| !is_served(tag));
        let tags: BTreeSet<String> = removed.chain(unserved).chain(&self.outdated).cloned().collect();
        let failures = tags.iter().filter_map(|tag| self.update_attachment(tag, None).err());
        let errors = failures.map(|failure| failure.to_string()).collect();
        self.update_gateways();
        errors
    }

    /// Handles a plugin's request to update the attachment `tag`, for example after ADD or DEL. Opens the sockets in
    /// the attachment's sandbox, or closes them if the sandbox has left its last network. Also updates the sockets on
    /// the gateway addresses.
    ///
    /// Returns the containers whose virtual addresses are still being written or deleted.
    pub(crate) fn update(&mut self, tag: &str, plugin_pid: Option<i32>) -> Result<Vec<Rc<SandboxServices>>, Failure> {
        self.networks.expire();
        let updated = self.update_attachment(tag, plugin_pid);
        self.update_gateways();
        let changed_services = std::mem::take(&mut self.changed_services);
        updated.map(|()| changed_services)
    }

    /// Calls [`Self::apply_sandbox_file`], and plans another attempt if that may help.
    fn update_attachment(&mut self, tag: &str, plugin_pid: Option<i32>) -> Result<(), Failure> {
        self.outdated.remove(tag);
        let outcome = self.apply_sandbox_file(tag, plugin_pid);
        if let Err(error @ (Failure::Kernel(_) | Failure::Other(_))) = &outcome {
            self.outdated.insert(tag.to_owned());
            self.retry_later(error);
        }
        outcome
    }

    /// Rereads the sandbox file named `tag`, and opens or closes the sockets in that attachment's sandbox.
    ///
    /// `plugin_pid` is the process id of the plugin that has requested the update of this attachment. It is `None` when
    /// the resolver updates all attachments.
    fn apply_sandbox_file(&mut self, tag: &str, plugin_pid: Option<i32>) -> Result<(), Failure> {
        let file = self.directory.read_sandbox(tag)?;
        // Close the old sockets only if the attachment was removed or has moved to another namespace. If the namespace
        // is the same, keep them: a dropped `Listener` frees its port only later, so new sockets could not bind it yet.
        let has_same_netns = match (&file, self.attachments.get(tag)) {
            (Some(file), Some(previous_file)) => file.has_same_netns(previous_file)?,
            _ => false,
        };
        if !has_same_netns
            && let Some(previous_file) = self.attachments.remove(tag)
            && let Err(failure) = self.update_sandbox(&previous_file, plugin_pid)
        {
            // The next attempt reaches the previous sandbox only through its remaining attachments.
            let remaining = self.attachments.iter().filter(|(_, other)| other.inode == previous_file.inode);
            self.outdated.extend(remaining.map(|(tag, _)| tag.clone()));
            return Err(failure);
        }

        let Some(file) = file else { return Ok(()) };
        self.attachments.insert(tag.to_owned(), file.clone());
        self.update_sandbox(&file, plugin_pid)?;
        if plugin_pid.is_some() {
            self.remove_earlier_attachments(&file)?;
        }
        Ok(())
    }

    /// Removes the stale attachments of a deleted network namespace whose inode the kernel has reused. `file` describes
    /// the new namespace that has this inode.
    ///
    /// This deletes the attachments' sandbox files, which requires the lock `/run/cnm-dns.lock`. So call this only
    /// during a request from a plugin, which holds that lock until the resolver answers.
    fn remove_earlier_attachments(&mut self, file: &SandboxFile) -> Result<(), KernelError> {
        let is_earlier =
            |_: &String, other: &mut SandboxFile| other.inode == file.inode && other.has_same_netns(file) == Ok(false);
        let mut earlier = self.attachments.extract_if(is_earlier);
        earlier.try_for_each(|(tag, _)| self.directory.remove_sandbox(&tag))
    }

    /// Returns the attachments of the sandbox that `file` describes, with their tags.
    fn attachments_of(&self, file: &SandboxFile) -> Result<Vec<(&String, &SandboxFile)>, KernelError> {
        let mut attachments = Vec::new();
        for (tag, attachment) in &self.attachments {
            if attachment.has_same_netns(file)? {
                attachments.push((tag, attachment));
            }
        }
        Ok(attachments)
    }

    /// Updates the sandbox that `file` describes. If any attachment still connects the sandbox to a network, sets up
    /// the sandbox's sockets and redirection rules. Otherwise closes the sockets and deletes the rules.
    fn update_sandbox(&mut self, file: &SandboxFile, plugin_pid: Option<i32>) -> Result<(), Failure> {
        // Fail if `file` describes a deleted namespace whose inode the kernel has reused.
        //
        // Suppose that the resolver has sockets in a namespace with the same inode as `file`. That namespace exists,
        // because sockets keep a namespace alive. If its cookie differs, `file` describes a different namespace. Two
        // namespaces cannot have the same inode at the same time, so the namespace in `file` is gone.
        let sandbox = self.served.get(&file.inode);
        if sandbox.is_some_and(|sandbox| !sandbox.listeners.is_empty() && sandbox.file.has_other_cookie(file.cookie)) {
            return Err(Failure::DeletedNetns(file.path.clone()));
        }

        let mut attachments = Vec::new();
        let mut runtime_resolver = RuntimeResolver::Absent;
        for (tag, attachment) in self.attachments_of(file)? {
            attachments.push(ServiceAttachment { tag: tag.clone(), network: attachment.network.clone() });
            runtime_resolver = runtime_resolver.max(attachment.runtime_resolver);
        }
        let networks = attachments.iter().map(|attachment| attachment.network.clone()).sorted().dedup().collect_vec();
        if networks.is_empty() {
            // The sandbox has left its last network. Delete its rules if the namespace still exists.
            let Some(closed) = self.served.remove(&file.inode) else { return Ok(()) };
            let services_deleted = closed.update_services(&[]);
            self.changed_services.push(Rc::clone(&closed.services));
            if closed.method.is_some()
                && let Some(path) = find_netns_path(file, plugin_pid)?
            {
                drop(closed.listeners);
                closed.redirection.remove(&path)?;
            }
            return Ok(services_deleted?);
        }

        let path = find_netns_path(file, plugin_pid)?.ok_or_else(|| Failure::DeletedNetns(file.path.clone()))?;
        let indexes = self.networks.get_all(&networks)?;
        // Subscribe before the addresses are read, so that no change is missed.
        let address_follower = self.follow_addresses(file, &path)?;
        let mut redirection = Redirection {
            has_foreign_resolver: self.has_foreign_resolver(file, &path)?,
            intercepts: runtime_resolver == RuntimeResolver::Second,
            gateways: indexes.iter().flat_map(|network| network.gateways.clone()).collect(),
            podman_networks: podman::find_networks(file, &path, &indexes)?,
        };
        redirection.gateways.extend(podman::attachment_addresses(file, &attachments, &indexes));
        drop(indexes);
        // A sandbox without sockets is set up like a new one, even if it is in `served`. It got no sockets because
        // another DNS server occupied 127.0.0.11, and that server may have exited since.
        if let Some(sandbox) = self.served.get_mut(&file.inode).filter(|sandbox| !sandbox.listeners.is_empty()) {
            sandbox.handler.set_networks(networks);
            sandbox.redirect(&path, redirection, &mut self.inherited)?;
        } else {
            // `None`: this process has no earlier rules or sockets in the sandbox.
            let installed = redirection.install(&path, None, &mut self.inherited)?;
            let mut sandbox = ServedSandbox { address_follower, ..self.new_sandbox(file, networks, redirection) };
            sandbox.listen(installed)?;
            sandbox.update_aardvark();
            self.served.insert(file.inode, sandbox);
        }

        let sandbox = &self.served[&file.inode];
        self.changed_services.push(Rc::clone(&sandbox.services));
        Ok(sandbox.update_services(&attachments)?)
    }

    /// Whether a DNS server other than cnm's uses 127.0.0.11 in the sandbox that `file` describes. `path` opens the
    /// sandbox's network namespace.
    ///
    /// Docker may start its DNS server only after the plugins have run, too late to be detected. So the sandbox file
    /// says whether the runtime brings its own DNS server. If so, the result is true even if nothing listens yet.
    fn has_foreign_resolver(&self, file: &SandboxFile, path: &str) -> Result<bool, Failure> {
        if self.attachments_of(file)?.iter().any(|(_, other)| other.runtime_resolver != RuntimeResolver::Absent) {
            return Ok(true);
        }
        // Once cnm's resolver answers at 127.0.0.11, it does not give up that address. So do not look for another
        // server.
        if self.served.get(&file.inode).is_some_and(|sandbox| !sandbox.redirection.has_foreign_resolver) {
            return Ok(false);
        }
        Ok(in_sandbox(path, || detect_foreign_resolver(&self.inherited))??)
    }

    /// Updates the sockets and rules of the gateways. A failure does not fail the plugin's request, because most
    /// containers query the sockets in their own sandbox.
    fn update_gateways(&mut self) {
        let outcome =
            self.directory.list_networks().and_then(|names| self.gateways.update(&names, &mut self.inherited));
        if let Err(error) = outcome {
            self.retry_later(&error);
        }
        // A network's cached data may lack a new gateway or container.
        self.needs_retry |= self.networks.has_failed();
    }
}

#[cfg(test)]
mod tests;
