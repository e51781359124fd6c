//! Polls for events that the netlink sockets of `cnm repair --watch` do not report: changed files, and daemons that
//! were killed or hang.

use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::SystemTime;
use std::{fs, io, thread};

use cni_protocol::json::Json;
use cni_runtime::runtime::Runtime;
use model::{KernelError, PENDING_LISTS_FILE};
use netfilter::settings::{FILE, FirewallSettings};
use system::daemon::UPGRADE_INTERVAL;

use super::events::Event;
use networks::daemon_socket::{DaemonHealth, on_demand_daemons};
use networks::store::podman::file_versions;
use networks::store::read_networks;

/// Starts the polling thread, and returns the receiver of its events. Polling has its own thread, so that it can kill a
/// hanging daemon while a repair is waiting for that daemon.
///
/// Every change after this function has returned causes an event.
pub(super) fn start(runtime: Runtime) -> io::Result<Receiver<Event>> {
    let (sender, receiver) = channel();
    let known = KnownFiles::read(&runtime);
    thread::Builder::new().spawn(move || poll(&runtime, known, &sender))?;
    Ok(receiver)
}

/// What the last poll has seen of the files.
struct KnownFiles {
    /// The host's settings for cnm's rules in other programs' firewalls, from `/etc/cni/cnm-firewall.json`.
    host_settings: Result<FirewallSettings, KernelError>,
    /// The versions of the files that the two kinds of settings are in.
    files: Vec<(SystemTime, u64)>,
    /// `None` if the networks could not be read.
    network_settings: Option<Vec<NetworkSettings>>,
    podman_networks: Vec<(u64, Option<SystemTime>)>,
    saved_results: [Option<SystemTime>; 3],
}

impl KnownFiles {
    fn read(runtime: &Runtime) -> Self {
        let Runtime { cache, config_dir, .. } = runtime;
        Self {
            files: list_file_versions(config_dir),
            host_settings: FirewallSettings::read(),
            network_settings: read_network_settings(runtime),
            podman_networks: file_versions(),
            saved_results: cache.modification_times(),
        }
    }
}

/// Polls once per `UPGRADE_INTERVAL` (a second), forever. Also kills a daemon that hangs.
fn poll(runtime: &Runtime, mut known: KnownFiles, sender: &Sender<Event>) {
    let Runtime { cache, config_dir, .. } = runtime;
    // For each daemon, remember which process was last reported as failed, so that it is not reported again.
    let mut daemons = on_demand_daemons().map(|daemon| (daemon, None));
    loop {
        #[expect(clippy::disallowed_methods, reason = "inotify cannot watch directories that do not exist yet")]
        thread::sleep(UPGRADE_INTERVAL);
        let mut events = Vec::new();
        let has_podman_changed = has_changed(&mut known.podman_networks, file_versions());
        if has_podman_changed {
            events.push(Event::PodmanNetworks);
        }
        if has_changed(&mut known.saved_results, cache.modification_times()) {
            events.push(Event::SavedResults);
        }
        let have_files_changed = has_changed(&mut known.files, list_file_versions(config_dir));
        let mut have_settings_changed = has_changed(&mut known.host_settings, FirewallSettings::read());
        if have_files_changed || has_podman_changed || known.network_settings.is_none() {
            have_settings_changed |= has_changed(&mut known.network_settings, read_network_settings(runtime));
        }
        if have_settings_changed {
            events.push(Event::Unspecific("the firewall settings changed".into()));
        } else if have_files_changed {
            // A setting may have changed and changed back since the last poll. A repair reads the files itself, so the
            // firewall may have the value that no poll has seen.
            events.push(Event::Unspecific("a configuration file was written".into()));
        }

        for (daemon, reported_socket_time) in &mut daemons {
            let socket_time = fs::metadata(&daemon.socket).and_then(|file| file.modified()).ok();
            let symptom = match daemon.ping_and_kill_if_hung() {
                DaemonHealth::Fine => continue,
                DaemonHealth::Dead => "was killed",
                DaemonHealth::Hung => "did not answer",
            };
            // A new process creates a new socket file, so the file's modification time identifies the process.
            if has_changed(reported_socket_time, socket_time) {
                events.push(Event::Unspecific(format!("{} {symptom}", daemon.name)));
            }
        }
        events.into_iter().for_each(|event| drop(sender.send(event)));
    }
}

/// Returns the modification time and length of the networks' files, of the host's settings, and of the file that shows
/// other hosts' changes. The time of the settings' directory shows a file that was created and deleted again.
fn list_file_versions(config_dir: &Path) -> Vec<(SystemTime, u64)> {
    let networks = fs::read_dir(config_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let settings = Path::new(FILE).ancestors().take(2).map(Path::to_owned);
    let files = networks.chain(settings).chain([PENDING_LISTS_FILE.into()]).filter_map(|path| path.metadata().ok());
    files.filter_map(|file| Some((file.modified().ok()?, file.len()))).collect()
}

/// A network's name, one of its live keys, and the value.
type NetworkSettings = (String, &'static str, Json);

/// Returns the live keys that any plugin has. Returns `None` if reading has failed.
fn read_network_settings(runtime: &Runtime) -> Option<Vec<NetworkSettings>> {
    let mut settings = Vec::new();
    for network in read_networks(runtime).ok()?.networks {
        for (_, key) in model::keys::live() {
            let values = network.plugins.iter().flat_map(|plugin| plugin.conf.values_of(key.name));
            settings.extend(values.map(|value| (network.name.clone(), key.name, value.clone())));
        }
    }
    Some(settings)
}

/// Stores the `current` value in `known`, and returns whether the value has changed.
fn has_changed<T: PartialEq>(known: &mut T, current: T) -> bool {
    std::mem::replace(known, current) != *known
}
