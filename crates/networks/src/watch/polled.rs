//! Notices what the kernel does not report: daemons that end or hang, and changed files of runtimes.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::{fs, io, thread};

use libcni::cache::Cache;
use system::daemon::UPGRADE_INTERVAL;

use super::events::Event;
use crate::daemon_socket::{Probe, on_demand_daemons};
use crate::store::podman::file_versions;

/// Starts the thread that polls. It also ends a daemon for which a round is waiting.
pub(super) fn start(cache: Cache) -> io::Result<Receiver<Event>> {
    let (sender, receiver) = channel();
    thread::Builder::new().spawn(move || poll(&cache, &sender))?;
    Ok(receiver)
}

fn poll(cache: &Cache, sender: &Sender<Event>) {
    let (mut networks, mut results) = (file_versions(), cache.versions());
    let mut daemons = on_demand_daemons().map(|daemon| (daemon, None));
    loop {
        #[expect(clippy::disallowed_methods, reason = "the directories may not exist yet")]
        thread::sleep(UPGRADE_INTERVAL);
        let mut events = Vec::new();
        events.extend(has_changed(&mut networks, file_versions()).then_some(Event::PodmanNetworks));
        events.extend(has_changed(&mut results, cache.versions()).then_some(Event::SavedResults));

        for (daemon, reported) in &mut daemons {
            let socket = fs::metadata(&daemon.socket).and_then(|file| file.modified()).ok();
            let what = match daemon.probe() {
                Probe::Fine => continue,
                Probe::Killed => "was killed",
                Probe::Hung => "did not answer",
            };
            // Each new daemon creates another socket.
            events.extend(has_changed(reported, socket).then(|| Event::Daemon(format!("{} {what}", daemon.name))));
        }
        events.into_iter().for_each(|event| drop(sender.send(event)));
    }
}

fn has_changed<T: PartialEq>(known: &mut T, current: T) -> bool {
    std::mem::replace(known, current) != *known
}
