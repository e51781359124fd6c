//! Finds problems with the cluster's other hosts: wrong keys, NAT, conflicting subnets, and unreachable seeds.
//! `cnm overlay` and the log show these problems.

use std::net::{IpAddr, SocketAddr};

use model::Severity;
use system::release::LAST_RELEASE;

use super::Cluster;
use super::announcements::NetworkAnnouncement;
use super::members::{ANSWER_TIMEOUT, Members};
use crate::host::is_wireguard_address;
use crate::networks::{LinkSettings, Vni};
use crate::problem::{NAT_ADVICE, Problem, host_problem, network_problem};
use crate::transport::{Rejection, Statistics};

impl Cluster {
    /// Collects the problems with the cluster's hosts, seeds and networks.
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::from_iter(self.view.problems.iter().cloned());
        problems.extend(host_problems(&self.members));
        problems.extend(subnet_problems(&self.members));
        problems.extend(self.members.this.network_names().iter().flat_map(|name| self.members.decide(name).problems()));

        // Every host of a network with `ingress` should publish the network's ports. Report the networks that other
        // hosts use, but whose links (bridge and VXLAN device) are missing on this host.
        for (vni, claim) in self.claims.iter().filter(|(_, claim)| claim.network.ingress) {
            let lacks_links = !self.subscriptions.networks.contains_key(&vni);
            if lacks_links && self.members.others().any(|host| host.networks.contains_key(&vni)) {
                let name = &claim.network.name;
                let host = &self.members.this.announcement.name;
                let advice = format!("connect a container to the network, or run: cnm repair {name}");
                let what = "this host does not publish the network's ingress ports";
                problems.push(network_problem(vni, name, host, what, advice));
            }
        }
        problems
    }
}

/// Returns the problems that concern whole hosts rather than single networks, such as wrong keys and unreachable seeds.
fn host_problems(members: &Members) -> Vec<Problem> {
    let statistics = members.socket.statistics().clone();
    let seeds: Vec<_> = members.seeds.resolved().into_iter().collect();
    let has_cluster = has_found_cluster(members, &seeds);
    let mut problems = Vec::new();

    for ip in statistics.senders_with(Rejection::WrongKey) {
        let host = describe_host(members, ip);
        let advice =
            "write the same `key` to the configuration on all hosts, then run `systemctl reload overlay-agent`";
        // A wrong key is normally an error. It is just a warning if this host has already found its cluster and the
        // sender is not a member of that cluster.
        let is_stranger = has_cluster && members.known.iter().all(|host| host.address.ip() != ip);
        let severity = if is_stranger { Severity::Warning } else { Severity::Error };
        problems.push(Problem { severity, ..host_problem(&host, format!("{host} uses another key"), advice) });
    }
    for host in statistics.senders_with(Rejection::OtherVersion).map(|ip| describe_host(members, ip)) {
        let msg = format!("{host} sends messages of a version that this agent does not know");
        problems.push(host_problem(&host, msg, "install the same version of overlay-agent on all hosts"));
    }

    for host in members.outdated() {
        let name = describe_host(members, host.address.ip());
        let msg = format!("{name} is kept out of all overlays, because its agent is older than {LAST_RELEASE}");
        problems.push(host_problem(&host.announcement.name, msg, "upgrade cnm on that host"));
    }

    problems.extend(nat_problems(members, &statistics));

    for host in members.other_machines().filter(|host| host.announcement.id == members.id) {
        let msg =
            format!("{} has the same id as this host: one machine is a copy of the other", host.announcement.name);
        let advice = "on one of them, run: systemctl stop overlay-agent; rm -r /var/lib/cni/overlay-agent; \
                      systemctl start overlay-agent. If /run/overlay-agent.state exists, delete it, too";
        problems.push(host_problem(&host.announcement.name, msg, advice));
    }
    // Each gossip message lists all agent processes in the cluster that the sender has heard of. A restarted agent
    // counts as a new process, so the list grows with each restart. `TooManyProcesses` means that the list would not
    // fit into one message.
    if statistics.senders_with(Rejection::TooManyProcesses).next().is_some() {
        let msg = "the cluster has too many hosts, or some agents are in a restart loop";
        let advice = "look for repeated restarts on each host with: journalctl -u overlay-agent";
        problems.push(host_problem(&members.this.announcement.name, msg, advice));
    }

    // Seeds are only needed to find the cluster. So an unreachable seed is a warning if this host has found the
    // cluster, and otherwise an error, because remote containers may then be unreachable.
    let severity = if has_cluster { Severity::Warning } else { Severity::Error };
    problems.extend(seed_problems(members, seeds).into_iter().map(|problem| Problem { severity, ..problem }));
    problems
}

/// Whether this host has found its cluster: it reaches another host, is a seed itself, or has seen one of its `seeds`
/// in the cluster before.
fn has_found_cluster(members: &Members, seeds: &[(String, Option<SocketAddr>)]) -> bool {
    let mut seed_addresses = seeds.iter().filter_map(|(_, address)| *address);
    members.other_machines().any(|host| !members.is_unreachable(host.address))
        || seed_addresses.any(|address| members.is_own_address(address) || members.proven_seeds.contains(&address))
}

/// Returns a problem for each host that is behind NAT, if the NAT makes the host's containers unreachable.
fn nat_problems(members: &Members, statistics: &Statistics) -> Vec<Problem> {
    let mut problems = Vec::new();
    for host in members.others() {
        // `translated` lists the hosts whose datagrams arrive from another address than they advertise.
        let Some(source) = statistics.translated.get(&host.address).map(|source| source.ip()) else { continue };
        // `public_address` returns `Some` if the host is a seed behind NAT: the setting `seeds` lists the address of
        // the host's NAT gateway, and other hosts contact the host there.
        let is_seed_without_networks = host.networks.is_empty() && members.public_address(host).is_some();
        // NAT is harmless in these cases:
        // - The host is reached through WireGuard.
        // - Some datagrams do arrive from the host's advertised address (`authenticated`), so a path without NAT
        //   exists.
        // - The host serves only as a seed. It has no networks, so it has no containers to reach.
        if is_wireguard_address(host.address.ip())
            || statistics.authenticated.contains(&host.address)
            || is_seed_without_networks
        {
            continue;
        }

        let host = describe_host(members, host.address.ip());
        let msg =
            format!("{host} is behind NAT: its messages arrive from {source}, so its containers cannot be reached");
        problems.push(host_problem(&host, msg, NAT_ADVICE));
    }
    problems
}

/// Returns a problem for each seed that cannot be resolved or does not answer. `seeds` has each configured name with
/// the address that it resolves to.
fn seed_problems(members: &Members, seeds: Vec<(String, Option<SocketAddr>)>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (seed, address) in seeds {
        let Some(address) = address else {
            let advice = "correct `seeds` in the configuration, or add the name to the DNS or /etc/hosts";
            problems.push(host_problem(&seed, format!("seed {seed}: the host name cannot be resolved"), advice));
            continue;
        };
        // A seed that does not answer is harmless if it was seen in the cluster before (`proven_seeds`) and other hosts
        // are reachable. A seed that was never seen there is still reported, because a firewall may be splitting the
        // cluster in two.
        let is_dispensable = members.other_machines().any(|host| !members.is_unreachable(host.address))
            && members.proven_seeds.contains(&address);
        let is_removed = members.known.removed().any(|host| host.address == address);
        // If the agent has just started, or the seed was just configured, the seed has had no time to answer yet.
        let is_new = members.is_starting() || members.seeds.was_added_within(&seed, ANSWER_TIMEOUT);
        let is_missing = !(members.is_own_address(address) || members.answers_at(address) || is_new);
        if is_missing && !is_dispensable && !is_removed {
            let port = address.port();
            let advice = format!(
                "check that overlay-agent runs there with the same key, and that UDP port {port} is open; if the host \
                 is gone, delete it from `seeds`"
            );
            problems.push(host_problem(&seed, format!("seed {seed} does not answer"), advice));
        }
    }
    problems
}

/// Reports two mistakes in local networks: a subnet contains another host's underlay address, or another host uses the
/// same subnet under a different network name.
fn subnet_problems(members: &Members) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (&vni, NetworkAnnouncement { definition, .. }) in &members.this.networks {
        problems.extend(find_host_inside_subnet(vni, definition, members));
        if members.others().any(|host| host.networks.contains_key(&vni)) {
            continue;
        }

        // No other host has this network, perhaps because its name is spelled differently there. So look for a remote
        // network with another name and the same subnet.
        //
        // If this host has that remote network too, the name is no typo: the user has given two local networks the same
        // subnet on purpose. Such a network is not reported.
        let mut remote_networks =
            members.others().flat_map(|host| host.networks.iter().map(move |network| (host, network)));
        let with_same_subnet = remote_networks.find(|(_, (other_vni, other))| {
            !members.this.networks.contains_key(other_vni)
                && other.definition.name != definition.name
                && !other.definition.subnets.is_disjoint(&definition.subnets)
        });
        if let Some((host, (_, other))) = with_same_subnet {
            let host = &host.announcement.name;
            let other = &other.definition.name;
            let what = format!(
                "{host} has the same subnet in the network {other}; the names differ, so the two \
                 networks are not connected"
            );
            let advice = "if they should be one network, use the same name on all hosts (in a Compose file, set the \
                          network's `name:`); otherwise, use different subnets";
            problems.push(network_problem(vni, &definition.name, host, &what, advice));
        }
    }
    problems
}

/// Returns a problem if a network's subnet contains another host's underlay address. The route to the subnet would make
/// that host unreachable.
pub(super) fn find_host_inside_subnet(vni: Vni, definition: &LinkSettings, members: &Members) -> Option<Problem> {
    members.others().find_map(|host| {
        let mut addresses = host.addresses();
        let (address, subnet) = addresses
            .find_map(|address| Some((address, definition.subnets.iter().find(|subnet| subnet.contains(&address))?)))?;

        let name = &host.announcement.name;
        let what = format!("its subnet {subnet} contains {address}, the address of {name}; that host would be cut off");
        Some(network_problem(vni, &definition.name, name, &what, "create the network with another --subnet"))
    })
}

/// Returns the problem that `host` uses the same tunnel address (`vtep`) in `network` as this host.
pub(super) fn duplicate_vtep_problem(vni: Vni, network: &str, host: &str, vtep: IpAddr) -> Problem {
    let advice = "give each host an address of its own, or set `local` in the network configuration to another \
                  address of this host";
    network_problem(vni, network, host, &format!("{host} and this host both use the tunnel address {vtep}"), advice)
}

fn describe_host(members: &Members, ip: IpAddr) -> String {
    match members.others().find(|host| host.address.ip() == ip) {
        Some(host) => format!("{} ({ip})", host.announcement.name),
        None => ip.to_string(),
    }
}
