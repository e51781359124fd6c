//! The sockets with which the agent probes its paths to other hosts.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU32;

use async_trait::async_trait;
use nix::libc;
use nix::sys::socket::{getsockopt, setsockopt, sockopt};
use nix::{setsockopt_impl, sockopt_impl};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::net::UdpSocket;

sockopt_impl!(
    /// The socket option `IP_MTU_DISCOVER`, which controls whether IPv4 packets may be fragmented; see ip(7).
    IpMtuDiscover,
    SetOnly,
    libc::IPPROTO_IP,
    libc::IP_MTU_DISCOVER,
    libc::c_int
);
sockopt_impl!(
    /// The socket option `IPV6_MTU_DISCOVER`, which controls whether IPv6 packets may be fragmented; see ipv6(7).
    Ipv6MtuDiscover,
    SetOnly,
    libc::IPPROTO_IPV6,
    libc::IPV6_MTU_DISCOVER,
    libc::c_int
);

/// The target of a ping: another host's address, either in the underlay or inside an overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destination {
    pub(crate) address: IpAddr,
    /// The index of the overlay's bridge, if the address is inside an overlay. The socket is bound to that bridge,
    /// because two overlays may have the same subnet.
    pub(crate) bridge: Option<u32>,
}

impl From<IpAddr> for Destination {
    fn from(address: IpAddr) -> Self {
        Self { address, bridge: None }
    }
}

/// Opens the probes' sockets. Raw sockets need the capability `CAP_NET_RAW`.
pub(crate) trait ProbeSockets: Send + Sync {
    /// Opens a raw ICMP socket. Unlike the kernel's ping sockets, it does not depend on `net.ipv4.ping_group_range`.
    fn open_icmp(&self, destination: Destination) -> io::Result<Box<dyn ProbeSocket>>;
    /// Opens a UDP socket with an ephemeral source port, in the IP family of `to`.
    fn open_udp(&self, to: IpAddr) -> io::Result<Box<dyn ProbeSocket>>;
    /// Opens a raw socket that gets a copy of the UDP packets that a filter selects.
    fn open_raw_udp(&self, family: Domain, filter: &[SockFilter]) -> io::Result<Box<dyn ProbeSocket>>;
}

/// An open ICMP or UDP socket that sends or receives probes.
#[async_trait]
pub(crate) trait ProbeSocket: Send + Sync {
    /// Connects the socket to a peer, and discards the packets that have arrived so far. Fails if there is no route.
    async fn connect(&self, to: SocketAddr) -> io::Result<()>;
    async fn send(&self, packet: &[u8]) -> io::Result<()>;
    /// Waits for a packet. Raw IPv4 sockets receive the IP header, too. Cancel safe.
    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)>;
    /// Makes the kernel and routers drop oversized packets instead of fragmenting them. `host` only selects the IP
    /// family.
    fn forbid_fragments(&self, host: IpAddr) -> io::Result<()>;
    /// Returns the MTU of the route to the address that the socket is connected to. `None` unless the socket is
    /// connected to an IPv4 address.
    fn route_mtu(&self) -> Option<u16>;
}

/// The implementation of [`ProbeSockets`] that opens the kernel's sockets.
pub(crate) struct KernelSockets;

impl ProbeSockets for KernelSockets {
    fn open_icmp(&self, Destination { address, bridge }: Destination) -> io::Result<Box<dyn ProbeSocket>> {
        let protocol = if address.is_ipv4() { Protocol::ICMPV4 } else { Protocol::ICMPV6 };
        let socket = Socket::new(Domain::for_address((address, 0).into()), Type::RAW.nonblocking(), Some(protocol))?;
        if let Some(bridge) = bridge {
            // Despite its `_v4` suffix, this method also works for IPv6: on Linux, it sets SO_BINDTOIFINDEX.
            socket.bind_device_by_index_v4(NonZeroU32::new(bridge))?;
        }
        register(socket)
    }

    fn open_udp(&self, to: IpAddr) -> io::Result<Box<dyn ProbeSocket>> {
        let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let any = SocketAddr::new(any, 0);
        let socket = Socket::new(Domain::for_address(any), Type::DGRAM.nonblocking(), None)?;
        socket.bind(&any.into())?;
        register(socket)
    }

    fn open_raw_udp(&self, family: Domain, filter: &[SockFilter]) -> io::Result<Box<dyn ProbeSocket>> {
        let socket = Socket::new(family, Type::RAW.nonblocking(), Some(Protocol::UDP))?;
        socket.attach_filter(filter)?;
        register(socket)
    }
}

/// Registers a socket with tokio as a `UdpSocket`. tokio has no type for raw sockets, but `UdpSocket` calls the same
/// send(2) and recv(2).
fn register(socket: Socket) -> io::Result<Box<dyn ProbeSocket>> {
    // Probes stand for tunnel packets, and a firewall may accept those only from the hosts' stable addresses.
    if socket.domain()? == Domain::IPV6 {
        linux::prefer_stable_source(&socket)?;
    }
    Ok(Box::new(UdpSocket::from_std(socket.into())?))
}

#[async_trait]
impl ProbeSocket for UdpSocket {
    async fn connect(&self, to: SocketAddr) -> io::Result<()> {
        Self::connect(self, to).await?;
        while self.try_recv(&mut []).is_ok() {}
        Ok(())
    }

    async fn send(&self, packet: &[u8]) -> io::Result<()> {
        Self::send(self, packet).await.map(drop)
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.recv_from(buffer).await
    }

    fn forbid_fragments(&self, host: IpAddr) -> io::Result<()> {
        // `IP_PMTUDISC_PROBE` sets the "don't fragment" bit. Unlike `IP_PMTUDISC_DO`, it ignores the path MTU that the
        // kernel has learnt from routers, which may be outdated.
        if host.is_ipv4() {
            return Ok(setsockopt(self, IpMtuDiscover, &libc::IP_PMTUDISC_PROBE)?);
        }
        setsockopt(self, Ipv6MtuDiscover, &libc::IPV6_PMTUDISC_PROBE)?;
        Ok(setsockopt(self, sockopt::Ipv6DontFrag, &true)?)
    }

    fn route_mtu(&self) -> Option<u16> {
        self.peer_addr().ok().filter(SocketAddr::is_ipv4)?;
        getsockopt(self, sockopt::IpMtu).ok()?.try_into().ok()
    }
}
