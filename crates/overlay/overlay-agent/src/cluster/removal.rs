//! Takes a host out of the cluster, which immediately frees its host subnets.
//!
//! To remove a host, an agent writes a final tombstone ([`KnownHost`]). From then on, all agents ignore that host's id,
//! and the host's own agent ignores them. `cnm cluster join` gives the host a new id.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use agent_protocol::{Response, token};
use ipnet::IpNet;

use super::Cluster;
use super::announcements::KnownHost;
use super::members::Members;
use crate::clock::{RESTART_GRACE_PERIOD, unix_time};
use crate::problem::{Problem, host_problem};

/// How long `cnm cluster rm` waits for the agent of a host that answers pings, but had no overlay container at its last
/// heartbeat. That is shorter than [`RESTART_GRACE_PERIOD`], because the other hosts reach no container there anyway.
const IDLE_RESTART_TIME: Duration = Duration::from_secs(20);

impl Cluster {
    /// Returns the addresses of the hosts whose name or address is `wanted`, and whose removal depends on a ping. The
    /// others are left out, because an unanswered ping would delay each removal.
    pub(crate) fn addresses_of(&self, wanted: &str) -> Vec<IpAddr> {
        let members = &self.members;
        let named = members.known.iter().filter(|host| is_named(host, wanted));
        let uncertain = named.filter(|host| time_for_restart(members, host, &[host.address.ip()]).is_some());
        uncertain.map(|host| host.address.ip()).collect()
    }

    /// Removes the host whose name or address is `wanted`. `answering` has the addresses from
    /// [`Cluster::addresses_of`] that have just answered a ping.
    ///
    /// Refuses if there is no such host, or if that host's agent is running or may only be restarting. Also refuses
    /// right after this agent has started, because it does not know yet which hosts are down.
    pub(crate) fn remove_host(&mut self, wanted: &str, answering: &[IpAddr]) -> Response {
        let Self { members, schedule, .. } = self;
        let wanted = wanted.trim();

        // Several hosts can match, because a new host may have the name or the address of the host that it replaces.
        let named = members.known.iter().filter(|host| is_named(host, wanted)).cloned();
        let (running, down): (Vec<KnownHost>, Vec<_>) = named.partition(|host| members.sends_heartbeats(host));

        let Some(name) = down.first().map(|host| host.name.clone()) else {
            let problem = if !running.is_empty() || members.this.announcement.name.eq_ignore_ascii_case(wanted) {
                host_problem(wanted, format!("the agent of {wanted} is running"), "run on that host: cnm cluster leave")
            } else {
                // The user may have passed a join token or the cluster's key by mistake. Keep it out of the message.
                let wanted = if token::is_secret(wanted) { token::hide_keys(wanted) } else { wanted.to_owned() };
                Problem::error(format!("the cluster has no host {wanted}"), "`cnm cluster ls` lists all hosts")
            };
            return Response::refused(problem);
        };
        if members.is_starting() {
            let msg = "overlay-agent was started a moment ago, and does not know yet which hosts are down";
            return Response::Refused { error: Problem::error(msg, "try again in a few seconds"), temporary: true };
        }
        if let Some(time) = down.iter().filter_map(|host| time_for_restart(members, host, answering)).max() {
            let msg = format!("{name} is not down: only its agent does not answer, as during an upgrade");
            let advice = format!("if the agent is gone for good, try again in {} seconds", time.as_secs() + 1);
            return Response::Refused { error: host_problem(&name, msg, advice), temporary: true };
        }

        let subnets = down.iter().flat_map(KnownHost::subnets).collect();
        // When a network is deleted from the cluster, the hosts that still have it or are unreachable may bring it back
        // later. A removed host must not bring a network back, so end its exemptions.
        for host in &down {
            members.catalog.end_exemptions(host.id, host.last_heartbeat);
        }
        for host in down {
            // A running host has the same id if it is a clone of the removed one.
            let is_final = host.id != members.id
                && members.replicas.live_hosts(&members.this).all(|live| live.announcement.id != host.id);
            members.known.remove(KnownHost { is_final, ..host });
        }
        // `None` makes the update of the known hosts, and of the advertised tombstones, due at once.
        schedule.last_known_hosts_update = None;
        schedule.request_write();
        Response::Removed { host: name, subnets }
    }

    /// Releases all host subnets of this host, and advertises that it leaves. Returns the released subnets.
    pub(crate) fn leave(&mut self) -> BTreeSet<IpNet> {
        self.members.this.announcement.has_left = true;
        self.claims.networks.clear();
        let subnets = self.members.this.subnets();
        self.advertise_claims();
        subnets
    }

    /// Returns a problem if this host was removed from the cluster.
    pub(crate) fn removal_problem(&self) -> Option<Problem> {
        self.members.is_removed().then(|| {
            Problem::error(
                "this host was removed from its cluster with `cnm cluster rm`, and stays out of all overlays",
                "to take part again, run `cnm cluster join` with a token of the cluster; otherwise run `cnm cluster leave`",
            )
        })
    }

    /// Lets other hosts keep the subnets that they have reserved since this host's removal.
    pub(crate) fn demote_claims(&mut self) {
        self.claims.demote(u64::MAX, unix_time() + 1);
    }

    /// Checks whether this host was removed from the cluster while it was down. If so, lowers the priority of its
    /// subnet reservations.
    ///
    /// The removal freed this host's subnets, so other hosts may have reserved them since, and should keep them. When
    /// two hosts reserve the same subnet, the older reservation wins. So this host gives its own reservations a new
    /// timestamp.
    pub(super) fn accept_own_removal(&mut self) {
        // In a tombstone, `last_heartbeat` is the time of the removal, plus about a minute to allow for clock
        // differences.
        let advertised = self.members.others().flat_map(|host| &host.absent);
        let removals = advertised.filter(|host| host.is_removed && host.id == self.members.id);
        let Some(removed_at) = removals.map(|host| host.last_heartbeat).max() else { return };

        // Move the timestamps of this host's reservations forward to now, or to `removed_at` if that is still in the
        // future. The reservations that other hosts have made in the meantime are then older, and win. This includes a
        // reservation made after the return, because the others exclude this host while any is before `removed_at`.
        if self.claims.demote(removed_at, removed_at.max(unix_time())) {
            self.advertise_claims();
        }
    }
}

impl Members {
    /// Whether `cnm cluster rm` has removed this host.
    pub(crate) const fn is_removed(&self) -> bool {
        self.replicas.is_removed
    }

    /// Stores the final tombstones that live hosts advertise, and ignores the removed hosts from now on. Returns
    /// whether a host's state was dropped.
    pub(super) fn exclude_removed_hosts(&mut self) -> bool {
        let excluded = self.known.excluded_ids();
        let advertised = self.replicas.live_hosts(&self.this).flat_map(|host| &host.absent);
        for tombstone in advertised.filter(|host| host.is_final && !excluded.contains(&host.id)) {
            self.known.exclude(tombstone.clone());
        }
        self.replicas.exclude(self.known.excluded_ids(), self.id)
    }
}

fn is_named(host: &KnownHost, wanted: &str) -> bool {
    let KnownHost { name, address, .. } = host;
    let names = [name.clone(), address.to_string(), address.ip().to_string(), format!("{name} ({})", address.ip())];
    names.iter().any(|name| name.eq_ignore_ascii_case(wanted.trim()))
}

/// Returns how much longer the agent of `host`, which sends no heartbeats, may take to restart. `None` if the host is
/// down, or its agent has been missing for too long.
fn time_for_restart(members: &Members, host: &KnownHost, answering: &[IpAddr]) -> Option<Duration> {
    let is_up = match members.replicas.get(host.address) {
        // The agent drops the state of a host that is down. Another id means that another machine has the address.
        Some(member) => member.announcement.id == host.id,
        // This agent process may never have had the state, if it was started after the other agent had stopped.
        None => {
            let is_own_address = host.address == members.own_address();
            !is_own_address && answering.contains(&host.address.ip()) && members.may_have_key(host.address)
        }
    };
    if !is_up {
        return None;
    }
    let without_heartbeat = members.replicas.heartbeat_age(host.address).min(members.replicas.listening_time());
    let restart_time = if host.vteps.is_empty() { IDLE_RESTART_TIME } else { RESTART_GRACE_PERIOD };
    restart_time.checked_sub(without_heartbeat)
}
