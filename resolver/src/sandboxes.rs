//! Opens and closes the sockets of the resolver (`cnm-resolver`, the DNS server for containers) in the containers'
//! network namespaces (sandboxes).
//!
//! For each container interface (attachment), the plugin `dnsname` writes a *sandbox file* with the namespace's path to
//! `/run/cnm-dns/sandboxes`. The file's name, called the *tag*, consists of hashes of the network name, the container
//! id and the interface name. The plugin then sends the tag to the resolver, which reads the file.
//!
//! In each sandbox, the resolver opens sockets, and installs nftables rules that redirect DNS queries to these sockets.
//! It normally answers at 127.0.0.11. If another DNS server (a *foreign resolver*, such as Docker's) uses that address,
//! cnm's resolver answers at 169.254.53.53 instead.
//!
//! The resolver also listens on the *gateways*, the host's own addresses in the container networks. These sockets serve
//! clients outside the sandboxes, such as the host itself (module `gateways`).
//!
//! A namespace is identified by its inode and its cookie (`SO_NETNS_COOKIE`). The kernel reuses inodes, but not
//! cookies.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::rc::Rc;

use dns::{Directory, SandboxFile};

use crate::gateways::Gateways;
use crate::handler::{Handler, SocketLocation};
use crate::inherited_sockets::InheritedSockets;
use crate::listener::Listener;
use crate::networks::{FileVersion, Networks};
use crate::redirection::{Installed, RESOLVER_ADDRESS, Redirection, detect_foreign_resolver, in_sandbox};
use crate::upstream::Upstream;

/// How many consecutive calls of `close_abandoned` must find no process in a sandbox before its sockets are closed. A
/// runtime may need some time between creating the network namespace and starting the container.
const MAX_ABANDONED_SCANS: u32 = 6;

/// The resolver's sockets in all sandboxes, and on all gateway addresses (the host's addresses in container networks).
/// The sockets on the gateway addresses serve clients outside the sandboxes, such as the host itself.
pub(crate) struct Sandboxes {
    directory: Directory,
    networks: Rc<Networks>,
    upstream: Rc<Upstream>,
    /// The content of each file in `/run/cnm-dns/sandboxes`, by file name (the "tag"). There is one file per
    /// attachment, and it identifies the container's network namespace.
    attachments: HashMap<String, SandboxFile>,
    /// The sandboxes that are served, by the inode of their network namespace.
    served: HashMap<u64, ServedSandbox>,
    gateways: Gateways,
    /// The sockets taken over from the resolver that ran before an upgrade. The first [`Self::update_all`] reuses or
    /// closes them.
    inherited: InheritedSockets,
    /// The stat(2) metadata of `/run/cnm-dns/networks` and `/run/cnm-dns/sandboxes` at the last [`Self::catch_up`]. The
    /// next call compares it to find out whether these directories have changed.
    caught_up: Option<[FileVersion; 2]>,
}

/// A sandbox in which queries are answered.
struct ServedSandbox {
    file: SandboxFile,
    /// Whether the network namespace's path exists in the resolver's mount namespace. It can be missing with rootless
    /// podman, which runs each plugin call in a separate mount namespace.
    is_visible: bool,
    /// How many consecutive calls of [`Sandboxes::close_abandoned`] have found no process in the sandbox.
    scans_without_process: u32,
    /// The handler that all sockets of the sandbox share.
    handler: Rc<Handler>,
    /// The resolver's listening sockets in this sandbox, by address.
    ///
    /// Empty if the resolver has no way to receive queries: the kernel cannot redirect them, and another DNS server
    /// occupies 127.0.0.11.
    listeners: BTreeMap<SocketAddr, Listener>,
    /// Which destination addresses are redirected to the listeners.
    redirection: Redirection,
    /// Whether nftables rules redirect DNS queries to the resolver's sockets. If not, the sockets bind port 53
    /// directly.
    is_redirected: bool,
}

impl Sandboxes {
    pub(crate) fn new(directory: Directory, inherited: InheritedSockets) -> Self {
        let networks = Rc::new(Networks::new(Directory::unlocked()));
        let upstream = Rc::default();
        let gateways = Gateways::new(&networks, &upstream);
        let attachments = HashMap::new();
        let served = HashMap::new();
        Self { directory, networks, upstream, attachments, served, gateways, inherited, caught_up: None }
    }

    /// Returns the descriptors of all listening DNS sockets.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let in_sandboxes = self.served.values().flat_map(|sandbox| sandbox.listeners.values());
        in_sandboxes.flat_map(Listener::descriptors).chain(self.gateways.descriptors())
    }

    /// Whether the last container is gone, so that the resolver can exit.
    pub(crate) fn are_unused(&self) -> bool {
        self.attachments.is_empty()
            && self.gateways.is_empty()
            && self.directory.list_networks().is_ok_and(|all| all.is_empty())
    }

    /// Calls [`Self::update_all`] and returns its error messages, but only if the directory `networks` or `sandboxes`
    /// in `/run/cnm-dns` has changed since the last call. Skipping needless updates matters, because CNI's GC triggers
    /// this function once per network.
    pub(crate) fn catch_up(&mut self) -> Vec<String> {
        // Do not trust a very recent modification time, because a further change could get the same time.
        let settled = |path: PathBuf| FileVersion::of(&path).filter(|version| version.is_settled());
        let versions = settled(self.directory.networks()).zip(settled(self.directory.sandboxes())).map(Into::into);
        if versions.is_some() && versions == self.caught_up {
            return Vec::new();
        }
        self.caught_up = versions;
        self.update_all()
    }

    /// Opens the sockets of new attachments, and closes the sockets of removed attachments. Returns the error messages.
    pub(crate) fn update_all(&mut self) -> Vec<String> {
        self.networks.expire();
        self.close_deleted();
        let listed: BTreeSet<String> = match self.directory.list_sandboxes() {
            Ok(listed) => listed.into_iter().collect(),
            Err(error) => return vec![error.to_string()],
        };
        // Skip the sandboxes that are already served: entering thousands of them would be slow.
        let is_served =
            |tag: &String| self.attachments.get(tag).is_some_and(|file| self.served.contains_key(&file.inode));
        let removed = self.attachments.keys().filter(|tag| !listed.contains(*tag));
        let tags: BTreeSet<String> = removed.chain(listed.iter().filter(|tag| !is_served(tag))).cloned().collect();
        let errors = tags.iter().filter_map(|tag| self.update_attachment(tag, None).err()).collect();
        self.update_gateways();
        // Close the sockets from the previous resolver process that were not reused.
        self.inherited = InheritedSockets::default();
        errors
    }

    /// Handles a plugin's request to update the attachment `tag`, for example after ADD or DEL. Opens the sockets in
    /// the attachment's sandbox, or closes them if the sandbox has left its last network. Also updates the sockets on
    /// the gateway addresses.
    pub(crate) fn update(&mut self, tag: &str, plugin_pid: Option<i32>) -> Result<(), String> {
        self.networks.expire();
        let updated = self.update_attachment(tag, plugin_pid);
        self.update_gateways();
        updated
    }

    /// Rereads the sandbox file named `tag`, and opens or closes the sockets in that attachment's sandbox.
    ///
    /// `plugin_pid` is the process id of the plugin that has requested the update of this attachment. It is `None` when
    /// the resolver updates all attachments.
    fn update_attachment(&mut self, tag: &str, plugin_pid: Option<i32>) -> Result<(), String> {
        let file = self.directory.read_sandbox(tag).map_err(|error| error.to_string())?;
        let previous_file = self.attachments.remove(tag);
        // Close the old sockets only if the attachment was removed or has moved to another namespace. If the namespace
        // is the same, keep them: a dropped `Listener` frees its port only later, so new sockets could not bind it yet.
        if let Some(previous_file) = previous_file
            && file.as_ref().is_none_or(|file| !file.has_same_netns(&previous_file))
        {
            self.update_sandbox(&previous_file, plugin_pid)?;
        }
        let Some(file) = file else { return Ok(()) };
        self.attachments.insert(tag.to_owned(), file.clone());
        self.update_sandbox(&file, plugin_pid)?;
        // `remove_earlier_attachments` deletes sandbox files, which is only safe under the lock `/run/cnm-dns.lock`.
        // That lock is held if a plugin has requested this update: the plugin keeps it until the resolver answers.
        if plugin_pid.is_some() { self.remove_earlier_attachments(&file) } else { Ok(()) }
    }

    /// Removes the stale attachments of a deleted network namespace whose inode the kernel has reused. `file` describes
    /// the new namespace that has this inode.
    ///
    /// This deletes the attachments' sandbox files, which requires the lock `/run/cnm-dns.lock`. So call this only
    /// during a request from a plugin, which holds that lock.
    fn remove_earlier_attachments(&mut self, file: &SandboxFile) -> Result<(), String> {
        let is_earlier = |_: &String, other: &mut SandboxFile| other.inode == file.inode && !other.has_same_netns(file);
        let mut earlier = self.attachments.extract_if(is_earlier);
        earlier.try_for_each(|(tag, _)| self.directory.remove_sandbox(&tag)).map_err(|error| error.to_string())
    }

    /// Updates the sandbox that `file` describes. If any attachment still connects the sandbox to a network, sets up
    /// the sandbox's sockets and redirection rules. Otherwise closes the sockets and deletes the rules.
    fn update_sandbox(&mut self, file: &SandboxFile, plugin_pid: Option<i32>) -> Result<(), String> {
        // Fail if `file` describes a deleted namespace whose inode the kernel has reused.
        //
        // Suppose that the resolver has sockets in a namespace with the same inode as `file`. That namespace exists,
        // because sockets keep a namespace alive. If its cookie differs, `file` describes a different namespace. Two
        // namespaces cannot have the same inode at the same time, so the namespace in `file` is gone.
        let sandbox = self.served.get(&file.inode);
        if sandbox.is_some_and(|sandbox| !sandbox.listeners.is_empty() && sandbox.file.has_other_cookie(file.cookie)) {
            return Err(format!("the network namespace {} does not exist any more", file.path));
        }

        let has_same_netns = |other: &&SandboxFile| other.has_same_netns(file);
        let mut networks: Vec<String> =
            self.attachments.values().filter(has_same_netns).map(|attachment| attachment.network.clone()).collect();
        networks.sort();
        networks.dedup();
        if networks.is_empty() {
            // The sandbox has left its last network. Delete its DNS redirection rules if the namespace still exists.
            if let Some(closed) = self.served.remove(&file.inode)
                && closed.is_redirected
                && let Some(path) = find_netns_path(file, plugin_pid)
            {
                drop(closed.listeners);
                closed.redirection.remove(&path)?;
            }
            return Ok(());
        }

        let path = find_netns_path(file, plugin_pid)
            .ok_or_else(|| format!("the network namespace {} does not exist any more", file.path))?;
        let redirection = Redirection {
            has_foreign_resolver: self.has_foreign_resolver(file, &path)?,
            gateways: self.networks.get_all(&networks).iter().flat_map(|network| network.gateways.clone()).collect(),
        };
        // If the resolver already has sockets in the sandbox, keep them.
        //
        // A sandbox without sockets is set up like a new one, even if it is in `served`. It got no sockets because
        // another DNS server occupied 127.0.0.11, and that server may have exited since.
        if let Some(sandbox) = self.served.get_mut(&file.inode).filter(|sandbox| !sandbox.listeners.is_empty()) {
            sandbox.handler.set_networks(networks);
            // Install the DNS redirection rules even if nothing has changed, so that `cnm repair` restores rules that
            // another program has deleted.
            if sandbox.is_redirected {
                let sockets = sandbox.listeners.keys().copied().collect();
                let installed =
                    redirection.install(&path, Some((&sandbox.redirection, &sockets)), &mut self.inherited)?;
                sandbox.listen(installed)?;
            }
            sandbox.redirection = redirection;
            return Ok(());
        }
        let handler = Handler::new(SocketLocation::Sandbox, networks, &self.networks, &self.upstream);
        let sandbox = ServedSandbox::new(file, &path, redirection, handler, &mut self.inherited)?;
        self.served.insert(file.inode, sandbox);
        Ok(())
    }

    /// Whether a DNS server other than cnm's uses 127.0.0.11 in the sandbox that `file` describes. `path` opens the
    /// sandbox's network namespace.
    ///
    /// Docker may start its DNS server only after the plugins have run, too late to be detected. So the sandbox file
    /// has the flag `has_own_resolver`, which means that the runtime brings its own DNS server. With that flag, the
    /// result is true even if nothing listens yet.
    fn has_foreign_resolver(&self, file: &SandboxFile, path: &str) -> Result<bool, String> {
        if self.attachments.values().any(|other| other.has_own_resolver && other.has_same_netns(file)) {
            return Ok(true);
        }
        // Once cnm's resolver answers at 127.0.0.11, it does not give up that address. So do not look for another
        // server.
        if self.served.get(&file.inode).is_some_and(|sandbox| !sandbox.redirection.has_foreign_resolver) {
            return Ok(false);
        }
        in_sandbox(path, || detect_foreign_resolver(&self.inherited))
    }

    fn update_gateways(&mut self) {
        self.gateways.update(&self.directory.list_networks().unwrap_or_default(), &mut self.inherited);
    }

    /// Checks that DNS queries in the sandbox of the attachment `tag` can reach a DNS server. Also runs
    /// [`Self::check_gateways`].
    pub(crate) fn check(&mut self, tag: &str, plugin_pid: Option<i32>) -> Result<(), String> {
        self.check_gateways()?;
        let file = self.attachments.get(tag).ok_or("cnm-resolver does not know the container; run `cnm repair`")?;
        let sandbox = self.served.get(&file.inode);
        let sandbox =
            sandbox.ok_or_else(|| format!("cnm-resolver has no socket in {}; run `cnm repair`", file.path))?;
        let path = find_netns_path(file, plugin_pid)
            .ok_or_else(|| format!("the network namespace {} does not exist any more", file.path))?;
        // If another DNS server was using 127.0.0.11, cnm's resolver does not answer at that address. So check that the
        // other server has not exited.
        if sandbox.redirection.has_foreign_resolver && !self.has_foreign_resolver(file, &path)? {
            return Err(format!("no DNS server answers at {RESOLVER_ADDRESS} in {}", file.path));
        }

        if sandbox.is_redirected && !sandbox.redirection.exists(&path)? {
            return Err(format!("the firewall rule for DNS queries is missing in {}; run `cnm repair`", file.path));
        }
        Ok(())
    }

    /// Checks the nftables rules that redirect DNS queries for the gateway addresses (the host's addresses in the
    /// container networks) to the resolver. Fails if a rule is missing.
    pub(crate) fn check_gateways(&mut self) -> Result<(), String> {
        self.gateways.check()
    }

    /// Returns the paths of the network namespaces that the resolver serves.
    pub(crate) fn paths(&self) -> impl Iterator<Item = String> {
        self.served.values().filter_map(|sandbox| find_netns_path(&sandbox.file, None))
    }

    /// Closes the sockets in each network namespace whose file, such as `/run/netns/NAME`, has been removed. The
    /// sockets would otherwise keep the namespace alive.
    ///
    /// With rootless podman, a namespace's file may never have been visible to the resolver. Such a namespace is left
    /// to [`Self::close_abandoned`].
    pub(crate) fn close_deleted(&mut self) {
        self.served.retain(|_, sandbox| !sandbox.is_visible || sandbox.file.is_at(&sandbox.file.path));
    }

    /// Closes the sockets in deleted network namespaces. The resolver calls this periodically.
    ///
    /// A namespace normally counts as deleted once its file, such as `/run/netns/NAME`, is gone. But with rootless
    /// podman, that file may never be visible to the resolver. Such a namespace counts as deleted after
    /// [`MAX_ABANDONED_SCANS`] consecutive calls have found no process in it.
    pub(crate) fn close_abandoned(&mut self) {
        self.close_deleted();
        let unseen = self.served.values_mut().filter(|sandbox| !sandbox.is_visible);
        for sandbox in unseen {
            sandbox.scans_without_process =
                if find_netns_path(&sandbox.file, None).is_some() { 0 } else { sandbox.scans_without_process + 1 };
        }
        self.served.retain(|_, sandbox| sandbox.scans_without_process < MAX_ABANDONED_SCANS);
    }
}

impl ServedSandbox {
    fn new(
        file: &SandboxFile,
        path: &str,
        redirection: Redirection,
        handler: Rc<Handler>,
        inherited: &mut InheritedSockets,
    ) -> Result<Self, String> {
        // `None`: this process has no earlier rules or sockets in the sandbox.
        let installed = redirection.install(path, None, inherited)?;
        let mut sandbox = Self {
            file: file.clone(),
            is_visible: file.is_at(&file.path),
            scans_without_process: 0,
            handler,
            listeners: BTreeMap::new(),
            redirection,
            is_redirected: false,
        };
        sandbox.listen(installed)?;
        Ok(sandbox)
    }

    /// Starts serving the newly opened sockets, and closes the sockets that are not needed any more.
    fn listen(&mut self, Installed { needed_addresses, new_sockets, is_redirected }: Installed) -> Result<(), String> {
        self.is_redirected = is_redirected;
        self.listeners.retain(|address, _| needed_addresses.contains(address));
        for (address, sockets) in new_sockets {
            let listener = sockets.listen(Rc::clone(&self.handler));
            let listener =
                listener.map_err(|error| format!("cannot use the DNS sockets in {}: {error}", self.file.path))?;
            self.listeners.insert(address, listener);
        }
        Ok(())
    }
}

/// Returns a path that opens the network namespace that `file` describes. Tries, in this order:
///
/// - `file.path`, the namespace path that the plugin has stored
/// - the same path in the mount namespace of the process `plugin_pid`
/// - `/proc/PID/ns/net` of all processes
fn find_netns_path(file: &SandboxFile, plugin_pid: Option<i32>) -> Option<String> {
    let in_plugin_mounts = plugin_pid.map(|process| format!("/proc/{process}/root{}", file.path));
    let saved_path = std::iter::once(file.path.clone()).chain(in_plugin_mounts).find(|path| file.is_at(path));
    let path = saved_path.or_else(|| {
        let processes = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        processes.map(|process| format!("/proc/{process}/ns/net")).find(|path| file.is_at(path))
    })?;

    // Compare the cookie: a newer namespace can reuse the inode, and even the path.
    let cookie = in_sandbox(&path, || linux::netns_cookie(UnixDatagram::unbound().ok()?.as_fd()));
    (!file.has_other_cookie(cookie.unwrap_or_default())).then_some(path)
}
