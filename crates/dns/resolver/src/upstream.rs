//! Sends a DNS query to one upstream server, by UDP or TCP, and receives the response. Also reads the host's upstream
//! servers from `/etc/resolv.conf`.
//!
//! A query is sent either from the host's network namespace or from a container's ([`Origin`]). The module `forward`
//! decides when each server is queried.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV6};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::time::Duration;

use dns_tables::{PASSED_QUERY_MARK, PASSED_QUERY_SOURCE};
use model::KernelError;
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockType, SockaddrStorage, sockopt};
use resolver_client::ResolvConf;
use system::log;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout_at};

use crate::allow_lists::AllowLists;
use crate::forward::{Exchange, Health};
use crate::message::{Query, Transport};
use crate::networks::FileVersion;

pub(crate) const DNS_PORT: u16 = 53;
/// How long to wait for a UDP response before the query is sent again.
const RETRANSMISSION: Duration = Duration::from_secs(2);
/// The minimum receive buffer for a UDP response, in bytes. Some servers exceed the size that the query advertises.
const MIN_BUFFER: u16 = 4096;

/// The network namespace from which an upstream server is queried.
#[derive(Debug)]
pub(crate) enum Origin {
    Host,
    /// A container's network namespace. The field is the socket on which the resolver listens in that namespace. It
    /// serves as a handle for entering the namespace.
    Sandbox(Weak<UdpSocket>),
    /// Like `Sandbox`, with the source address whose queries are not redirected to the resolver.
    BehindRedirection(Weak<UdpSocket>),
    /// Like `Sandbox`, with the packet mark whose queries are not redirected to the resolver.
    Marked(Weak<UdpSocket>),
    /// The host's namespace, as a fallback for a container that cannot reach the server itself.
    ///
    /// The field is the server's health as seen from the container's namespace. Once the server has answered a query
    /// from there, the fallback is unnecessary: [`Origin::connect`] then returns an error, and nothing is sent.
    HostFallback(Rc<Health>),
}

/// The health of each upstream server, as seen from one network namespace.
#[derive(Debug, Default)]
pub(crate) struct HealthByServer(RefCell<BTreeMap<SocketAddr, Rc<Health>>>);

/// The cached content of the host's `resolv.conf`.
#[derive(Debug, Default)]
struct ResolvConfCache {
    path: PathBuf,
    /// The file's metadata at the last read, to detect changes.
    version: Option<FileVersion>,
    /// `None` if the file has never been read.
    content: Option<ResolvConf>,
    /// Whether the last attempt to read the file has failed.
    has_failed: bool,
}

/// The state that all forwarded queries share.
#[derive(Debug, Default)]
pub(crate) struct Upstream {
    /// Which names each network may forward.
    pub(crate) allow_lists: AllowLists,
    resolv_conf: RefCell<ResolvConfCache>,
    /// The health of the upstream servers that are queried from the host's network namespace.
    pub(crate) health: HealthByServer,
    /// The source port and the transaction id of each forwarded query in flight, to detect forwarding loops.
    sent: RefCell<BTreeSet<(u16, [u8; 2])>>,
}

/// A guard that keeps a query in [`Upstream::sent`] until the guard is dropped.
struct SentQuery<'a> {
    upstream: &'a Upstream,
    port: u16,
    id: [u8; 2],
}

impl HealthByServer {
    pub(crate) fn get(&self, server: SocketAddr) -> Rc<Health> {
        Rc::clone(self.0.borrow_mut().entry(server).or_default())
    }
}

impl ResolvConfCache {
    /// Rereads the file if it has changed. If that fails, the old content stays, and the next call tries again.
    fn refresh(&mut self) {
        let outcome = self.read_if_changed();
        if let Err(error) = &outcome
            && !self.has_failed
        {
            log::warn(format!("cannot update the host's upstream DNS servers: {error}; trying again"));
        }
        self.has_failed = outcome.is_err();
    }

    fn read_if_changed(&mut self) -> Result<(), KernelError> {
        let version = FileVersion::of(&self.path)?;
        if version != self.version || self.content.is_none() {
            self.content = Some(ResolvConf::read_at(&self.path)?);
            self.version = version;
        }
        Ok(())
    }
}

impl Upstream {
    pub(crate) fn new(resolv_conf: PathBuf) -> Self {
        let mut cache = ResolvConfCache { path: resolv_conf, ..ResolvConfCache::default() };
        cache.refresh();
        Self { resolv_conf: RefCell::new(cache), ..Self::default() }
    }

    /// Returns the servers in `/etc/resolv.conf`, or 127.0.0.1 if there are none, as resolv.conf(5) specifies. The list
    /// is empty if the file could never be read.
    pub(crate) fn host_servers(&self) -> Vec<SocketAddr> {
        let mut cache = self.resolv_conf.borrow_mut();
        cache.refresh();
        let Some(content) = &cache.content else { return Vec::new() };

        let servers: Vec<SocketAddr> = content.nameservers.iter().filter_map(|text| parse_server(text)).collect();
        if servers.is_empty() { vec![(Ipv4Addr::LOCALHOST, DNS_PORT).into()] } else { servers }
    }

    /// Detects a forwarding loop: whether `query`, which has arrived from `peer`, is one of the resolver's own
    /// forwarded queries. This happens if an upstream server is one of the resolver's addresses.
    pub(crate) fn has_sent(&self, query: &Query, peer: SocketAddr) -> bool {
        self.sent.borrow().contains(&(peer.port(), query.id()))
    }

    /// Returns a future that sends a query to an upstream server, and waits for the response.
    pub(crate) fn exchange(self: &Rc<Self>, query: &Rc<Query>, server: SocketAddr, origin: Origin) -> Exchange {
        let upstream = Rc::clone(self);
        let query = Rc::clone(query);
        Box::pin(async move {
            let socket = origin.connect(server, query.transport)?;
            match query.transport {
                Transport::Udp => upstream.exchange_by_udp(&query, UdpSocket::from_std(socket.into())?).await,
                Transport::Tcp => upstream.exchange_by_tcp(&query, TcpStream::from_std(socket.into())?).await,
            }
        })
    }

    /// Retransmits the query until a response or an error arrives. The caller enforces the timeout by dropping the
    /// future.
    async fn exchange_by_udp(&self, query: &Query, socket: UdpSocket) -> io::Result<Vec<u8>> {
        let sent = SentQuery::new(self, socket.local_addr()?.port());
        let message = query.with_id(sent.id);
        loop {
            // Call send(2) directly: tokio would first wait for epoll to report that the new socket is writable.
            socket::send(socket.as_raw_fd(), &message, MsgFlags::empty())?;
            if let Ok(result) = timeout_at(Instant::now() + RETRANSMISSION, receive(&socket, query, sent.id)).await {
                return result;
            }
        }
    }

    async fn exchange_by_tcp(&self, query: &Query, mut stream: TcpStream) -> io::Result<Vec<u8>> {
        let sent = SentQuery::new(self, stream.local_addr()?.port());
        let message = query.with_id(sent.id);
        // Over TCP, each DNS message is preceded by its length in two bytes.
        let length = u16::try_from(message.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes(), message.as_slice()].concat()).await?;

        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        query
            .accept_response(sent.id, response)
            .ok_or_else(|| io::Error::other("the response does not match the query"))
    }
}

/// Receives datagrams until one is the response to a query that was sent with `id`.
async fn receive(socket: &UdpSocket, query: &Query, id: [u8; 2]) -> io::Result<Vec<u8>> {
    loop {
        let mut message = Vec::with_capacity(query.udp_size().max(MIN_BUFFER).into());
        socket.recv_buf(&mut message).await?;
        if let Some(response) = query.accept_response(id, message) {
            return Ok(response);
        }
    }
}

impl<'a> SentQuery<'a> {
    /// Chooses a random transaction id for a query that will be sent from `port`, and adds both to `upstream.sent`.
    /// Together with the random source port, the random id makes a response hard to forge (RFC 5452).
    fn new(upstream: &'a Upstream, port: u16) -> Self {
        let id = rand::random();
        upstream.sent.borrow_mut().insert((port, id));
        Self { upstream, port, id }
    }
}

impl Drop for SentQuery<'_> {
    fn drop(&mut self) {
        self.upstream.sent.borrow_mut().remove(&(self.port, self.id));
    }
}

impl Origin {
    /// Opens a socket in this origin's network namespace, and connects it to `server`. A TCP handshake may still be in
    /// progress when this function returns.
    fn connect(&self, server: SocketAddr, transport: Transport) -> io::Result<OwnedFd> {
        match self {
            Self::HostFallback(health) if health.is_reachable.get() => {
                Err(io::Error::other("not queried from the host, because the container can reach the server"))
            }
            Self::Host | Self::HostFallback(_) => self.connect_here(server, transport),
            Self::Sandbox(listening_socket)
            | Self::BehindRedirection(listening_socket)
            | Self::Marked(listening_socket) => {
                let listening_socket = listening_socket.upgrade().ok_or(io::ErrorKind::NotFound)?;
                linux::run_in_netns_of(listening_socket.as_fd(), || self.connect_here(server, transport))?
            }
        }
    }

    /// Connects a non-blocking socket in the network namespace of this thread.
    fn connect_here(&self, server: SocketAddr, transport: Transport) -> io::Result<OwnedFd> {
        let family = if server.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let kind = if transport == Transport::Udp { SockType::Datagram } else { SockType::Stream };
        let socket = socket::socket(family, kind, SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC, None)?;
        match self {
            Self::BehindRedirection(_) => {
                socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(SocketAddr::from((PASSED_QUERY_SOURCE, 0))))?;
            }
            Self::Marked(_) => socket::setsockopt(&socket, sockopt::Mark, &PASSED_QUERY_MARK)?,
            Self::Host | Self::HostFallback(_) | Self::Sandbox(_) => {}
        }
        match socket::connect(socket.as_raw_fd(), &SockaddrStorage::from(server)) {
            Ok(()) | Err(Errno::EINPROGRESS) => Ok(socket),
            Err(errno) => Err(errno.into()),
        }
    }
}

/// Parses an address like `192.0.2.53`, or `fe80::1%eth0` with the interface by which it is reached.
fn parse_server(text: &str) -> Option<SocketAddr> {
    let Some((address, interface)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, DNS_PORT));
    };
    let scope = interface.parse().ok().or_else(|| if_nametoindex(interface).ok())?;
    Some(SocketAddrV6::new(address.parse().ok()?, DNS_PORT, 0, scope).into())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_server_may_have_an_interface() {
        let servers = ["192.0.2.53", "fd00::53", "fe80::1%lo", "x"].into_iter().filter_map(parse_server);
        let servers: Vec<String> = servers.map(|server| server.to_string()).collect();
        assert_eq!(servers, ["192.0.2.53:53", "[fd00::53]:53", "[fe80::1%1]:53"]);
    }

    #[test]
    fn the_hosts_servers_stay_while_resolv_conf_cannot_be_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("resolv.conf");
        // Even root cannot read a directory as a file.
        fs::create_dir(&path).unwrap();
        let upstream = Upstream::new(path.clone());
        let servers = || upstream.host_servers().iter().map(ToString::to_string).collect::<Vec<_>>();
        assert!(servers().is_empty());

        fs::remove_dir(&path).unwrap();
        fs::write(&path, "nameserver 192.0.2.53\n").unwrap();
        assert_eq!(servers(), ["192.0.2.53:53"]);

        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert_eq!(servers(), ["192.0.2.53:53"]);

        fs::remove_dir(&path).unwrap();
        assert_eq!(servers(), ["127.0.0.1:53"]);
    }
}
