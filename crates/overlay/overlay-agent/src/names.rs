//! Exchanges container DNS names between the DNS servers of all hosts.
//!
//! The plugin `dnsname` writes the DNS names of this host's containers to files that the DNS server reads. The agent
//! reads these files too, and sends the names to the other hosts. It writes the names that it receives to separate
//! files of the DNS server.
//!
//! A container that is connected without `dnsname` is not in these files. For such a container, the agent sends only
//! the id and the container name, which it reads from the alias (`ifalias`) of the container's link.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use model::{KernelError, Readiness};
use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use resolver_client::{Container, Directory, RemoteEntry};
use system::log;
use tokio::sync::Notify;

use crate::networks::{EndpointChanges, LocalNetworks, RemoteEndpoint, RemoteNetworks};

/// The threshold for changes in a host's round-trip time. A stored time is updated only if the measured time differs
/// from it by more than `JITTER` plus 2 % of the stored time.
const JITTER: Duration = Duration::from_micros(500);

/// Access to the DNS server's files, as a trait that tests can replace.
pub(crate) trait NameFiles {
    /// Returns a network's local containers, by address.
    fn local_containers(&self, network: &str) -> Result<BTreeMap<IpAddr, Container>, KernelError>;
    /// Replaces the DNS entries of a network's remote containers with `entries`. `keeps_old_entries` is called with
    /// each host's tunnel address. If it returns true, that host's old entries are kept in addition to the new ones.
    fn set_remote(
        &self,
        network: &str,
        entries: &[RemoteEntry],
        keeps_old_entries: &dyn Fn(IpAddr) -> bool,
    ) -> Result<(), KernelError>;
    /// Removes the remote containers `old` from a network, and adds the remote containers `new`.
    fn change_remote(&self, network: &str, old: &[RemoteEntry], new: &[RemoteEntry]) -> Result<(), KernelError>;
    /// Removes the remote containers of all networks that are not in `networks`.
    fn remove_remote_except(&self, networks: &[&str]) -> Result<(), KernelError>;
}

impl NameFiles for Directory {
    fn local_containers(&self, network: &str) -> Result<BTreeMap<IpAddr, Container>, KernelError> {
        Self::local_containers(self, network)
    }

    fn set_remote(
        &self,
        network: &str,
        entries: &[RemoteEntry],
        keeps_old_entries: &dyn Fn(IpAddr) -> bool,
    ) -> Result<(), KernelError> {
        Self::set_remote(self, network, entries, keeps_old_entries)
    }

    fn change_remote(&self, network: &str, old: &[RemoteEntry], new: &[RemoteEntry]) -> Result<(), KernelError> {
        Self::change_remote(self, network, old, new)
    }

    fn remove_remote_except(&self, networks: &[&str]) -> Result<(), KernelError> {
        Self::remove_remote_except(self, networks.iter().copied())
    }
}

/// The round-trip time to each host, by tunnel address, as written to the DNS files. The DNS server uses the times to
/// list the nearest containers first. Times of up to [`JITTER`] are omitted.
#[derive(Default)]
pub(crate) struct RoundTrips(BTreeMap<IpAddr, Duration>);

impl RoundTrips {
    /// Stores the measured round-trip times, ignoring small fluctuations. Returns `true` if a stored time has changed.
    /// The caller must then call [`write_remote`].
    pub(crate) fn update(&mut self, measured: BTreeMap<IpAddr, Duration>) -> bool {
        let smoothed = measured.into_iter().map(|(vtep, time)| {
            let written = self.to_host(vtep);
            (vtep, if time.abs_diff(written) > JITTER + written / 50 { time } else { written })
        });
        let smoothed: BTreeMap<IpAddr, Duration> = smoothed.filter(|(_, time)| *time > JITTER).collect();
        let has_changed = self.0 != smoothed;
        self.0 = smoothed;
        has_changed
    }

    fn to_host(&self, vtep: IpAddr) -> Duration {
        self.0.get(&vtep).copied().unwrap_or_default()
    }
}

/// Watches the files of the DNS server. The returned `Notify` fires when a network's file is replaced or deleted.
///
/// inotify may fail, for example because its limit of watches is reached. Then the `Notify` never fires, and the agent
/// notices a change only when it next reads the files in its periodic update.
pub(crate) fn watch_files() -> Arc<Notify> {
    let changed = Arc::new(Notify::new());
    if let Err(error) = start_watch(Arc::clone(&changed)) {
        log::warn(format!(
            "cannot watch the container DNS files for changes: {error}; other hosts may need up to ten seconds longer \
             to resolve a new container's name"
        ));
    }
    changed
}

fn start_watch(changed: Arc<Notify>) -> io::Result<()> {
    let directory = Directory::unlocked();
    directory.create()?;

    let inotify = Inotify::init(InitFlags::IN_CLOEXEC)?;
    // Plugins replace a file by renaming a temporary file, so watch for IN_MOVED_TO instead of writes.
    inotify.add_watch(&directory.networks(), AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_DELETE)?;

    // Use a thread, because tokio cannot wait for an inotify descriptor without unsafe code.
    std::thread::spawn(move || {
        while matches!(inotify.read_events(), Ok(_) | Err(Errno::EINTR)) {
            changed.notify_one();
        }
    });
    Ok(())
}

/// Reads the DNS names and the readiness of this host's containers from the DNS server's files, and adds them to the
/// containers' endpoints in `networks`. `advertised` has the endpoints that the other hosts know.
pub(crate) fn add_local(
    files: &dyn NameFiles,
    networks: &mut LocalNetworks,
    advertised: &LocalNetworks,
) -> Result<(), KernelError> {
    for (vni, network) in networks {
        let containers = files.local_containers(&network.definition.name)?;
        for (mac, endpoint) in &mut network.endpoints {
            let Some(container) = endpoint.addresses.iter().find_map(|address| containers.get(address)) else {
                // DEL removes a container's names before its ingress ports, which must not get connections again.
                let old = advertised.get(vni).and_then(|network| network.endpoints.get(mac));
                let old = old.filter(|old| old.names.first() == endpoint.names.first());
                if old.is_some_and(|old| old.readiness() == Readiness::Stopping) {
                    endpoint.set_readiness(Readiness::Stopping);
                }
                continue;
            };

            // Append the DNS names that are not yet in `names`. `names[0]` is the container id, which is not served as
            // a DNS name, so leave it out of the comparison. Otherwise a DNS name that equals the id would be dropped
            // as a duplicate.
            let mut listed: HashSet<String> = endpoint.names.iter().skip(1).cloned().collect();
            endpoint.names.extend(container.names.iter().filter(|name| listed.insert((*name).clone())).cloned());
            endpoint.set_readiness(container.readiness);
        }
    }
    Ok(())
}

/// Writes the DNS names of all remote containers to the files of this host's DNS server.
///
/// Just after a restart of the agent, `remote` lacks containers that the other hosts have not reported yet. Their names
/// must not be deleted. So if `keeps_old_entries` returns true for a host's tunnel address, the names that are already
/// in the files for that host are kept.
pub(crate) fn write_remote(
    files: &dyn NameFiles,
    networks: &LocalNetworks,
    remote: &RemoteNetworks,
    round_trips: &RoundTrips,
    keeps_old_entries: impl Fn(IpAddr) -> bool,
) -> Result<(), KernelError> {
    for (vni, network) in networks {
        let endpoints = remote.get(vni).into_iter().flat_map(|network| network.endpoints.values());
        let entries: Vec<RemoteEntry> = endpoints.filter_map(|endpoint| dns_entry(endpoint, round_trips)).collect();
        files.set_remote(&network.definition.name, &entries, &keeps_old_entries)?;
    }
    files.remove_remote_except(&Vec::from_iter(networks.values().map(|network| network.definition.name.as_str())))
}

/// Updates the DNS server's files after some containers of other hosts have changed. `changes` has the old state of
/// these containers, and `remote` has their new state.
pub(crate) fn change_remote(
    files: &dyn NameFiles,
    networks: &LocalNetworks,
    changes: &EndpointChanges,
    remote: &RemoteNetworks,
    round_trips: &RoundTrips,
) -> Result<(), KernelError> {
    for (vni, network) in networks {
        let changed = changes.iter().filter(|((changed_vni, _), _)| changed_vni == vni);
        let new =
            changed.clone().filter_map(|((_, mac), _)| dns_entry(remote.get(vni)?.endpoints.get(mac)?, round_trips));
        let old = changed.filter_map(|(_, endpoint)| dns_entry(endpoint.as_ref()?, round_trips));
        let old: Vec<RemoteEntry> = old.collect();
        let new: Vec<RemoteEntry> = new.collect();
        if old != new {
            files.change_remote(&network.definition.name, &old, &new)?;
        }
    }
    Ok(())
}

/// Returns the DNS entry of an endpoint on another host, or `None` for a gateway, which has no names.
fn dns_entry(RemoteEndpoint { vtep, endpoint }: &RemoteEndpoint, round_trips: &RoundTrips) -> Option<RemoteEntry> {
    let (id, names) = endpoint.names.split_first()?;
    let addresses = endpoint.addresses.iter().copied().collect();
    Some(RemoteEntry {
        host: *vtep,
        round_trip: round_trips.to_host(*vtep),
        id: id.clone(),
        addresses,
        names: names.to_vec(),
        readiness: endpoint.readiness(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_does_not_rewrite_the_names() {
        let (mut round_trips, vtep) = (RoundTrips::default(), IpAddr::from([192, 0, 2, 2]));
        for (measured, written) in [(300, 0), (40_000, 40_000), (41_000, 40_000), (43_000, 43_000), (200, 0)] {
            let (before, written) = (round_trips.to_host(vtep), Duration::from_micros(written));
            assert_eq!(round_trips.update([(vtep, Duration::from_micros(measured))].into()), before != written);
            assert_eq!(round_trips.to_host(vtep), written);
        }
    }
}
