//! Traces one connection for `cnm trace`: sends the connection's first packet (the probe), and follows the probe and
//! its reply.
//!
//! A trace has three steps:
//!
//! 1. A `Session` installs the tracer on the host and in the containers involved.
//! 2. The probe is sent. The tracer reports each matching packet as a `Hop`.
//! 3. If a packet is lost, `Diagnosis` infers the cause from the packet's last hop.
//!
//! Dropping the `Session` removes the tracer.
//!
//! The client can also be another machine (`Source::Elsewhere`). cnm then imitates that machine: it gives the probe the
//! machine's source address, and injects the probe at a local interface, as if it had arrived there (`Arrival`).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cni_protocol::Error;
use linux::routing_table::Packet;
use model::LinkKind;
use netfilter::Conntrack;

use crate::diagnosis::{Diagnosis, routing};
use crate::namespace::{Container, Namespace};
use crate::path::Hop;
use crate::probe::{Probe, Protocol, Role, Signature, random, random_port};
use crate::report::{Delivery, Departure, PacketSizes, Report, Step, StepKind};
use crate::sender::{Arrival, Source, send_raw};
use crate::session::Session;
use crate::steps::{StepList, format_address};
use crate::tracer::{Action, Headers, HookPoint, Stop};

/// How long to wait for a packet that stays inside the host. The timeout must be shorter than one second: after one
/// second, a server retransmits its SYN-ACK, and the trace would see the reply twice.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to keep waiting after [`LOCAL_TIMEOUT`] if the packet was last seen going out on a link. ARP and neighbour
/// discovery take 3 seconds to give up.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(3);

/// The connection to trace.
#[derive(Debug, Clone)]
pub struct Request<'a> {
    /// Where the connection comes from: this host, one of its containers, or another machine.
    pub source: Source,
    /// The host through which a connection from another machine arrives, if it is for an ingress port there.
    pub forwarder: Option<Forwarder>,
    /// The server's address and port. The port is 0 for ICMP.
    pub destination: SocketAddr,
    /// The network namespace whose NAT rules may redirect the probe from `destination` to a container.
    pub translator: Translator,
    /// The protocol of the probe.
    pub protocol: Protocol,
    /// The length of a UDP or ICMP probe, including the IP header. 0 selects the shortest possible packet.
    pub size: u16,
    /// Whether the report has a step for each firewall rule that matches.
    pub lists_rules: bool,
    /// All containers of this host.
    pub containers: &'a [Container],
}

/// Another host of an overlay that passes on a client's connection to an ingress port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Forwarder {
    /// That host's address in the overlay.
    pub gateway: IpAddr,
    /// The destination that it gives the connection.
    pub ingress_address: IpAddr,
}

/// The network namespace whose NAT rules may redirect a probe to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Translator {
    /// The host, as for a published port.
    Host,
    /// The client's container, as for a virtual address.
    Client,
}

impl Request<'_> {
    /// Opens the network namespace of the container with this address. `None` if that container is the client, or if no
    /// container has the address.
    fn open_server(&self, address: IpAddr) -> Result<Option<Namespace>, Error> {
        if matches!(&self.source, Source::Container(client, _) if client.addresses.contains(&address)) {
            return Ok(None);
        }
        self.containers.iter().find(|container| container.addresses.contains(&address)).map(Namespace::of).transpose()
    }
}

/// Sends a probe, and reports what happens to it and to its reply.
///
/// # Errors
/// If the probe cannot be traced. A probe that is dropped is no error.
pub fn trace(host: &Namespace, request: &Request<'_>) -> Result<Report, Error> {
    let destination = request.destination.ip();
    let client = match &request.source {
        Source::Container(container, _) => Some(Namespace::of(container)?),
        _ => None,
    };
    let server = request.open_server(destination)?;
    let origin = client.as_ref().unwrap_or(host);

    let mut arrival = None;
    let source = match &request.source {
        Source::Host(address) | Source::Container(_, address) => address.or(origin.source_towards(destination)),
        Source::Elsewhere { address, interface } => {
            let sender = request.forwarder.map_or(*address, |forwarder| forwarder.gateway);
            arrival = Some(Arrival::open(host, server.as_ref(), sender, destination, interface.as_deref())?);
            Some(*address)
        }
    };
    let Some(source) = source else {
        let cause = routing::explain_missing_route(origin, Packet::to(destination), origin)?;
        return Ok(Report::without_probe(cause));
    };

    let Request { protocol, mut destination, size, .. } = *request;
    if let (Some(forwarder), Some(_)) = (request.forwarder, &arrival) {
        destination.set_ip(forwarder.ingress_address);
    }
    let port = if protocol == Protocol::Icmp { 0 } else { random_port() };
    let probe = Probe { protocol, source: (source, port).into(), destination, id: random(), number: 0, size };
    let mut sender = Client { origin, arrival, probe };

    // If no container has the destination address, the destination may be a published port. Find the container to which
    // NAT redirects the probe, so that its namespace is traced, too.
    let translator = if request.translator == Translator::Client { origin } else { host };
    let redirected_server =
        if server.is_none() { request.open_server(sender.find_destination(translator)?)? } else { None };
    let mut namespaces = vec![host];
    namespaces.extend([&client, &server, &redirected_server].into_iter().flatten());
    sender.connect(&namespaces, request)
}

/// The sending side of a traced connection.
struct Client<'a> {
    /// The network namespace from which the probe is sent: the client container's namespace, or else the host's.
    origin: &'a Namespace,
    /// Where to inject the probe if it imitates a packet from another machine. `None` if the client is on this host.
    arrival: Option<Arrival<'a>>,
    probe: Probe,
}

impl Client<'_> {
    /// Sends a packet. The inner error is the kernel's reason for refusing it.
    fn send(&mut self, packet: &[u8]) -> Result<io::Result<()>, Error> {
        match &mut self.arrival {
            Some(arrival) => arrival.inject(packet).map(Ok),
            None => send_raw(self.origin, self.probe.source.ip(), self.probe.destination.ip(), packet),
        }
    }

    /// Returns the address to which NAT in the namespace `translator` redirects the probe, so that the container behind
    /// a published port or a virtual address can be traced, too.
    ///
    /// To find that address, this function sends a preliminary probe (`scout`), and traces it in that namespace only.
    /// The tracer drops that probe once it has passed the namespace's firewall.
    fn find_destination(&mut self, translator: &Namespace) -> Result<IpAddr, Error> {
        let scout = Probe { id: random(), ..self.probe };
        let mut session = Session::new(scout.signatures());
        // Drop the traced packets before they leave the namespace or reach a socket. Make one exception: a probe that
        // imitates another host of an overlay is injected inside a VXLAN packet. Let that packet pass, because the host
        // must decapsulate the probe before NAT can apply.
        session.watch(translator, &|signature| match signature.role {
            Role::Request if signature.is_tunnelled => Stop::Never,
            _ => Stop::BeforeDelivery,
        })?;
        if let Some(arrival) = &self.arrival {
            // The injected probe has another machine's source address. If a firewall rejects the probe, drop the TCP
            // reset or ICMP error, so that it does not go to a machine that has sent nothing.
            session.drop_rejections_at(arrival.namespace, arrival.entrance.link());
        }

        // Wait for the probe's trace events, unless sending has failed. Sending fails if the probe is dropped during
        // the send call. All events are then already queued, so there is nothing to wait for.
        let timeout = if self.send(&scout.request())?.is_ok() { LOCAL_TIMEOUT } else { Duration::ZERO };
        session.wait(timeout, &|session| session.path(Role::Request).last().is_some_and(Hop::is_dropped))?;

        let path = session.path(Role::Request);
        // If the preliminary probe was not dropped, it may have opened a connection. The real probe has the same
        // addresses and ports, and would count as part of that connection. So give the real probe another source port.
        if !path.last().is_some_and(Hop::is_dropped) && scout.protocol != Protocol::Icmp {
            self.probe.source.set_port(scout.source.port() + 1);
        }
        let last = path.iter().rfind(|hop| !hop.is_tunnelled);
        Ok(last.map_or(scout.destination, |hop| hop.checkpoint.headers.destination).ip())
    }

    /// Sends the probe, and follows it through the `namespaces`.
    fn connect(&mut self, namespaces: &[&Namespace], request: &Request<'_>) -> Result<Report, Error> {
        let probe = self.probe;
        let mut session = self.watch(namespaces)?;
        let send_error = self.send(&probe.request())?.err();
        wait_for_end(&mut session)?;

        let mut diagnosis = Diagnosis {
            namespaces,
            origin: self.origin,
            arrival: self.arrival.as_ref().map(|arrival| arrival.link),
            probe,
            send_error,
            request_hops: session.path(Role::Request),
            reply_hops: session.path(Role::Reply),
            icmp_error_hops: session.path(Role::IcmpError),
        };
        if let Some(hop) = diagnosis.silent_udp_server() {
            let headers = hop.checkpoint.headers;
            // The probe has reached a UDP server's socket, but the server has not replied. Send a reply on its behalf,
            // to test the return path. If the kernel refuses to send that reply, go on: the diagnosis explains why the
            // reply is missing.
            let _ = send_raw(hop.namespace, headers.destination.ip(), headers.source.ip(), &probe.reply_to(&headers))?;
            wait_for_end(&mut session)?;
            let reason = if self.hides_probe() { "must not answer another machine" } else { "did not answer" };
            session.blind_spots.push(format!(
                "a real reply (the UDP server {reason}, so cnm tested the return path with a simulated reply)"
            ));
            diagnosis.reply_hops = session.path(Role::Reply);
        }

        // Close the connection before `session` removes the tracer. Until the connection is closed, the server keeps
        // retransmitting its SYN-ACK. If the probe imitates another machine, the SYN-ACKs would reach that machine as
        // soon as the tracer stops dropping them.
        self.close(namespaces, &diagnosis.request_hops);

        let Request { containers, lists_rules, .. } = *request;
        let mut list = StepList { containers, lists_rules, steps: vec![self.first_step()] };
        list.add_request(&diagnosis.request_hops)?;
        if diagnosis.is_accepted() {
            list.add_reply(&diagnosis.reply_hops)?;
        }
        session.blind_spots.extend(self.blind_spots(namespaces));
        Ok(Report {
            steps: list.steps,
            cause: diagnosis.find_cause()?,
            blind: session.blind_spots,
            is_reset: diagnosis.find_reset().is_some(),
            source: Some(probe.source.ip()),
            redirection: find_redirection(&diagnosis.request_hops, probe.destination),
            departure: find_departure(&diagnosis.request_hops),
            delivery: find_delivery(&diagnosis.request_hops),
            packet_sizes: find_packet_sizes(&diagnosis.request_hops),
            ..Report::default()
        })
    }

    /// Whether the server program must not get the probe. A UDP server may reply when the trace has ended, and nothing
    /// would keep that reply from reaching an imitated machine.
    fn hides_probe(&self) -> bool {
        self.arrival.is_some() && self.probe.protocol == Protocol::Udp
    }

    fn watch<'n>(&self, namespaces: &[&'n Namespace]) -> Result<Session<'n>, Error> {
        let mut session = Session::new(self.probe.signatures());
        if self.probe.protocol == Protocol::Udp {
            session.query_port = Some(self.probe.source.port());
        }
        for &namespace in namespaces {
            let arrival = self.arrival.as_ref().filter(|arrival| std::ptr::eq(arrival.namespace, namespace));
            // If the probe imitates another machine, the replies are addressed to that machine, but must not reach it.
            // So tell the tracer to drop the replies in the namespace where the probe is injected.
            let stop = |signature: &Signature| arrival.map_or(Stop::Never, |arrival| arrival.stop_for(signature));
            if !self.hides_probe() {
                session.watch(namespace, &stop)?;
                continue;
            }
            let hide = |signature: &Signature| match signature.role {
                Role::Request if !signature.is_tunnelled => Stop::AtUdpSocket,
                _ => stop(signature),
            };
            // Recent kernels do not let nftables change packets in a user namespace.
            if session.watch(namespace, &hide).is_err() {
                session.watch(namespace, &stop)?;
                let spot =
                    format!("a late reply of a server {}, which would reach the real machine", namespace.place());
                session.blind_spots.push(spot);
            }
        }
        if let Some(arrival) = &self.arrival {
            session.drop_rejections_at(arrival.namespace, arrival.entrance.link());
        }
        Ok(session)
    }

    fn first_step(&self) -> Step {
        let Probe { protocol, source, destination, .. } = self.probe;
        let start = match &self.arrival {
            Some(Arrival { namespace, link, .. }) if namespace.is_host() => format!("arrives at {}", link.name),
            Some(Arrival { namespace, link, .. }) => format!("arrives at {} {}", link.name, namespace.place()),
            None => format!("is sent by {}", self.origin.name),
        };
        Step::new(StepKind::Start, format!("{} → {}/{protocol} {start}", source.ip(), format_address(destination)))
    }

    fn blind_spots(&self, namespaces: &[&Namespace]) -> Vec<String> {
        let source = self.probe.source.ip();
        let mut spots = Vec::new();
        if let Some(Arrival { namespace, link, .. }) = &self.arrival {
            spots.push(format!("the way between {source} and {} {}", link.name, namespace.place()));
        }
        for namespace in namespaces.iter().filter(|namespace| namespace.has_legacy_iptables(source)) {
            spots.push(format!("which rules of iptables-legacy match the packet {}", namespace.place()));
        }
        spots
    }

    /// Resets the probe's TCP connection, and deletes its conntrack entries. Errors are ignored, because the
    /// server's half-open connection and the entries also time out.
    fn close(&mut self, namespaces: &[&Namespace], path: &[Hop<'_>]) {
        let may_have_arrived = path.last().is_some_and(|hop| hop.is_delivered() || hop.is_leaving());
        if self.probe.protocol == Protocol::Tcp && may_have_arrived {
            let _ = self.send(&self.probe.reset());
        }
        if let Some(connection) = self.probe.connection() {
            for namespace in namespaces {
                let _ = namespace.run(|| Conntrack::open()?.delete_one(connection));
            }
        }
    }
}

/// Waits until the probe or its reply has reached the end of its path, or until a timeout.
fn wait_for_end(session: &mut Session<'_>) -> Result<(), Error> {
    let has_ended = |session: &Session<'_>| {
        let has_reply_ended =
            session.path(Role::Reply).last().is_some_and(|hop| hop.is_dropped() || hop.is_delivered());
        has_reply_ended || session.path(Role::Request).last().is_some_and(Hop::is_dropped)
    };
    if session.wait(LOCAL_TIMEOUT, &has_ended)? {
        return Ok(());
    }

    let last = session.path(Role::Reply).pop().or(session.path(Role::Request).pop());
    if last.is_some_and(|hop| hop.is_leaving()) {
        session.wait(REMOTE_TIMEOUT, &has_ended)?;
    }
    Ok(())
}

/// Returns the first destination of the probe that differs from its `original` one.
fn find_redirection(path: &[Hop<'_>], original: SocketAddr) -> Option<SocketAddr> {
    let mut destinations = path.iter().filter(|hop| !hop.is_tunnelled).map(|hop| hop.checkpoint.headers.destination);
    destinations.find(|destination| *destination != original)
}

/// Returns the addresses with which the probe leaves the host. `None` if the probe does not leave.
fn find_departure(path: &[Hop<'_>]) -> Option<Departure> {
    let last = path.last().filter(|hop| hop.namespace.is_host() && hop.is_leaving() && !hop.is_dropped())?;
    let Headers { source, destination, length, .. } = path.iter().rfind(|hop| !hop.is_tunnelled)?.checkpoint.headers;
    let tunnel_peer = last.is_tunnelled.then_some(last.checkpoint.headers.destination.ip());
    let overhead = last.checkpoint.headers.length.saturating_sub(length);
    let in_postrouting =
        path.iter().filter(|hop| hop.namespace.is_host() && hop.checkpoint.hook == HookPoint::Postrouting);
    let mut rules = in_postrouting.flat_map(|hop| &hop.rules);
    let has_postrouting_rule = rules.any(|rule| rule.handle.is_some() && !matches!(rule.action, Action::Jump(_)));
    Some(Departure { source: source.ip(), destination, tunnel_peer, has_postrouting_rule, overhead })
}

/// Returns where the probe has passed the last firewall before a socket. `None` if it has not got that far.
fn find_delivery(path: &[Hop<'_>]) -> Option<Delivery> {
    let hop = path.iter().find(|hop| hop.is_delivered() && !hop.is_dropped())?;
    Some(Delivery { destination: hop.checkpoint.headers.destination, netns: hop.namespace.netns.clone() })
}

/// Returns how large the packets of a connection can be. `None` unless the probe has crossed a link of the host.
///
/// The probe is small, so it passes links that large packets do not.
fn find_packet_sizes(path: &[Hop<'_>]) -> Option<PacketSizes> {
    let inner_length = path.iter().find(|hop| !hop.is_tunnelled)?.checkpoint.headers.length;
    let mut ends = Vec::new();
    let mut links = Vec::new();
    for hop in path {
        let checkpoint = hop.checkpoint;
        let overhead = checkpoint.headers.length.saturating_sub(inner_length);
        // The output hook still sees the route from before NAT.
        let output = if checkpoint.hook == HookPoint::Output { 0 } else { checkpoint.output };
        for link in [checkpoint.input, output].iter().filter_map(|index| hop.namespace.links.get(index)) {
            match link.name.as_str() {
                "lo" => {}
                // The VXLAN device is the input link of the outer packet, but carries the inner one.
                name if matches!(link.kind, LinkKind::Vxlan(_)) => links.push((link.mtu, name)),
                name if hop.namespace.is_host() => links.push((link.mtu.saturating_sub(overhead), name)),
                _ => ends.push(link.mtu),
            }
        }
    }

    // TCP's ends agree on the smaller of their sizes.
    let of_ends = ends.into_iter().min()?;
    let (of_path, name) = links.into_iter().min()?;
    Some(PacketSizes { of_ends, of_path, narrowest_link: name.to_owned() })
}
