//! Decides whether a container may be connected to a network on this host.
//!
//! The plugin asks for this decision with an `AdmitRequest`. A claim is a host's reservation of host subnets: the
//! ranges of an overlay's subnet from which only that host assigns addresses.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_protocol::{AdmitRequest, HostSubnets};
use ipnet::IpNet;
use system::message::short_list;
use tracing::debug;

use super::Cluster;
use super::members::Members;
use super::problems::{duplicate_vtep_problem, find_host_inside_subnet};
use super::records::{KnownHost, Member};
use super::subnets::claims::{Claims, Exhausted};
use super::subnets::usage::Usage;
use crate::networks::LocalNetwork;
use crate::problem::{Problem, network_problem};

/// How long the agent may delay its response to ADD. The plugin gives up after five seconds.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(4);
/// The longest time that a heartbeat may travel while other hosts relay it. So a heartbeat that arrives this long after
/// an ADD's request was sent after that request, and proves that its host was still alive.
const RELAY_TIME: Duration = Duration::from_millis(1300);
/// The maximum number of host names in an error message.
const MAX_NAMES: usize = 8;

/// The agent's response to the plugin's [`AdmitRequest`]: whether this host may use a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Admission {
    /// The decision depends on other hosts: ask again when something has changed.
    Pending,
    /// The network, or a requested address, conflicts with another host.
    Refused(Problem),
    /// This host may use the network. The value holds the address ranges reserved for this host's containers, if any.
    Accepted(Option<HostSubnets>),
}

impl Cluster {
    /// Checks whether this host can take part in a network, and claims host subnets if `request.claim` is set, as it is
    /// for ADD. `waited` is the age of the request.
    pub async fn admit(&mut self, request: &AdmitRequest, waited: Duration) -> Admission {
        if let Err(problem) = check_network(request, &self.members, &self.claims) {
            return Admission::Refused(problem);
        }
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

        let usage = self.subscriptions.usage(request.vni, &self.members, &self.view);
        let admission = decide(request, &self.members, &self.claims, &usage, waited);
        // IPAM is about to assign a free address. Count that address as used until the container appears in the kernel.
        if request.claim && request.requested.is_empty() && matches!(admission, Admission::Accepted(Some(_))) {
            self.subscriptions.note_admission(request.vni);
        }
        admission
    }

    /// Subscribes to a network's endpoints before this host has a container in it. Returns whether they have arrived.
    async fn subscribe_before_add(&mut self, request: &AdmitRequest) -> bool {
        let AdmitRequest { vni, definition, local, .. } = request;
        if !self.subscriptions.networks.contains_key(vni) {
            let definition = definition.clone();
            let network = LocalNetwork { definition, is_internal: false, vtep: *local, endpoints: BTreeMap::new() };
            if let Err(error) = self.subscriptions.subscribe(*vni, network, &self.members).await {
                debug!("cannot ask for the endpoints of VNI {vni}: {error:#}");
            }
            self.schedule.wake.notify_one();
        }
        self.subscriptions.networks.get(vni).is_none_or(|network| network.has_joined)
    }

    /// Starts to claim host subnets before a network's first ADD, which would otherwise wait a second for the claim.
    pub fn claim_in_advance(&mut self, request: &AdmitRequest) {
        let usage = self.subscriptions.usage(request.vni, &self.members, &self.view);
        // Ignore the error that no host subnet is free: the first ADD reports it.
        if self.claims.claim(request, &usage, &self.members.competition()) == Ok(true) {
            self.advertise_claims();
        }
    }

    /// Claims the host subnets of containers that were connected before this agent's first start. Returns whether it
    /// has tried to claim any.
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

/// Checks that no other host uses this host's tunnel address or configured address ranges. Unless the container is
/// already connected, the network must also agree with the cluster's definition (`decision`).
fn check_network(request: &AdmitRequest, members: &Members, claims: &Claims) -> Result<(), Problem> {
    let AdmitRequest { vni, definition, local, .. } = request;
    let decision = members.decide(&definition.name);
    if !request.connected {
        decision.check(request)?;
    }
    // If the subnet contains another host's underlay address, the subnet's route makes that host unreachable. Refuse
    // only a new network: an existing network already has the route, so refusing would not help.
    if !members.this.networks.contains_key(vni)
        && let Some(problem) = find_host_inside_subnet(*vni, definition, members)
    {
        return Err(problem);
    }

    let configured = request.fixed_subnets();
    let unclaimed = configured.iter().filter(|net| claims.get(*vni).is_none_or(|own| !own.subnets.contains_key(net)));
    for (host, network) in
        members.other_machines().filter_map(|host| Some((&host.record.name, host.networks.get(vni)?)))
    {
        // The name is new to the cluster, but `host` already uses the VNI for a network with another name.
        if decision.definition.is_none() && network.definition.name != definition.name {
            let what =
                format!("the name is {} on this host and {} on {host}", definition.name, network.definition.name);
            return Err(network_problem(*vni, &definition.name, host, &what, "use the same name, or another `vni`"));
        }
        if network.vtep == *local {
            return Err(duplicate_vtep_problem(*vni, &definition.name, host, *local));
        }
        // If `host` has its gateway in one of the `unclaimed` subnets, both hosts would assign addresses from it.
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

/// Returns the problem that this host and another host assign addresses from the same range.
fn duplicate_subnet_problem(request: &AdmitRequest, host: &str, subnet: IpNet) -> Problem {
    let what = format!("{host} assigns addresses from {subnet}, too");
    let advice = "if the configuration has a range of addresses (`--ip-range`), use a different range on each host; \
                  otherwise, install the same version of the plugins and of overlay-agent on this host";
    network_problem(request.vni, &request.definition.name, host, &what, advice)
}

/// Returns `None` unless an endpoint on another host has a requested static address. That host may have just failed, so
/// the request is pending at first. A new heartbeat or the timeout leads to a refusal.
fn find_address_conflict(request: &AdmitRequest, members: &Members, waited: Duration) -> Option<Admission> {
    for address in &request.requested {
        for host in members.other_machines() {
            let mut endpoints = host.endpoints_in(request.vni).map(|(_, endpoint)| endpoint);
            let Some(endpoint) = endpoints.find(|endpoint| endpoint.addresses.contains(address)) else { continue };
            // `waited` is the age of the request. Keep waiting if the host's last heartbeat may have been sent before
            // the request arrived.
            if members.replicas.heartbeat_age(host.address) + RELAY_TIME >= waited && waited < ADMISSION_TIMEOUT {
                return Some(Admission::Pending);
            }

            let what = format!("{address} belongs to {} on {}", endpoint.short_name(), host.record.name);
            return Some(refuse(request, host, &what, "stop that container first, or request another address"));
        }
    }
    None
}

/// Decides on the plugin's `request` after this host has claimed its host subnets. An ADD is pending until this host
/// has a usable host subnet with a free address.
fn decide(
    request: &AdmitRequest,
    members: &Members,
    claims: &Claims,
    usage: &Usage<'_>,
    waited: Duration,
) -> Admission {
    match claims.host_subnets(request.vni, usage, members.id) {
        // The plugin sets `claim` only to connect a container. Other requests need no free address.
        subnets if !request.claim => Admission::Accepted(subnets),
        Some(subnets) if claims.has_free_address(request.vni, usage) => Admission::Accepted(Some(subnets)),
        // Without `host_prefixes`, the agent chooses no address range for this host, so there is nothing to wait for.
        _ if request.host_prefixes.is_empty() => Admission::Accepted(None),
        _ if waited < ADMISSION_TIMEOUT => Admission::Pending,
        _ => {
            let advice = "try again in a few seconds; `cnm overlay` shows whether the other hosts answer";
            let what = "this host has not got a host subnet (its own range of addresses) yet";
            refuse(request, &members.this, what, advice)
        }
    }
}

/// Refuses a request because no host subnet is free, and names the hosts that are down but still hold host subnets.
fn refuse_exhausted(request: &AdmitRequest, members: &Members, Exhausted(subnet): Exhausted) -> Admission {
    let mut what = format!("other hosts have taken all host subnets of {subnet}");
    let mut advice = "create the network with a larger subnet and smaller host subnets on all hosts: \
                      --subnet 10.128.0.0/14 -o hostPrefix=26"
        .to_owned();

    let holders = members
        .known
        .iter()
        .filter(|host| host.claims.get(&request.vni).is_some_and(|claim| !claim.subnets.is_empty()));
    let mut down: Vec<&KnownHost> = holders.filter(|host| !members.sends_heartbeats(host)).collect();
    down.sort_by_key(|host| host.last_heartbeat);
    if !down.is_empty() {
        let names: Vec<&str> = down.iter().take(MAX_NAMES).map(|host| host.name.as_str()).collect();
        let listed = short_list(down.iter().map(|host| &host.name), MAX_NAMES);
        what.push_str(&format!(", and these hosts are down: {listed}"));
        advice = format!("if they do not return, run: cnm cluster rm {}; or {advice}", names.join(" "));
    }
    refuse(request, &members.this, &what, &advice)
}

fn refuse(request: &AdmitRequest, host: &Member, what: &str, advice: &str) -> Admission {
    Admission::Refused(network_problem(request.vni, &request.definition.name, &host.record.name, what, advice))
}
