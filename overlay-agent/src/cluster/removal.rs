//! Takes a host out of the cluster of hosts that share overlays. This immediately frees its *host subnets*: the address
//! ranges that the host has reserved for its containers.
//!
//! Every agent keeps a *record* of each other host, with that host's subnets and the time of its last heartbeat. Agents
//! exchange these records. Of two records for the same host, they keep the one with the later time.
//!
//! To remove a host, an agent writes a *tombstone*: a record that has no subnets, and a time later than the host's last
//! heartbeat. The tombstone then replaces the host's record on all agents. An agent that is too old to know about
//! removals accepts the tombstone, too, as an ordinary newer record.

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
    /// If there is no such host, or if that host's agent is still running. Also fails right after this agent has
    /// started, because it does not know yet which hosts are down.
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
                // The user may have passed a join token or the cluster's key by mistake. Keep it out of the message.
                let wanted = if token::is_secret(wanted) { token::hide_keys(wanted) } else { wanted.to_owned() };
                Problem::error(format!("the cluster has no host {wanted}"), "`cnm cluster ls` lists all hosts")
            });
        };
        if members.is_starting() {
            let msg = "overlay-agent was started a moment ago, and does not know yet which hosts are down";
            return Err(Problem::error(msg, "try again in a few seconds"));
        }

        let subnets = down.iter().flat_map(KnownHost::subnets).collect();
        // When a network is deleted from the cluster, the hosts that still have it or are unreachable may bring it back
        // later. The catalog (the cluster's list of networks) lists these hosts as *exempt* from the deletion. A
        // removed host must not bring a network back, so end its exemptions.
        down.iter().filter_map(|host| host.id).for_each(|id| members.catalog.end_exemptions(id));
        // Replace each host's record with a tombstone: a record that marks the host as removed.
        down.into_iter().for_each(|host| members.known.remove(host));
        // The agent normally updates its list of known hosts, and the tombstones that it advertises, on a timer. `None`
        // makes that update due at once.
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

    /// Checks whether this host was removed from the cluster while it was down. If so, lowers the priority of its
    /// subnet reservations.
    ///
    /// The removal freed this host's subnets, so other hosts may have reserved them since, and should keep them. When
    /// two hosts reserve the same subnet, the older reservation wins. So this host gives its own reservations a new
    /// timestamp.
    pub(super) fn accept_own_removal(&mut self) {
        // Other hosts advertise the records of unreachable and removed hosts in the field `absent`. Search there for a
        // record that marks this host as removed. In such a record, `last_heartbeat` is the time of the removal, plus
        // about a minute to allow for clock differences.
        let advertised = self.members.others().flat_map(|host| &host.absent);
        let removals = advertised.filter(|host| host.is_removed && host.id == Some(self.members.id));
        let Some(removed_at) = removals.map(|host| host.last_heartbeat).max() else { return };

        // Once per removal, move the timestamps of this host's reservations forward to now, or to `removed_at` if that
        // is still in the future. The reservations that other hosts have made in the meantime are then older, and win.
        let is_new_removal = self.handled_removal_time != Some(removed_at);
        self.handled_removal_time = Some(removed_at);
        if is_new_removal && self.claims.demote(removed_at.max(unix_time())) {
            self.advertise_claims();
        }
    }
}
