//! Decides whether a container may be connected to an overlay on this host.
//!
//! The agent refuses if the network's settings, or a static address requested for the container, conflict with another
//! host.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_protocol::{AdmitRequest, HostSubnets};
use ipnet::IpNet;
use itertools::Itertools;
use system::log;
use system::message::{quote, short_list};

use super::Cluster;
use super::announcements::{KnownHost, Member};
use super::members::Members;
use super::problems::{duplicate_vtep_problem, find_host_inside_subnet};
use super::subnets::claims::{Claims, Exhausted};
use crate::networks::LocalNetwork;
use crate::problem::{Problem, network_problem};

/// How long the agent may delay its response to ADD. The plugin gives up after five seconds.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(4);
/// The longest time that a heartbeat takes to reach this host. Heartbeats can be this late because other hosts relay
/// them by gossip.
///
/// If a heartbeat arrives more than `RELAY_TIME` after an ADD began, its sender must have been alive during that ADD.
const RELAY_TIME: Duration = Duration::from_millis(1300);
/// The maximum number of host names in an error message.
const MAX_NAMES: usize = 8;

/// The agent's response to the plugin's [`AdmitRequest`]: whether this host may use a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Admission {
    /// The decision depends on other hosts: ask again when something has changed.
    Pending,
    /// The network or a requested address conflicts with another host, or this host could not get a host subnet.
    Refused(Problem),
    /// This host may use the network. The value holds its host subnets, if any.
    Accepted(Option<HostSubnets>),
}

impl Cluster {
    /// Decides whether this host may use the network in `request`. If `request.claim` is set, as it is for ADD, also
    /// claims host subnets.
    ///
    /// `waited` is the time since the request arrived. Once it reaches `ADMISSION_TIMEOUT`, the result is always
    /// `Accepted` or `Refused`.
    pub async fn admit(&mut self, request: &AdmitRequest, waited: Duration) -> Admission {
        if let Err(problem) = check_network(request, &self.members, &self.claims) {
            return Admission::Refused(problem);
        }
        // ADD must know which addresses are in use on other hosts. So keep the request pending until the lists of those
        // hosts' endpoints have arrived by gossip.
        if request.claim && !self.subscribe_before_add(request).await && waited < ADMISSION_TIMEOUT {
            return Admission::Pending;
        }
        if let Some(admission) = find_address_conflict(request, &self.members, waited) {
            return admission;
        }

        if request.claim {
            let usage = self.subscriptions.usage(request.vni, &self.members, &self.view);
            match self.claims.claim(request, &usage, &self.members.competition()) {
                Ok(true) => self.advertise_admitted(request.vni),
                Ok(false) => {}
                Err(exhausted) => return refuse_exhausted(request, &self.members, exhausted),
            }
        }

        let admission = self.decide_admission(request, waited);
        // The IPAM plugin is about to give the container a free address. The agent learns that address only when it
        // sees the container in the kernel. Until then, count one more address as used.
        if request.claim && request.requested.is_empty() && matches!(admission, Admission::Accepted(Some(_))) {
            self.subscriptions.note_admission(request.vni);
        }
        admission
    }

    /// Makes the final decision on a `request` that has no conflict with other hosts.
    ///
    /// A request for ADD is accepted once this host can use a host subnet with a free address. Until then the result
    /// is `Pending`.
    fn decide_admission(&self, request: &AdmitRequest, waited: Duration) -> Admission {
        let usage = self.subscriptions.usage(request.vni, &self.members, &self.view);
        match self.claims.host_subnets(request.vni, &usage, self.members.id) {
            // Requests without `claim` need no free address.
            subnets if !request.claim => Admission::Accepted(subnets),
            Some(subnets) if self.claims.has_free_address(request.vni, &usage) => Admission::Accepted(Some(subnets)),
            // The request lists no subnet to divide between the hosts, so there is no range to wait for.
            _ if request.host_prefixes.is_empty() => Admission::Accepted(None),
            _ if waited < ADMISSION_TIMEOUT => Admission::Pending,
            _ => {
                let advice = "try again in a few seconds; `cnm overlay` shows whether the other hosts answer";
                let what = "this host has not got a host subnet (its own range of addresses) yet";
                refuse(request, &self.members.this, what, advice)
            }
        }
    }

    /// Joins the gossip about a network's endpoints, even if this host has no container in the network yet. Returns
    /// whether the other hosts' endpoints have arrived. Also returns true if joining has failed, so that ADD does not
    /// wait in vain.
    async fn subscribe_before_add(&mut self, request: &AdmitRequest) -> bool {
        let AdmitRequest { vni, definition, local, .. } = request;
        if !self.subscriptions.networks.contains_key(vni) {
            let definition = definition.clone();
            let network = LocalNetwork { definition, is_internal: false, vtep: *local, endpoints: BTreeMap::new() };
            if let Err(error) = self.subscriptions.subscribe(*vni, network, &self.members).await {
                log::debug(format_args!("cannot ask for the endpoints of VNI {vni}: {error:#}"));
            }
            self.schedule.wake.notify_one();
        }
        self.subscriptions.networks.get(vni).is_none_or(|network| network.has_joined)
    }

    /// Reserves host subnets for this host ahead of a network's first ADD. A new range becomes usable only after a
    /// second, and the ADD would otherwise have to wait for that.
    pub fn claim_in_advance(&mut self, request: &AdmitRequest) {
        let usage = self.subscriptions.usage(request.vni, &self.members, &self.view);
        // Ignore the error that no host subnet is free: the first ADD reports it.
        if self.claims.claim(request, &usage, &self.members.competition()) == Ok(true) {
            self.advertise_claims();
        }
    }

    /// Reserves host subnets for this host if it has containers in the network, but no range yet. That happens if the
    /// containers were connected before the agent first started.
    ///
    /// Returns whether a reservation was attempted.
    pub(crate) fn claim_for_containers(&mut self, request: &AdmitRequest) -> bool {
        let network = self.subscriptions.networks.get(&request.vni);
        let has_containers =
            network.is_some_and(|network| network.local.endpoints.values().any(|endpoint| !endpoint.is_gateway()));
        let lacks_host_subnet = self.claims.get(request.vni).is_none_or(|claim| claim.subnets.is_empty());

        let is_needed =
            has_containers && lacks_host_subnet && check_network(request, &self.members, &self.claims).is_ok();
        if is_needed {
            self.claim_in_advance(request);
        }
        is_needed
    }
}

/// Checks the network in `request` for conflicts with other hosts. Fails in these cases:
///
/// - The network's settings differ from the settings that the cluster has stored for it. This check is skipped if the
///   request is for a container that is already connected, as during CHECK.
/// - The network is new on this host, and its subnet contains another host's underlay address.
/// - The network is new to the cluster, and another host uses its VNI under a different name.
/// - Another host has the same tunnel address.
/// - Another host assigns addresses from a range that this host's configuration sets explicitly (`--ip-range`).
fn check_network(request: &AdmitRequest, members: &Members, claims: &Claims) -> Result<(), Problem> {
    let AdmitRequest { vni, definition, local, .. } = request;
    let decision = members.decide(&definition.name);
    if !request.connected {
        decision.check(request)?;
    }
    // Refuse only a new network: an existing network already has the subnet's route, so refusing would not help.
    if !members.this.networks.contains_key(vni)
        && let Some(problem) = find_host_inside_subnet(*vni, definition, members)
    {
        return Err(problem);
    }

    let configured = request.fixed_subnets();
    let unclaimed = configured.iter().filter(|net| claims.get(*vni).is_none_or(|own| !own.subnets.contains_key(net)));
    for member in members.other_machines() {
        let Some(network) = member.networks.get(vni) else { continue };
        let host = &member.announcement.name;
        if decision.definition.is_none() && network.definition.name != definition.name {
            let what = format!(
                "the network with this VNI is named {} on this host and {} on {host}",
                definition.name, network.definition.name
            );
            let advice = "use the same name on both hosts, or give this network another `vni`";
            return Err(network_problem(*vni, &definition.name, host, &what, advice));
        }
        if network.vtep == *local {
            return Err(duplicate_vtep_problem(*vni, &definition.name, host, *local));
        }
        // A host's gateway address lies in the range from which that host assigns addresses. So if a gateway of `host`
        // is in a range that this host wants, both hosts would assign the same addresses.
        if let Some(subnet) = unclaimed.clone().find(|subnet| network.gateways.iter().any(|ip| subnet.contains(ip))) {
            return Err(duplicate_subnet_problem(request, host, *subnet));
        }
    }
    for subnet in configured {
        if let Some(host) = claims.earlier_claimant(*vni, subnet, &members.competition()) {
            return Err(duplicate_subnet_problem(request, &host.name, subnet));
        }
    }
    Ok(())
}

/// Builds the error for a range of addresses, `subnet`, that both this host and `host` use for their containers.
fn duplicate_subnet_problem(request: &AdmitRequest, host: &str, subnet: IpNet) -> Problem {
    let what = format!("{host} assigns addresses from {subnet}, too");
    let advice = "two hosts must not use the same range: if you have set `--ip-range`, use a different range on \
                  each host; otherwise, install the same version of the plugins and of overlay-agent on this host";
    network_problem(request.vni, &request.definition.name, host, &what, advice)
}

/// Checks whether a static address in `request` is in use on another host. Returns `None` if there is no such conflict.
///
/// The other host may have failed a moment ago, in which case the address will soon be free. So the result is `Pending`
/// at first. It becomes `Refused` when a new heartbeat proves that the host is alive, or when the request has waited
/// for `ADMISSION_TIMEOUT`.
fn find_address_conflict(request: &AdmitRequest, members: &Members, waited: Duration) -> Option<Admission> {
    for address in &request.requested {
        for host in members.other_machines() {
            let mut endpoints = host.endpoints_in(request.vni).map(|(_, endpoint)| endpoint);
            let Some(endpoint) = endpoints.find(|endpoint| endpoint.addresses.contains(address)) else { continue };
            // Keep waiting if the host's last heartbeat may have been sent before the request arrived. If this process
            // was suspended meanwhile, old heartbeats look new, so count only the time since then.
            let listened = waited.min(members.replicas.time_since_suspension());
            if members.replicas.heartbeat_age(host.address) + RELAY_TIME >= listened && waited < ADMISSION_TIMEOUT {
                return Some(Admission::Pending);
            }

            let what = format!("{address} belongs to {} on {}", endpoint.short_name(), host.announcement.name);
            return Some(refuse(request, host, &what, "stop that container first, or request another address"));
        }
    }
    None
}

/// Refuses a request because other hosts have reserved all host subnets of the overlay's subnet. If some of those hosts
/// are down, the error names them, because removing them would free their ranges.
fn refuse_exhausted(request: &AdmitRequest, members: &Members, Exhausted(subnet): Exhausted) -> Admission {
    let mut what = format!("no address range is left for this host: other hosts have taken all of {subnet}");
    let mut advice = "on all hosts, create the network again with all its other settings and room for more hosts, for \
                      example with --subnet 10.128.0.0/14 -o hostPrefix=26"
        .to_owned();

    let has_subnets = |host: &&KnownHost| host.claims.get(&request.vni).is_some_and(|claim| !claim.subnets.is_empty());
    let down = members.known.iter().filter(has_subnets).filter(|host| !members.sends_heartbeats(host));
    let down = down.sorted_by_key(|host| host.last_heartbeat).map(|host| &host.name).collect_vec();
    if !down.is_empty() {
        what.push_str(&format!(", and these hosts are down: {}", short_list(&down, MAX_NAMES)));
        // If no other host is reachable, the fault is probably on this host.
        advice = if members.known.iter().any(|host| members.sends_heartbeats(host)) {
            let names = down.iter().take(MAX_NAMES).map(|name| quote(name)).join(" ");
            format!("if they are gone for good, free their subnets with `cnm cluster rm {names}`; otherwise, {advice}")
        } else {
            "this host reaches no other host, so check its own network, VPN and cluster key first".to_owned()
        };
    }
    refuse(request, &members.this, &what, &advice)
}

fn refuse(request: &AdmitRequest, host: &Member, what: &str, advice: &str) -> Admission {
    Admission::Refused(network_problem(request.vni, &request.definition.name, &host.announcement.name, what, advice))
}
