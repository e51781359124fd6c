//! The UDP sockets through which the agent exchanges gossip with the other hosts' agents.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use tokio::net::UdpSocket;
use tokio::time::Instant;

use crate::host::is_wireguard_address;

/// How long to retry binding a port that is in use. After a restart of the agent's main loop, the sockets of the
/// previous run can hold the port for another moment.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

/// Sends and receives datagrams.
#[async_trait]
pub(crate) trait Datagrams: Send + Sync + 'static {
    async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()>;
    /// Waits for a datagram, and returns its length and its sender. Cancel safe.
    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)>;
}

/// The agent's UDP sockets. Datagrams to a WireGuard address use `tunnel`, and all other datagrams use `underlay`.
pub(crate) struct Sockets {
    underlay: UdpSocket,
    /// The socket on the WireGuard address. `None` if this host has no WireGuard.
    tunnel: Option<UdpSocket>,
}

impl Sockets {
    pub(crate) async fn open(underlay: SocketAddr, tunnel: Option<IpAddr>) -> anyhow::Result<Self> {
        let tunnel = match tunnel {
            Some(address) => Some(bind(SocketAddr::new(address, underlay.port())).await?),
            None => None,
        };
        Ok(Self { underlay: bind(underlay).await?, tunnel })
    }
}

async fn bind(address: SocketAddr) -> anyhow::Result<UdpSocket> {
    let start = Instant::now();
    let socket = loop {
        match UdpSocket::bind(address).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && start.elapsed() < RELEASE_TIMEOUT => {
                tokio::time::sleep(RELEASE_TIMEOUT / 100).await;
            }
            bound => break bound.with_context(|| format!("cannot open UDP port {address}"))?,
        }
    };

    // Enlarge the receive buffer: when this host joins a cluster, it receives the gossip data of many hosts at once.
    // The call fails without CAP_NET_ADMIN. Ignore that: gossip resends any data that the smaller buffer drops.
    let _ = nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::RcvBufForce, &RECEIVE_BUFFER_BYTES);
    Ok(socket)
}

#[async_trait]
impl Datagrams for Sockets {
    async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        let socket = match &self.tunnel {
            Some(tunnel) if is_wireguard_address(to.ip()) => tunnel,
            _ => &self.underlay,
        };
        socket.send_to(datagram, to).await.map(drop)
    }

    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let Some(tunnel) = &self.tunnel else { return self.underlay.recv_from(buffer).await };
        loop {
            let socket = tokio::select! {
                ready = self.underlay.readable() => ready.map(|()| &self.underlay)?,
                ready = tunnel.readable() => ready.map(|()| tunnel)?,
            };
            match socket.try_recv_from(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                received => return received,
            }
        }
    }
}
