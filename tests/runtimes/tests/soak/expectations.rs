//! Lists what must connect, resolve or be refused in a model.
//!
//! There is no probe for an outcome that depends on chance. podman connects a container's networks in a random order,
//! and the kernel alternates between the default routes of podman's own driver and of cnm's.

use std::net::{Ipv4Addr, SocketAddr};

use crate::model::{Container, Model};
use crate::network::{
    DUAL_STACK, Driver, EXTERNAL_NAME, LISTED, Network, REFERENCE_PLUGINS, ROUTER, ROUTER_PORTS, STATION, host_address,
};
use crate::probe::{Client, Expected, Family, PRIVATE_PORT, PUBLISHED_PORT, Probe, Question, Server};
use crate::step::{ALIASES, HOST_PORTS, NAMES, Ufw};

pub(crate) fn list(model: &Model) -> Vec<Probe> {
    let mut list = List { model, probes: Vec::new() };
    for container in model.running() {
        for server in model.running().filter(|server| server.name != container.name) {
            server.networks().for_each(|network| list.add_container(container, server, network));
        }
        list.add_addresses(container);
        list.add_outbound(container);
        list.add_names(container);
        list.add_external_name(container);
        list.add_own_route(container);
        list.add_checks(container);
    }
    for host in 0..model.hosts.len() {
        HOST_PORTS.into_iter().for_each(|port| list.add_port(host, port));
        list.add_status(host);
    }
    list.probes
}

struct List<'a> {
    model: &'a Model,
    probes: Vec<Probe>,
}

/// Returns a container's name in labels, like `app0@1[br1,int]`.
fn describe(container: &Container) -> String {
    let networks = Vec::from_iter(container.networks().map(|network| network.name));
    format!("{}@{}[{}]", container.name, container.host + 1, networks.join(","))
}

/// Returns the networks that give a container a default route.
fn list_gateways(container: &Container) -> Vec<Network> {
    container.networks().filter(|network| !network.is_internal).collect()
}

impl List<'_> {
    /// Adds a probe in which these `hosts` take part.
    fn add(&mut self, label: String, hosts: &[usize], question: Question, expected: Expected) {
        let has_host_with_release = hosts.iter().any(|&host| !self.model.hosts[host].is_upgraded);
        self.probes.push(Probe { label, question, expected, has_host_with_release, connection: None });
    }

    /// Keeps the last probe's connection open, if it must be answered.
    fn keep_open(&mut self, key: String) {
        if let Some(probe @ Probe { expected: Expected::Answer(_), .. }) = self.probes.last_mut() {
            probe.connection = Some(key);
        }
    }

    /// `client` connects to the address that `server` has in `network`.
    fn add_container(&mut self, client: &Container, server: &Container, network: Network) {
        let is_local = client.host == server.host;
        // The client's host may have the same subnet.
        if !is_local && !network.spans_hosts() {
            return;
        }
        let is_unreliable = self.model.is_unreliable(client) || self.model.is_unreliable(server);
        let is_isolating = matches!(network.driver, Driver::Bridge | Driver::Overlay);
        let gateways = list_gateways(client);
        let mut kind = "container";
        let expected = if client.is_in(network) {
            if network.is_foreign() && is_unreliable {
                return;
            }
            Expected::answer_if(is_local || !self.model.is_cut(), server.name)
        } else if is_isolating {
            Expected::Refusal
        } else if !is_unreliable && !gateways.is_empty() && gateways.iter().all(|one| one.is_isolated_from(network)) {
            kind = "isolation";
            Expected::Refusal
        } else if gateways.len() <= 1 && server.attachments.len() == 1 && !is_unreliable {
            Expected::AsRelease
        } else {
            return;
        };

        let families: &[Family] = if network == DUAL_STACK { &[Family::V4, Family::V6] } else { &[Family::V4] };
        for &family in families {
            let label = format!("{kind}: {} to {} in {} {family:?}", describe(client), describe(server), network.name);
            let target = Server::Container { name: server.name, network, family, port: PRIVATE_PORT };
            let question = Question::Tcp(Client::Container(client.name), target);
            self.add(label, &[client.host, server.host], question, expected.clone());
            let ends = [client, server].map(|end| (end.name, end.attachments.get(&network).map(|one| one.since)));
            self.keep_open(format!("{ends:?} {} {family:?}", network.name));
        }
    }

    fn add_addresses(&mut self, container: &Container) {
        for network in container.networks().filter(|network| network.remembers_addresses()) {
            let label = format!("address: {} in {}", describe(container), network.name);
            let question = Question::Addresses(container.name, network);
            self.add(label, &[container.host], question, Expected::Answer("kept".into()));
        }
    }

    fn add_outbound(&mut self, client: &Container) {
        if self.model.is_unreliable(client) {
            return;
        }
        let gateways = list_gateways(client);
        let listed_port = self.model.hosts[client.host].lists.port;
        for port in ROUTER_PORTS {
            // A network without a list wins against one with a list.
            let is_allowed = gateways.iter().any(|network| *network != LISTED || listed_port == Some(port));
            let question = Question::Tcp(Client::Container(client.name), Server::Address((ROUTER, port).into()));
            let label = format!("outbound: {} to port {port}", describe(client));
            self.add(label, &[client.host], question, Expected::answer_if(is_allowed, "router"));
            self.keep_open(format!("{} {} {port}", client.name, client.routed_since));
        }
    }

    fn add_names(&mut self, client: &Container) {
        let model = self.model;
        let mut networks = Vec::from_iter(client.networks().filter(|network| network.has_names()));
        networks.sort_by_key(|network| (network.driver == Driver::Podman, network.is_internal, network.name));
        // The names of an unreachable host stay for some time.
        if networks.is_empty() || model.is_cut() && networks.iter().any(|network| network.driver == Driver::Overlay) {
            return;
        }

        let find = |name: &str, network: Network| {
            let mut found = Vec::new();
            for server in
                model.running().filter(|server| server.host == client.host || network.driver == Driver::Overlay)
            {
                if server.attachments.get(&network).is_some_and(|one| name == server.name || name == one.alias) {
                    found.push(format!("{}.{}", server.name, network.name));
                }
            }
            found.join(" ")
        };
        let mut add = |query: String, found: String, network: Option<Network>| {
            // A name that cnm does not know can end at the host's server, which is behind the foreign network.
            let needs_foreign_network =
                network.is_none_or(Network::is_foreign) || found.is_empty() && client.has_hosts_server;
            if model.is_unreliable(client) && needs_foreign_network {
                return;
            }
            let label = format!("name: {} asks for {query}", describe(client));
            let expected = Expected::answer_if(!found.is_empty(), &found);
            self.add(label, &[0, 1], Question::Resolve(client.name, query), expected);
        };
        for name in NAMES.into_iter().chain(ALIASES) {
            let first = networks.iter().copied().find(|network| !find(name, *network).is_empty());
            add(name.to_owned(), first.map(|network| find(name, network)).unwrap_or_default(), first);
        }
        for alias in ALIASES {
            for &network in networks.iter().filter(|network| !network.is_foreign()) {
                add(format!("{alias}.{}", network.name), find(alias, network), Some(network));
            }
        }
    }

    fn add_external_name(&mut self, client: &Container) {
        if client.is_of_cnitool() || self.model.is_unreliable(client) {
            return;
        }
        let forwards = |network: &Network| *network != LISTED && (network.has_names() || client.has_hosts_server);
        let note = if client.has_hosts_server { " with the host's server" } else { "" };
        let label = format!("external name: {}{note}", describe(client));
        let expected = Expected::answer_if(list_gateways(client).iter().any(forwards), &ROUTER.to_string());
        self.add(label, &[client.host], Question::Resolve(client.name, EXTERNAL_NAME.to_owned()), expected);
    }

    /// A client behind a VPN container connects to the address of `server`, which has a route of its own to it.
    fn add_own_route(&mut self, server: &Container) {
        // ufw knows nothing of the client's subnet.
        if self.model.hosts[server.host].ufw != Ufw::Off {
            return;
        }
        for (&network, attachment) in &server.attachments {
            let Some((name, since)) = attachment.vpn else { continue };
            let is_vpn = |vpn: &Container| {
                vpn.name == name && vpn.attachments.get(&network).is_some_and(|one| one.since == since)
            };
            if !self.model.running().any(is_vpn) {
                continue;
            }
            for port in [PUBLISHED_PORT, PRIVATE_PORT] {
                let label =
                    format!("own route: a client of {name} to {} in {} port {port}", describe(server), network.name);
                let target = Server::Container { name: server.name, network, family: Family::V4, port };
                let question = Question::Tcp(Client::BehindVpn(name), target);
                self.add(label, &[server.host], question, Expected::Answer(server.name.to_owned()));
                self.keep_open(format!("vpn {name} {since} {} {} {port}", server.name, attachment.since));
            }
        }
    }

    /// `cnm status` skips the containers of the reference plugins, so cnitool's containers get `cnm check`.
    fn add_checks(&mut self, container: &Container) {
        if self.model.is_unreliable(container) {
            return;
        }
        for network in container.networks().filter(|network| network.is_of_cnitool()) {
            let variable = if network.driver == Driver::Reference {
                format!("CNI_PATH={REFERENCE_PLUGINS}")
            } else {
                String::new()
            };
            let script = format!("{variable} cnm check {0} {1} -i {0}", network.name, container.name);
            let label = format!("check: {} in {}", describe(container), network.name);
            self.add(
                label,
                &[container.host],
                Question::Command(container.host, script),
                Expected::Answer("ok".into()),
            );
        }
    }

    fn add_port(&mut self, host: usize, port: u16) {
        let target = Server::Address((host_address(host), port).into());
        let flow = Question::UdpFlow(Client::Lan(STATION), target, 20000 + port + 100 * host as u16);
        let Some(server) = self.model.running_on(host).find(|container| container.port == Some(port)) else {
            let label = format!("port: {port} of host {} without a container", host + 1);
            self.add(format!("{label}, TCP"), &[host], Question::Tcp(Client::Lan(STATION), target), Expected::Refusal);
            return self.add(format!("{label}, UDP flow"), &[host], flow, Expected::Refusal);
        };
        let gateways = list_gateways(server);
        let has_foreign_network = server.networks().any(Network::is_foreign);
        let has_macvlan = server.networks().any(|network| network.driver == Driver::Macvlan);
        // cnm cannot route the responses of a port that podman's own driver has published.
        if self.model.is_unreliable(server) || has_foreign_network && has_macvlan {
            return;
        }

        let host_model = &self.model.hosts[host];
        let label = format!("port: {port} of {} with ufw {:?}", describe(server), host_model.ufw);
        let is_open = gateways.iter().any(|network| network.driver != Driver::Macvlan) && host_model.ufw != Ufw::Shut;
        for client in [ROUTER, STATION] {
            let is_listed = !server.is_in(LISTED) || host_model.lists.client == client;
            let expected = Expected::answer_if(is_open && is_listed, server.name);
            self.add(
                format!("{label}, TCP from {client}"),
                &[host],
                Question::Tcp(Client::Lan(client), target),
                expected.clone(),
            );
            self.keep_open(format!("{} {} from {client}", server.name, server.routed_since));

            // A UDP response gets its source address from the gateway, which may not be the port's network.
            if gateways.len() > 1 && (has_foreign_network || server.is_of_cnitool()) {
                continue;
            }
            let udp = Question::Udp(Client::Lan(client), target);
            self.add(format!("{label}, UDP from {client}"), &[host], udp, expected.clone());
            // A firewall lets an established flow go on.
            if client == STATION && expected != Expected::Refusal && !has_foreign_network {
                self.add(format!("{label}, UDP flow"), &[host], flow.clone(), expected);
            }
        }

        if server.networks().any(|network| network.driver != Driver::Macvlan) {
            let localhost = Server::Address(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port));
            let question = Question::Tcp(Client::Host(host), localhost);
            self.add(
                format!("{label}, TCP from localhost"),
                &[host],
                question,
                Expected::Answer(server.name.to_owned()),
            );
        }
    }

    fn add_status(&mut self, host: usize) {
        let containers = Vec::from_iter(self.model.running_on(host));
        if containers.iter().any(|container| self.model.is_unreliable(container)) {
            return;
        }
        let expected = if let Some(cut_since) = self.model.cut_since {
            // The host must report the cut if it has lost containers of one of its overlays.
            let lost = self.model.running_on(1 - host).flat_map(|container| &container.attachments);
            let mut lost = lost.filter(|(network, one)| network.driver == Driver::Overlay && one.since < cut_since);
            let was_in = |container: &&Container, network| {
                container.attachments.get(network).is_some_and(|one| one.since < cut_since)
            };
            if !lost.any(|(network, _)| containers.iter().any(|container| was_in(container, network))) {
                return;
            }
            Expected::Refusal
        } else if self.model.hosts[host].ufw == Ufw::Shut {
            Expected::AsRelease
        } else {
            Expected::Answer("ok".into())
        };
        let label = format!(
            "status: host {} with {}",
            host + 1,
            Vec::from_iter(containers.into_iter().map(describe)).join(" ")
        );
        self.add(label, &[host], Question::Command(host, "cnm status".into()), expected);
    }
}
