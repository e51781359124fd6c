//! Shows the plugins that the watcher runs, so that they can defer their accept rules in iptables. Adds these rules
//! when the watcher is stopped.

use std::fs::File;
use std::sync::{Arc, Mutex, PoisonError};
use std::{io, thread};

use model::{KernelError, LockMode};
use netfilter::HostFirewall;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use system::{lock, log};

/// The watcher's lock, which `system::lock::is_watcher_running` tests. `None` before [`Presence::announce`].
#[derive(Clone, Default)]
pub(super) struct Presence(Arc<Mutex<Option<File>>>);

impl Presence {
    /// Starts the thread that adds the deferred rules when the process is asked to end.
    pub(super) fn start() -> io::Result<Self> {
        let presence = Self::default();
        let mut signals = Signals::new([SIGINT, SIGTERM])?;
        let shared = presence.clone();
        thread::Builder::new().spawn(move || {
            let Some(signal) = signals.forever().next() else { return };
            // Keep the mutex until the process has ended, so that the main thread does not defer the rules again.
            let mut watcher_lock = shared.0.lock().unwrap_or_else(PoisonError::into_inner);
            if let Err(error) = withdraw(&mut watcher_lock) {
                log::error(format!("cannot add the containers' accept rules to iptables: {error}; run `cnm repair`"));
            }
            // This call ends the process, and fails only for an unknown signal.
            let _ = emulate_default_handler(signal);
        })?;
        Ok(presence)
    }

    /// Takes the watcher's lock, and deletes the iptables table that cnm has created while no watcher ran.
    pub(super) fn announce(&self) -> Result<(), KernelError> {
        let mut watcher_lock = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *watcher_lock = Some(lock::lock_watcher()?);
        HostFirewall::new(linux::is_own_address).defer_accept_rules()
    }
}

fn withdraw(watcher_lock: &mut Option<File>) -> Result<(), KernelError> {
    *watcher_lock = None;
    // Wait for the plugins that have seen the watcher's lock, and are still writing their rules.
    drop(lock::lock_host(LockMode::Exclusive)?);
    HostFirewall::new(linux::is_own_address).complete_accept_rules().map(drop)
}
