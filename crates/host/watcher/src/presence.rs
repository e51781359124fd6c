//! Shows the plugins that the watcher runs, so that they can defer their accept rules in iptables. Adds these rules
//! when the watcher is stopped.

use std::fs::File;
use std::sync::{Arc, Mutex, PoisonError};
use std::{io, thread};

use model::{KernelError, LockMode};
use netfilter::HostFirewall;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use system::{lock, log, process};

/// The watcher's lock, which `system::lock::is_watcher_running` tests. `None` before [`Presence::announce`].
pub(super) struct Presence(Arc<Mutex<Option<File>>>);

impl Presence {
    /// Starts the thread that adds the deferred rules when the process is asked to end.
    pub(super) fn start() -> io::Result<Self> {
        // Leave a signal ignored, as SIGHUP is under nohup(1).
        let mut signals =
            Signals::new([SIGHUP, SIGINT, SIGTERM].into_iter().filter(|signal| !process::is_ignored(*signal)))?;
        let watcher_lock = Arc::new(Mutex::new(None));
        let shared = Arc::clone(&watcher_lock);
        thread::Builder::new().spawn(move || {
            let Some(signal) = signals.forever().next() else { return };
            // Keep the mutex until the process has ended, so that the main thread does not defer the rules again.
            let mut watcher_lock = shared.lock().unwrap_or_else(PoisonError::into_inner);
            withdraw(&mut watcher_lock);
            // The first process of a container cannot end itself by a signal.
            if std::process::id() == 1 || emulate_default_handler(signal).is_err() {
                #[expect(clippy::disallowed_methods, reason = "this thread ends the process in place of the signal")]
                std::process::exit(128 + signal);
            }
        })?;
        Ok(Self(watcher_lock))
    }

    /// Takes the watcher's lock, and deletes the iptables table that cnm has created while no watcher ran.
    pub(super) fn announce(&self) -> Result<(), KernelError> {
        let mut watcher_lock = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *watcher_lock = Some(lock::lock_watcher()?);
        HostFirewall::new(linux::is_own_address).defer_accept_rules()
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        withdraw(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

/// Releases the watcher's lock, and adds the deferred rules.
fn withdraw(watcher_lock: &mut Option<File>) {
    *watcher_lock = None;
    // Wait for the plugins that have seen the watcher's lock, and are still writing their rules.
    let waited = lock::lock_host(LockMode::Exclusive).map(drop);
    if let Err(error) = waited.and_then(|()| HostFirewall::new(linux::is_own_address).complete_accept_rules()) {
        log::error(format!("cannot add the containers' accept rules to iptables: {error}; run `cnm repair`"));
    }
}
