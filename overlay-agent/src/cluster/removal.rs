//! Takes a host out of the cluster, which frees its reserved address ranges (host subnets) at once.
//!
//! The removed host's record becomes a tombstone: it reserves nothing, and is dated after the host's last heartbeat.
//! Every agent keeps the newest record of a host, so the tombstone replaces the old record everywhere. This even works
//! with agent versions that do not know about removals.

use std::collections::BTreeSet;

use agent_protocol::token;
use ipnet::IpNet;

use super::Cluster;
use super::records::KnownHost;
use crate::clock::unix_time;
use crate::problem::{Problem, host_problem};

impl Cluster {
    /// Removes the host whose name or address is `wanted`. Returns its name and the subnets that it had reserved.
    ///
    /// # Errors
    /// If there is no such host, or its agent runs.
    pub(crate) fn remove_host(&mut self, wanted: &str) -> Result<(String, BTreeSet<IpNet>), Problem> {
        let Self { members, schedule, .. } = self;
        let wanted = wanted.trim();
        let is_named = |host: &&KnownHost| {
            let name = &host.name;
            let address = host.address;
            let names =
                [name.clone(), address.to_string(), address.ip().to_string(), format!("{name} ({})", address.ip())];
            names.iter().any(|name| name.eq_ignore_ascii_case(wanted))
        };

        // Several hosts can match, because a new host may have the name or the address of the host that it replaces.
        let (running, down): (Vec<&KnownHost>, Vec<_>) =
            members.known.iter().filter(is_named).partition(|host| members.sends_heartbeats(host));
        let down: Vec<KnownHost> = down.into_iter().cloned().collect();

        let Some(name) = down.first().map(|host| host.name.clone()) else {
            return Err(if !running.is_empty() || members.this.record.name.eq_ignore_ascii_case(wanted) {
                host_problem(wanted, format!("the agent of {wanted} is running"), "run on that host: cnm cluster leave")
            } else {
                let wanted = if token::is_secret(wanted) { token::hide_keys(wanted) } else { wanted.to_owned() };
                Problem::error(format!("the cluster has no host {wanted}"), "`cnm cluster ls` lists all hosts")
            });
        };
        if members.is_starting() {
            let msg = "overlay-agent was started a moment ago, and does not know yet which hosts are down";
            return Err(Problem::error(msg, "try again in a few seconds"));
        }

        let subnets = down.iter().flat_map(KnownHost::subnets).collect();
        // When a network is removed, hosts that still have it or are unreachable get an exemption: the right to undo
        // the network's removal. A host loses its exemptions when it is taken out of the cluster.
        down.iter().filter_map(|host| host.id).for_each(|id| members.catalog.end_exemptions(id));
        down.into_iter().for_each(|host| members.known.remove(host));
        // Recompute the advertised tombstones at the next update, without waiting for the timer.
        schedule.last_known_hosts_update = None;
        schedule.request_write();
        Ok((name, subnets))
    }

    /// Releases all host subnets of this host, and advertises that it leaves. Returns the released subnets.
    pub(crate) fn leave(&mut self) -> BTreeSet<IpNet> {
        self.members.this.record.has_left = true;
        self.claims.networks.clear();
        let subnets = self.members.own_subnets();
        self.advertise_claims();
        subnets
    }

    /// Handles the news that this host was removed while down. Other hosts may have reserved its subnets since. The
    /// earlier reservation wins, so this host gives its own reservations a later date to let those hosts win.
    pub(super) fn accept_own_removal(&mut self) {
        // `absent` has the records that a host advertises on behalf of other hosts. In the record of a removed host
        // (its tombstone), `last_heartbeat` is the time of the removal plus a margin, so it can be in the future.
        let advertised = self.members.others().flat_map(|host| &host.absent);
        let removals = advertised.filter(|host| host.is_removed && host.id == Some(self.members.id));
        let Some(removed_at) = removals.map(|host| host.last_heartbeat).max() else { return };

        // Date this host's subnet reservations after any that other hosts have made since its removal.
        let is_new_removal = self.handled_removal_time != Some(removed_at);
        self.handled_removal_time = Some(removed_at);
        if is_new_removal && self.claims.demote(removed_at.max(unix_time())) {
            self.advertise_claims();
        }
    }
}
