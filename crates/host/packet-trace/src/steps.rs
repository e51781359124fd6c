//! Turns the raw trace of a packet into the lines (steps) that `cnm trace` prints, like `masqueraded as 192.0.2.1`.
//!
//! Only hops at which something happens, such as routing, NAT or delivery, become steps.

use std::net::{IpAddr, SocketAddr};

use cni_protocol::Error;

use crate::diagnosis::{policy, routing};
use crate::namespace::Container;
use crate::path::{Hop, routed_hops};
use crate::report::{Step, StepKind};
use crate::tracer::{Action, HookPoint, Layer, Position};

/// Collects the steps of the probe and its reply.
pub(crate) struct StepList<'a> {
    pub(crate) containers: &'a [Container],
    /// Whether each firewall rule that matches gets a step (`cnm trace --verbose`).
    pub(crate) lists_rules: bool,
    pub(crate) steps: Vec<Step>,
}

/// Formats an address with its port. ICMP has the port 0, which is left out.
pub(crate) fn format_address(address: SocketAddr) -> String {
    if address.port() == 0 { address.ip().to_string() } else { address.to_string() }
}

impl<'a> StepList<'a> {
    pub(crate) fn add_request(&mut self, path: &[Hop<'_>]) -> Result<(), Error> {
        let routed = routed_hops(path);
        for (index, hop) in path.iter().enumerate() {
            let previous = path[..index].last();
            let headers = hop.checkpoint.headers;
            if hop.is_tunnelled && !previous.is_some_and(|previous| previous.is_tunnelled) {
                let text = format!("in a VXLAN tunnel from {} to {}/udp", headers.source.ip(), headers.destination);
                self.push(StepKind::Tunnel, text);
            }
            if let Some(previous) = previous.filter(|previous| previous.is_tunnelled == hop.is_tunnelled) {
                self.add_translation(previous, hop)?;
            }

            // Report a forwarded packet's route at the beginning of the forward hook. For a locally generated packet,
            // wait until after the output hook, because NAT and firewall marks in that hook can still change the route.
            let has_new_route = hop.is_at(Layer::Ip, HookPoint::Forward, Position::First)
                || previous.is_some_and(|previous| previous.is_at(Layer::Ip, HookPoint::Output, Position::Last));
            if has_new_route && routed.iter().any(|other| std::ptr::eq(*other, hop)) {
                self.add_route(hop)?;
            }
            if hop.is_at(Layer::Bridge, HookPoint::Forward, Position::First)
                && let Some(port) = hop.namespace.links.get(&hop.checkpoint.input)
            {
                let text = format!("bridged by {}", hop.namespace.link_name(port.master));
                let network = self.network_of(headers.source.ip()).or(self.network_of(headers.destination.ip()));
                let summary = network.map(|network| format!("crosses the network {network}"));
                self.push_step(Step { kind: StepKind::Route, text, summary });
            }
            self.add_rules(hop)?;
            for text in policy::describe_permits(hop)? {
                self.push(StepKind::Policy, text);
            }
            if hop.is_delivered() {
                self.push(StepKind::Delivery, format!("delivered to {}", hop.namespace.name));
            }
        }
        Ok(())
    }

    pub(crate) fn add_reply(&mut self, path: &[Hop<'_>]) -> Result<(), Error> {
        let Some(first) = path.first() else { return Ok(()) };
        // A reply without an input link (0) comes from the traced namespace itself.
        let text = match first.checkpoint.input {
            0 => format!("{} replies", first.namespace.name),
            link => format!("a reply arrives at {} {}", first.namespace.link_name(link), first.namespace.place()),
        };
        self.push(StepKind::Reply, text);

        for hop in path {
            self.add_rules(hop)?;
            if hop.is_delivered() {
                self.push(StepKind::Delivery, format!("the reply is delivered to {}", hop.namespace.name));
            } else if hop.checkpoint.is_stopped {
                // The test packet was sent with another machine's source address. That machine expects no reply, so
                // `cnm trace` has dropped the reply just before it would leave.
                let link = hop.namespace.link_name(hop.checkpoint.output);
                self.push(StepKind::Route, format!("the reply would leave by {link}"));
            }
        }
        Ok(())
    }

    fn add_route(&mut self, hop: &Hop<'_>) -> Result<(), Error> {
        let destination = hop.checkpoint.headers.destination.ip();
        let text = format!("routed {} by {}", hop.namespace.place(), routing::describe(hop)?);
        let output = hop.namespace.links.get(&hop.checkpoint.output);
        let is_on_link = hop.namespace.link_to_neighbour(destination) == output;
        let summary = match self.network_of(destination) {
            _ if !hop.namespace.is_host() => None,
            Some(network) if is_on_link => Some(format!("routed on the host into the network {network}")),
            _ => Some(text.clone()),
        };
        self.push_step(Step { kind: StepKind::Route, text, summary });
        Ok(())
    }

    /// Returns the name of the network in which a container has this address.
    fn network_of(&self, address: IpAddr) -> Option<&'a String> {
        self.containers.iter().find_map(|container| container.networks.get(&address))
    }

    /// Adds a step for each address that has changed between two hops.
    fn add_translation(&mut self, before: &Hop<'_>, after: &Hop<'_>) -> Result<(), Error> {
        let old = before.checkpoint.headers;
        let new = after.checkpoint.headers;
        if new.destination != old.destination {
            let mut target = format_address(new.destination);
            if let Some(container) =
                self.containers.iter().find(|container| container.addresses.contains(&new.destination.ip()))
            {
                target = format!("{} ({target})", container.name);
            }
            self.push_step(describe_redirection(before, &target)?);
        }
        if new.source.ip() != old.source.ip() {
            self.push(StepKind::Masquerading, format!("masqueraded as {}", new.source.ip()));
        }
        Ok(())
    }

    /// With `--verbose`, adds a step for each firewall rule that has matched at `hop`.
    fn add_rules(&mut self, hop: &Hop<'_>) -> Result<(), Error> {
        if !self.lists_rules {
            return Ok(());
        }
        for rule in &hop.rules {
            let text = hop.namespace.print_rule(rule)?;
            self.push(StepKind::Rule, format!("[{}] {} {}: {text}", hop.namespace.name, rule.table(), rule.chain));
        }
        Ok(())
    }

    fn push(&mut self, kind: StepKind, text: String) {
        self.push_step(Step::new(kind, text));
    }

    /// Adds a step, unless it repeats the previous step. Repetitions occur when a bridge floods a frame, because the
    /// trace then shows the frame once for each outgoing port.
    fn push_step(&mut self, step: Step) {
        if self.steps.last() != Some(&step) {
            self.steps.push(step);
        }
    }
}

/// Describes the NAT rule that has changed a packet's destination to `target`. `hop` is the last point of the trace at
/// which the packet still had its old destination.
pub(crate) fn describe_redirection(hop: &Hop<'_>, target: &str) -> Result<Step, Error> {
    let published = Step::new(StepKind::Redirection, format!("published port: redirected to {target}"));
    // In the kernel's trace, a NAT rule has the verdict `accept`. A chain's policy can have that verdict, too, but it
    // has no rule handle.
    for rule in hop.rules.iter().filter(|rule| rule.action == Action::Accept && rule.handle.is_some()) {
        // Recognise the chains of published ports: cnm's chains in nftables, and `CNI-DN-…` in iptables.
        let is_cnm_port_chain =
            rule.table.name == "cnm" && ["publish", "ingress"].iter().any(|name| rule.chain.starts_with(name));
        if is_cnm_port_chain || rule.chain.starts_with("CNI-DN-") {
            return Ok(published);
        }
        let text = hop.namespace.print_rule(rule)?;
        let is_nat = text.split(' ').any(|word| ["dnat", "redirect", "DNAT", "REDIRECT"].contains(&word));
        if is_nat && !rule.table.name.starts_with("cnm") {
            let text = format!("redirected to {target} by chain {} of table {}: {text}", rule.chain, rule.table());
            let is_of_engine =
                rule.chain == "DOCKER" || rule.chain.starts_with("NETAVARK-DN-") || rule.table.name == "netavark";
            return Ok(if is_of_engine { Step { text, ..published } } else { Step::new(StepKind::Redirection, text) });
        }
    }
    Ok(Step::new(StepKind::Redirection, format!("redirected {} to {target}", hop.namespace.place())))
}
