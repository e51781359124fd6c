//! The main loop of `dhcp daemon`.
//!
//! The loop accepts the plugin's requests on a Unix socket, and handles each in its own thread. Once a second (a
//! *tick*), it queues the leases that are due for renewal, and starts worker threads for them. Every ten seconds (a
//! *sweep*), it also queues the leases of ended containers for release, and checks whether the daemon can exit.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use cni_protocol::json::Json;
use cni_protocol::{AttachmentId, Error, Version};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use system::daemon::{NewBinary, watch_binary};
use system::{file, log};

use crate::clock::now;
use crate::leases::{Leases, locked};
use crate::protocol::{DaemonRequest, unknown_command};
use crate::settings::DaemonSettings;
use crate::socket::{lock, log_file};

/// How often the daemon looks for leases to renew. It polls, because a long timer would fire late after a suspend.
const TICK: Duration = Duration::from_secs(1);
/// How often the daemon checks for ended containers, and whether it can exit.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// How long the daemon waits for a connected plugin to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of file descriptors that a worker thread needs for one lease.
const FILES_PER_WORKER: rlim_t = 8;
/// The maximum number of worker threads that renew leases.
const MAX_WORKERS: rlim_t = 256;

/// Which leases [`Daemon::schedule`] queues.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scan {
    /// The leases whose renewal or retry is due.
    Due,
    /// The due leases, and the leases whose container has ended. This costs a stat(2) for each lease.
    Sweep,
}

pub(crate) struct Daemon {
    leases: Leases,
    /// The number of requests in progress.
    requests: AtomicUsize,
    /// The due leases that wait for a worker thread. Workers pop from the end.
    queue: Mutex<Vec<AttachmentId>>,
    /// The leases that a worker thread is processing.
    working: Mutex<BTreeSet<AttachmentId>>,
    max_workers: usize,
}

impl Daemon {
    /// Creates the daemon, and loads the leases that an earlier daemon has saved.
    pub(crate) fn open(settings: DaemonSettings) -> Arc<Self> {
        // Budget the file descriptors: half for open network namespaces, a quarter for worker threads, and the rest for
        // the plugin's requests.
        let files = raise_file_limit();
        let max_workers = (files / 4 / FILES_PER_WORKER).clamp(1, MAX_WORKERS) as usize;
        let leases = Leases::open(settings, files / 2);
        Arc::new(Self { leases, requests: 0.into(), queue: Mutex::default(), working: Mutex::default(), max_workers })
    }

    /// Answers requests until the daemon is not needed any more. Executes the new binary after an upgrade.
    pub(crate) fn serve(self: &Arc<Self>, listener: &UnixListener) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        // The thread of `watch_binary` notifies the loop below through the static `UPGRADE`. A channel would need
        // thread-local storage, which would add an mmap(2) to every plugin call, because the daemon and all plugins
        // share one binary.
        static UPGRADE: OnceLock<NewBinary> = OnceLock::new();
        watch_binary(|binary| drop(UPGRADE.set(binary)));

        let socket_inode = inode(&self.leases.settings.socket);
        let mut next_tick = Instant::now();
        let mut next_sweep = Instant::now() + SWEEP_INTERVAL;
        loop {
            // Execute the new binary only when no request is in progress. Renewals may be interrupted, because the new
            // binary repeats them.
            if self.requests.load(Ordering::SeqCst) == 0
                && let Some(binary) = UPGRADE.get()
            {
                // `execute` returns only if exec fails. The empty list passes no descriptors to the new binary.
                return Err(binary.execute(&[]));
            }

            self.accept(listener, next_tick.saturating_duration_since(Instant::now()));
            if Instant::now() < next_tick {
                continue;
            }
            next_tick = Instant::now() + TICK;
            let scan = if Instant::now() >= next_sweep { Scan::Sweep } else { Scan::Due };
            self.schedule(scan);

            if scan == Scan::Sweep {
                next_sweep = Instant::now() + SWEEP_INTERVAL;
                match self.remove_socket_if_idle(listener, socket_inode) {
                    Ok(true) => return Ok(()),
                    Ok(false) => {}
                    Err(error) => log::warn(format!("cannot remove the idle daemon's socket: {error}; trying again")),
                }
            }
        }
    }

    /// Waits for a connection, and handles its request in a new thread.
    fn accept(self: &Arc<Self>, listener: &UnixListener, timeout: Duration) {
        // Round up to whole milliseconds, so that poll(2) does not return just before the next tick.
        let timeout = PollTimeout::try_from(timeout + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX);
        let _ = poll(&mut [PollFd::new(listener.as_fd(), PollFlags::POLLIN)], timeout);
        let stream = match listener.accept() {
            Ok((stream, _)) => stream,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Err(error) => {
                // After an error such as EMFILE, the connection stays in the backlog, so the next poll(2) on the
                // listener would return at once. Sleep to avoid a busy loop; `poll` without descriptors is a sleep.
                log::warn(format!("cannot accept a connection from a plugin: {error}; trying again"));
                let _ = poll(&mut [], timeout);
                return;
            }
        };

        self.requests.fetch_add(1, Ordering::SeqCst);
        let is_started = self.spawn(move |daemon| {
            daemon.answer(&stream);
            daemon.requests.fetch_sub(1, Ordering::SeqCst);
        });
        if !is_started {
            self.requests.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Queues the leases that are due for renewal, the most overdue first, and starts worker threads for them.
    fn schedule(self: &Arc<Self>, scan: Scan) {
        let now = now();
        let mut due = self.leases.select(|renewal| {
            let has_ended = scan == Scan::Sweep && self.leases.settings.has_container_ended(&renewal.lease);
            // `i64::MIN` makes the lease of an ended container the most overdue.
            let due_at = if has_ended { i64::MIN } else { renewal.due() };
            (due_at <= now).then(|| (due_at, renewal.lease.attachment.clone()))
        });
        due.sort_unstable();

        let mut queue = locked(&self.queue);
        let working = locked(&self.working).clone();
        *queue = due.into_iter().rev().map(|(_, attachment)| attachment).collect();
        queue.retain(|attachment| !working.contains(attachment));
        let threads = queue.len().min(self.max_workers.saturating_sub(working.len()));
        drop(queue);
        for _ in 0..threads {
            self.spawn(Self::work);
        }
    }

    /// Runs a worker thread: renews the queued leases until the queue is empty. A lease whose container has ended is
    /// released instead.
    fn work(&self) {
        while let Some(attachment) = self.take_from_queue() {
            self.leases.maintain(&attachment);
            locked(&self.working).remove(&attachment);
        }
    }

    /// Moves the most overdue lease from `queue` to `working`, and returns it. Returns `None` if the queue is empty, or
    /// if `max_workers` threads are already busy.
    fn take_from_queue(&self) -> Option<AttachmentId> {
        let mut queue = locked(&self.queue);
        let mut working = locked(&self.working);
        if working.len() >= self.max_workers {
            return None;
        }
        let attachment = queue.pop()?;
        working.insert(attachment.clone());
        Some(attachment)
    }

    /// Runs `work` in a new thread, so that it can wait for a DHCP server. Returns whether the thread has started.
    fn spawn(self: &Arc<Self>, work: impl FnOnce(&Self) + Send + 'static) -> bool {
        let daemon = Arc::clone(self);
        let spawned = thread::Builder::new().stack_size(256 << 10).spawn(move || work(&daemon));
        let advice = "requests and renewals need threads; check the free memory and the daemon's task limit (TasksMax)";
        spawned.inspect_err(|error| log::warn(format!("cannot start a thread: {error}; {advice}"))).is_ok()
    }

    /// Removes the socket and returns `true` if the daemon can exit: a plugin has started it, and no lease or request
    /// is left. The next ADD starts a new daemon.
    fn remove_socket_if_idle(&self, listener: &UnixListener, socket_inode: Option<u64>) -> io::Result<bool> {
        let DaemonSettings { socket, started_by_plugin, .. } = &self.leases.settings;
        // Check for running requests first, and for leases second. In the opposite order, a request could add its lease
        // and finish between the two checks, and the daemon would exit although it has a lease to renew.
        if !started_by_plugin || self.requests.load(Ordering::SeqCst) > 0 || !self.leases.is_empty() {
            return Ok(false);
        }

        let _lock = lock(socket)?;
        // A plugin may have connected just now. The daemon must then keep running to answer it.
        let has_pending_connection =
            poll(&mut [PollFd::new(listener.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO)? > 0;
        // Remove the socket file only if its inode is still this daemon's. After a switch back to the reference
        // plugins, their daemon may have created its own socket at this path.
        if !has_pending_connection && inode(socket) == socket_inode {
            file::remove(socket)?;
            let _ = fs::remove_file(log_file(socket));
        }
        Ok(!has_pending_connection)
    }

    /// Reads one request from a plugin's connection, executes it, and writes the response as one line of JSON.
    fn answer(&self, stream: &UnixStream) {
        let mut line = String::new();
        let timeout = Some(REQUEST_TIMEOUT);
        let read = stream.set_read_timeout(timeout).and_then(|()| BufReader::new(stream).read_line(&mut line));
        if read.is_err() || line.is_empty() {
            return;
        }

        // The process id is 0 if the plugin is in a PID namespace that the daemon cannot see.
        let plugin_pid = getsockopt(stream, PeerCredentials).ok().map(|peer| peer.pid()).filter(|pid| *pid != 0);
        let response = self.run(&line, plugin_pid).map_or_else(|error| error.print(None), |json| json.to_string());
        // Ignore errors: the plugin may have been killed.
        let _ = (&*stream).write_all(format!("{}\n", response.replace('\n', " ")).as_bytes());
    }

    fn run(&self, line: &str, plugin_pid: Option<i32>) -> Result<Json, Error> {
        let with_address = |address: Ipv4Addr| Json::Object(vec![("address".into(), address.to_string().into())]);
        match DaemonRequest::parse(line)? {
            DaemonRequest::Add(request) => return self.leases.add(&request, plugin_pid)?.to_json(Version::V1_1_0),
            DaemonRequest::Check(attachment) => return self.leases.check(&attachment).map(with_address),
            DaemonRequest::Repair(request) => return self.leases.repair(&request).map(with_address),
            DaemonRequest::Del(attachment) => self.leases.release(&attachment),
            DaemonRequest::Gc { network, valid } => self.leases.release_invalid(&network, &valid),
            DaemonRequest::Status { network: Some(network) } => self.leases.status(&network)?,
            DaemonRequest::Status { network: None } => {}
            DaemonRequest::Unknown => return Err(unknown_command(line)),
        }
        Ok(Json::Object(Vec::new()))
    }
}

fn inode(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|file| file.ino())
}

/// Raises the soft `RLIMIT_NOFILE`, which is inherited from the runtime, to the hard limit. Returns the resulting
/// limit.
fn raise_file_limit() -> rlim_t {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1024, 1024));
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard)
}
