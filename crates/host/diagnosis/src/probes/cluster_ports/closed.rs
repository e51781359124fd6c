//! Describes the ports that this host's firewall closes to other hosts, with the commands that open them.

use std::net::IpAddr;

use model::{Problem, Protocol, Severity};
use netfilter::commands::{Admitted, to_remedy};
use packet_trace::Cause;
use system::message::short_list;

use super::needs::{PortNeed, Traffic, Urgency};

/// With more hosts than this, the remedy opens the port to all addresses.
const MAX_NAMED_PEERS: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Inbound,
    Outbound,
}

/// A probe that this host's firewall has dropped.
#[derive(Debug, Clone)]
pub(crate) struct Refusal {
    pub(crate) need: PortNeed,
    pub(crate) direction: Direction,
    pub(crate) cause: Cause,
}

/// A port that one rule closes in one direction.
#[derive(Debug, Clone)]
pub struct ClosedPort {
    /// The refusal of the most urgent need.
    pub(crate) refusal: Refusal,
    /// The hosts to which the port is closed. Empty if no other host is known.
    pub(crate) peers: Vec<(IpAddr, Urgency)>,
}

pub(crate) fn group(mut refusals: Vec<Refusal>) -> Vec<ClosedPort> {
    refusals.sort_by_key(|refusal| refusal.need.urgency);
    let key = |Refusal { need, direction, cause }: &Refusal| (need.port, need.local, *direction, cause.text.clone());
    let mut ports: Vec<ClosedPort> = Vec::new();
    for refusal in refusals {
        let peers = Vec::from_iter(refusal.need.peer.map(|peer| (peer, refusal.need.urgency)));
        match ports.iter_mut().find(|port| key(&port.refusal) == key(&refusal)) {
            Some(port) => port.peers.extend(peers),
            None => ports.push(ClosedPort { refusal, peers }),
        }
    }
    ports
}

impl ClosedPort {
    /// Whether the rule drops real packets of this kind at present, from or to the address `peer`.
    pub(crate) fn stops(&self, traffic: Traffic, peer: IpAddr) -> bool {
        self.refusal.need.traffic == traffic && self.peers.contains(&(peer, Urgency::Now))
    }

    /// Names the port, the rule, and the command that opens the port.
    #[must_use]
    pub fn to_problem(&self) -> Problem {
        let Refusal { need, direction, cause } = &self.refusal;
        let peers = short_list(self.peers.iter().map(|(peer, _)| peer), MAX_NAMED_PEERS);
        let packets = match direction {
            Direction::Inbound if peers.is_empty() => "packets from other hosts".to_owned(),
            Direction::Inbound => format!("packets from {peers}"),
            Direction::Outbound => format!("packets to {peers}"),
        };
        let link = if cause.names_rule() { " by" } else { ":" };
        let msg = format!("UDP port {} ({}) is closed for {packets}{link} {}", need.port, need.traffic, cause.text);
        let severity = if need.urgency == Urgency::Now { Severity::Error } else { Severity::Warning };
        Problem::new(severity, msg, self.advise())
    }

    fn advise(&self) -> String {
        let Refusal { need, direction, cause } = &self.refusal;
        let mut peers = Vec::from_iter(self.peers.iter().map(|(peer, _)| Some(*peer)));
        if peers.is_empty() || peers.len() > MAX_NAMED_PEERS {
            peers = vec![None];
        }

        let commands = peers.into_iter().map(|peer| {
            let ends = if *direction == Direction::Inbound { [peer, need.local] } else { [need.local, peer] };
            let [client, server] = ends.map(|address| address.map(Into::into));
            let rule = cause.rule.as_ref()?;
            let packets = Admitted { client, server, ports: need.port..=need.port, protocol: Protocol::Udp };
            rule.refusal.admit(&packets, &rule.text)
        });
        match commands.collect::<Option<Vec<_>>>() {
            Some(commands) => to_remedy(&commands.concat()),
            None => format!("open UDP port {} in that firewall", need.port),
        }
    }
}
