//! The sockets in the sandboxes, and those on the host's addresses in the networks.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixDatagram;
use std::rc::Rc;

use dns::{Directory, SandboxFile};
use linux::{Linux, Sandbox};
use model::{Change, Kernel, LinkName, Netns};
use netfilter::DnsRedirection;

use crate::handler::{Handler, Place};
use crate::listener::{Listener, Sockets};
use crate::networks::Networks;
use crate::upgrade::Inherited;
use crate::upstream::Upstream;

/// Where containers ask.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The port of DNS.
const DNS_PORT: u16 = 53;
/// The port of the sockets in a sandbox. A DNS server in the container can use port 53 of all addresses, and no program
/// uses this one: IANA has reserved it.
const PORT: u16 = 253;

/// How often a sandbox without a process is seen until it is closed. A runtime may need some time between creating the
/// network namespace and starting the container.
const ABANDONED: u32 = 6;

/// All sockets.
pub(crate) struct Sandboxes {
    directory: Directory,
    networks: Rc<Networks>,
    upstream: Rc<Upstream>,
    /// The file of each attachment.
    attachments: HashMap<String, SandboxFile>,
    /// By the inode of the network namespace.
    open: HashMap<u64, OpenSandbox>,
    /// Containers that 1d1cf5d has connected ask there, and those with a loopback device of their own.
    gateways: HashMap<IpAddr, Listener>,
    /// The sockets of the previous resolver, until all sandboxes were opened.
    inherited: Inherited,
}

/// A sandbox in which questions are answered.
struct OpenSandbox {
    file: SandboxFile,
    /// Whether its path exists in our mount namespace. Each call of rootless podman has a mount namespace of its own.
    is_visible: bool,
    /// How often no process was in it.
    abandoned: u32,
    /// Answers the queries of all its sockets.
    handler: Rc<Handler>,
    /// The sockets. None if another program answers there.
    listeners: Vec<Listener>,
    /// The redirected addresses. `None` if the kernel cannot redirect them.
    redirected: Option<BTreeSet<IpAddr>>,
}

impl Sandboxes {
    pub(crate) fn new(directory: Directory, inherited: Inherited) -> Self {
        let networks = Rc::new(Networks::new(Directory::unlocked()));
        Self {
            directory,
            networks,
            upstream: Rc::default(),
            attachments: HashMap::new(),
            open: HashMap::new(),
            gateways: HashMap::new(),
            inherited,
        }
    }

    /// The sockets at which queries arrive.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let in_sandboxes = self.open.values().flat_map(|sandbox| &sandbox.listeners);
        in_sandboxes.chain(self.gateways.values()).flat_map(Listener::descriptors)
    }

    /// Whether no container is left.
    pub(crate) fn are_unused(&self) -> bool {
        self.attachments.is_empty()
            && self.gateways.is_empty()
            && self.directory.list_networks().is_ok_and(|all| all.is_empty())
    }

    /// Opens and closes sockets as the files say. Returns what failed.
    pub(crate) fn update_all(&mut self) -> Vec<String> {
        self.networks.expire();
        self.close_deleted();
        let mut tags: BTreeSet<String> = self.attachments.keys().cloned().collect();
        match self.directory.list_sandboxes() {
            Ok(listed) => tags.extend(listed),
            Err(error) => return vec![error.to_string()],
        }
        let failed = tags.iter().filter_map(|tag| self.update_attachment(tag, None).err()).collect();
        self.update_gateways();
        self.inherited = Inherited::default();
        failed
    }

    /// Opens or closes the sockets in the sandbox of one attachment. `peer` is the process that asks for it.
    pub(crate) fn update(&mut self, tag: &str, peer: Option<i32>) -> Result<(), String> {
        self.networks.expire();
        let updated = self.update_attachment(tag, peer);
        self.update_gateways();
        updated
    }

    fn update_attachment(&mut self, tag: &str, peer: Option<i32>) -> Result<(), String> {
        let file = self.directory.read_sandbox(tag).map_err(|error| error.to_string())?;
        let known = self.attachments.remove(tag);
        if let Some(known) = known.filter(|known| Some(known) != file.as_ref()) {
            self.update_sandbox(&known, peer)?;
        }
        let Some(file) = file else { return Ok(()) };
        self.attachments.insert(tag.to_owned(), file.clone());
        self.update_sandbox(&file, peer)?;
        if peer.is_some() { self.remove_earlier_attachments(&file) } else { Ok(()) }
    }

    /// Removes the attachments of deleted sandboxes that had the inode of this one. The plugin that has sent the
    /// request holds the lock of their files.
    fn remove_earlier_attachments(&mut self, file: &SandboxFile) -> Result<(), String> {
        let is_earlier = |_: &String, other: &mut SandboxFile| other.inode == file.inode && !other.has_same_netns(file);
        let mut earlier = self.attachments.extract_if(is_earlier);
        earlier.try_for_each(|(tag, _)| self.directory.remove_sandbox(&tag)).map_err(|error| error.to_string())
    }

    /// Opens or closes the sockets in a sandbox, so that they fit to all its attachments.
    fn update_sandbox(&mut self, file: &SandboxFile, peer: Option<i32>) -> Result<(), String> {
        // Sockets keep their namespace and its inode, so the file is that of an earlier sandbox.
        let open = self.open.get(&file.inode);
        if open.is_some_and(|open| !open.listeners.is_empty() && open.file.has_other_cookie(file.cookie)) {
            return Err(format!("{} does not exist any more", file.path));
        }

        let is_same = |other: &&SandboxFile| other.has_same_netns(file);
        let mut networks: Vec<String> =
            self.attachments.values().filter(is_same).map(|attachment| attachment.network.clone()).collect();
        networks.sort();
        networks.dedup();
        let servers: BTreeSet<IpAddr> =
            self.networks.get_all(&networks).iter().flat_map(|network| network.servers.clone()).collect();
        if networks.is_empty() {
            // The sandbox goes on without networks, or is deleted now.
            let closed = self.open.remove(&file.inode).filter(|closed| closed.redirected.is_some());
            return match closed.and_then(|_| find(file, peer)) {
                Some(path) => redirect(&path, &BTreeSet::new()),
                None => Ok(()),
            };
        }
        let path = find(file, peer).ok_or_else(|| format!("{} does not exist any more", file.path))?;
        let redirected: BTreeSet<IpAddr> = std::iter::once(IpAddr::V4(RESOLVER)).chain(servers).collect();
        // Without sockets, it is opened again: the other DNS server may have ended.
        if let Some(open) = self.open.get_mut(&file.inode).filter(|open| !open.listeners.is_empty()) {
            open.handler.set_networks(networks);
            let Some(known) = &mut open.redirected else { return Ok(()) };
            // Even if the addresses are the same: REPAIR restores rules that another program has deleted.
            redirect(&path, &redirected)?;
            *known = redirected;
            return Ok(());
        }
        let handler = Handler::new(Place::Sandbox, networks, &self.networks, &self.upstream);
        let open = OpenSandbox::open(file, &path, redirected, handler, &mut self.inherited)?;
        self.open.insert(file.inode, open);
        Ok(())
    }

    /// Listens on the host's addresses in the networks, if that is possible. Another DNS server may have the port.
    fn update_gateways(&mut self) {
        let names = self.directory.list_networks().unwrap_or_default();
        let mut networks: HashMap<IpAddr, Vec<String>> = HashMap::new();
        for name in names {
            for server in self.networks.get(&name).iter().flat_map(|network| network.servers.iter().copied()) {
                networks.entry(server).or_default().push(name.clone());
            }
        }
        self.gateways.retain(|address, _| networks.contains_key(address));
        for (address, names) in networks {
            if let Some(listener) = self.gateways.get(&address) {
                listener.set_networks(names);
            } else if let Ok(sockets) = Sockets::bind(SocketAddr::new(address, DNS_PORT), &mut self.inherited)
                && let Ok(listener) =
                    sockets.listen(Handler::new(Place::Gateway, names, &self.networks, &self.upstream))
            {
                self.gateways.insert(address, listener);
            }
        }
    }

    /// Whether questions from the sandbox of an attachment are answered.
    pub(crate) fn check(&self, tag: &str, peer: Option<i32>) -> Result<(), String> {
        let file = self.attachments.get(tag).ok_or("the resolver does not know the container")?;
        let open = self.open.get(&file.inode);
        let open = open.ok_or_else(|| format!("the resolver has no socket in {}", file.path))?;
        let path = find(file, peer).ok_or_else(|| format!("{} does not exist any more", file.path))?;
        if open.listeners.is_empty() && !in_sandbox(&path, has_other_resolver)? {
            return Err(format!("no DNS server answers at {RESOLVER} in {}", file.path));
        }

        let Some(redirected) = &open.redirected else { return Ok(()) };
        let complete = in_sandbox(&path, || DnsRedirection::exists(redirected))?.map_err(|error| error.to_string())?;
        if complete { Ok(()) } else { Err(format!("the firewall rule for DNS questions is missing in {}", file.path)) }
    }

    /// Closes the sockets in namespaces that do not have their path any more. Otherwise these would exist as long as
    /// the resolver.
    pub(crate) fn close_deleted(&mut self) {
        self.open.retain(|_, open| !open.is_visible || open.file.is_at(&open.file.path));
    }

    /// Closes the sockets in namespaces without a process, if their path is the process or cannot be seen here.
    pub(crate) fn close_abandoned(&mut self) {
        self.close_deleted();
        let unseen = self.open.values_mut().filter(|open| !open.is_visible);
        for open in unseen {
            open.abandoned = if find(&open.file, None).is_some() { 0 } else { open.abandoned + 1 };
        }
        self.open.retain(|_, open| open.abandoned < ABANDONED);
    }
}

impl OpenSandbox {
    fn open(
        file: &SandboxFile,
        path: &str,
        addresses: BTreeSet<IpAddr>,
        handler: Rc<Handler>,
        inherited: &mut Inherited,
    ) -> Result<Self, String> {
        let mut open_sockets = || in_sandbox(path, || open_sockets(&addresses, inherited));
        let mut opened = open_sockets()?;
        if opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable) {
            bring_up_loopback(path)?;
            opened = open_sockets()?;
        }
        let failed = |error| format!("cannot listen on {RESOLVER} in {}: {error}", file.path);
        let (sockets, is_redirected) = opened.map_err(failed)?;
        let redirected = is_redirected.then_some(addresses);
        let listen = |sockets: Sockets| sockets.listen(Rc::clone(&handler));
        let listeners = sockets.into_iter().map(listen).collect::<io::Result<_>>();
        let listeners = listeners.map_err(|error| format!("cannot use the sockets in {}: {error}", file.path))?;
        let (file, is_visible) = (file.clone(), file.is_at(&file.path));
        Ok(Self { file, is_visible, abandoned: 0, handler, listeners, redirected })
    }
}

/// A path by which the network namespace of a sandbox can be opened: its own, the same in the mount namespace of
/// `peer`, or that of a process in it.
fn find(file: &SandboxFile, peer: Option<i32>) -> Option<String> {
    let at_peer = peer.map(|process| format!("/proc/{process}/root{}", file.path));
    let known = std::iter::once(file.path.clone()).chain(at_peer).find(|path| file.is_at(path));
    let path = known.or_else(|| {
        let processes = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        processes.map(|process| format!("/proc/{process}/ns/net")).find(|path| file.is_at(path))
    })?;

    // A later namespace can have the same inode, and even the same path.
    let cookie = in_sandbox(&path, || linux::netns_cookie(UnixDatagram::unbound().ok()?.as_fd()));
    (!file.has_other_cookie(cookie.unwrap_or_default())).then_some(path)
}

/// Opens the sockets in the network namespace of this thread. Also returns whether questions to `addresses` are
/// redirected to them.
fn open_sockets(addresses: &BTreeSet<IpAddr>, inherited: &mut Inherited) -> io::Result<(Vec<Sockets>, bool)> {
    let has_inherited = inherited.has_socket_at(RESOLVER.into());
    if !has_inherited && has_other_resolver() {
        return Ok((Vec::new(), false));
    }

    let mut sockets = vec![Sockets::bind((RESOLVER, PORT).into(), inherited)?];
    // Without IPv6, no query arrives there.
    sockets.extend(Sockets::bind((Ipv6Addr::LOCALHOST, PORT).into(), inherited));
    if DnsRedirection::set(addresses, PORT).is_ok() {
        return Ok((sockets, true));
    }
    // Small kernels cannot redirect packets. Then a DNS server in the container cannot use port 53 of all addresses.
    Ok((vec![Sockets::bind((RESOLVER, DNS_PORT).into(), inherited)?], false))
}

/// Brings up `lo` in a sandbox. Container runtimes do it, but `ip netns add` does not.
fn bring_up_loopback(path: &str) -> Result<(), String> {
    let sandbox = Sandbox::open(path, false).map_err(|error| format!("cannot open {path}: {error}"))?;
    let mut kernel = Linux::open(Some(sandbox)).map_err(|error| error.to_string())?;
    let answers = kernel.apply(Netns::Sandbox, &[Change::Up(LinkName::Name("lo".into()), true)]);
    answers.into_iter().collect::<Result<(), _>>().map_err(|error| error.to_string())
}

/// Runs `work` in the network namespace of a sandbox.
fn in_sandbox<T>(path: &str, work: impl FnOnce() -> T) -> Result<T, String> {
    let sandbox = Sandbox::open(path, false).map_err(|error| format!("cannot open {path}: {error}"))?;
    sandbox.run(work).map_err(|error| error.to_string())
}

/// Redirects the questions to exactly these addresses in a sandbox.
fn redirect(path: &str, addresses: &BTreeSet<IpAddr>) -> Result<(), String> {
    let changed = in_sandbox(path, || DnsRedirection::set(addresses, PORT))?;
    let socket = changed.map_err(|error| error.to_string())?;
    // After rules were deleted, the kernel needs 10 to 20 ms to close the socket. Other containers need not wait for
    // that.
    std::thread::spawn(move || drop(socket));
    Ok(())
}

/// Whether another DNS server listens on 127.0.0.11 in this network namespace, as Docker's does: a socket has this
/// address and no peer. Where queries are redirected to this resolver, such a socket is that of a client.
fn has_other_resolver() -> bool {
    let address = format!("{:08X}:", u32::from_ne_bytes(RESOLVER.octets()));
    let sockets = fs::read_to_string("/proc/thread-self/net/udp").unwrap_or_default();
    let has_socket = sockets.lines().any(|line| {
        let mut columns = line.split_whitespace().skip(1);
        columns.next().is_some_and(|local| local.starts_with(&address)) && columns.next() == Some("00000000:0000")
    });
    has_socket && !DnsRedirection::exists(&BTreeSet::new()).unwrap_or_default()
}
