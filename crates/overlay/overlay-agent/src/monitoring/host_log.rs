//! Logs the hosts that join, go down, return, leave or are removed.

use std::collections::BTreeMap;

use system::log;

use crate::cluster::{KnownHost, Members};
use crate::host::HostId;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum HostState {
    Left,
    Removed,
    Down,
    /// Only the host's agent is unreachable.
    Unreachable,
    Running,
}

/// The state of each other host, as it was last logged. `None` before the first update.
#[derive(Default)]
pub(crate) struct HostLog(Option<BTreeMap<HostId, HostState>>);

impl HostLog {
    /// Logs each host whose state has changed.
    pub(crate) fn update(&mut self, members: &Members) {
        // The hosts that the agent knew before its start have not just joined.
        let logged = self.0.get_or_insert_with(|| {
            let known = members.known.hosts.values();
            let state = |host: &KnownHost| if host.is_removed { state_of(host, members) } else { HostState::Running };
            known.map(|host| (host.id, state(host))).collect()
        });
        if members.is_starting() || members.is_removed() {
            return;
        }

        // A host that has changed its address has two entries, of which the better one counts.
        let mut current = Vec::from_iter(members.known.hosts.values().map(|host| (state_of(host, members), host)));
        current.sort_by_key(|(state, _)| *state);
        let current = BTreeMap::from_iter(current.into_iter().map(|(state, host)| (host.id, (state, host))));

        logged.retain(|id, _| current.contains_key(id));
        for (id, (state, host)) in current {
            let name = format!("{} ({})", host.name, host.address.ip());
            match (logged.insert(id, state), state) {
                (Some(old), _) if old == state => {}
                (None, HostState::Running) => log::info(format!("host {name} has joined the cluster")),
                (None, _) => {}
                (_, HostState::Running) => log::info(format!("host {name} is back")),
                (_, HostState::Unreachable) => log::warn(format!("the agent of host {name} is unreachable")),
                (_, HostState::Down) => log::warn(format!("host {name} is down")),
                (_, HostState::Removed) => log::info(format!("host {name} was removed from the cluster")),
                (_, HostState::Left) => log::info(format!("host {name} has left the cluster")),
            }
        }
    }
}

fn state_of(host: &KnownHost, members: &Members) -> HostState {
    if host.is_removed {
        return if host.is_final { HostState::Removed } else { HostState::Left };
    }

    match members.others().find(|member| member.address == host.address && member.announcement.id == host.id) {
        None => HostState::Down,
        Some(member) if members.is_unreachable(member.address) => HostState::Unreachable,
        Some(_) => HostState::Running,
    }
}
