//! Follows a probe and its replies through several network namespaces at once.
//!
//! Each namespace gets a `Tracer`: temporary nftables chains that report matching packets at each netfilter hook.

use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use cni_protocol::Error;
use model::Link;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::namespace::Namespace;
use crate::path::Hop;
use crate::probe::{Role, Signature};
use crate::tracer::{Event, HookPoint, Layer, Pattern, Position, Stop, Tracer};

/// A running trace: one tracer for each watched network namespace, all of which look for the same packets.
pub(crate) struct Session<'a> {
    signatures: Vec<Signature>,
    traced: Vec<TracedNamespace<'a>>,
    /// The source port of a UDP probe. If it is set, the paths leave out the copies of the probe that a DNS server
    /// forwards, and the responses to them. Docker's server keeps the message id, so a copy matches the probe's
    /// signature. But it begins with another source port.
    pub(crate) query_port: Option<u16>,
    /// The places in which this kernel cannot trace packets, such as the inside of bridges. The strings are shown to
    /// the user.
    pub(crate) blind_spots: Vec<String>,
}

struct TracedNamespace<'a> {
    namespace: &'a Namespace,
    tracer: Tracer,
    /// The trace events of this namespace. The number is an index into `Session::signatures`, and says which kind of
    /// packet has caused the event.
    events: Vec<(usize, Event)>,
}

impl<'a> Session<'a> {
    pub(crate) const fn new(signatures: Vec<Signature>) -> Self {
        Self { signatures, traced: Vec::new(), query_port: None, blind_spots: Vec::new() }
    }

    /// Begins to trace a network namespace.
    ///
    /// The tracer can also drop the packets that it traces. `stop` is called for each kind of packet, and returns the
    /// point at which to drop it, or `Stop::Never`.
    pub(crate) fn watch(&mut self, namespace: &'a Namespace, stop: &dyn Fn(&Signature) -> Stop) -> Result<(), Error> {
        let patterns =
            self.signatures.iter().map(|signature| Pattern { stop: stop(signature), ..signature.pattern.clone() });
        let mut tracer = namespace.run(|| Tracer::start(patterns.collect()))??;
        if namespace.is_host()
            && let Err(error) = tracer.watch_bridges()
        {
            self.blind_spots.push(format!("the inside of bridges: {error}"));
        }
        let devices = Vec::from_iter(namespace.links.values().map(|link| link.name.clone()));
        if let Err(error) = tracer.watch_ingress(&devices) {
            self.blind_spots.push(format!("firewall rules in the ingress hook of interfaces: {error}"));
        }
        self.traced.push(TracedNamespace { namespace, tracer, events: Vec::new() });
        Ok(())
    }

    /// Drops the TCP resets and ICMP errors that `reject` rules send out of `link` in response to a probe.
    ///
    /// A probe can have another machine's source address. That machine has not sent the probe, so it should not get
    /// these responses.
    pub(crate) fn drop_rejections_at(&mut self, namespace: &Namespace, link: &Link) {
        if let Some(traced) = self.traced.iter_mut().find(|traced| std::ptr::eq(traced.namespace, namespace)) {
            // Ignore the error that occurs if the kernel has no netfilter egress hook. The TCP resets and ICMP errors
            // of `reject` rules are then sent out after all. That is harmless: their receiver knows no such connection,
            // and discards them.
            let _ = traced.tracer.stop_at_egress(&link.name);
        }
    }

    /// Collects events until `is_done` returns true, but at most for `timeout`. Returns the last result of `is_done`.
    pub(crate) fn wait(&mut self, timeout: Duration, is_done: &dyn Fn(&Self) -> bool) -> Result<bool, Error> {
        let deadline = Instant::now() + timeout;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            self.read()?;
            if is_done(self) {
                // Read the trace events once more. The namespaces are read one after another, so the packet may have
                // caused more events in a namespace that was already read.
                return self.read().map(|()| true);
            }
            if remaining.is_zero() {
                return Ok(false);
            }

            let sockets = self.traced.iter().map(|traced| PollFd::new(traced.tracer.as_fd(), PollFlags::POLLIN));
            let timeout = PollTimeout::try_from(remaining + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX);
            // Ignore EINTR. The next read reports errors of the sockets.
            let _ = poll(&mut Vec::from_iter(sockets), timeout);
        }
    }

    fn read(&mut self) -> Result<(), Error> {
        for traced in &mut self.traced {
            traced.events.extend(traced.tracer.read()?);
        }
        Ok(())
    }

    pub(crate) fn clear(&mut self) {
        self.traced.iter_mut().for_each(|traced| traced.events.clear());
    }

    /// Returns the netfilter hooks at which a packet was seen, in order. `role` selects the packet, such as the request
    /// or the reply.
    ///
    /// Events have no timestamps, so the namespaces are put in the order in which every packet passes them: the sending
    /// container, the host, the receiving container.
    pub(crate) fn path(&self, role: Role) -> Vec<Hop<'a>> {
        let forwarding_ports = self.find_forwarding_ports();
        let mut sent = Vec::new();
        let mut on_host = Vec::new();
        let mut received = Vec::new();
        for TracedNamespace { namespace, events, .. } in &self.traced {
            let mut hops: Vec<Hop<'a>> = Vec::new();
            for (index, event) in events.iter().filter(|(index, _)| self.signatures[*index].role == role) {
                let is_tunnelled = self.signatures[*index].is_tunnelled;
                match (event.clone(), hops.last_mut()) {
                    (Event::Checkpoint(checkpoint), _) => {
                        hops.push(Hop { namespace, checkpoint, is_tunnelled, rules: Vec::new() });
                    }
                    (Event::Rule(rule), Some(hop)) => hop.rules.push(rule),
                    (Event::Rule(_), None) => {}
                }
            }

            hops.retain(|hop| {
                let headers = hop.checkpoint.headers;
                let client = if role == Role::Request { headers.source } else { headers.destination };
                hop.is_tunnelled || !forwarding_ports.contains(&client.port())
            });

            if namespace.is_host() {
                on_host = hops;
            } else {
                // The same container may both send and receive the packet, so split its hops in two. The first hop at
                // the prerouting hook is where the container begins to receive the packet.
                let arrival = hops.iter().position(|hop| hop.checkpoint.hook == HookPoint::Prerouting);
                received.extend(hops.split_off(arrival.unwrap_or(hops.len())));
                sent.extend(hops);
            }
        }
        [sent, on_host, received].concat()
    }

    /// Returns the source ports from which DNS servers have forwarded a UDP probe.
    fn find_forwarding_ports(&self) -> Vec<u16> {
        let Some(query_port) = self.query_port else { return Vec::new() };
        let mut ports = Vec::new();
        for (index, event) in self.traced.iter().flat_map(|traced| &traced.events) {
            let signature = &self.signatures[*index];
            if let Event::Checkpoint(checkpoint) = event
                && (signature.role, signature.is_tunnelled) == (Role::Request, false)
                && (checkpoint.layer, checkpoint.hook, checkpoint.position)
                    == (Layer::Ip, HookPoint::Output, Position::First)
                && checkpoint.headers.source.port() != query_port
            {
                ports.push(checkpoint.headers.source.port());
            }
        }
        ports
    }
}
