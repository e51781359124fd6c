//! The resident part: it has the leases, and renews and releases them. `start` says how it is started.
//!
//! It answers on a Unix socket. A request is one line of JSON, and so is its response.
//!
//! | `command` | more members | response |
//! |---|---|---|
//! | `ADD` | `network`, `container`, `ifname`, `netns`, `options` | the result of CNI 1.1.0 |
//! | `CHECK`, `DEL` | `network`, `container`, `ifname` | `{}` |
//! | `GC` | `network`, `valid`: a list of `container` and `ifname` | `{}` |
//! | `STATUS` | | `{}` |
//!
//! The response to a request that has failed is a CNI error object: `code`, `msg`, `details`.
//!
//! Each lease is a file beside the socket, so that a new process continues the work of one that has ended. An open file
//! of the network namespace keeps the interface until the address is given back, even if the container has ended.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use cni::json::{Json, Node};
use cni::{Code, Error, Version};
use linux::{Linux, Sandbox};
use model::{Change, Kernel, LinkName, Mac, Netns};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use system::daemon::{NewBinary, UPGRADE_INTERVAL, watch_binary};
use system::file::{self, Access, Durability};
use system::log;

use crate::client::{Answer, Client, Limits};
use crate::lease::{Attachment, Lease, now, parse_options};
use crate::message::{CLIENT_ID, Options};
use crate::socket::{leases_folder, lock, log_file};

/// CHECK found a difference.
const DRIFT: Code = Code::Other(100);
/// How often the agent looks for leases to renew, and for containers that have ended.
const INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between two requests for the same lease, in seconds (RFC 2131, section 4.4.5).
const MIN_PAUSE: u64 = 60;

/// How the agent works.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) socket: PathBuf,
    /// Folder in which the host's files are, if the agent runs in a container.
    pub(crate) host_prefix: String,
    pub(crate) limits: Limits,
    /// A plugin has started it. It ends when there is no lease left.
    pub(crate) started_by_plugin: bool,
}

/// A lease while the agent keeps it.
#[derive(Debug)]
struct Held {
    lease: Lease,
    netns: File,
    /// When the server is asked next, in seconds since 1970.
    next: u64,
}

/// A place for the lease of an attachment. It is locked while a server is asked.
type Slot = Arc<Mutex<Option<Held>>>;

/// The resident part.
pub(crate) struct Agent {
    settings: Settings,
    slots: Mutex<BTreeMap<Attachment, Slot>>,
    /// Number of requests that are answered now.
    requests: AtomicUsize,
}

/// Locks a mutex, also if a thread has panicked while it held it: each value is complete at all times.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Agent {
    /// Reads the leases of an earlier process.
    ///
    /// # Errors
    /// If the folder cannot be created or read.
    pub(crate) fn open(settings: Settings) -> io::Result<Arc<Self>> {
        let folder = leases_folder(&settings.socket);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        let agent = Self { settings, slots: Mutex::default(), requests: AtomicUsize::new(0) };
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            let read = fs::read(&path).map_err(|error| error.to_string());
            let lease = read.and_then(|text| Lease::parse(&text).map_err(|error| error.to_string()));
            match lease.and_then(|lease| agent.resume(lease)) {
                Ok(held) => {
                    drop(locked(&agent.slots).insert(held.lease.attachment.clone(), Arc::new(Mutex::new(Some(held)))))
                }
                Err(error) => {
                    log::warn(format!("{}: the lease is given up: {error}", path.display()));
                    let _ = fs::remove_file(&path);
                }
            }
        }
        Ok(Arc::new(agent))
    }

    /// Opens the network namespace of a lease again.
    fn resume(&self, lease: Lease) -> Result<Held, String> {
        let netns = self.open_netns(&lease.netns).map_err(|error| format!("{}: {error}", lease.netns))?;
        if inode(&netns) != Some(lease.inode) {
            return Err("its container has ended".into());
        }
        let next = lease.renewal();
        Ok(Held { lease, netns, next })
    }

    fn open_netns(&self, path: &str) -> io::Result<File> {
        File::open(format!("{}{path}", self.settings.host_prefix))
    }

    /// Answers requests until the agent is not needed any more. Executes the new binary after an upgrade.
    ///
    /// # Errors
    /// If the socket cannot be used.
    pub(crate) fn serve(self: &Arc<Self>, listener: &UnixListener) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        let mut last = Instant::now();
        // No channel: its thread-local storage would cost each call of each plugin an mmap(2).
        static UPGRADE: OnceLock<NewBinary> = OnceLock::new();
        watch_binary(|binary| drop(UPGRADE.set(binary)));
        loop {
            // A request that waits for a server is finished first.
            if self.requests.load(Ordering::SeqCst) == 0
                && let Some(binary) = UPGRADE.get()
            {
                return Err(binary.execute(&[]));
            }

            let timeout = INTERVAL.saturating_sub(last.elapsed()).min(UPGRADE_INTERVAL);
            let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
            poll(&mut [PollFd::new(listener.as_fd(), PollFlags::POLLIN)], timeout)?;
            match listener.accept() {
                Ok((stream, _)) => self.spawn(move |agent| agent.answer(&stream)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => log::warn(format!("accept a connection: {error}")),
            }
            if last.elapsed() >= INTERVAL {
                last = Instant::now();
                self.maintain();
                if self.end_if_idle(listener)? {
                    return Ok(());
                }
            }
        }
    }

    /// Runs a function in a thread of its own, because it waits for a server.
    fn spawn(self: &Arc<Self>, work: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let agent = Arc::clone(self);
        self.requests.fetch_add(1, Ordering::SeqCst);
        let run = move || {
            work(&agent);
            agent.requests.fetch_sub(1, Ordering::SeqCst);
        };
        if let Err(error) = thread::Builder::new().stack_size(256 << 10).spawn(run) {
            self.requests.fetch_sub(1, Ordering::SeqCst);
            log::warn(format!("start a thread: {error}"));
        }
    }

    /// Removes the socket if a plugin has started the agent and there is no lease left. The next plugin starts another
    /// one.
    fn end_if_idle(&self, listener: &UnixListener) -> io::Result<bool> {
        if !self.settings.started_by_plugin
            || !locked(&self.slots).is_empty()
            || self.requests.load(Ordering::SeqCst) > 0
        {
            return Ok(false);
        }
        let _lock = lock(&self.settings.socket)?;
        let is_asked = poll(&mut [PollFd::new(listener.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO)? > 0;
        if !is_asked {
            fs::remove_file(&self.settings.socket)?;
            file::remove(&log_file(&self.settings.socket))?;
        }
        Ok(!is_asked)
    }

    fn answer(self: &Arc<Self>, stream: &UnixStream) {
        let mut line = String::new();
        let read = stream.set_read_timeout(Some(INTERVAL)).and_then(|()| BufReader::new(stream).read_line(&mut line));
        if read.is_err() || line.is_empty() {
            return;
        }
        let answer = Json::parse(line.as_bytes()).and_then(|json| self.run(&Node::root(&json)));
        let answer = answer.map_or_else(|error| error.print(None), |json| json.to_string());
        // The plugin may have been killed.
        let _ = (&*stream).write_all(format!("{}\n", answer.replace('\n', " ")).as_bytes());
    }

    fn run(self: &Arc<Self>, request: &Node<'_>) -> Result<Json, Error> {
        let nothing = |()| Json::Object(Vec::new());
        match request.required_text("command")? {
            "ADD" => self.add(request),
            "CHECK" => self.check(&Attachment::parse(request)?).map(nothing),
            "DEL" => {
                self.release(&Attachment::parse(request)?);
                Ok(nothing(()))
            }
            "GC" => self.release_invalid(request).map(nothing),
            "STATUS" => Ok(nothing(())),
            other => Err(Error::internal(format!("unknown command {other}"))),
        }
    }

    fn slot(&self, attachment: &Attachment) -> Slot {
        Arc::clone(locked(&self.slots).entry(attachment.clone()).or_default())
    }

    /// Forgets a slot that has no lease.
    fn remove_empty(&self, attachment: &Attachment) {
        let mut slots = locked(&self.slots);
        // Two references: this one, and that of the caller. If there are more, another request waits for the slot.
        if slots
            .get(attachment)
            .is_some_and(|slot| Arc::strong_count(slot) <= 2 && slot.try_lock().is_ok_and(|held| held.is_none()))
        {
            slots.remove(attachment);
        }
    }

    fn add(&self, request: &Node<'_>) -> Result<Json, Error> {
        let attachment = Attachment::parse(request)?;
        let path = request.required_text("netns")?;
        let opened = self.open_netns(path);
        let netns = opened
            .map_err(|error| Error::new(Code::InvalidNetns, format!("failed to open netns {path:?}: {error}")))?;
        let slot = self.slot(&attachment);
        let mut held = locked(&slot);
        let inode = inode(&netns).unwrap_or_default();
        let added = match &*held {
            // A second ADD, for example after a plugin was killed.
            Some(held) if held.lease.inode == inode && held.lease.end() > now() => Ok(()),
            _ => self.acquire(&attachment, path, netns, inode, request).map(|new| *held = Some(new)),
        };
        let result = held.as_ref().map(|held| held.lease.result());
        drop(held);
        self.remove_empty(&attachment);
        added?;
        result.unwrap_or_default().to_json(Version::V1_1_0)
    }

    fn acquire(
        &self,
        attachment: &Attachment,
        path: &str,
        netns: File,
        inode: u64,
        request: &Node<'_>,
    ) -> Result<Held, Error> {
        let mut sent = parse_options(request, "options")?;
        sent.entry(CLIENT_ID).or_insert_with(|| attachment.client_id());
        let client = open_client(&netns, &attachment.ifname)?;
        let acquired = client.acquire(&sent, self.settings.limits).map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => {
                let seconds = self.settings.limits.total.as_secs();
                Error::internal(format!("no DHCP server has answered on {} for {seconds} seconds", attachment.ifname))
                    .with_details(
                        "is the master connected to the LAN, and does its switch accept further MAC addresses?",
                    )
            }
            _ => Error::internal(format!("ask for an address on {}: {error}", attachment.ifname)),
        })?;
        let server = (acquired.message.server().unwrap_or(Ipv4Addr::UNSPECIFIED), acquired.server_mac);
        if !acquired.has_subnet() {
            let _ = client.release(acquired.message.address, server, &sent);
            return Err(Error::internal("DHCP option Subnet Mask not found in DHCPACK")
                .with_details("the server must send it; without \"request\" in ipam, it is asked for"));
        }
        let address = acquired.message.address;
        let mut lease = Lease {
            attachment: attachment.clone(),
            netns: path.to_owned(),
            inode,
            address,
            server,
            since: now(),
            received: Options::new(),
            sent,
        };
        lease.update(acquired);
        if let Err(error) = self.save(&lease) {
            let _ = client.release(address, server, &lease.sent);
            return Err(Error::new(Code::Io, format!("cannot save the lease: {error}")));
        }
        let next = lease.renewal();
        Ok(Held { lease, netns, next })
    }

    /// Writes the file of a lease. It gets its name when it is complete.
    fn save(&self, lease: &Lease) -> io::Result<()> {
        let path = self.file(&lease.attachment);
        let text = lease.to_json().to_string();
        file::replace(&path, &path.with_extension("new"), text.as_bytes(), Access::Private, Durability::Volatile)
    }

    fn file(&self, attachment: &Attachment) -> PathBuf {
        leases_folder(&self.settings.socket).join(attachment.file_name())
    }

    fn check(&self, attachment: &Attachment) -> Result<(), Error> {
        let slot = locked(&self.slots).get(attachment).cloned();
        let is_valid = slot.is_some_and(|slot| locked(&slot).as_ref().is_some_and(|held| held.lease.end() > now()));
        let missing = || {
            Error::new(DRIFT, format!("dhcp: there is no lease for {} of {}", attachment.ifname, attachment.container))
        };
        if is_valid {
            Ok(())
        } else {
            Err(missing().with_details("it has expired, or was released: connect the container again"))
        }
    }

    /// Gives the address of an attachment back, if it has one.
    fn release(&self, attachment: &Attachment) {
        let Some(slot) = locked(&self.slots).get(attachment).cloned() else { return };
        let mut held = locked(&slot);
        if let Some(held) = held.take() {
            self.release_held(&held);
        }
        drop(held);
        self.remove_empty(attachment);
    }

    /// The server must not learn that the address is free before the file is deleted: a new process would renew it.
    fn release_held(&self, held: &Held) {
        let Held { lease, netns, .. } = held;
        let _ = fs::remove_file(self.file(&lease.attachment));
        let released = open_client(netns, &lease.attachment.ifname).and_then(|client| {
            client.release(lease.address, lease.server, &lease.sent).map_err(|error| Error::internal(error.to_string()))
        });
        if let Err(error) = released {
            // The server will notice that the lease is not renewed.
            log::warn(format!("{} was not given back: {error}", lease.address));
        }
    }

    fn release_invalid(&self, request: &Node<'_>) -> Result<(), Error> {
        let network = request.required_text("network")?;
        let mut valid = Vec::new();
        for entry in request.list("valid")? {
            valid.push((entry.required_text("container")?, entry.required_text("ifname")?));
        }
        let all: Vec<Attachment> = locked(&self.slots).keys().cloned().collect();
        let is_valid = |one: &Attachment| one.network != network || valid.contains(&(&one.container, &one.ifname));
        all.iter().filter(|one| !is_valid(one)).for_each(|one| self.release(one));
        Ok(())
    }

    /// Renews the leases for which it is time, and gives back those whose container has ended.
    fn maintain(self: &Arc<Self>) {
        let all: Vec<(Attachment, Slot)> =
            locked(&self.slots).iter().map(|(key, slot)| (key.clone(), Arc::clone(slot))).collect();
        for (attachment, slot) in all {
            // If it is locked, a server is being asked.
            let Ok(held) = slot.try_lock() else { continue };
            let Some(lease) = held.as_ref() else { continue };
            let has_ended =
                self.open_netns(&lease.lease.netns).ok().and_then(|file| inode(&file)) != Some(lease.lease.inode);
            let is_due = lease.next <= now();
            drop(held);
            if has_ended {
                self.spawn(move |agent| agent.release(&attachment));
            } else if is_due {
                self.spawn(move |agent| agent.renew(&attachment));
            }
        }
    }

    fn renew(&self, attachment: &Attachment) {
        let Some(slot) = locked(&self.slots).get(attachment).cloned() else { return };
        let mut slot = locked(&slot);
        let Some(held) = slot.as_mut().filter(|held| held.next <= now()) else { return };
        let Held { lease, netns, next } = held;
        // After T2, any server may extend the lease.
        let server = Some(lease.server).filter(|_| now() < lease.rebinding());
        let answer = match open_client(netns, &attachment.ifname) {
            Ok(client) => {
                client.renew(lease.address, server, &lease.sent, self.settings.limits).unwrap_or(Answer::None)
            }
            Err(_) => Answer::None,
        };
        match answer {
            Answer::Accepted(acquired) => {
                lease.update(acquired);
                *next = lease.renewal();
                if let Err(error) = self.save(lease) {
                    log::warn(format!("cannot save the lease of {}: {error}", lease.address));
                }
                return;
            }
            Answer::None if now() < lease.end() => {
                let limit = if now() < lease.rebinding() { lease.rebinding() } else { lease.end() };
                *next = (now() + (limit.saturating_sub(now()) / 2).max(MIN_PAUSE)).min(limit.max(now() + 1));
                return;
            }
            Answer::None | Answer::Refused => {}
        }
        let (address, ifname, id) = (lease.address, &attachment.ifname, &attachment.container);
        log::warn(format!(
            "the lease of {address} has ended: {ifname} of {id} is brought down, because the address may be given to others"
        ));
        if let Err(error) = bring_down(netns, ifname) {
            log::warn(format!("bring {ifname} of {id} down: {error}"));
        }
        let _ = fs::remove_file(self.file(attachment));
        *slot = None;
    }
}

fn inode(file: &File) -> Option<u64> {
    file.metadata().ok().map(|metadata| metadata.ino())
}

fn open_sandbox(netns: &File) -> Result<Linux, Error> {
    let path = format!("/proc/thread-self/fd/{}", netns.as_raw_fd());
    let sandbox = Sandbox::open(&path, false).map_err(|error| Error::new(Code::InvalidNetns, error.to_string()))?;
    Ok(Linux::open(Some(sandbox))?)
}

/// Opens the client of an interface, and brings it up.
fn open_client(netns: &File, ifname: &str) -> Result<Client, Error> {
    let mut linux = open_sandbox(netns)?;
    let name = LinkName::Name(ifname.to_owned());
    let link = linux.link(Netns::Sandbox, &name)?;
    let link = link.ok_or_else(|| Error::internal(format!("there is no interface {ifname} in the sandbox")))?;
    if !link.up {
        linux.apply(Netns::Sandbox, &[Change::Up(name, true)]).into_iter().collect::<Result<(), _>>()?;
    }
    let [_, _, a, b, c, d] = linux.random_mac().0;
    let socket = linux.open_packet_socket(Netns::Sandbox, link.index)?;
    Ok(Client { socket, mac: link.mac.unwrap_or(Mac([0; 6])), id: u32::from_be_bytes([a, b, c, d]) })
}

fn bring_down(netns: &File, ifname: &str) -> Result<(), Error> {
    let change = Change::Up(LinkName::Name(ifname.to_owned()), false);
    Ok(open_sandbox(netns)?.apply(Netns::Sandbox, &[change]).into_iter().collect::<Result<(), _>>()?)
}
