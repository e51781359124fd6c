//! Tests the explanations with facts that are written down instead of recorded.

mod across_hosts;
mod names;
mod networks;
mod ports;

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use ipnet::IpNet;
use model::{Link, LinkKind};
use netfilter::commands::Admitted;
use netfilter::refusal::{Refusal, RefusalKind};
use nf_tables::wire::{Table, TableFamily};
use packet_trace::tracer::{Headers, HookPoint};
use packet_trace::{Cause, CauseKind, Departure, DroppingRule, Fault, Listener, Protocol, Report};

use super::names::FailedLookup;
use super::{Failure, LossFacts};
use crate::trace::connection::{Connection, TraceOptions};
use crate::trace::inventory::host::HostRoute;
use crate::trace::inventory::known::{Attachment, ComposeService, NetnsFacts};
use crate::trace::inventory::{Engine, Inventory, KnownContainer, KnownNetwork, PublishedPort, State};
use crate::trace::{Target, client};

const UPLINK: u32 = 99;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// A host at 192.0.2.1. Its Nth network has the subnet 10.N.0.0/24, in which its Mth container has 10.N.0.(M + 1).
struct Host {
    engine: Engine,
    inventory: Inventory,
    facts: LossFacts,
}

impl Host {
    fn new(engine: Engine, networks: &[&str]) -> Self {
        let mut inventory = Inventory::default();
        let host = &mut inventory.host;
        host.links.insert(UPLINK, Link { index: UPLINK, name: "eth0".into(), ..Link::default() });
        host.addresses.push((UPLINK, "192.0.2.1/24".parse().unwrap()));
        host.routes.insert(ip("192.0.2.66"), route("192.0.2.1/24", UPLINK));
        for (index, name) in (1..).zip(networks) {
            let gateway: IpNet = format!("10.{index}.0.1/24").parse().unwrap();
            host.links
                .insert(index, Link { index, kind: LinkKind::Bridge { vlan_filtering: false }, ..Link::default() });
            host.addresses.push((index, gateway));
            inventory.networks.push(Rc::new(KnownNetwork {
                name: (*name).into(),
                engine,
                driver: "bridge".into(),
                engine_driver: "bridge".into(),
                subnets: vec![gateway.trunc()],
                has_dns: *name != "podman",
                masquerades: true,
                can_publish_ports: true,
                ..KnownNetwork::default()
            }));
        }
        Self { engine, inventory, facts: LossFacts::default() }
    }

    /// Returns a Docker host with the networks `shop` and `back`, and the container `app` in `shop`.
    fn with_app() -> Self {
        let mut host = Self::new(Engine::Docker, &["shop", "back"]);
        host.run("app", &["shop"]);
        host
    }

    /// Returns a network that has no container yet.
    fn network(&mut self, name: &str) -> &mut KnownNetwork {
        Rc::get_mut(self.inventory.networks.iter_mut().find(|network| network.name == name).unwrap()).unwrap()
    }

    fn run(&mut self, name: &str, networks: &[&str]) -> &mut KnownContainer {
        let number = self.inventory.containers.len() as u32 + 2;
        let mut container = KnownContainer {
            name: name.into(),
            engine: self.engine,
            pid: Some(number),
            inode: Some(number.into()),
            netns: format!("netns of {name}"),
            netns_facts: NetnsFacts::default().into(),
            ..KnownContainer::default()
        };
        for (index, network) in (1..).zip(&self.inventory.networks).filter(|(_, own)| networks.contains(&&*own.name)) {
            let address = ip(&format!("10.{index}.0.{number}"));
            container.addresses.push(address);
            container.attachments.push(Attachment {
                network: network.clone(),
                addresses: vec![address],
                aliases: Vec::new(),
                lasting_addresses: Vec::new(),
            });
            self.inventory.host.routes.insert(address, route(&format!("10.{index}.0.1/24"), index));
        }
        self.inventory.containers.push(container);
        self.inventory.containers.last_mut().unwrap()
    }

    fn connect<T>(&self, from: &str, to: &str, examine: impl FnOnce(&Connection<'_>) -> T) -> T {
        let to = Target::parse(to).unwrap();
        let options = TraceOptions {
            from: from.into(),
            to,
            family: None,
            interface: None,
            forwarder: None,
            size: None,
            lists_rules: false,
        };
        let (source, client) = client::find(&self.inventory, &options).unwrap();
        examine(&Connection { inventory: &self.inventory, options: &options, source, client })
    }

    /// Explains the `report` of a probe to an address.
    fn explain(&self, from: &str, to: &str, report: &Report) -> Option<Cause> {
        self.connect(from, to, |connection| {
            let destination = SocketAddr::new(ip(&connection.options.to.name), connection.options.to.port);
            super::explain(&Failure {
                connection,
                destination,
                report,
                cause: report.cause.as_ref()?,
                facts: &self.facts,
            })
        })
    }

    /// Explains that the working DNS server of `app` does not know a name.
    fn explain_name(&self, to: &str) -> Option<Cause> {
        self.connect("app", to, |connection| {
            let lookup = FailedLookup {
                first_server: Some(ip("127.0.0.11")),
                is_denied: true,
                resolves_containers: true,
                ..FailedLookup::without_queries(connection)
            };
            super::names::explain(&lookup, connection.client?)
        })
    }
}

impl KnownContainer {
    fn listen(&mut self, port: u16) -> &mut Self {
        self.netns_facts
            .get_mut()
            .unwrap()
            .sockets
            .0
            .entry(Protocol::Tcp)
            .or_default()
            .push(Listener::at((ip("0.0.0.0"), port).into()));
        self
    }

    fn publish(&mut self, host_port: u16, container_port: u16) -> &mut Self {
        self.ports.push(PublishedPort { host_address: None, host_port, container_port, protocol: Protocol::Tcp });
        self
    }

    fn serve(&mut self, project: &str, name: &str) {
        self.service = Some(ComposeService { project: project.into(), name: name.into() });
    }

    fn stop(&mut self) -> &mut Self {
        self.state = State::Stopped;
        self.inode = None;
        self.addresses.clear();
        self
    }
}

/// Returns the route to the subnet in which the host has `address`.
fn route(address: &str, link: u32) -> HostRoute {
    let address: IpNet = address.parse().unwrap();
    HostRoute { dst: address.trunc(), links: vec![link], source: Some(address.addr()), is_local: false }
}

fn lost(kind: CauseKind, fault: Fault) -> Report {
    Report::without_probe(Cause { fault: Some(fault), ..Cause::new(kind, "the kernel's cause") })
}

/// Returns the report of a probe from `app` that has left the host, and got no reply.
fn unanswered(destination: &str, tunnel_peer: Option<&str>) -> Report {
    let departure = Departure {
        source: ip("10.1.0.2"),
        destination: destination.parse().unwrap(),
        tunnel_peer: tunnel_peer.map(ip),
        has_postrouting_rule: true,
        overhead: 0,
    };
    Report { departure: Some(departure), ..Report::without_probe(Cause::new(CauseKind::Unknown, "nothing returns")) }
}

/// Returns the cause for a packet from `app` that the end of a `chain` has dropped.
fn dropped(chain: &str, program: Option<&'static str>, destination: Option<&str>) -> Cause {
    let name = program.filter(|program| *program != "ufw").unwrap_or("filter");
    let source = (ip("10.1.0.2"), 61000).into();
    let destination = destination.map(|to| to.parse().unwrap());
    let visited_chains = if program == Some("ufw") { "ufw-user-input" } else { "filter_IN_public" };
    let rule = DroppingRule {
        table: format!("ip {name}"),
        chain: chain.into(),
        text: "policy drop".into(),
        text_with_caller: String::new(),
        refusal: Refusal {
            table: Table { family: TableFamily::Ipv4, name },
            hook: if chain == "FORWARD" { HookPoint::Forward } else { HookPoint::Input },
            rules: vec![(chain.into(), None)],
            visited_chains: vec![visited_chains.into()],
            kind: RefusalKind::Default,
        },
        host_packet: destination.map(|destination| Headers { source, destination, length: 60, transport: [0; 20] }),
        connection: destination.map(|to| Admitted::connection(source.ip(), to, model::Protocol::Tcp)),
        is_redirected: false,
    };
    Cause {
        rule: Some(rule.into()),
        is_in_forward_hook: chain == "FORWARD",
        ..Cause::new(CauseKind::Firewall, format!("chain {chain}"))
    }
}

/// Checks that the cause contains `words`, and has exactly this `remedy`.
#[track_caller]
fn assert_says(cause: Option<Cause>, words: &str, remedy: &str) {
    let cause = cause.expect("an explanation");
    assert!(cause.text.contains(words), "{cause:#?}");
    assert_eq!(cause.advice.unwrap_or_default(), remedy);
}
