//! What `cnm overlay` and the log tell an administrator about the cluster.

use std::net::IpAddr;

use super::records::Member;
use super::{ANSWER_TIMEOUT, Cluster, Problem};
use crate::networks::Vni;
use crate::transport::Rejection;
use crate::wireguard::is_tunnel_address;

impl Cluster {
    /// What an administrator should correct.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        let name = |ip: IpAddr| self.others().find(|host| host.address.ip() == ip).map(|host| host.record.name.clone());
        let problem = |host: String, msg: String, details: &str| Problem {
            vni: None,
            host: Some(host),
            msg,
            details: details.into(),
        };
        let statistics = self.statistics();
        let keys = statistics.senders_with(Rejection::WrongKey).map(|ip| {
            let host = name(ip).map_or_else(|| ip.to_string(), |name| format!("{name} ({ip})"));
            let msg = format!("{host} uses another key");
            problem(
                host,
                msg,
                "write the same `key` to the configuration on all hosts, then run `systemctl reload overlay-agent`",
            )
        });
        let versions = statistics.senders_with(Rejection::OtherVersion).map(|ip| {
            let host = name(ip).map_or_else(|| ip.to_string(), |name| format!("{name} ({ip})"));
            let msg = format!("{host} sends messages of a version that this agent does not know");
            problem(host, msg, "install the same version of overlay-agent on all hosts")
        });
        // Hosts with WireGuard are known by their address in the tunnels instead, and are reached through them.
        let is_unreachable = |host: &&Member| {
            let is_only_seed = host.networks.is_empty() && self.public_address(host).is_some();
            !(is_tunnel_address(host.address.ip()) || statistics.authenticated.contains(&host.address) || is_only_seed)
        };
        let unreachable = self.others().filter(is_unreachable);
        let translated = unreachable.filter_map(|host| statistics.translated.get_key_value(&host.address));
        let translated = translated.map(|(own, from)| {
            let host = name(own.ip()).map_or_else(|| own.ip().to_string(), |name| format!("{name} ({})", own.ip()));
            let msg = format!(
                "{host} is behind NAT: its messages arrive from {}, so its containers cannot be reached",
                from.ip()
            );
            problem(
                host,
                msg,
                "create the network with `-o encrypted` on all hosts, which needs the kernel module `wireguard`; or connect the hosts by a VPN, and \
                 set `address` to their addresses there",
            )
        });
        let is_copy = |host: &&Member| host.record.id == Some(self.memory.id) && self.replicas.is_lasting(host.address);
        let copies = self.others().filter(is_copy).map(|host| {
            let msg = format!("{} has the id of this host: one is a copy of the other", host.record.name);
            let details = "on one of them, run: systemctl stop overlay-agent; rm -r /var/lib/cni/overlay-agent; systemctl start overlay-agent";
            problem(host.record.name.clone(), msg, details)
        });
        let too_many = statistics.senders_with(Rejection::TooManyProcesses).next().map(|_| {
            let msg = "the cluster has too many hosts, or agents that start again and again".to_owned();
            problem(self.this.record.name.clone(), msg, "look for such agents with: journalctl -u overlay-agent")
        });
        let seeds = self.seed_addresses.borrow().clone().into_iter().filter_map(|(seed, address)| match address {
            None => Some(problem(
                seed.clone(),
                format!("seed {seed}: the host name cannot be resolved"),
                "correct `seeds` in the configuration, or add the name to the DNS or /etc/hosts",
            )),
            Some(address) if self.is_own_address(address) || self.answers_at(address) => None,
            Some(_) if self.hosts.age() < ANSWER_TIMEOUT => None,
            Some(address) => {
                let details = format!(
                    "check that overlay-agent runs there with the same key, and that UDP port {} is open",
                    address.port()
                );
                Some(problem(seed.clone(), format!("seed {seed} does not answer"), &details))
            }
        });
        let problems = self.problems.iter().cloned().chain(keys).chain(versions).chain(translated);
        problems.chain(copies).chain(too_many).chain(seeds).chain(self.unpublished_networks()).collect()
    }
}

/// A problem between this host and another one in a network. `what` is wrong, and `details` say how to correct it.
pub(crate) fn network_problem(vni: Vni, network: &str, host: &str, what: &str, details: impl Into<String>) -> Problem {
    let msg = format!("network {network} (VNI {vni}): {what}");
    Problem { vni: Some(vni), host: Some(host.to_owned()), msg, details: details.into() }
}
