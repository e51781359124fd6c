//! The sockets for pings and port tests on a simulated host.
//!
//! In a port test, an agent sends UDP packets to another host's VXLAN port, where that host's agent reads them from a
//! raw socket.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock, Weak};

use async_trait::async_trait;
use model::Vxlan;
use socket2::{Domain, SockFilter};
use tokio::time::Instant;

use super::addresses::address;
use super::kernel::Kernel;
use crate::probe::sockets::{Destination, ProbeSocket, ProbeSockets};
use crate::transport::lan::{Inbox, Lan};

/// The MTU of each host's interface.
const MTU: u16 = 1500;
/// A dummy IPv4 header. Only the first byte matters: 0x45 means version 4 and a header length of 20 bytes.
const IP_HEADER: [u8; 20] = [0x45; 20];

/// Opens the sockets of a host.
#[derive(Clone)]
pub(super) struct Sockets {
    pub(super) host: usize,
    pub(super) lan: Lan,
    pub(super) kernels: Arc<[Kernel]>,
}

enum Protocol {
    Icmp { bridge: Option<u32> },
    Udp,
}

struct Socket {
    sockets: Sockets,
    protocol: Protocol,
    peer: OnceLock<SocketAddr>,
    inbox: Arc<Inbox>,
}

impl Sockets {
    fn open(&self, protocol: Protocol) -> Box<Socket> {
        Box::new(Socket { sockets: self.clone(), protocol, peer: OnceLock::new(), inbox: Arc::default() })
    }

    /// Returns the index of the host that receives a packet of `size` bytes for the address `to`, or `None` if the
    /// packet is dropped. With a `bridge`, `to` is a gateway address in that bridge's overlay; otherwise it is an
    /// underlay address.
    fn route(&self, to: IpAddr, bridge: Option<u32>, mut size: usize) -> Option<usize> {
        let own = &self.kernels[self.host];
        let vni = match bridge {
            Some(bridge) => Some(own.state().network_of(bridge)?),
            None => None,
        };
        let (host, other) = self.kernels.iter().enumerate().find(|(_, other)| other.state().has_address(vni, to))?;
        if let Some(vni) = vni {
            size += Vxlan::overhead(to) as usize;
            let [own_vtep, vtep] = [own, other].map(|kernel| kernel.state().vtep());
            let is_sent = own.state().exchanges_with(vni, host, vtep);
            if !is_sent || !other.state().exchanges_with(vni, self.host, own_vtep) {
                return None;
            }
        }

        let passes = |kernel: &Kernel| {
            let state = kernel.state();
            state.is_on && size <= state.path_mtu.unwrap_or(MTU.into())
        };
        (passes(own) && passes(other)).then_some(host)
    }

    /// Lets the kernel of another host answer an echo request.
    fn echo(&self, request: &[u8], to: SocketAddr, bridge: Option<u32>, inbox: &Inbox) {
        let Some(host) = self.route(to.ip(), bridge, IP_HEADER.len() + request.len()) else { return };
        let lan = &self.lan;
        let own = address(self.host);
        let other = address(host);
        // The reply is the request with ICMP type 0 (echo reply).
        let reply = [&IP_HEADER[..], &[0], &request[1..]].concat();
        for arrival in lan.arrivals(own, other, lan.when_running(own, Instant::now())) {
            for back in lan.arrivals(other, own, arrival) {
                inbox.add(lan.when_running(own, back), (reply.clone(), to));
            }
        }
    }

    /// Delivers a UDP packet to the raw sockets of the host at `to`, unless that host's firewall drops VXLAN packets.
    fn send_udp(&self, payload: &[u8], to: SocketAddr) {
        // In the UDP header, only the destination port is set.
        let packet = [&IP_HEADER[..], &[0; 2], &to.port().to_be_bytes(), &[0; 4], payload].concat();
        let Some(host) = self.route(to.ip(), None, packet.len()) else { return };
        let state = self.kernels[host].state();
        let own = address(self.host);
        if state.drops_vxlan {
            return;
        }
        let packet = (packet, SocketAddr::new(own, 0));
        for listener in state.listeners.iter().filter_map(Weak::upgrade) {
            self.lan.carry(own, to.ip(), &packet, &listener);
        }
    }
}

impl ProbeSockets for Sockets {
    fn open_icmp(&self, Destination { bridge, .. }: Destination) -> io::Result<Box<dyn ProbeSocket>> {
        Ok(self.open(Protocol::Icmp { bridge }))
    }

    fn open_udp(&self, _: IpAddr) -> io::Result<Box<dyn ProbeSocket>> {
        Ok(self.open(Protocol::Udp))
    }

    fn open_raw_udp(&self, family: Domain, _: &[SockFilter]) -> io::Result<Box<dyn ProbeSocket>> {
        if family != Domain::IPV4 {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let socket = self.open(Protocol::Udp);
        self.kernels[self.host].state().listeners.push(Arc::downgrade(&socket.inbox));
        Ok(socket)
    }
}

#[async_trait]
impl ProbeSocket for Socket {
    async fn connect(&self, to: SocketAddr) -> io::Result<()> {
        assert_eq!(*self.peer.get_or_init(|| to), to);
        Ok(())
    }

    async fn send(&self, packet: &[u8]) -> io::Result<()> {
        let to = *self.peer.get().unwrap();
        match self.protocol {
            Protocol::Icmp { bridge } => self.sockets.echo(packet, to, bridge, &self.inbox),
            Protocol::Udp => self.sockets.send_udp(packet, to),
        }
        Ok(())
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        Ok(self.inbox.receive(buffer).await)
    }

    fn forbid_fragments(&self, _: IpAddr) -> io::Result<()> {
        Ok(())
    }

    fn route_mtu(&self) -> Option<u16> {
        Some(MTU)
    }
}
