//! Reads a container's networks and default routes, compares the kernel with their plan, and applies that plan.

use std::collections::{BTreeSet, HashMap};

use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::{NetworkConfig, ok_unless_unreadable};
use cni_runtime::plugin_chain::give_way;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::{Sandbox, without_var};
use itertools::Itertools;
use linux::Linux;
use model::errno::{EAFNOSUPPORT, EOPNOTSUPP};
use model::{Change, Family, Kernel, LinkName, Mac, Netns, PluginRules, Protocol, Route};
use netfilter::client_marks::Server;
use netfilter::records::Record;
use netfilter::{HostFirewall, response_sources};

use super::attachment::{Attachment, HostPort, Reach};
use super::path_mtu;
use super::plan::{DefaultRoute, Plan, Ranking, plan};
use super::response_routes::{self, RoutedAddress};
use super::unusable_entries::{self, KnownAddresses};

/// Returns the saved results of each container, by the path of its network namespace.
pub fn group_by_container(saved_results: &[SavedResult]) -> HashMap<&str, Vec<&SavedResult>> {
    let in_containers = saved_results.iter().filter(|saved| !saved.netns.is_empty() && !saved.is_loopback());
    in_containers.map(|saved| (without_var(&saved.netns), saved)).into_group_map()
}

/// How a container differs from its plan.
#[derive(Debug)]
pub enum Comparison {
    /// The container is as planned.
    Intact,
    /// A published port has never had its response routes (policy routing for its responses), because another runtime
    /// has connected the container. That is no drift, and the port may answer.
    Incomplete(Error),
    /// The response routes do not fit the interface's MTU. Most clients get an answer.
    Outdated(Error),
    /// Something has changed.
    Different(Error),
}

/// What happens to a published port that leads to another network than planned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MisdirectedPorts {
    /// The port moves to the planned network.
    Move,
    /// The port stays if it can answer there. Its server may listen only at that network's address.
    KeepIfUsable,
}

/// A running container whose networks need a plan. The caller holds its sandbox's lock.
pub struct Container<'a> {
    runtime: &'a Runtime,
    kernel: Linux,
    /// The saved result and the interface's index of each attachment.
    endpoints: Vec<(&'a SavedResult, u32)>,
    attachments: Vec<Attachment>,
    routes: Vec<DefaultRoute>,
}

/// A port that several networks publish, and the attachment to which its DNAT leads.
struct SharedPort {
    port: HostPort,
    target: usize,
}

impl<'a> Container<'a> {
    /// Reads the container that has these `saved_results`. Returns `None` if there is nothing to decide: it has one
    /// network, which does not compete with another program's default route.
    pub fn read(runtime: &'a Runtime, saved_results: &[&'a SavedResult]) -> Result<Option<Self>, Error> {
        let described = describe(runtime, saved_results)?;
        if let [] | [(_, Attachment { gw_priority: 0, .. })] = &described[..]
            && described.iter().all(|(_, attachment)| attachment.reach() == Reach::Everywhere)
        {
            return Ok(None);
        }
        Self::open(runtime, described)
    }

    /// Like [`Container::read`], but returns `None` only if the container has no network. A container that has just
    /// left a network may have routes that it does not need any more.
    pub fn read_even_if_trivial(
        runtime: &'a Runtime,
        saved_results: &[&'a SavedResult],
    ) -> Result<Option<Self>, Error> {
        Self::open(runtime, describe(runtime, saved_results)?)
    }

    fn open(runtime: &'a Runtime, described: Vec<(&'a SavedResult, Attachment)>) -> Result<Option<Self>, Error> {
        let Some((first, _)) = described.first() else { return Ok(None) };
        let mut kernel = Sandbox::at(&first.netns).open()?;
        let mut endpoints = Vec::new();
        let mut attachments = Vec::new();
        for (saved, attachment) in described {
            if let Some(link) = kernel.link(Netns::Sandbox, &LinkName::Name(saved.id.ifname.clone()))? {
                endpoints.push((saved, link.index));
                attachments.push(attachment);
            }
        }

        let mut routes = Vec::new();
        for route in kernel.default_routes(Netns::Sandbox)? {
            let attachment = endpoints.iter().position(|(_, link)| *link == route.link);
            routes.push(DefaultRoute { family: route.family, link: route.link, attachment, metric: route.priority });
        }
        Ok(Some(Self { runtime, kernel, endpoints, attachments, routes }))
    }

    /// Returns the number of default routes that the container has from its networks.
    pub fn count_default_routes(&self) -> usize {
        self.routes.iter().filter(|route| route.attachment.is_some()).count()
    }

    /// Returns a message for each allow-list with entries that cannot work in this container, with the list's network.
    /// `name` is the container's name.
    pub fn find_unusable_entries(&mut self, name: &str) -> Result<Vec<(String, Error)>, Error> {
        let mut known = KnownAddresses::default();
        if self.attachments.iter().filter(|attachment| attachment.lists.to.is_some()).count() > 1 {
            known.attached_subnets =
                self.kernel.all_addresses(Netns::Host)?.iter().map(|(_, own)| own.trunc()).collect();
            for attachment in self.attachments.iter().filter(|attachment| attachment.lists.has_names()) {
                known.learned.extend(netfilter::learned_addresses(&attachment.network)?);
            }
        }
        let plan = plan(&self.attachments, &self.routes, Ranking::Unchanged);
        Ok(unusable_entries::find(&self.attachments, &plan, &known, name))
    }

    /// Compares the kernel with the container's plan.
    pub fn compare(&mut self, ranking: Ranking) -> Result<Comparison, Error> {
        let plan = plan(&self.attachments, &self.routes, ranking);
        if let Some(difference) = self.compare_gateways(&plan) {
            return Ok(Comparison::Different(difference));
        }

        let misdirected = self.find_misdirected_ports(&plan)?;
        if let Some(wrong) = self.find_unusable(&plan, &misdirected)? {
            let [actual, planned] = [wrong.target, plan.ports[&wrong.port].target()].map(|index| self.name(index));
            let HostPort { number, protocol, .. } = wrong.port;
            let msg = format!("port {number}/{protocol} leads to the network {actual}, but must lead to {planned}");
            return Ok(Comparison::Different(Error::new(Code::DRIFT, msg)));
        }

        let existing = self.find_response_routes(&plan)?;
        let needed = self.list_needed_response_routes(&plan, &misdirected);
        let wanted = self.read_routed_addresses(&(&existing | &needed))?;
        let are_routes_intact = response_routes::are_intact(&mut self.kernel, &wanted)?;
        if are_routes_intact
            && response_routes::are_current(&mut self.kernel, &wanted)?
            && path_mtu::is_intact(&mut self.kernel, &wanted)?
        {
            return Ok(Comparison::Intact);
        }
        let Some(&(index, _)) = needed.first().or(existing.first()) else {
            // Only the rules of a network that the container has left remain, and match no packet.
            return Ok(Comparison::Intact);
        };
        if are_routes_intact {
            let msg = format!("the routes for the responses of the ports in {} are outdated", self.name(index));
            return Ok(Comparison::Outdated(Error::new(Code::DRIFT, msg)));
        }
        let msg = format!("the responses of the ports in {} can leave by another network", self.name(index));
        let difference = Error::new(Code::DRIFT, msg);
        let is_incomplete = needed.is_disjoint(&existing) && !needed.is_empty();
        Ok(if is_incomplete { Comparison::Incomplete(difference) } else { Comparison::Different(difference) })
    }

    /// Whether a port leads to another network than planned, even if it works there.
    pub fn has_misdirected_port(&self) -> Result<bool, Error> {
        Ok(!self.find_misdirected_ports(&plan(&self.attachments, &self.routes, Ranking::Unchanged))?.is_empty())
    }

    /// Whether the plan changes the order of the default routes.
    pub fn has_wrong_gateway(&self, ranking: Ranking) -> bool {
        self.compare_gateways(&plan(&self.attachments, &self.routes, ranking)).is_some()
    }

    /// Whether a port has left its planned network, which owns the port according to the records.
    pub fn has_displaced_port(&self) -> Result<bool, Error> {
        let plan = plan(&self.attachments, &self.routes, Ranking::Unchanged);
        let read_record = |index: usize| Record::read(&self.endpoints[index].0.id, PluginRules::Portmap);
        for SharedPort { port, target } in self.find_misdirected_ports(&plan)? {
            if let Some(planned) = read_record(plan.ports[&port].target())?
                && read_record(target)?.is_none_or(|actual| planned.rank < actual.rank)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Gives the container its planned default routes, and makes its ports answer.
    pub fn apply(mut self, ranking: Ranking, ports: MisdirectedPorts) -> Result<(), Error> {
        let plan = plan(&self.attachments, &self.routes, ranking);
        let misdirected = self.find_misdirected_ports(&plan)?;

        let routed = &self.find_response_routes(&plan)? | &self.list_needed_response_routes(&plan, &misdirected);
        let routed = self.read_routed_addresses(&routed)?;
        match response_routes::restore(&mut self.kernel, &routed) {
            Err(error) if matches!(error.errno, EOPNOTSUPP | EAFNOSUPPORT) => self
                .runtime
                .warn(format!("published ports may not answer, because this kernel lacks policy routing: {error}")),
            Err(error) => return Err(error.into()),
            Ok(()) => path_mtu::restore(&mut self.kernel, &routed).unwrap_or_else(|error| {
                self.runtime
                    .warn(format!("published ports may not answer clients behind a VPN or a smaller MTU: {error}"));
            }),
        }

        self.set_metrics(&plan)?;
        let can_stay = ports == MisdirectedPorts::KeepIfUsable && self.find_unusable(&plan, &misdirected)?.is_none();
        if misdirected.is_empty() || can_stay {
            return Ok(());
        }
        // The first network to publish a port gets its connections. So the others give way.
        for &index in &plan.port_order {
            if plan.ports.values().any(|port| port.publishers[1..].contains(&index)) {
                give_way(self.runtime, self.endpoints[index].0)?;
            }
        }
        Ok(())
    }

    /// Returns the first of `ports` that cannot answer in the network that it leads to, even with response routes.
    fn find_unusable<'p>(&mut self, plan: &Plan, ports: &'p [SharedPort]) -> Result<Option<&'p SharedPort>, Error> {
        for shared in ports.iter().filter(|shared| shared.port.is_public()) {
            let SharedPort { port, target } = *shared;
            if self.attachments[target].is_internal
                || !plan.has_default_route(target, port.family)
                || port.protocol == Protocol::Udp && !self.kernel.run_in_sandbox(response_sources::is_supported)??
            {
                return Ok(Some(shared));
            }
        }
        Ok(None)
    }

    /// Returns the attachments and families that need response routes. A misdirected port needs them even if it moves,
    /// for its open connections.
    fn list_needed_response_routes(&self, plan: &Plan, misdirected: &[SharedPort]) -> BTreeSet<(usize, Family)> {
        let mut needed = plan.response_routes.clone();
        for SharedPort { port, target } in misdirected {
            if port.is_public() && plan.may_respond_elsewhere(&self.attachments, *target, port.family) {
                needed.insert((*target, port.family));
            }
        }
        needed
    }

    fn name(&self, index: usize) -> &str {
        &self.attachments[index].network
    }

    /// Compares the order of the networks' default routes. Other routes, such as a VPN's, are ignored.
    fn compare_gateways(&self, plan: &Plan) -> Option<Error> {
        for (position, route) in plan.routes.iter().enumerate() {
            for later in plan.routes[position + 1..].iter().filter(|later| later.family == route.family) {
                let Some(preferred) = route.attachment else { break };
                let Some(other) = later.attachment else { continue };
                if route.metric == later.metric || self.present_metric(route) < self.present_metric(later) {
                    continue;
                }
                let [preferred, other] = [preferred, other].map(|index| &self.attachments[index]);
                let reason = if preferred.gw_priority != other.gw_priority {
                    "has the higher --gw-priority"
                } else if preferred.reach() != other.reach() {
                    "allows more destinations"
                } else {
                    continue;
                };
                let preferred = &preferred.network;
                let other = &other.network;
                let msg = format!(
                    "the default route of {other} takes precedence over the default route of {preferred}, although \
                     {preferred} {reason}"
                );
                return Some(Error::new(Code::DRIFT, msg));
            }
        }
        None
    }

    /// Returns the lowest metric that the interface of a planned route has in the kernel.
    fn present_metric(&self, planned: &DefaultRoute) -> Option<u32> {
        let of_link = self.routes.iter().filter(|route| (route.family, route.link) == (planned.family, planned.link));
        of_link.map(|route| route.metric).min()
    }

    fn set_metrics(&mut self, plan: &Plan) -> Result<(), Error> {
        // The n-th planned route of an interface is its n-th route in the kernel.
        let mut present_routes = self.routes.clone();
        let mut changes = Vec::new();
        for planned in &plan.routes {
            let is_same = |route: &DefaultRoute| (route.family, route.link) == (planned.family, planned.link);
            let Some(position) = present_routes.iter().position(is_same) else { continue };
            let present = present_routes.remove(position);
            if present.metric == planned.metric {
                continue;
            }
            let is_present = |route: &Route| {
                let is_default = route.dst.prefix_len() == 0 && Family::of(route.dst.addr()) == present.family;
                is_default && route.priority == present.metric && route.table == Some(response_routes::TABLE_MAIN)
            };
            if let Some(route) = self.kernel.routes(Netns::Sandbox, present.link)?.into_iter().find(is_present) {
                // Add before deleting, so that the container is never without this default route.
                changes.push([
                    Change::AddRoute(Route { priority: planned.metric, ..route.clone() }),
                    Change::DeleteRoute(route),
                ]);
            }
        }
        // Begin with the last route, whose old metric may be an earlier route's new one.
        let changes = Vec::from_iter(changes.into_iter().rev().flatten());
        Ok(self.kernel.apply(Netns::Sandbox, &changes).into_iter().collect::<Result<(), _>>()?)
    }

    /// Returns the attachments and families that have response routes, and may still need them.
    fn find_response_routes(&mut self, plan: &Plan) -> Result<BTreeSet<(usize, Family)>, Error> {
        let mut existing = BTreeSet::new();
        for index in 0..self.attachments.len() {
            for family in Family::BOTH {
                if !self.attachments[index].ports.is_empty()
                    && plan.may_respond_elsewhere(&self.attachments, index, family)
                    && let Some(address) = self.to_routed_address(index, family, None)
                    && address.exists(&mut self.kernel)?
                {
                    existing.insert((index, family));
                }
            }
        }
        Ok(existing)
    }

    fn read_routed_addresses(&mut self, ends: &BTreeSet<(usize, Family)>) -> Result<Vec<RoutedAddress>, Error> {
        let mut addresses = Vec::new();
        for &(index, family) in ends {
            let gateway_mac = response_routes::find_gateway_mac(&mut self.kernel, self.endpoints[index].1, family)?;
            addresses.extend(self.to_routed_address(index, family, gateway_mac));
        }
        // The rules in the container follow this order, but the order of the attachments depends on the caller.
        addresses.sort_by_key(|address| address.link);
        Ok(addresses)
    }

    fn to_routed_address(&self, index: usize, family: Family, gateway_mac: Option<Mac>) -> Option<RoutedAddress> {
        let attachment = &self.attachments[index];
        let (saved, link) = self.endpoints[index];
        let address = attachment.address_in_subnet(family)?;
        let public_ports =
            || attachment.ports.iter().filter(|port| port.host_port.family == family && port.host_port.is_public());
        let udp_ports = public_ports().filter(|port| port.host_port.protocol == Protocol::Udp);
        let server = Server {
            link: saved.id.ifname.clone(),
            address,
            ports: public_ports().map(|port| port.container_port).collect(),
            has_tcp_ports: public_ports().any(|port| port.host_port.protocol == Protocol::Tcp),
            gateway_mac,
            unlocked_gateway: None,
        };
        let udp_ports = udp_ports.map(|port| port.container_port).collect();
        Some(RoutedAddress { link, server, udp_ports, routes: attachment.routes.clone() })
    }

    /// Returns the shared ports that lead to another network than planned.
    fn find_misdirected_ports(&self, plan: &Plan) -> Result<Vec<SharedPort>, Error> {
        // Without a default route, no network is better than another.
        let has_choice = |port: &&HostPort| {
            let port_plan = &plan.ports[port];
            port_plan.publishers.len() > 1 && plan.has_default_route(port_plan.target(), port.family)
        };
        let shared_ports = Vec::from_iter(plan.ports.keys().filter(has_choice));
        if shared_ports.is_empty() {
            return Ok(Vec::new());
        }

        let ids = Vec::from_iter(self.endpoints.iter().map(|(saved, _)| saved.id.clone()));
        let numbers = Vec::from_iter(shared_ports.iter().map(|port| (port.family, port.protocol, port.number)));
        let mut unseen = BTreeSet::from_iter(shared_ports);
        let mut misdirected = Vec::new();
        for redirection in HostFirewall::new(linux::is_own_address).port_targets(&ids, &numbers)? {
            let family = Family::of(redirection.target.ip());
            let port = HostPort {
                family,
                protocol: redirection.protocol,
                number: redirection.port,
                address: redirection.host,
            };
            let has_address = |attachment: &Attachment| attachment.address(family) == Some(redirection.target.ip());
            if let Some(target) = self.attachments.iter().position(has_address)
                && unseen.remove(&port)
                && target != plan.ports[&port].target()
            {
                misdirected.push(SharedPort { port, target });
            }
        }
        Ok(misdirected)
    }
}

/// Describes the attachments whose ADD has finished.
fn describe<'a>(
    runtime: &Runtime,
    saved_results: &[&'a SavedResult],
) -> Result<Vec<(&'a SavedResult, Attachment)>, Error> {
    let mut described = Vec::new();
    for &saved in saved_results.iter().filter(|saved| saved.result.is_some()) {
        let network = ok_unless_unreadable(NetworkConfig::from_saved(&saved.config, &runtime.config_dir))?;
        // With an invalid saved configuration, the interface counts as another program's.
        let Some(mut network) = network else { continue };
        if saved_results.len() > 1 {
            // If the current lists are unknown, the saved ones count.
            let _ = runtime.refresh(&mut network);
        }
        let lists = runtime.allow_lists(&network).unwrap_or_default();
        described.push((saved, Attachment::new(saved, &network, lists)));
    }
    Ok(described)
}
