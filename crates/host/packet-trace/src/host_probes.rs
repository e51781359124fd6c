//! Sends the probes of `cnm status`. They show whether published ports can be reached, and whether containers can reach
//! other machines.
//!
//! Each probe goes through these steps:
//!
//! 1. It is injected at one of the host's links (its `Entrance`), as if a container or another machine had sent it.
//! 2. The tracer reports the probe at each netfilter hook.
//! 3. After the host's last firewall rule, the tracer drops the probe, so that no container or other machine gets it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use cni_protocol::Error;
use itertools::Itertools;
use linux::Injector;
use linux::neighbour::ListedEntry;
use model::Link;
use netfilter::Conntrack;

use crate::diagnosis::Diagnosis;
use crate::namespace::Namespace;
use crate::path::Hop;
use crate::probe::{Probe, Protocol, Role, Signature, random, random_port};
use crate::report::{Cause, CauseKind, Fault};
use crate::sender::{Entrance, find_uplink, send_raw};
use crate::session::Session;
use crate::steps::describe_redirection;
use crate::tracer::{Checkpoint, HookPoint, Layer, Position, Stop};

/// How long to wait for a probe's next trace event before the packet counts as lost. The wait is short, because
/// the kernel normally processes the packet within the system call that injects it.
const NEXT_EVENT_TIMEOUT: Duration = Duration::from_millis(15);
/// How long to wait for a probe's first trace event. The event can be late if another CPU processes the packet.
const FIRST_EVENT_TIMEOUT: Duration = Duration::from_millis(250);

/// What the host does with a probe.
#[derive(Debug, Clone)]
pub enum Observation {
    /// The packet has passed all firewalls.
    Passed {
        /// The destination after NAT.
        destination: SocketAddr,
        /// A description of the NAT rule that has changed the destination, for the user.
        redirection: Option<String>,
        /// The index of the output link, or 0 if the packet is for the host.
        output: u32,
        /// The bits that the packet's mark has had anywhere on its path.
        mark_bits: u32,
    },
    /// The packet or its reply did not get through.
    Lost(Cause),
}

/// Whether a network asks the host to masquerade its containers' packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Masquerading {
    /// The network relies on masquerading.
    Expected,
    /// Other machines are meant to have a route to the network.
    Optional,
}

/// Sends probes through the host's firewalls, one after the other.
pub struct HostProbes<'a> {
    host: &'a Namespace,
    /// Injects the probes. This field must come before `session`, because Rust drops fields in order. Dropping
    /// `session` deletes the nftables rules that keep probes from leaving the host, so the injector must be gone by
    /// then.
    injector: Injector,
    session: Session<'a>,
    /// The host's neighbour and FDB entries.
    neighbour_entries: Vec<ListedEntry>,
    /// The indexes of the links at which an injected probe never reached a netfilter hook. No further probes are
    /// injected at these links.
    silent_links: Vec<u32>,
    /// A random number that every probe carries, so that the tracer can tell probes from other traffic.
    id: u32,
    /// How many probes have been created. Each probe carries the current count as its serial number.
    probe_count: u16,
}

impl<'a> HostProbes<'a> {
    /// Installs the temporary nftables chains that report and drop the probes on the host.
    pub fn start(host: &'a Namespace) -> Result<Self, Error> {
        // Deleting the tracer's chains makes the kernel drop all packets that wait in an NFQUEUE.
        if !host.read_proc("net/netfilter/nfnetlink_queue").is_empty() {
            return Err(Error::internal(
                "cnm sends no probes, because they would make the kernel drop the packets in another program's \
                 NFQUEUE; you do not need to do anything",
            ));
        }

        let id = random();
        // All probes carry the same `id`, so the signatures of a dummy probe also match the real probes of its family
        // and protocol.
        let dummy = |(protocol, any)| Probe { protocol, source: any, destination: any, id, number: 0, size: 0 };
        let addresses = [SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), (Ipv6Addr::UNSPECIFIED, 0).into()];
        let dummies = addresses.into_iter().flat_map(|any| [(Protocol::Tcp, any), (Protocol::Udp, any)].map(dummy));
        // Skip two kinds of patterns:
        // - Patterns for VXLAN packets, because probes are dropped before they enter a tunnel.
        // - Patterns that match an IP address, because the dummy probe's address (0.0.0.0 or ::) does not occur in real
        //   probes.
        let is_needed = |signature: &Signature| !signature.is_tunnelled && signature.pattern.destination.is_none();
        let signatures = dummies.flat_map(|dummy| dummy.signatures()).filter(is_needed).unique().collect();

        let mut session = Session::new(signatures);
        session.watch(host, &|_| Stop::BeforeDelivery)?;
        Ok(Self {
            host,
            injector: Injector::open()?,
            session,
            neighbour_entries: host.neighbour_tables()?,
            silent_links: Vec::new(),
            id,
            probe_count: 0,
        })
    }

    /// Probes a connection from another machine to one of the host's addresses.
    pub fn probe_inbound(
        &mut self,
        protocol: Protocol,
        source: IpAddr,
        destination: SocketAddr,
    ) -> Result<Observation, Error> {
        self.probe_inbound_from(protocol, (source, random_port()).into(), destination)
    }

    /// Like [`Self::probe_inbound`], with a chosen source port, so that the probe can belong to a tracked connection.
    pub fn probe_inbound_from(
        &mut self,
        protocol: Protocol,
        source: SocketAddr,
        destination: SocketAddr,
    ) -> Result<Observation, Error> {
        let device = find_uplink(self.host, source.ip(), destination.ip())?;
        let entrance = Entrance::of_machine(self.host, &self.neighbour_entries, device, source.ip())?;
        let probe = Probe { source, ..self.next_probe(protocol, source.ip(), destination) };
        let path = self.inject(entrance, &probe, Role::Request, &probe.request())?;
        self.observe(Some(entrance), probe, &path)
    }

    /// Probes a UDP packet from the host to another machine.
    pub fn probe_from_host(&mut self, source: IpAddr, destination: SocketAddr) -> Result<Observation, Error> {
        let probe = self.next_probe(Protocol::Udp, source, destination);
        self.session.clear();
        // Sending always fails, because a firewall or the tracer drops the probe. The trace shows which.
        let _ = send_raw(self.host, source, destination.ip(), &probe.request())?;
        let path = self.follow(&probe, Role::Request)?;
        self.observe(None, probe, &path)
    }

    /// Probes the first packet of a connection from a container to any server.
    pub fn probe_from_container(
        &mut self,
        container: Entrance<'_>,
        protocol: Protocol,
        source: IpAddr,
        server: SocketAddr,
    ) -> Result<Observation, Error> {
        let probe = self.next_probe(protocol, source, server);
        let path = self.inject(container, &probe, Role::Request, &probe.request())?;
        self.observe(Some(container), probe, &path)
    }

    /// Probes a TCP connection from a container to another machine, and the machine's reply. Returns why the connection
    /// fails, or `None` if it works.
    pub fn probe_outbound(
        &mut self,
        container: Entrance<'_>,
        source: IpAddr,
        server: SocketAddr,
        masquerading: Masquerading,
    ) -> Result<Option<Cause>, Error> {
        let probe = self.next_probe(Protocol::Tcp, source, server);
        let path = self.inject(container, &probe, Role::Request, &probe.request())?;
        match self.observe(Some(container), probe, &path)? {
            Observation::Lost(cause) => return Ok(Some(cause)),
            Observation::Passed { redirection: Some(text), .. } => {
                return Ok(Some(Cause::new(CauseKind::Unknown, text)));
            }
            Observation::Passed { output: 0, .. } => {
                return Ok(Some(Cause::new(CauseKind::Unknown, "the host diverts the packet to a transparent proxy")));
            }
            Observation::Passed { .. } => {}
        }
        // `exit` is the request as it would have left the host.
        let exit = path.last().map(|hop| hop.checkpoint);
        let Some((exit, connection)) = exit.zip(probe.connection()) else { return Ok(None) };
        if let Some(doubt) = self.doubt_way_back(source, exit.headers.source.ip(), masquerading) {
            return Ok(Some(doubt));
        }

        // Create the conntrack entry, without which firewalls would treat the reply as invalid. The kernel has none,
        // because the tracer has dropped the request before conntrack confirmed the connection.
        let mut conntrack = Conntrack::open()?;
        conntrack.create_tcp(connection, exit.headers.source)?;
        let reply_loss = self.probe_reply(container, probe, exit);
        // A failed deletion means that the entry has expired or was flushed during the test.
        let is_conclusive = conntrack.delete_one(connection).is_ok();
        // If the entry has disappeared early, a firewall may have dropped the reply for that reason alone. So report no
        // fault.
        if is_conclusive { reply_loss } else { Ok(None) }
    }

    /// Says why a real reply may not find this host, if a container's `source` address has become `translated`. The
    /// simulated reply arrives in any case.
    fn doubt_way_back(&self, source: IpAddr, translated: IpAddr, masquerading: Masquerading) -> Option<Cause> {
        let (what, fault) = if translated == source && masquerading == Masquerading::Expected {
            ("no rule masquerades the packet", Some(Fault::NoMasquerading))
        } else if translated != source && linux::is_own_address(translated) == Ok(false) {
            ("NAT gives the packet an address that is not this host's", None)
        } else {
            return None;
        };
        let text = format!("{what}, so replies arrive only if other machines route {translated} to this host");
        Some(Cause { fault, ..Cause::new(CauseKind::Unknown, text) })
    }

    /// Simulates a remote machine's reply to a container's probe. If the reply is lost, returns the cause.
    ///
    /// `exit` describes the probe as it would have left the host: its output link, and its headers after NAT.
    fn probe_reply(&mut self, container: Entrance<'_>, probe: Probe, exit: Checkpoint) -> Result<Option<Cause>, Error> {
        let Some(device) = self.host.links.get(&exit.output) else { return Ok(None) };
        // Send the request a second time, so that firewall rules can set their `ct mark` on the connection's conntrack
        // entry. They could not mark it the first time, because `probe_outbound` created the entry only afterwards.
        self.inject(container, &probe, Role::Request, &probe.request())?;

        let uplink = Entrance::of_machine(self.host, &self.neighbour_entries, device, probe.destination.ip())?;
        let path = self.inject(uplink, &probe, Role::Reply, &probe.reply_to(&exit.headers))?;
        // Conntrack should undo the masquerading, so that the reply is forwarded to the container. If the reply reaches
        // the input hook instead, conntrack has not recognised it. That need not be a fault: `probe_outbound` has
        // created its entry in the default conntrack zone, and the host may use another zone.
        if path.iter().any(|hop| hop.is_at(Layer::Ip, HookPoint::Input, Position::First)) {
            return Ok(Some(Cause::new(
                CauseKind::Unknown,
                "the outgoing probe passes, but conntrack does not match the simulated reply to it; real \
                 connections may still work",
            )));
        }
        Ok(match self.observe(Some(uplink), probe, &path)? {
            Observation::Lost(cause) => Some(Cause { is_for_reply: true, ..cause }),
            Observation::Passed { output, .. } if self.leads_away(output, container.link()) => {
                let text =
                    format!("the host routes the reply to {}, away from the container", self.host.link_name(output));
                Some(Cause { is_for_reply: true, ..Cause::new(CauseKind::Routing, text) })
            }
            Observation::Passed { .. } => None,
        })
    }

    /// Whether the output link with the index `output` leads somewhere other than to the container's link `link`.
    ///
    /// Three kinds of output links do lead there: `link` itself, its bridge, and the other ports of that bridge.
    fn leads_away(&self, output: u32, link: &Link) -> bool {
        let segment = |link: &Link| if link.master == 0 { link.index } else { link.master };
        let output = self.host.links.get(&output);
        output.is_some_and(|output| output.index != link.master && segment(output) != segment(link))
    }

    fn next_probe(&mut self, protocol: Protocol, source: IpAddr, destination: SocketAddr) -> Probe {
        self.probe_count += 1;
        let source = SocketAddr::new(source, random_port());
        Probe { protocol, source, destination, id: self.id, number: self.probe_count, size: 0 }
    }

    /// Injects `packet` at the link that `entrance` names, and returns the netfilter hooks at which the packet was
    /// seen.
    fn inject(
        &mut self,
        entrance: Entrance<'_>,
        probe: &Probe,
        role: Role,
        packet: &[u8],
    ) -> Result<Vec<Hop<'a>>, Error> {
        let name = &entrance.device.name;
        let Some(entrance) = entrance.avoid_queues(self.host)? else {
            return Err(Error::internal(format!("cnm sends no probes through {name}, which has a bandwidth limit")));
        };
        let link = entrance.link();
        if !link.up || self.silent_links.contains(&link.index) {
            return Ok(Vec::new());
        }

        self.session.clear();
        // A `reject` rule responds to the probe with a TCP reset or an ICMP error. Drop that response, or it would go
        // to the machine whose address the probe uses as its source, although that machine has sent nothing.
        self.session.drop_rejections_at(self.host, link);
        entrance.inject(&mut self.injector, packet)?;

        let path = self.follow(probe, role)?;
        if path.is_empty() {
            self.silent_links.push(link.index);
        }
        Ok(path)
    }

    /// Waits for the trace of a packet that has just been sent.
    fn follow(&mut self, probe: &Probe, role: Role) -> Result<Vec<Hop<'a>>, Error> {
        let path = |session: &Session<'a>| {
            let mut hops = session.path(role);
            hops.retain(|hop| probe.has_number_of(&hop.checkpoint.headers));
            hops
        };
        if self.session.wait(FIRST_EVENT_TIMEOUT, &|session| !path(session).is_empty())? {
            self.session.wait(NEXT_EVENT_TIMEOUT, &|session| path(session).last().is_some_and(Hop::is_dropped))?;
        }
        Ok(path(&self.session))
    }

    /// Concludes from a packet's `path` whether the packet has passed the host's firewalls, or else why it was lost.
    fn observe(&self, entrance: Option<Entrance<'_>>, probe: Probe, path: &[Hop<'_>]) -> Result<Observation, Error> {
        // `is_stopped` means that the tracer has dropped the probe, after the probe has passed all firewalls.
        if let Some(last) = path.last().filter(|hop| hop.checkpoint.is_stopped) {
            let destination = last.checkpoint.headers.destination;
            let before_nat = path.iter().rfind(|hop| hop.checkpoint.headers.destination != destination);
            let redirection = before_nat.map(|hop| describe_redirection(hop, &destination.to_string())).transpose()?;
            let redirection = redirection.map(|step| step.text);
            let mark_bits = path.iter().fold(0, |bits, hop| bits | hop.checkpoint.mark);
            return Ok(Observation::Passed { destination, redirection, output: last.checkpoint.output, mark_bits });
        }

        let diagnosis = Diagnosis {
            namespaces: &[self.host],
            origin: self.host,
            arrival: entrance.map(|entrance| entrance.link()),
            probe,
            send_error: None,
            request_hops: Vec::new(),
            reply_hops: Vec::new(),
            icmp_error_hops: Vec::new(),
        };
        let mut cause = diagnosis.explain_loss(path)?;
        // A probe that was last seen at the end of a netfilter hook has vanished between two hooks. That does not prove
        // that real packets are lost, too. For example, an IPsec policy drops the injected reply because it is
        // unencrypted, but accepts a real reply.
        //
        // `Untraced` would count as a fault of this host, so report `Unknown` instead.
        if cause.kind == CauseKind::Untraced && path.last().is_some_and(|hop| hop.checkpoint.position == Position::Last)
        {
            cause.kind = CauseKind::Unknown;
        }
        Ok(Observation::Lost(cause))
    }
}
