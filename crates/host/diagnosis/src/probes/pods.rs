//! Probes the connections that every Kubernetes cluster needs: between pods, to a Service, and to the API server.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use cni_protocol::{Code, Error};
use cni_runtime::cache::PodDns;
use cni_runtime::configuration::NetworkConfig;
use ipnet::IpNet;
use model::Family;
use model::interface::first_address;
use model::pod_admission::LAST_SEEN_FILE;
use model::pod_policy::KUBE_PROXY_MARK;
use packet_trace::{Cause, CauseKind, DNS_PORT, Entrance, Fault, Observation, Protocol};

use super::cut_off::{CutOff, advise_for_pods};
use super::routed::{RoutedAddress, routed_addresses};
use super::{ProbedConnection, Prober, inconclusive};
use crate::firewall_remedy::with_all_pods;

/// The port of the Service `kubernetes`. The probes between pods use it, too.
const HTTPS_PORT: u16 = 443;
/// How many pods are tried for one kind of connection. A NetworkPolicy may isolate some of them.
const MAX_PODS: usize = 3;

/// A kind of connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
enum PodConnection {
    #[display("connections between this node's pods")]
    LocalPod,
    #[display("connections to other nodes' pods")]
    ToRemotePod,
    #[display("connections from other nodes' pods")]
    FromRemotePod,
    #[display("connections from pods to the cluster's DNS Service")]
    ClusterDns,
    #[display("connections from pods to the API server")]
    ApiServer,
}

/// A connection that can be probed: a pod of this node, and the address at the other end.
type Candidate<'a> = (&'a RoutedAddress<'a>, IpAddr);

impl Prober<'_> {
    /// Probes each [`PodConnection`] of the routed pod `network`, and records the results.
    pub(super) fn probe_pod_network(&mut self, network: &NetworkConfig) -> Result<(), Error> {
        let pods =
            Vec::from_iter(self.attachments.of(&network.name).flat_map(|saved| routed_addresses(self.host, saved)));
        // The outbound probe has already reported that nothing can be probed.
        if pods.is_empty() {
            return Ok(());
        }

        let remote_cidrs = remote_pod_cidrs()?;
        for family in Family::BOTH {
            let pods = Vec::from_iter(pods.iter().filter(|pod| Family::of(pod.address.addr()) == family));
            let neighbours = pods.array_windows().map(|[pod, next]| (*pod, next.address.addr()));
            self.probe_need(PodConnection::LocalPod, neighbours.collect())?;

            // The other node's gateway stands for its pods, because the probe does not leave this node.
            let remote_cidr = remote_cidrs.iter().find(|subnet| Family::of(subnet.addr()) == family);
            let Some(remote) = remote_cidr.copied().and_then(first_address) else { continue };
            for need in [PodConnection::ToRemotePod, PodConnection::FromRemotePod] {
                self.probe_need(need, pods.iter().map(|pod| (*pod, remote)).collect())?;
            }
        }

        let dns_clients = pods.iter().filter_map(|pod| Some((pod, PodDns::of(pod.saved)?.cluster_server()?)));
        self.probe_service(PodConnection::ClusterDns, dns_clients.collect(), "no pod is known to use it")?;
        let api_service = pod_routes::status::read_api_service()
            .map_err(|error| Error::io("read", pod_routes::status::FILE, error))?;
        let api_clients = pods.iter().filter_map(|pod| Some((pod, api_service?)));
        self.probe_service(PodConnection::ApiServer, api_clients.collect(), "cnm's pod has not reported its address")
    }

    /// Like [`Self::probe_need`]. If there is no candidate, records `reason` as the cause.
    fn probe_service(
        &mut self,
        need: PodConnection,
        mut candidates: Vec<Candidate<'_>>,
        reason: &str,
    ) -> Result<(), Error> {
        candidates.retain(|(pod, service)| Family::of(pod.address.addr()) == Family::of(*service));
        if candidates.is_empty() {
            self.results.not_probed.push(format!("{need}: {reason}"));
        }
        self.probe_need(need, candidates)
    }

    /// Probes the `candidates` until one is not dropped, and records one result.
    fn probe_need(&mut self, need: PodConnection, candidates: Vec<Candidate<'_>>) -> Result<(), Error> {
        let mut dropped = Vec::new();
        for (pod, peer) in candidates.into_iter().take(MAX_PODS) {
            let connection = self.probe_candidate(need, pod, peer)?;
            if !connection.is_closed() {
                self.results.pods.push(connection);
                return Ok(());
            }
            dropped.push((pod, connection));
        }

        // A NetworkPolicy drops packets on purpose, so prefer any other cause.
        let Some((pod, connection)) = dropped.into_iter().min_by_key(|(_, connection)| !connection.is_finding()) else {
            return Ok(());
        };
        if let Some(cause) = connection.cause.as_ref().filter(|cause| !cause.is_intended()) {
            let error = explain(need, pod, cause);
            let network = pod.saved.id.network.clone();
            // The DNS server's pods are not ready yet for some seconds after the pod network's installation.
            if need == PodConnection::ClusterDns && cause.fault == Some(Fault::NoEndpoints) {
                self.results.warnings.push((network, error));
            } else {
                self.results.cut_off.push(CutOff { network, error, is_default_drop: false });
            }
        }
        self.results.pods.push(connection);
        Ok(())
    }

    fn probe_candidate(
        &mut self,
        need: PodConnection,
        pod: &RoutedAddress<'_>,
        peer: IpAddr,
    ) -> Result<ProbedConnection, Error> {
        let (protocol, port) =
            if need == PodConnection::ClusterDns { (Protocol::Udp, DNS_PORT) } else { (Protocol::Tcp, HTTPS_PORT) };
        let (source, server) =
            if need == PodConnection::FromRemotePod { (peer, pod.address.addr()) } else { (pod.address.addr(), peer) };
        let server = SocketAddr::new(server, port);

        let observation = if need == PodConnection::FromRemotePod {
            self.sender.start()?.probe_inbound(protocol, source, server)
        } else {
            let entrance = Entrance { device: pod.gateway_link, port: None, sender: pod.mac };
            self.sender.start()?.probe_from_container(entrance, protocol, source, server)
        };
        let network = &pod.saved.id.network;
        let is_for_service = matches!(need, PodConnection::ClusterDns | PodConnection::ApiServer);
        let cause = match observation {
            Ok(Observation::Lost(cause)) => Some(cause),
            // With IPVS, the host itself has the Service's address, so the packet has no output link.
            Ok(Observation::Passed { redirection: None, output: 1.., .. }) if is_for_service => {
                Some(explain_untranslated(need))
            }
            // kube-proxy always masquerades a pod that reaches itself through a Service.
            Ok(Observation::Passed { destination, mark_bits, .. })
                if is_for_service && mark_bits & KUBE_PROXY_MARK != 0 && destination.ip() != source =>
            {
                self.report_masqueraded_service(network)?;
                None
            }
            Ok(Observation::Passed { .. }) => None,
            Err(error) => Some(inconclusive(error)),
        };
        Ok(ProbedConnection::new(Some(network), source, server, protocol, cause).with_remedy(Some(source.into())))
    }

    /// Reports that kube-proxy hides the clients of Services, if NetworkPolicies on other nodes need their addresses.
    fn report_masqueraded_service(&mut self, network: &str) -> Result<(), Error> {
        let has_policies = fs::exists(LAST_SEEN_FILE).map_err(|error| Error::io("examine", LAST_SEEN_FILE, error))?;
        let msg = "kube-proxy masquerades the connections from pods to Services, so the NetworkPolicies on other nodes \
                   see this node instead of the client pod";
        let advice = "in kube-proxy's configuration, set masqueradeAll to false, and clusterCIDR to the pods' subnet; \
                      then restart kube-proxy";
        let error = Error::new(Code::LimitedConnectivity, msg).with_details(advice);
        let is_reported = self.results.cut_off.iter().any(|cut_off| cut_off.error == error);
        if has_policies && !is_reported && !remote_pod_cidrs()?.is_empty() {
            self.results.cut_off.push(CutOff { network: network.to_owned(), error, is_default_drop: false });
        }
        Ok(())
    }
}

fn remote_pod_cidrs() -> Result<Vec<IpNet>, Error> {
    pod_routes::routed_pod_cidrs().map_err(|error| Error::internal(format!("{error:#}")))
}

/// Explains a probe for a Service's address that the host has routed away unchanged.
fn explain_untranslated(need: PodConnection) -> Cause {
    let text = "no rule translates the Service's address";
    if need == PodConnection::ClusterDns {
        // kubelet gives pods this address even if the cluster has no such Service.
        return Cause::new(CauseKind::Unknown, format!("{text}; the cluster may have no DNS Service"));
    }
    Cause::new(CauseKind::Routing, text).with_advice("check that kube-proxy runs on this node")
}

fn explain(need: PodConnection, pod: &RoutedAddress<'_>, cause: &Cause) -> Error {
    let verb = if cause.names_rule() { "are dropped by" } else { "fail:" };
    let advice = match &cause.advice {
        Some(advice) if !cause.is_in_forward_hook || cause.fault.is_some() => advice.clone(),
        _ if cause.is_in_forward_hook => advise_for_pods(cause, pod.address.trunc()),
        _ => format!(
            "let this node accept these packets from {}; `cnm trace NAMESPACE/POD TO` follows one",
            with_all_pods(pod.address.trunc())
        ),
    };
    Error::new(Code::LimitedConnectivity, format!("{need} {verb} {}", cause.text)).with_details(advice)
}
