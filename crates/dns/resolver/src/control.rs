//! The main loop of `cnm-resolver`. It handles the CNI plugins' requests on the control socket, and notices network
//! namespaces that are deleted without DEL.
//!
//! The plugins describe the networks and containers in files under `/run/cnm-dns`. After changing a file, a plugin
//! sends a request, so that the resolver applies the change.
//!
//! The resolver has DNS sockets inside each container's network namespace. An open socket keeps its namespace alive, so
//! the resolver must close the sockets when the container is gone.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use resolver_client::{Directory, OK};
use system::daemon::watch_binary;
use system::log;
use system::socket::{Replace, listen};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_local, yield_now};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::forward::pending;
use crate::inherited_sockets::InheritedSockets;
use crate::retry;
use crate::sandboxes::{Failure, Sandboxes};

/// How long the resolver waits for a CNI plugin to send its request on the control socket.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest request, in bytes.
const MAX_REQUEST: u64 = 1024;
/// The minimum time between two reactions to mount changes. Starting one container changes many mounts.
const MOUNTS_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after accept(2) has failed on the control socket.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// How often to look for ended containers that no change of the resolver's mount table announces.
const ENDED_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check whether any process still runs in a container's network namespace.
///
/// The resolver normally notices a deleted namespace when its mount disappears. This check covers the namespaces whose
/// mounts the resolver cannot see, as with rootless podman.
const PROCESSES_INTERVAL: Duration = Duration::from_secs(10);
/// How long an upgrade waits for a moment without TCP connections, which it would close.
const CONNECTIONS_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECTIONS_INTERVAL: Duration = Duration::from_millis(1);
/// The first pause between two attempts of something that has failed. The pause doubles after each attempt.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause between two attempts of something that has failed.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// Answers DNS queries and the CNI plugins' requests until no container is left. If an upgrade replaces the resolver's
/// binary, this process executes the new binary.
///
/// `inherited` has the open sockets of the resolver that ran before an upgrade.
pub(crate) async fn serve(directory: &Directory, lock: &File, inherited: InheritedSockets) -> io::Result<()> {
    let socket = directory.socket();
    let listener = retry("create the control socket", || listen(&socket, Replace::Always))?;
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    let (address_sender, mut address_changes) = mpsc::unbounded_channel();
    let sandboxes = Rc::new(RefCell::new(Sandboxes::new(inherited, address_sender)));
    // Read the plugins' files only after the socket exists. Otherwise a plugin could change a file that was already
    // read, and find no socket on which to report the change.
    for error in sandboxes.borrow_mut().update_all() {
        log::warn(format!(
            "cannot restore container DNS: {error}; `cnm status` shows whether a running container is affected"
        ));
    }
    spawn_local(close_unmounted(Rc::clone(&sandboxes)));
    spawn_local(repeat(ENDED_INTERVAL, Rc::clone(&sandboxes), Sandboxes::close_ended));
    spawn_local(repeat(PROCESSES_INTERVAL, Rc::clone(&sandboxes), Sandboxes::close_abandoned));
    let (notify, mut upgrades) = mpsc::unbounded_channel();
    watch_binary(move |binary| drop(notify.send(binary)));

    let mut retry_at = Instant::now();
    let mut retry_pause = MIN_RETRY_PAUSE;
    let mut requests = JoinSet::new();
    while !requests.is_empty() || !sandboxes.borrow_mut().are_unused() {
        let needs_retry = sandboxes.borrow().needs_retry();
        if !needs_retry {
            retry_at = Instant::now();
            retry_pause = MIN_RETRY_PAUSE;
        }

        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = requests.join_next() => continue,
            Some(inode) = address_changes.recv() => {
                sandboxes.borrow_mut().follow_podman(inode);
                continue;
            }
            () = sleep_until(retry_at), if needs_retry => {
                // `update_all` logs its failures.
                sandboxes.borrow_mut().update_all();
                retry_at = Instant::now() + retry_pause;
                retry_pause = MAX_RETRY_PAUSE.min(retry_pause * 2);
                continue;
            }
            Some(binary) = upgrades.recv() => {
                while requests.join_next().await.is_some() {}
                let deadline = Instant::now() + CONNECTIONS_TIMEOUT;
                while sandboxes.borrow().has_connections() && Instant::now() < deadline {
                    sleep(CONNECTIONS_INTERVAL).await;
                }

                let sandboxes = sandboxes.borrow();
                // Pass the sockets, the lock and the unanswered queries to the new binary. `execute` returns only if it
                // fails. The queries are not worth a failed upgrade.
                let queries = pending::save().ok();
                let files = [Some(lock), queries.as_ref()].into_iter().flatten().map(AsFd::as_fd);
                let descriptors: Vec<_> = sandboxes.descriptors().chain(files).collect();
                return retry("execute the new binary", || Err(binary.execute(&descriptors)));
            }
        };
        let Ok((stream, _)) = accepted else {
            // accept(2) usually fails because the process is out of file descriptors. Retry instead of exiting, because
            // the open DNS sockets keep working.
            sleep(ERROR_PAUSE).await;
            continue;
        };
        // Ignore errors: the CNI plugin that has sent the request then gets no response, and reports that itself.
        requests.spawn_local(handle_request(stream, Rc::clone(&sandboxes)));
    }
    let _ = fs::remove_file(directory.log());
    fs::remove_file(&socket)
}

/// Reads one request from the control socket, executes it, and responds with `ok` or an error message.
async fn handle_request(mut stream: UnixStream, sandboxes: Rc<RefCell<Sandboxes>>) -> io::Result<()> {
    let mut request = String::new();
    timeout(REQUEST_TIMEOUT, (&mut stream).take(MAX_REQUEST).read_to_string(&mut request)).await??;
    // Get the PID of the CNI plugin that has sent the request. The path of a container's network namespace may exist
    // only in that plugin's mount namespace, and can then be opened only with the help of this PID.
    let plugin_pid = stream.peer_cred()?.pid();
    let error = execute(&request, plugin_pid, &sandboxes).await.err().map(|failure| failure.to_string());
    // Let the DNS sockets close before responding. The resolver closes a socket by aborting the task that owns it.
    // Tokio drops an aborted task, and with it the socket, only after the current task has yielded.
    for _ in 0..2 {
        yield_now().await;
    }
    stream.write_all(error.as_deref().unwrap_or(OK).as_bytes()).await
}

/// Executes a request; see `crates/dns/resolver-client/src/resolver.rs`. Other requests and queries go on while it
/// waits for the rules of virtual addresses.
async fn execute(request: &str, plugin_pid: Option<i32>, sandboxes: &RefCell<Sandboxes>) -> Result<(), Failure> {
    let first_error = |errors: Vec<String>| errors.into_iter().next().map_or(Ok(()), |error| Err(error.into()));
    let line = request.trim();
    match line.split_once(' ') {
        Some(("add" | "update", tag)) => {
            let changed_services = sandboxes.borrow_mut().update(tag, plugin_pid)?;
            for services in changed_services {
                // In a container that is still served, the writer logs a failure and tries again.
                let outcome = services.wait_for_changes().await;
                if services.is_closed() {
                    outcome?;
                }
            }
            Ok(())
        }
        Some(("check", tag)) => {
            let rest = sandboxes.borrow_mut().check(tag, plugin_pid)?;
            Ok(rest.await?)
        }
        Some(("follow", network)) => {
            let services = Rc::clone(&sandboxes.borrow().services);
            Ok(services.follow_files(network).await?)
        }
        None if matches!(line, "ready" | "version") => Ok(()),
        None if line == "update" => first_error(sandboxes.borrow_mut().update_all()),
        None if line == "catch-up" => first_error(sandboxes.borrow_mut().catch_up()),
        None if line == "podman" => {
            sandboxes.borrow_mut().follow_podman_everywhere();
            Ok(())
        }
        None if line == "check" => Ok(sandboxes.borrow_mut().gateways.check()?),
        _ => Err(format!("unknown request {request:?}").into()),
    }
}

/// Closes a sandbox's sockets when its network namespace is unmounted. A runtime may delete the namespace without DEL.
async fn close_unmounted(sandboxes: Rc<RefCell<Sandboxes>>) {
    let mut pause = MIN_RETRY_PAUSE;
    while let Err(error) = watch_mounts(|| sandboxes.borrow_mut().close_deleted()).await {
        log::warn(format!("cannot watch the mount table for deleted containers: {error}; trying again"));
        sleep(pause).await;
        pause = MAX_RETRY_PAUSE.min(pause * 2);
    }
}

/// Calls `on_change` at once, and then whenever something is mounted or unmounted. Returns only after an error.
///
/// A separate thread polls the mount table, because tokio cannot wait for its events without unsafe code.
async fn watch_mounts(on_change: impl Fn()) -> io::Result<()> {
    let mounts = File::open("/proc/self/mountinfo")?;
    let (sender, mut changes) = mpsc::channel(1);
    let poller = thread::Builder::new().spawn(move || -> io::Result<()> {
        loop {
            // The kernel reports each mount change once, as `POLLPRI`.
            match poll(&mut [PollFd::new(mounts.as_fd(), PollFlags::POLLPRI)], PollTimeout::NONE) {
                // Ignore a full channel: the change in it stands for this change, too.
                Ok(_) | Err(Errno::EINTR) => _ = sender.try_send(()),
                Err(errno) => return Err(errno.into()),
            }
        }
    })?;

    on_change();
    while changes.recv().await.is_some() {
        on_change();
        sleep(MOUNTS_INTERVAL).await;
    }
    poller.join().unwrap_or_else(|_| Err(io::Error::other("the thread has panicked")))
}

/// Calls `close` periodically, for the deleted network namespaces that `close_unmounted` misses.
async fn repeat(interval: Duration, sandboxes: Rc<RefCell<Sandboxes>>, close: fn(&mut Sandboxes)) {
    loop {
        sleep(interval).await;
        close(&mut sandboxes.borrow_mut());
    }
}
