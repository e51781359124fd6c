//! Describes published ports independently of the firewall backend (nftables or iptables).
//!
//! For `-p 8080:80`, the `HostPort` is TCP port 8080, and the `Redirection` leads from there to port 80 of the
//! container's address.

use std::net::{IpAddr, SocketAddr};

use model::{Family, Protocol, Publication};

/// A port of the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HostPort {
    pub(crate) family: Family,
    pub(crate) protocol: Protocol,
    pub(crate) port: u16,
}

/// A port of the host whose packets are sent to an endpoint (destination NAT).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Redirection {
    /// The protocol of both ports.
    pub protocol: Protocol,
    /// The host's port.
    pub port: u16,
    /// The host address at which the port is published. `None` means all addresses.
    pub host: Option<IpAddr>,
    /// Address and port of the endpoint.
    pub target: SocketAddr,
}

impl Redirection {
    /// Returns one redirection for each port that `publication` publishes in the family of its container address.
    pub(crate) fn of(publication: &Publication) -> impl Iterator<Item = Self> {
        let target = publication.target.addr();
        let family = Family::of(target);
        publication.ports.iter().filter(move |port| port.is_of(family)).map(move |port| Self {
            protocol: port.protocol,
            port: port.port,
            host: port.address(),
            target: SocketAddr::new(target, port.target_port),
        })
    }

    pub(crate) fn host_port(&self) -> HostPort {
        HostPort { family: Family::of(self.target.ip()), protocol: self.protocol, port: self.port }
    }
}
