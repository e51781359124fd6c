//! Updates the containers' virtual addresses as soon as the files with the replicas change. A client that keeps an
//! address sends no query at which the files could be checked.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::{Rc, Weak};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};
use resolver_client::Directory;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::{spawn_local, yield_now};
use tokio::time::{sleep, timeout};

use super::sandbox::SandboxServices;
use super::writer;
use crate::networks::Networks;

/// How often all files are checked, even without a notification. This also repeats failed updates.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the files are checked if inotify is not available. Each user may have only a few inotify instances.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After a check that has changed nothing, the follower pauses for the check's duration times this factor. So steady
/// changes of other names in a large cluster take a fifth of the time at most.
const PAUSE_FACTOR: u32 = 4;
/// How long the follower works before it lets queries be answered.
const TIME_SLICE: Duration = Duration::from_millis(1);

/// The networks whose directories with remote containers are watched.
type Watches = BTreeMap<WatchDescriptor, String>;

/// The containers with virtual addresses, and the task that updates them.
#[derive(Debug)]
pub(crate) struct Follower {
    networks: Rc<Networks>,
    sandboxes: RefCell<Vec<Weak<SandboxServices>>>,
    changed: Arc<Notify>,
    /// The writer's queue.
    queue: UnboundedSender<Rc<SandboxServices>>,
}

impl Follower {
    /// Starts the tasks that keep the rules up to date. They cost nothing until a container has a virtual address.
    pub(crate) fn start(networks: &Rc<Networks>) -> Rc<Self> {
        let (queue, queued) = unbounded_channel();
        let networks = Rc::clone(networks);
        let follower = Rc::new(Self { networks, sandboxes: RefCell::default(), changed: Arc::default(), queue });
        spawn_local(Rc::clone(&follower).run());
        let of_writer = Rc::clone(&follower);
        spawn_local(writer::run(queued, move |sandbox| of_writer.follow(sandbox)));
        follower
    }

    /// Returns the empty list of a new container.
    pub(crate) fn new_sandbox(&self) -> Rc<SandboxServices> {
        SandboxServices::new(&self.networks, self.queue.clone())
    }

    /// Reads the files, and waits until the rules in the containers of a network agree with them.
    pub(crate) async fn follow_files(&self, network: &str) -> Result<(), String> {
        self.networks.expire();
        let mut outcome = Ok(());
        for sandbox in self.update_all().await {
            if sandbox.network_names().iter().any(|name| name == network) {
                outcome = outcome.and(sandbox.wait_for_changes().await);
            }
        }
        outcome
    }

    /// Follows the services of a container, unless it does so already or there are none.
    fn follow(&self, sandbox: &Rc<SandboxServices>) {
        let mut sandboxes = self.sandboxes.borrow_mut();
        if !sandbox.is_unused() && sandboxes.iter().all(|known| known.as_ptr() != Rc::as_ptr(sandbox)) {
            sandboxes.push(Rc::downgrade(sandbox));
            self.changed.notify_one();
        }
    }

    /// Compares each container's services with their replicas. Returns the containers that wait for the writer.
    async fn update_all(&self) -> Vec<Rc<SandboxServices>> {
        let sandboxes = self.sandboxes.borrow().clone();
        let mut waiting = Vec::new();
        let mut resumed_at = Instant::now();
        for sandbox in sandboxes.iter().filter_map(Weak::upgrade) {
            if sandbox.update() {
                waiting.push(sandbox);
            }
            if resumed_at.elapsed() > TIME_SLICE {
                yield_now().await;
                resumed_at = Instant::now();
            }
        }
        waiting
    }

    async fn run(self: Rc<Self>) {
        let mut inotify = None;
        let (sender, receiver) = mpsc::channel();
        let mut watches = None;
        let mut last_full_check = Instant::now();
        loop {
            let events = Vec::from_iter(receiver.try_iter());
            self.sandboxes.borrow_mut().retain(|sandbox| sandbox.upgrade().is_some_and(|sandbox| !sandbox.is_unused()));
            let sandboxes = self.sandboxes.borrow().clone();
            if sandboxes.is_empty() {
                watches = None;
                self.changed.notified().await;
                continue;
            }

            inotify = inotify.or_else(|| self.start_inotify(sender.clone()).ok());
            let old_watches = watches;
            watches = inotify.as_deref().and_then(|inotify| watch_networks(inotify, &sandboxes));
            let start = Instant::now();
            match &watches {
                // A new watch has missed the earlier changes.
                Some(current) if watches == old_watches && last_full_check.elapsed() < CHECK_INTERVAL => {
                    self.reload(&events, current);
                }
                _ => {
                    self.networks.expire();
                    last_full_check = start;
                }
            }

            if self.update_all().await.is_empty() {
                sleep(POLL_INTERVAL.min(start.elapsed() * PAUSE_FACTOR)).await;
            }

            let interval = if watches.is_some() { CHECK_INTERVAL } else { POLL_INTERVAL };
            // The timeout is no error.
            let _ = timeout(interval, self.changed.notified()).await;
        }
    }

    /// Reloads the files of remote containers that `events` name. After any other event, such as an overflow of
    /// inotify's queue, all files are checked.
    fn reload(&self, events: &[InotifyEvent], watches: &Watches) {
        for event in events {
            match watches.get(&event.wd).zip(event.name.as_ref()) {
                Some((network, file_name)) => self.networks.reload_host(network, file_name),
                None => return self.networks.expire(),
            }
        }
    }

    /// Starts the thread that reads inotify's events. tokio cannot wait for them without unsafe code.
    fn start_inotify(&self, sender: mpsc::Sender<InotifyEvent>) -> io::Result<Arc<Inotify>> {
        let inotify = Arc::new(Inotify::init(InitFlags::IN_CLOEXEC)?);
        let reader = Arc::clone(&inotify);
        let changed = Arc::clone(&self.changed);
        thread::Builder::new().spawn(move || {
            while let events @ (Ok(_) | Err(Errno::EINTR)) = reader.read_events() {
                // Sending fails only if the process is ending.
                let _ = events.into_iter().flatten().try_for_each(|event| sender.send(event));
                changed.notify_one();
            }
        })?;
        Ok(inotify)
    }
}

/// Watches the directories with the names of the containers' networks. Returns `None` if that fails.
fn watch_networks(inotify: &Inotify, sandboxes: &[Weak<SandboxServices>]) -> Option<Watches> {
    let directory = Directory::unlocked();
    let networks: BTreeSet<String> =
        sandboxes.iter().filter_map(Weak::upgrade).flat_map(|sandbox| sandbox.network_names()).collect();
    // A file is written in place if the file system has no room for a new one.
    let flags = AddWatchFlags::IN_MOVED_TO
        | AddWatchFlags::IN_DELETE
        | AddWatchFlags::IN_CREATE
        | AddWatchFlags::IN_CLOSE_WRITE;
    inotify.add_watch(&directory.networks(), flags).ok()?;
    inotify.add_watch(&directory.hosts(), flags).ok()?;

    let mut watches = Watches::new();
    for network in networks {
        match inotify.add_watch(&directory.hosts_of(&network), flags) {
            Ok(watch) => drop(watches.insert(watch, network)),
            // A network without remote containers has no directory. The watch of `hosts` reports its creation.
            Err(Errno::ENOENT) => {}
            Err(_) => return None,
        }
    }
    Some(watches)
}
