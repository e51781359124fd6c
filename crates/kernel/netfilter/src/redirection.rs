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

/// One published port: a DNAT from a port of the host to a container's address and port.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Redirection {
    /// The protocol of the published port, such as TCP.
    pub protocol: Protocol,
    /// The host's port.
    pub port: u16,
    /// The host address at which the port is published. `None` means all addresses.
    pub host: Option<IpAddr>,
    /// The container's address and port.
    pub target: SocketAddr,
}

impl Redirection {
    /// Returns one redirection for each port in `publication`.
    ///
    /// A publication leads to a single container address, which is either IPv4 or IPv6. Ports that are published at a
    /// host address of the other family are skipped. For example, `[2001:db8::1]:8080` cannot lead to 10.0.0.2.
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
