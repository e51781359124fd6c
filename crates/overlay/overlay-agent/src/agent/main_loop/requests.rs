//! Answers the requests that the plugin `vxlan-overlay` and the command `cnm` send to the agent's Unix socket.

use std::time::Duration;

use agent_protocol::{AdmitRequest, HostSubnets, Request, Response};
use itertools::Itertools;
use model::{FIREWALL_LAYOUT, Readiness, ReadinessCauses};
use system::log;
use tokio::time::Instant;

use super::Agent;
use crate::api::socket::PendingRequest;
use crate::api::status;
use crate::cluster::Admission;
use crate::probe::{examine, ping};
use crate::problem::Problem;

/// How long the agent delays its response to a request to leave the cluster, so that the other hosts learn of the
/// departure first. If the announcement is lost, gossip has time to repeat it twice.
const LEAVE_TIME: Duration = Duration::from_millis(1500);
/// How long the agent delays its response to `cnm drain`. In this time, all hosts stop sending new connections to that
/// container, and TCP handshakes that have already begun can finish. The agent extends the delay according to the
/// round-trip time to the most distant host.
const DRAIN_TIME: Duration = Duration::from_secs(1);
/// The longest time for which the agent delays its response to `cnm drain`. That command times out after five
/// seconds, so the delay must be shorter.
const MAX_DRAIN_TIME: Duration = Duration::from_secs(4);

impl Agent<'_> {
    /// Tries again to answer the requests that wait for other hosts.
    pub(super) async fn respond_to_waiting(&mut self) {
        for (request, arrived_at) in std::mem::take(&mut self.process.waiting_requests) {
            self.respond(request, arrived_at).await;
        }
    }

    /// Handles a request from the plugin or from `cnm`, and sends the response. If the decision needs information that
    /// other hosts have not sent yet, queues the request for [`Self::respond_to_waiting`].
    pub(super) async fn respond(&mut self, pending: PendingRequest, arrived_at: Instant) {
        let members = self.cluster.members();
        let response = match &pending.request {
            Request::Admit(request) => match self.admit(request, arrived_at).await {
                Admission::Pending => return self.process.waiting_requests.push((pending, arrived_at)),
                Admission::Refused(error) => Response::refused(error),
                Admission::Accepted(host_subnets) => {
                    Response::Accepted { firewall_layout: FIREWALL_LAYOUT, host_subnets }
                }
            },
            Request::Find { name } => self.describe_network(name),
            Request::Forget { name } => {
                self.cluster.forget_network(name);
                self.state.save_claims(&self.cluster);
                self.state.save_cluster(&self.cluster);
                self.describe_network(name)
            }
            Request::Networks {} => Response::Networks { networks: self.cluster.list_networks() },
            Request::Tunnel { vni } => Response::Tunnel { address: members.default_tunnel_address(*vni) },
            Request::Define(network) => {
                self.cluster.define_network(network.clone());
                // Reserve the new network's host subnets now, so that the first ADD does not have to wait for them.
                if let Some(request) = self.last_status_request.take_if(|request| request.vni == network.vni) {
                    self.cluster.claim_in_advance(&request);
                    // Write the reservation's state file at once, because the user may remove the network before any
                    // ADD. `cnm network rm` deletes this file, and the agent releases the host subnets when it sees
                    // that the file has disappeared.
                    self.state.save_claims(&self.cluster);
                    self.state.save_admission(&request, self.cluster.host_subnets(request.vni).as_ref());
                }
                self.state.save_claims(&self.cluster);
                self.state.save_cluster(&self.cluster);
                Response::Network { network: Some(network.clone()), binding: false }
            }
            Request::Drain { links } => {
                let response = self.change_readiness(links, &|causes| causes.is_drained = true);
                // Wait even if the container has no ingress port: the other hosts also take it out of their DNS
                // responses and virtual addresses.
                let time = ping::extend_timeout(DRAIN_TIME, self.paths.longest_round_trip());
                return pending.respond_after(time.min(MAX_DRAIN_TIME), response);
            }
            Request::Undrain { links } => self.change_readiness(links, &|causes| causes.is_drained = false),
            Request::Health { link, health } => {
                let health = Readiness::parse(health).unwrap_or(Readiness::Unhealthy);
                self.change_readiness(std::slice::from_ref(link), &|causes| causes.health = health)
            }
            Request::Leave {} => return self.leave(pending),
            Request::Join {} => {
                self.process.join_requested = Some(Instant::now());
                return self.examine(pending);
            }
            Request::Exposure {} => Response::Exposure { address: self.find_exposure() },
            Request::Lists {} => Response::Lists { lists: self.cluster.describe_lists() },
            Request::EditLists { network, edits } => {
                self.cluster.edit_lists(network, edits);
                self.state.save_cluster(&self.cluster);
                Response::Lists { lists: self.cluster.describe_lists() }
            }
            Request::ConfirmLists { network, edits } => {
                self.cluster.confirm_lists(network, edits);
                self.announce_pending_lists();
                Response::Lists { lists: self.cluster.describe_lists() }
            }
            Request::Status {} | Request::Examine {} | Request::Remove { .. } => return self.examine(pending),
        };
        pending.respond(response);
    }

    fn change_readiness(&mut self, links: &[String], change: &dyn Fn(&mut ReadinessCauses)) -> Response {
        match self.dataplane.ingress.change_readiness(links, change, &self.dataplane.local, &self.dataplane.kernel) {
            Ok(drained) => Response::Drained { drained },
            Err(error) => Response::refused(Problem::error(error.to_string(), "try again")),
        }
    }

    /// Returns the cluster's settings for the overlay `name`.
    ///
    /// The response's field `binding` is false in two cases:
    ///
    /// - The cluster has no settings for `name`.
    /// - This host may change the cluster's settings. It may do so if it has or had the overlay, and its own settings
    ///   did not conflict with the cluster's.
    fn describe_network(&self, name: &str) -> Response {
        Response::Network { network: self.cluster.find_network(name), binding: self.cluster.is_binding(name) }
    }

    /// Starts to probe the other hosts that a request is about. The probes run in a separate task, so that they do not
    /// block the main loop. When they have finished, [`Self::respond_after_probes`] sends the response.
    fn examine(&mut self, pending: PendingRequest) {
        let members = self.cluster.members();
        let mut plan = match &pending.request {
            Request::Remove { host } => examine::Plan::for_addresses(members, self.cluster.addresses_of(host)),
            _ => examine::Plan::new(members),
        };
        if matches!(pending.request, Request::Examine {}) {
            plan.add_port_tests(members, &self.dataplane.local);
            plan.add_recovery_pings(&self.paths);
        }
        let results = plan.run(self.probe_sockets.clone());
        self.process.examinations.spawn(async move { (pending, results.await) });
    }

    /// Answers a request for which [`Self::examine`] has probed other hosts.
    pub(super) fn respond_after_probes(&mut self, pending: PendingRequest, results: examine::Results) {
        results.clear_ended_faults(&mut self.paths);
        self.update_services();
        self.log_problems();
        let response = match &pending.request {
            Request::Remove { host } => self.remove_host(host, &results),
            _ => self.report(results),
        };
        pending.respond(response);
    }

    fn remove_host(&mut self, host: &str, results: &examine::Results) -> Response {
        // A host without contact considers all others down, and a removal is final.
        if let Some(problem) = self.cluster.removal_problem().or_else(|| self.lost_address_problem()) {
            return Response::refused(problem);
        }

        let response = self.cluster.remove_host(host, &results.answering_hosts());
        if matches!(response, Response::Removed { .. }) {
            self.state.save_cluster(&self.cluster);
        }
        response
    }

    fn report(&self, results: examine::Results) -> Response {
        let members = self.cluster.members();
        let mut status = status::collect(members, &self.process.config.name, &self.dataplane.local, self.problems());
        status::add_round_trips(&mut status.hosts, &self.paths.round_trips());
        for network in &mut status.networks {
            network.services = self.process.services.describe(network.vni);
            network.free_addresses = self.cluster.count_free_addresses(network.vni);
        }
        results.add_to(&mut status, members);
        Response::Status(status)
    }

    /// Leaves the cluster, and responds after the other hosts have had time to learn of it.
    fn leave(&mut self, pending: PendingRequest) {
        if !self.dataplane.local.is_empty() {
            let networks = self.dataplane.local.values().map(|network| &network.definition.name).join(", ");
            let msg =
                format!("this host cannot leave the cluster, because it still uses these overlay networks: {networks}");
            let advice =
                "first stop their containers on this host; if a network has the option `ingress`, also remove it";
            return pending.respond(Response::refused(Problem::error(msg, advice)));
        }

        let host = self.process.config.name.clone();
        let subnets = self.cluster.leave();
        self.state.save_claims(&self.cluster);
        pending.respond_after(LEAVE_TIME, Response::Removed { host, subnets });
    }

    /// Decides whether a container may join the overlay that `request` describes, and prepares this host for the ADD.
    async fn admit(&mut self, request: &AdmitRequest, arrived_at: Instant) -> Admission {
        let removal = if request.connected { None } else { self.cluster.removal_problem() };
        if let Some(problem) = removal
            .or_else(|| self.encryption.find_problem(request, &self.process.config.name))
            .or_else(|| self.refuse_clear_text(request))
        {
            return Admission::Refused(problem);
        }

        let admission = self.cluster.admit(request, arrived_at.elapsed()).await;
        if let Admission::Accepted(host_subnets) = &admission {
            // Store the request if it comes from the plugin's STATUS or CHECK (`claim` is false).
            //
            // Do not store it if the configuration sets the host subnets explicitly (`fixed_subnets`). Such subnets are
            // not reserved in advance.
            let can_claim_later = !request.claim && request.fixed_subnets().is_empty();
            self.last_status_request = if can_claim_later { Some(request.clone()) } else { None };

            self.prepare_for_add(request, host_subnets.as_ref());
        }
        admission
    }

    /// Reserves host subnets for containers that were connected before the agent's first start. ADD normally asks the
    /// agent to reserve a range, but for these containers there was no agent to ask.
    ///
    /// Handles only the overlays that have the option `ingress`, because the routing mesh does not work without the
    /// reservation. Returns whether any overlay needed a reservation.
    pub(super) fn claim_existing_ingress_networks(&mut self) -> bool {
        if !self.cluster.is_published() {
            return false;
        }

        let mut has_claimed = false;
        for request in std::mem::take(&mut self.process.ingress_requests).into_values() {
            if self.cluster.claim_for_containers(&request) {
                self.prepare_for_add(&request, self.cluster.host_subnets(request.vni).as_ref());
                has_claimed = true;
            }
        }
        has_claimed
    }

    fn prepare_for_add(&mut self, request: &AdmitRequest, host_subnets: Option<&HostSubnets>) {
        self.state.save_claims(&self.cluster);
        self.state.save_admission(request, host_subnets);

        // The routing mesh must learn of the container's published ports, which `portmap` is about to add. So subscribe
        // to changes of this host's published ports now.
        if request.ingress
            && let Err(error) = self.dataplane.ingress.watch()
        {
            log::warn(format!("{error}"));
        }
    }
}
