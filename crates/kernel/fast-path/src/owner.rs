//! The thread that owns the fast path's table.

use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, TryRecvError};
use std::thread;
use std::time::{Duration, Instant};

use model::KernelError;
use nf_tables::wire::Nft;
use system::log;

use crate::decision::{HostKind, Obstacle, Wish, find_obstacle};
use crate::interfaces::Interfaces;
use crate::legacy::LegacyRules;
use crate::monitor::Monitor;
use crate::table::{self, FastTable};

/// How often the settings and the rules of `iptables-legacy` are read while the fast path is wanted.
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// How often the settings are read while the fast path is not wanted.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// The delay before the table is created again, or gets new interfaces. A firewall that changes more often leaves the
/// fast path off, and a new container gets its tc filters before its interface is examined.
const SETTLING_TIME: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The thread that maintains the fast path. The thread and the fast path end soon after this value is dropped.
#[derive(Debug)]
pub struct FastPath {
    _stop: Sender<!>,
}

impl FastPath {
    /// Starts the thread in the calling thread's network namespace.
    pub fn start(host: HostKind) -> io::Result<Self> {
        let (sender, stop) = mpsc::channel();
        thread::Builder::new().name("cnm-fast-path".into()).spawn(move || run(host, &stop))?;
        Ok(Self { _stop: sender })
    }
}

fn run(host: HostKind, stop: &Receiver<!>) {
    let mut logged_error = None;
    loop {
        let pause = match maintain(host, stop) {
            Ok(Ending::Unsupported) => return,
            Ok(Ending::NotWanted) => IDLE_INTERVAL,
            Err(error) => {
                if logged_error.as_ref() != Some(&error) {
                    log::warn(format!("the fast path is off: {error}"));
                }
                logged_error = Some(error);
                RETRY_INTERVAL
            }
        };
        if stop.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

/// Why [`maintain`] has returned.
enum Ending {
    /// The settings have changed, or the thread must stop.
    NotWanted,
    Unsupported,
}

/// Maintains the table as long as the settings ask for it. The table is deleted when this function returns.
fn maintain(host: HostKind, stop: &Receiver<!>) -> Result<Ending, KernelError> {
    let wish = Wish::read(host)?;
    if wish == Wish::Never {
        return Ok(Ending::NotWanted);
    }
    let Some((mut nft, _)) = Nft::open_if_available(&[])? else { return Ok(Ending::Unsupported) };
    if !table::is_supported(&mut nft)? {
        return Ok(Ending::Unsupported);
    }

    // Subscribe first, so that no change after the decision is missed.
    let watch_error = |error| KernelError::io("watch the firewall and the interfaces", &error);
    let mut monitor = Monitor::open().map_err(watch_error)?;
    let mut cache = Cache::new(wish, nft);
    let mut next_poll = Instant::now();
    while stop.try_recv() != Err(TryRecvError::Disconnected) {
        let changes = monitor.wait(next_poll.saturating_duration_since(Instant::now())).map_err(watch_error)?;
        if changes.concerns_all || changes.reconfigured.iter().any(|index| cache.has_interface(*index)) {
            cache.empty();
        } else if changes.concerns_interfaces && cache.table.is_some() {
            cache.update_soon();
        }

        if Instant::now() >= next_poll {
            if Wish::read(host)? != wish {
                break;
            }
            cache.poll()?;
            next_poll = Instant::now() + POLL_INTERVAL;
        }
    }
    Ok(Ending::NotWanted)
}

/// The table, and what it was decided from.
struct Cache {
    wish: Wish,
    nft: Nft,
    legacy: LegacyRules,
    table: Option<FastTable>,
    /// When the table is due to be created, or to get new interfaces.
    next_update: Option<Instant>,
    /// The last decision. `None` before the first.
    logged: Option<Option<Obstacle>>,
}

impl Cache {
    fn new(wish: Wish, nft: Nft) -> Self {
        Self { wish, nft, legacy: LegacyRules::default(), table: None, next_update: Some(Instant::now()), logged: None }
    }

    fn has_interface(&self, index: u32) -> bool {
        self.table.as_ref().is_some_and(|table| table.has_interface(index))
    }

    /// Sends all connections through the firewall again.
    fn empty(&mut self) {
        self.table = None;
        self.next_update = Some(Instant::now() + SETTLING_TIME);
    }

    fn update_soon(&mut self) {
        self.next_update.get_or_insert(Instant::now() + SETTLING_TIME);
    }

    /// Notices changes of `iptables-legacy`, and updates the table if that is due.
    fn poll(&mut self) -> Result<(), KernelError> {
        let legacy = LegacyRules::read()?;
        if legacy != self.legacy {
            self.legacy = legacy;
            self.empty();
        }
        if self.next_update.take_if(|due| *due <= Instant::now()).is_none() {
            return Ok(());
        }

        if self.table.is_none() && self.decide()?.is_none() {
            self.table = Some(FastTable::create()?);
        }
        let Some(table) = &mut self.table else { return Ok(()) };
        let interfaces = Interfaces::list()?;
        if table.is_outdated(&interfaces) {
            self.empty();
        } else if !table.add(interfaces)? {
            self.update_soon();
        }
        Ok(())
    }

    /// Returns the reason against the fast path, and logs a new decision.
    fn decide(&mut self) -> Result<Option<Obstacle>, KernelError> {
        let obstacle = find_obstacle(self.wish, &mut self.nft, &self.legacy)?;
        if self.logged.as_ref() != Some(&obstacle) {
            match &obstacle {
                None => log::info("the fast path is on"),
                Some(obstacle) => log::info(format!("the fast path is off: {obstacle}")),
            }
            self.logged = Some(obstacle.clone());
        }
        Ok(obstacle)
    }
}
