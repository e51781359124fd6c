//! Finds out why a probe of `cnm trace` or `cnm status`, or its reply, was lost.
//!
//! The last hop of a lost packet shows which part of the kernel got the packet next: a firewall, routing, a link or a
//! server's socket. The submodules `firewall`, `routing`, `link` and `server` then search that part for the cause.

mod firewall;
mod link;
pub(crate) mod policy;
pub(crate) mod remedy;
pub(crate) mod routing;
mod server;

use std::io;

use cni_protocol::Error;
use model::Link;
use nix::libc::EMSGSIZE;

use self::remedy::WrongSetting;
use self::server::Reaction;
use crate::namespace::Namespace;
use crate::path::Hop;
use crate::probe::{Probe, Protocol, RST, TCP_FLAGS};
use crate::report::{Cause, CauseKind, Fault};
use crate::steps::format_address;
use crate::tracer::{HookPoint, Layer, Position};

/// Everything that was observed about a probe.
pub(crate) struct Diagnosis<'a> {
    /// The traced namespaces. The first is the host.
    pub(crate) namespaces: &'a [&'a Namespace],
    /// The network namespace in which the probe starts. If the probe simulates a client on another machine, this is the
    /// host's namespace.
    pub(crate) origin: &'a Namespace,
    /// The link at which the probe was injected, as if it had arrived from another machine. `None` if the probe was
    /// sent through a socket.
    pub(crate) arrival: Option<&'a Link>,
    pub(crate) probe: Probe,
    /// The error with which sending the probe has failed, if any.
    pub(crate) send_error: Option<io::Error>,
    /// The hops of the probe itself, on its way to the server.
    pub(crate) request_hops: Vec<Hop<'a>>,
    pub(crate) reply_hops: Vec<Hop<'a>>,
    /// The hops of an ICMP error that the probe has caused.
    pub(crate) icmp_error_hops: Vec<Hop<'a>>,
}

impl<'a> Diagnosis<'a> {
    /// Returns why the probe or its reply did not get through, or `None` if both did.
    pub(crate) fn find_cause(&self) -> Result<Option<Cause>, Error> {
        if self.is_accepted() {
            return Ok(self.examine_reply()?.map(|cause| Cause { is_for_reply: true, ..cause }));
        }
        let cause = match self.request_hops.last() {
            Some(hop) if hop.is_delivered() && !hop.is_dropped() => {
                let is_refused = self.find_reset().is_some() || !self.icmp_error_hops.is_empty();
                let reaction = if is_refused { Reaction::Refusal } else { Reaction::Silence };
                server::explain(hop, self.probe.protocol, reaction)?
            }
            _ => self.explain_loss(&self.request_hops)?,
        };
        Ok(Some(cause))
    }

    /// Whether the server has sent a reply other than a TCP reset.
    pub(crate) fn is_accepted(&self) -> bool {
        !self.reply_hops.is_empty() && self.find_reset().is_none()
    }

    /// Returns the last hop of a UDP probe that has reached a server's socket, but got no reply.
    pub(crate) fn silent_udp_server(&self) -> Option<&Hop<'a>> {
        if self.probe.protocol != Protocol::Udp || !self.reply_hops.is_empty() || !self.icmp_error_hops.is_empty() {
            return None;
        }
        self.request_hops.last().filter(|hop| hop.is_delivered() && server::has_listener(hop, Protocol::Udp))
    }

    /// Returns the first hop at which the reply was seen outside a VXLAN tunnel, if the reply is a TCP reset.
    pub(crate) fn find_reset(&self) -> Option<&Hop<'a>> {
        let hop = self.reply_hops.iter().find(|hop| !hop.is_tunnelled)?;
        let is_reset = self.probe.protocol == Protocol::Tcp && hop.checkpoint.headers.transport[TCP_FLAGS] & RST != 0;
        is_reset.then_some(hop)
    }

    /// Checks that the reply returns to the client, with the addresses that the client expects.
    fn examine_reply(&self) -> Result<Option<Cause>, Error> {
        // Find the hop that shows that the reply got through. For a client on this host, that is the delivery. For a
        // simulated client on another machine, it is the hop at which the reply was about to leave the host: the tracer
        // drops the reply there (`is_stopped`), so that the real machine does not get it.
        let Some(last) = self.reply_hops.iter().rfind(|hop| hop.is_delivered() || hop.checkpoint.is_stopped) else {
            return self.explain_loss(&self.reply_hops).map(Some);
        };

        let headers = self.reply_hops.iter().rfind(|hop| !hop.is_tunnelled).unwrap_or(last).checkpoint.headers;
        if headers.source != self.probe.destination || headers.destination != self.probe.source {
            let text = format!(
                "the reply goes from {} to {}, but the client expects it from {} to {}",
                format_address(headers.source),
                format_address(headers.destination),
                format_address(self.probe.destination),
                format_address(self.probe.source)
            );
            return Ok(Some(Cause::new(CauseKind::Routing, text).with_advice(self.advise_for_reply_address())));
        }

        // If the probe was injected at a link, the reply should leave by that link, or by the link's master (such as
        // its bridge).
        if let Some(arrival) = self.arrival
            && ![arrival.index, arrival.master].contains(&last.checkpoint.output)
        {
            let text = format!(
                "the request arrived at {}, but the reply leaves by another interface: it takes {}; routers on that \
                 path may drop the reply, because they do not expect its source address {}",
                arrival.name,
                routing::describe_exit(&self.reply_hops)?,
                last.checkpoint.headers.source.ip()
            );
            let advice = format!(
                "route replies back through {}: set a firewall mark on the connections that arrive there, and add an \
                 `ip rule` that routes marked replies through that interface",
                arrival.name
            );
            return Ok(Some(Cause::new(CauseKind::Unknown, text).with_advice(advice)));
        }
        Ok(None)
    }

    /// Advises on a reply with unexpected addresses. The server has chosen its source, or NAT has not restored it.
    fn advise_for_reply_address(&self) -> String {
        let asked =
            self.request_hops.iter().find(|hop| hop.is_delivered()).map(|hop| hop.checkpoint.headers.destination);
        match asked.zip(self.reply_hops.first()) {
            Some((asked, reply)) if asked.ip() != reply.checkpoint.headers.source.ip() => format!(
                "let the server listen on {} itself, because on a wildcard address it replies from {}",
                asked.ip(),
                reply.checkpoint.headers.source.ip()
            ),
            _ => "route the reply through the host that has translated the request (NAT), and do not exempt the reply \
                  from connection tracking"
                .into(),
        }
    }

    /// Explains why a packet was not delivered.
    pub(crate) fn explain_loss(&self, path: &[Hop<'a>]) -> Result<Cause, Error> {
        let Some(hop) = path.last() else { return self.explain_unsent() };
        // A packet that is routed the wrong way would be lost even if a firewall had let it pass.
        if let Some(cause) = routing::explain_wrong_turn(path, self.namespaces)? {
            return Ok(cause);
        }
        if hop.dropping_rule().is_some() {
            return firewall::explain(self, path, hop);
        }
        // An ICMP error "packet too big" explains the loss, wherever the packet was last seen.
        if let Some(cause) = self.explain_icmp_error().filter(|cause| cause.kind == CauseKind::Mtu) {
            return Ok(cause);
        }

        match (hop.checkpoint.layer, hop.checkpoint.hook) {
            // The packet was seen at the start of a hook, but not at its end. So a firewall in that hook has kept the
            // packet from going on.
            (Layer::Ip | Layer::Bridge, _) if hop.checkpoint.position == Position::First => {
                firewall::explain(self, path, hop)
            }
            // After these hooks, the kernel's next step is the routing decision.
            (Layer::Ip, HookPoint::Prerouting) | (Layer::Bridge, HookPoint::Input) => {
                routing::explain(hop, self.origin)
            }
            // The packet has passed the input hook, yet was not delivered. That happens only to a VXLAN packet, which
            // has reached the host but was not decapsulated.
            (Layer::Ip, HookPoint::Input) => {
                Ok(Cause::new(CauseKind::Link, "no VXLAN device of the host accepts the packet from the tunnel")
                    .with_advice("compare the VNI and UDP port on both hosts: ip -details link show type vxlan"))
            }
            _ => {
                // If the links show no fault, a TCP reset or an ICMP error may explain the loss.
                let cause = link::explain(path, hop, self.namespaces)?;
                let rejection = if cause.kind == CauseKind::Unknown { self.explain_rejection() } else { None };
                Ok(rejection.unwrap_or(cause))
            }
        }
    }

    /// Explains why the probe was not seen in any netfilter hook.
    fn explain_unsent(&self) -> Result<Cause, Error> {
        if let Some(link) = self.arrival {
            let text = format!(
                "the packet is lost after it arrives at {}, before it reaches the firewall; check for `tc` filters, \
                 which cnm cannot trace",
                link.name
            );
            let links = [Some(link), self.origin.links.get(&link.master)];
            let fault = links.into_iter().flatten().find_map(|link| find_link_down(self.origin, link));
            return Ok(fault.unwrap_or(Cause::new(CauseKind::Unknown, text)));
        }

        let packet = routing::local_packet(self.probe.source.ip(), self.probe.destination.ip());
        let Some(route) = self.origin.routing_table()?.route(packet)? else {
            return routing::explain_missing_route(self.origin, packet, self.origin);
        };
        let Some(error) = &self.send_error else {
            let cause =
                Cause::new(CauseKind::Unknown, "the test packet was sent, but is missing in the kernel's trace");
            return Ok(cause.with_advice("trace again: a firewall reload may have disturbed the trace"));
        };
        if error.raw_os_error() == Some(EMSGSIZE)
            && let Some(link) = self.origin.links.get(&route.links[0])
            && let Some(cause) = find_link_fault(self.origin, link, self.probe.size.into())
        {
            return Ok(cause);
        }
        Ok(Cause::new(CauseKind::Untraced, format!("{} cannot send the packet: {error}", self.origin.name)))
    }

    /// Explains a TCP reset or an ICMP error whose sender is not traced, such as another machine.
    fn explain_rejection(&self) -> Option<Cause> {
        let Some(reset) = self.find_reset() else { return self.explain_icmp_error() };
        let server = reset.checkpoint.headers.source;
        let text = format!("{server} refuses the connection: no server listens there, or a firewall rejects it");
        Some(Cause::new(CauseKind::Refused, text))
    }

    /// Explains the ICMP error that the probe has caused. Returns `None` if there is no such error, or its type is
    /// unknown.
    fn explain_icmp_error(&self) -> Option<Cause> {
        let hop = self.icmp_error_hops.iter().find(|hop| !hop.is_tunnelled)?;
        let headers = hop.checkpoint.headers;
        let [kind, code, _, _, _, _, mtu_high, mtu_low, ..] = headers.transport;
        // If the ICMP error has no input link (index 0), it was generated in the namespace of this hop, so name that
        // namespace as the sender. Otherwise it came from elsewhere, and only its source address is known.
        let sender =
            if hop.checkpoint.input == 0 { hop.namespace.name.clone() } else { headers.source.ip().to_string() };

        // The types and codes of ICMP (RFC 792) and ICMPv6 (RFC 4443).
        use model::Family::{V4, V6};
        let meaning = match (model::Family::of(headers.source.ip()), kind, code) {
            (V4, 3, 4) | (V6, 2, _) => {
                let mtu = u16::from_be_bytes([mtu_high, mtu_low]);
                let text = format!("the packet is too large: {sender} reports an MTU of {mtu}");
                let cause = Cause::new(CauseKind::Mtu, text).with_fault(Fault::TooLarge(mtu));
                return Some(cause.with_advice(format!(
                    "lower the MTU of the client's interface (for a container, its network's MTU) to {mtu} or less"
                )));
            }
            (V4, 3, 0) | (V6, 1, 0) => "network unreachable",
            (V4, 3, 1) | (V6, 1, 3) => "host unreachable",
            (V4, 3, 3) | (V6, 1, 4) => "port unreachable",
            (V4, 3, 9 | 10 | 13) | (V6, 1, 1) => "administratively prohibited",
            (V4, 3, _) | (V6, 1, _) => "destination unreachable",
            (V4, 11, _) | (V6, 3, _) => "time exceeded",
            _ => return None,
        };
        Some(Cause::new(CauseKind::Refused, format!("{sender} answers with the ICMP error \"{meaning}\"")))
    }
}

/// Returns why a link cannot carry a packet of this length, or `None` if it can.
fn find_link_fault(namespace: &Namespace, link: &Link, length: u32) -> Option<Cause> {
    if let Some(cause) = find_link_down(namespace, link) {
        return Some(cause);
    }
    if length > link.mtu {
        let place = format!("{} {}", link.name, namespace.place());
        let text = format!("the packet is too large: it has {length} bytes, and the MTU of {place} is {}", link.mtu);
        let advice = "send smaller packets, or give all links on the path the same MTU";
        return Some(Cause::new(CauseKind::Mtu, text).with_advice(advice));
    }
    None
}

/// Returns a cause if a link is down or has no carrier.
fn find_link_down(namespace: &Namespace, link: &Link) -> Option<Cause> {
    const IF_OPER_DOWN: u8 = 2;
    const IF_OPER_LOWERLAYERDOWN: u8 = 3;
    let place = format!("{} {}", link.name, namespace.place());
    if !link.up {
        let advice = WrongSetting::LinkDown(&link.name).remedy(namespace);
        return Some(Cause::new(CauseKind::Link, format!("the link {place} is down")).with_advice(advice));
    }
    if matches!(link.operstate, IF_OPER_DOWN | IF_OPER_LOWERLAYERDOWN) {
        let cause =
            Cause::new(CauseKind::Link, format!("the link {place} has no carrier")).with_fault(Fault::NoCarrier);
        return Some(
            cause.with_advice("check the link's other end: its cable, veth peer, parent link or bridge ports"),
        );
    }
    None
}
