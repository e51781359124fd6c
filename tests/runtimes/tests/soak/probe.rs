//! A probe is one question to a world, with the outcome that the model expects.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

use crate::network::Network;
use crate::step::Name;

/// The words with which labels begin.
pub(crate) const KINDS: [&str; 11] = [
    "container",
    "isolation",
    "address",
    "outbound",
    "name",
    "external name",
    "port",
    "own route",
    "open connection",
    "check",
    "status",
];

/// The port that containers publish, for TCP and UDP.
pub(crate) const PUBLISHED_PORT: u16 = 80;
/// A TCP port that containers never publish.
pub(crate) const PRIVATE_PORT: u16 = 7;

#[derive(Debug, Clone)]
pub(crate) struct Probe {
    /// Describes the probe for the report and for `tests/soak-corrections`. It has no address that a world chooses.
    pub(crate) label: String,
    pub(crate) question: Question,
    pub(crate) expected: Expected,
    /// Whether a host that takes part has the release, in the world that is upgraded.
    pub(crate) has_host_with_release: bool,
    /// The key under which the probe's TCP connection stays open. It lasts while later probes have this key.
    pub(crate) connection: Option<String>,
}

#[derive(Debug, Clone)]
pub(crate) enum Question {
    Tcp(Client, Server),
    Udp(Client, Server),
    /// UDP from a source port that never changes, so that stale conntrack entries matter.
    UdpFlow(Client, Server, u16),
    /// A container resolves a name. The answer lists the containers' networks, like `app0.br1 app3.br1`.
    Resolve(Name, String),
    /// Has a container kept its addresses in a network, and has no other container got them?
    Addresses(Name, Network),
    /// Does the open connection with this key carry data?
    Continue(String),
    /// A script on a host. The exit status 0 is the answer `ok`.
    Command(usize, String),
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Client {
    Container(Name),
    /// A machine behind this VPN container.
    BehindVpn(Name),
    Host(usize),
    /// The router or the station.
    Lan(Ipv4Addr),
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Server {
    Address(SocketAddr),
    Container { name: Name, network: Network, family: Family, port: u16 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    V4,
    V6,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Expected {
    /// The server answers with this name.
    Answer(String),
    Refusal,
    /// The manual does not say it, but the outcome does not depend on chance. Only the release judges it.
    AsRelease,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Answer(String),
    /// NXDOMAIN, or a name without addresses.
    NoName,
    /// A refusal, a timeout or an error, with a text for the report.
    Failure(String),
}

impl Expected {
    pub(crate) fn answer_if(is_allowed: bool, answer: &str) -> Self {
        if is_allowed { Self::Answer(answer.to_owned()) } else { Self::Refusal }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Answer(answer) => write!(f, "the answer `{answer}`"),
            Self::NoName => f.write_str("no such name"),
            Self::Failure(text) => write!(f, "a failure ({text})"),
        }
    }
}

/// Returns a probe for each connection that was open before a step, and must outlast it.
pub(crate) fn list_lasting(before: &[Probe], after: &[Probe]) -> Vec<Probe> {
    let to_lasting = |probe: &Probe| {
        let key = probe.connection.as_ref()?;
        before.iter().any(|earlier| earlier.connection.as_ref() == Some(key)).then(|| Probe {
            label: format!("open connection: {}", probe.label),
            question: Question::Continue(key.clone()),
            connection: None,
            ..probe.clone()
        })
    };
    after.iter().filter_map(to_lasting).collect()
}
