//! The test packets (probes) of `cnm status`, `cnm check` and `cnm upgrade`: one connection from each network to the
//! outside, and one from outside to each published port. On a Kubernetes node, status also probes the pods' needs.
//!
//! The probes show whether the host's routes and firewalls let such connections pass. Each probe is injected at one of
//! the host's links, and dropped after the last firewall rule, so no container or other machine receives it.

pub mod cluster_ports;
mod cut_off;
mod outbound;
mod outside_addresses;
mod pods;
mod ports;
pub(crate) mod routed;
pub(crate) mod sender;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::slice;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::{Runtime, is_rootless_podman};
use ipnet::IpNet;
use model::Family;
use networks::properties::has_pod_routes;
use networks::store::attachments::Attachments;
use networks::store::snapshot::HostSnapshot;
use packet_trace::{Cause, CauseKind, Namespace, Protocol, Verdict};
use serde::Serialize;

use self::cut_off::CutOff;
use self::outside_addresses::find_outside_addresses;
use self::sender::Sender;
use crate::firewall_remedy;

/// Which part of the host is examined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Coverage {
    /// All problems and published ports, including the ports that this host forwards to containers on other hosts.
    WholeHost,
    /// Only the problems that can affect the examined networks, and the ports of their containers on this host.
    OnlyNetworks,
}

/// The results of the probes.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Probes {
    /// The results of the test connections to the outside: one for each network and address family.
    pub outbound: Vec<ProbedConnection>,
    /// One connection from outside to each probed port. On a host with many published ports, only some are probed.
    pub ports: Vec<ProbedConnection>,
    /// On a Kubernetes node: the connections between pods, to the cluster's DNS Service, and to the API server.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pods: Vec<ProbedConnection>,
    /// What could not be probed, with the reason.
    pub not_probed: Vec<String>,
    /// The networks that are cut off.
    #[serde(skip)]
    pub cut_off: Vec<CutOff>,
    /// Warnings about the firewall for networks that could not be probed, each with the network's name.
    #[serde(skip)]
    pub warnings: Vec<(String, Error)>,
    /// The error that has ended the probes early. `not_probed` has it, too.
    #[serde(skip)]
    pub(crate) failure: Option<Error>,
}

/// The result of one probe.
#[derive(Debug, Clone, Serialize)]
pub struct ProbedConnection {
    /// The network of the container. `None` if the container is not known on this host.
    pub network: Option<String>,
    /// The client's address.
    pub from: IpAddr,
    /// The server's address and port.
    pub to: SocketAddr,
    /// `tcp` or `udp`.
    pub protocol: String,
    /// `open` if the test packet has passed, `closed` if it was dropped, and `unknown` if the test was inconclusive.
    pub state: &'static str,
    /// Why the connection is not open.
    pub cause: Option<Cause>,
}

/// Sends test packets from the `networks` to the outside, and from outside to the published `ports`. If that is not
/// possible, the result's `not_probed` says why. No port is probed if `ports` is `None`.
pub(crate) fn run(
    sender: Sender<'_>,
    networks: &[NetworkConfig],
    attachments: &Attachments,
    ports: Option<Coverage>,
) -> Probes {
    let mut results = Probes::default();
    // Send no test packets in rootless podman's namespace: a user-space proxy carries its connections to the outside.
    if is_rootless_podman() {
        return results;
    }
    let probed = sender.host().and_then(|host| {
        let outside_addresses = Family::BOTH.map(|family| (family, find_outside_addresses(host, family))).into();
        let mut prober = Prober { host, sender, attachments, outside_addresses, results: &mut results };
        for network in networks.iter().filter(|network| !network.driver_conf().is_internal()) {
            prober.probe_network(network)?;
            // `cnm check` and `cnm upgrade` probe no ports, and examine only the way out.
            if ports.is_some() && has_pod_routes(network) {
                prober.probe_pod_network(network)?;
            }
        }
        ports.map_or(Ok(()), |coverage| prober.probe_ports(networks, coverage))
    });
    if let Err(error) = probed {
        results.not_probed.push(format!("connections through the firewall: {error}"));
        results.failure = Some(error);
    }
    results
}

/// Fails if a chain's policy or catch-all rule drops the packets of an attachment. If a more specific rule drops them,
/// the administrator is assumed to want that.
pub fn check_attachment(runtime: &Runtime, network: &NetworkConfig, saved: &SavedResult) -> Result<(), Error> {
    let attachments = Attachments::new(vec![saved.clone()]);
    let probes = run(Sender::new(&Namespace::host()), slice::from_ref(network), &attachments, None);
    if let Some(error) = &probes.failure {
        runtime.note(format!("connections through the firewall were not tested: {error}"));
    }
    probes.cut_off.into_iter().find(|cut_off| cut_off.is_default_drop).map_or(Ok(()), |cut_off| Err(cut_off.error))
}

/// Returns a message with advice for each of the host's networks whose outgoing packets the host drops.
pub fn find_cut_off_networks(runtime: &Runtime) -> Result<Vec<String>, Error> {
    let snapshot = HostSnapshot::new(runtime);
    let networks = snapshot.networks_without_warnings()?;
    let attachments = snapshot.attachments()?;
    let mut cut_off = run(Sender::new(&Namespace::host()), networks, attachments, None).cut_off;
    // Report a network only once if both address families are cut off.
    cut_off.dedup_by(|ipv6, ipv4| ipv6.network == ipv4.network);
    let describe =
        |one: &CutOff| format!("the containers of {} are cut off from other networks: {}", one.network, one.error);
    Ok(cut_off.iter().map(describe).collect())
}

/// The state of one run of the probes.
struct Prober<'a> {
    host: &'a Namespace,
    sender: Sender<'a>,
    attachments: &'a Attachments,
    /// The addresses that stand for machines outside the host.
    outside_addresses: HashMap<Family, Vec<IpAddr>>,
    results: &'a mut Probes,
}

impl ProbedConnection {
    fn new(network: Option<&str>, from: IpAddr, to: SocketAddr, protocol: Protocol, cause: Option<Cause>) -> Self {
        let state = match cause.as_ref().map_or(Verdict::Reached, Cause::verdict) {
            Verdict::Reached => "open",
            Verdict::Dropped => "closed",
            Verdict::Unknown => "unknown",
        };
        Self { network: network.map(str::to_owned), from, to, protocol: protocol.to_string(), state, cause }
    }

    /// Adds the remedy for a firewall's rule. See [`firewall_remedy::for_sample`] for `clients`.
    fn with_remedy(mut self, clients: Option<IpNet>) -> Self {
        if let Some(Cause { advice: advice @ None, rule: Some(rule), is_for_reply: false, .. }) = &mut self.cause {
            *advice = firewall_remedy::for_sample(rule, clients);
        }
        self
    }

    fn is_closed(&self) -> bool {
        self.cause.as_ref().is_some_and(|cause| cause.verdict() == Verdict::Dropped)
    }

    /// Whether the probe was dropped, although no allow-list or NetworkPolicy asks for that.
    #[must_use]
    pub fn is_finding(&self) -> bool {
        self.is_closed() && !self.cause.as_ref().is_some_and(Cause::is_intended)
    }
}

/// Converts the error of one probe to the result `unknown`, so that the remaining probes still run. A probe can fail,
/// for example, because its container has just ended.
fn inconclusive(error: Error) -> Cause {
    Cause::new(CauseKind::Unknown, error.to_string())
}
