//! Updates the containers' virtual addresses as soon as the files with the replicas change. A client that keeps an
//! address sends no query at which the files could be checked.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use resolver_client::Directory;
use tokio::sync::Notify;
use tokio::task::{spawn_local, yield_now};
use tokio::time::{sleep, timeout};

use super::sandbox::SandboxServices;
use crate::networks::Networks;

/// How often the files are checked without a notification. This also repeats failed updates.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the files are checked if inotify is not available. Each user may have only a few inotify instances.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After a check that has changed nothing, the follower pauses for the check's duration times this factor. So steady
/// changes of other names in a large cluster take a fifth of the time at most.
const PAUSE_FACTOR: u32 = 4;

/// The containers with virtual addresses, and the task that updates them.
#[derive(Debug)]
pub(crate) struct Follower {
    networks: Rc<Networks>,
    sandboxes: RefCell<Vec<Weak<SandboxServices>>>,
    changed: Arc<Notify>,
}

impl Follower {
    pub(crate) fn new(networks: &Rc<Networks>) -> Rc<Self> {
        Rc::new(Self { networks: Rc::clone(networks), sandboxes: RefCell::default(), changed: Arc::default() })
    }

    /// Starts the task. It costs nothing until a container has a virtual address.
    pub(crate) fn start(self: &Rc<Self>) {
        spawn_local(Rc::clone(self).run());
    }

    /// Follows the services of a container, unless it does so already or there are none.
    pub(crate) fn follow(&self, sandbox: &Rc<SandboxServices>) {
        let mut sandboxes = self.sandboxes.borrow_mut();
        if !sandbox.is_empty() && sandboxes.iter().all(|known| known.as_ptr() != Rc::as_ptr(sandbox)) {
            sandboxes.push(Rc::downgrade(sandbox));
            self.changed.notify_one();
        }
    }

    async fn run(self: Rc<Self>) {
        let mut inotify = None;
        loop {
            self.sandboxes.borrow_mut().retain(|sandbox| sandbox.upgrade().is_some_and(|sandbox| !sandbox.is_empty()));
            let sandboxes = self.sandboxes.borrow().clone();
            if sandboxes.is_empty() {
                self.changed.notified().await;
                continue;
            }

            inotify = inotify.or_else(|| self.start_inotify().ok());
            let is_watched = inotify.as_deref().is_some_and(|inotify| watch_networks(inotify, &sandboxes));
            let start = Instant::now();
            self.networks.expire();
            // Write the rules of all containers first, because a scan of conntrack takes much longer.
            let has_changed = for_each(&sandboxes, SandboxServices::update_rules).await;
            for_each(&sandboxes, SandboxServices::delete_stale_flows).await;
            if !has_changed {
                sleep(POLL_INTERVAL.min(start.elapsed() * PAUSE_FACTOR)).await;
            }
            // The timeout is no error.
            let _ = timeout(if is_watched { CHECK_INTERVAL } else { POLL_INTERVAL }, self.changed.notified()).await;
        }
    }

    /// Starts the thread that reads inotify's events. tokio cannot wait for them without unsafe code.
    fn start_inotify(&self) -> io::Result<Arc<Inotify>> {
        let inotify = Arc::new(Inotify::init(InitFlags::IN_CLOEXEC)?);
        let reader = Arc::clone(&inotify);
        let changed = Arc::clone(&self.changed);
        thread::Builder::new().spawn(move || {
            while matches!(reader.read_events(), Ok(_) | Err(Errno::EINTR)) {
                changed.notify_one();
            }
        })?;
        Ok(inotify)
    }
}

/// Watches the directories with the names of the containers' networks. Returns `false` if that fails.
fn watch_networks(inotify: &Inotify, sandboxes: &[Weak<SandboxServices>]) -> bool {
    let directory = Directory::unlocked();
    let networks: BTreeSet<String> =
        sandboxes.iter().filter_map(Weak::upgrade).flat_map(|sandbox| sandbox.network_names()).collect();
    let of_networks = networks.iter().map(|network| directory.hosts_of(network));
    let flags = AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_CREATE;
    // A network without remote containers has no directory. The watch of `hosts` reports its creation.
    let mut paths = [directory.networks(), directory.hosts()].into_iter().chain(of_networks);
    paths.all(|path| matches!(inotify.add_watch(&path, flags), Ok(_) | Err(Errno::ENOENT)))
}

/// Calls `update` for each container, and lets queries be answered after each one that had work to do. Returns whether
/// any had.
async fn for_each(sandboxes: &[Weak<SandboxServices>], update: fn(&SandboxServices) -> bool) -> bool {
    let mut has_worked = false;
    for sandbox in sandboxes {
        if sandbox.upgrade().is_some_and(|sandbox| update(&sandbox)) {
            has_worked = true;
            yield_now().await;
        }
    }
    has_worked
}
