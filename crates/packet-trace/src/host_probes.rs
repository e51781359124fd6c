//! The probes of `cnm status`. They are created inside the host, and dropped after its last firewall rule.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use cni::Error;
use linux::Injector;
use model::{Link, Mac};
use netfilter::Conntrack;
use netfilter::tracer::{Checkpoint, HookPoint, Stop};

use crate::diagnosis::Diagnosis;
use crate::namespace::Namespace;
use crate::path::Hop;
use crate::probe::{Probe, Protocol, Role, random, random_port};
use crate::report::{Cause, CauseKind};
use crate::sender::find_uplink;
use crate::session::Session;
use crate::steps::describe_redirection;

/// How long to wait for the end of a probe that no rule is seen to drop. The kernel normally handles the whole probe
/// within the system call that injects it.
const TIMEOUT: Duration = Duration::from_millis(15);
/// How long to wait for the first event of a probe, which may be in the queue of a rate limit.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(250);

/// The first packet of a connection that the host would forward.
#[derive(Debug, Clone, Copy)]
pub struct HostProbe<'a> {
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The client's address.
    pub source: IpAddr,
    /// The server.
    pub destination: SocketAddr,
    /// The host's link at which the packet arrives.
    pub link: &'a Link,
    /// The source and destination MAC address, if `link` is the port of a bridge.
    pub macs: Option<(Mac, Mac)>,
}

/// What the host does with a [`HostProbe`].
#[derive(Debug, Clone)]
pub enum Observation {
    /// The packet has passed all firewalls.
    Passed {
        /// The destination after NAT.
        destination: SocketAddr,
        /// Says who has changed the destination.
        redirection: Option<String>,
        /// The index of the output link, or 0 if the packet is for the host.
        output: u32,
    },
    /// The packet or its reply did not get through.
    Lost(Cause),
}

/// Sends probes through the host's firewalls, one after the other.
pub struct HostProbes<'a> {
    host: &'a Namespace,
    /// This field must come before `session`, so that the probes are stopped as long as any can be injected.
    injector: Injector,
    session: Session<'a>,
    id: u32,
    count: u16,
}

impl<'a> HostProbes<'a> {
    /// Begins to trace the host.
    pub fn start(host: &'a Namespace) -> Result<Self, Error> {
        let id = random();
        let mut signatures = Vec::new();
        for any in [IpAddr::from(Ipv4Addr::UNSPECIFIED), Ipv6Addr::UNSPECIFIED.into()] {
            let any = SocketAddr::new(any, 0);
            for protocol in [Protocol::Tcp, Protocol::Udp] {
                let probe = Probe { protocol, source: any, destination: any, id, number: 0, size: 0 };
                for signature in probe.signatures() {
                    let is_needed = !signature.is_tunnelled && signature.pattern.destination.is_none();
                    if is_needed && !signatures.contains(&signature) {
                        signatures.push(signature);
                    }
                }
            }
        }

        let mut session = Session::new(signatures);
        session.watch(host, &|_| Stop::BeforeDelivery)?;
        Ok(Self { host, injector: Injector::open()?, session, id, count: 0 })
    }

    /// Probes a connection from another machine to one of the host's addresses.
    pub fn probe_inbound(
        &mut self,
        protocol: Protocol,
        source: IpAddr,
        destination: SocketAddr,
    ) -> Result<Observation, Error> {
        let link = find_uplink(self.host, source, destination.ip())?;
        let request = HostProbe { protocol, source, destination, link, macs: None };
        let probe = self.next_probe(&request);
        let path = self.inject(&request, &probe, Role::Request, &probe.request())?;
        self.observe(link, probe, &path)
    }

    /// Probes a TCP connection from a container to another machine, and the machine's reply.
    pub fn probe_outbound(&mut self, request: &HostProbe<'_>) -> Result<Observation, Error> {
        let probe = self.next_probe(request);
        let path = self.inject(request, &probe, Role::Request, &probe.request())?;
        let observation = self.observe(request.link, probe, &path)?;

        // If a transparent proxy has taken the request, no other machine replies.
        let exit = path.last().map(|hop| hop.checkpoint).filter(|exit| {
            exit.is_stopped && exit.hook == HookPoint::Postrouting && exit.headers.destination == probe.destination
        });
        let Some((exit, connection)) = exit.zip(probe.connection()) else { return Ok(observation) };

        // Conntrack has not saved the stopped request. Without a connection, the reply would count as invalid.
        let mut conntrack = Conntrack::open()?;
        conntrack.create_tcp(connection, exit.headers.source)?;
        let lost = self.probe_reply(request, probe, exit);
        // The deletion fails if the connection has expired or was flushed. Then the loss of the reply proves nothing.
        let is_conclusive = conntrack.delete_one(connection).is_ok();
        match lost? {
            Some(cause) if is_conclusive => Ok(Observation::Lost(cause)),
            _ => Ok(observation),
        }
    }

    /// Injects the reply to a request that would have left the host at `exit`. Returns why the reply is lost.
    fn probe_reply(&mut self, request: &HostProbe<'_>, probe: Probe, exit: Checkpoint) -> Result<Option<Cause>, Error> {
        let Some(link) = self.host.links.get(&exit.output) else { return Ok(None) };
        // Repeat the request, so that rules can set their marks on the new connection.
        self.inject(request, &probe, Role::Request, &probe.request())?;

        let arrival = HostProbe { link, macs: None, ..*request };
        let path = self.inject(&arrival, &probe, Role::Reply, &probe.reply_to(&exit.headers))?;
        Ok(match self.observe(link, probe, &path)? {
            Observation::Lost(cause) => Some(Cause { is_for_reply: true, ..cause }),
            Observation::Passed { output, .. } if self.leads_away(output, request.link) => {
                let text = format!("the host routes it to {}, away from the container", self.host.link_name(output));
                Some(Cause { is_for_reply: true, ..Cause::new(CauseKind::Routing, text) })
            }
            Observation::Passed { .. } => None,
        })
    }

    /// Whether the link with the index `output` is neither `link`, nor its bridge, nor another port of that bridge.
    fn leads_away(&self, output: u32, link: &Link) -> bool {
        let segment = |link: &Link| if link.master == 0 { link.index } else { link.master };
        self.host
            .links
            .get(&output)
            .is_some_and(|output| output.index != link.master && segment(output) != segment(link))
    }

    fn next_probe(&mut self, request: &HostProbe<'_>) -> Probe {
        self.count += 1;
        let HostProbe { protocol, source, destination, .. } = *request;
        Probe {
            protocol,
            source: (source, random_port()).into(),
            destination,
            id: self.id,
            number: self.count,
            size: 0,
        }
    }

    /// Injects a packet of `probe` at the link of `arrival`, and returns its hops.
    fn inject(
        &mut self,
        arrival: &HostProbe<'_>,
        probe: &Probe,
        role: Role,
        packet: &[u8],
    ) -> Result<Vec<Hop<'a>>, Error> {
        self.session.clear();
        self.session.stop_answers_at(self.host, arrival.link);
        match arrival.macs {
            Some((from, to)) => self.injector.inject_frame(arrival.link, &Injector::frame(from, to, packet))?,
            None => self.injector.inject(arrival.link, packet)?,
        }

        let path = |session: &Session<'a>| {
            let mut hops = session.path(role);
            hops.retain(|hop| probe.has_number_of(&hop.checkpoint.headers));
            hops
        };
        if arrival.link.up && self.session.wait(QUEUE_TIMEOUT, &|session| !path(session).is_empty())? {
            self.session.wait(TIMEOUT, &|session| path(session).last().is_some_and(Hop::is_final))?;
        }
        Ok(path(&self.session))
    }

    fn observe(&self, arrival: &Link, probe: Probe, path: &[Hop<'_>]) -> Result<Observation, Error> {
        if let Some(last) = path.last().filter(|hop| hop.checkpoint.is_stopped) {
            let destination = last.checkpoint.headers.destination;
            let before_nat = path.iter().rfind(|hop| hop.checkpoint.headers.destination != destination);
            let redirection = before_nat.map(|hop| describe_redirection(hop, &destination.to_string())).transpose()?;
            return Ok(Observation::Passed { destination, redirection, output: last.checkpoint.output });
        }

        let diagnosis = Diagnosis {
            namespaces: &[self.host],
            origin: self.host,
            arrival: Some(arrival),
            probe,
            send_error: None,
            request: Vec::new(),
            reply: Vec::new(),
            error: Vec::new(),
        };
        diagnosis.explain_loss(path).map(Observation::Lost)
    }
}
