//! Receives DNS queries on UDP and TCP sockets, and sends the responses.
//!
//! For each address, [`Sockets`] binds a UDP socket and a TCP socket, and a [`Listener`] serves them. A [`Handler`]
//! decides whether a query is answered at once or forwarded to an upstream server.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::rc::{Rc, Weak};
use std::time::Duration;

use nix::sys::socket::{MsgFlags, SockaddrStorage, sendto};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::{JoinHandle, JoinSet, spawn_local};
use tokio::time::{sleep, timeout};

use crate::forward::pending::{PendingQuery, Registration};
use crate::handler::{Arrival, Handler, Reply};
use crate::inherited_sockets::InheritedSockets;
use crate::message::Transport;

/// The port on which the resolver listens instead of 53, so that another DNS server can still bind `0.0.0.0:53`.
///
/// Firewall rules redirect the queries to this port. IANA has reserved port 253, so no other program uses it.
pub(crate) const REDIRECTED_PORT: u16 = 253;
/// The port that gets the queries which a container has sent to Docker's DNS server. IANA has reserved it, too.
pub(crate) const INTERCEPTION_PORT: u16 = 254;
/// The maximum size of a query over UDP, in bytes.
const MAX_UDP_QUERY: usize = 4096;
/// How long a TCP connection stays open without a query.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a socket error, so that a permanent error does not cause a busy loop.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// A bound UDP socket and a bound TCP socket for DNS, which no task serves yet.
#[derive(Debug)]
pub(crate) struct Sockets {
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
    /// The queries that the resolver before an upgrade has received on `udp`, but not answered.
    pending: Vec<PendingQuery>,
}

/// The two tasks that serve a UDP socket and a TCP socket.
pub(crate) struct Listener {
    pub(crate) handler: Rc<Handler>,
    udp: Rc<UdpSocket>,
    tcp: Rc<TcpListener>,
    _tasks: [AbortOnDrop; 2],
}

/// A task that is aborted when this value is dropped.
pub(crate) struct AbortOnDrop(pub(crate) JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Listener {
    pub(crate) fn descriptors(&self) -> [BorrowedFd<'_>; 2] {
        [self.udp.as_fd(), self.tcp.as_fd()]
    }

    /// Returns a handle for entering the listener's network namespace.
    pub(crate) fn socket(&self) -> Weak<UdpSocket> {
        Rc::downgrade(&self.udp)
    }
}

impl Sockets {
    /// Binds a UDP socket and a TCP socket in the calling thread's network namespace. After an upgrade, reuses the
    /// sockets that this process has `inherited` from the old resolver instead.
    pub(crate) fn bind(address: SocketAddr, inherited: &mut InheritedSockets) -> io::Result<Self> {
        // A container may run a transparent proxy that intercepts TCP connections to all IPv4 addresses except
        // 127.0.0.1. So if `address` is a loopback address like 127.0.0.11:253, the TCP socket listens on 127.0.0.1:253
        // instead. cnm's firewall rules redirect the TCP queries there.
        let tcp_address = dns_tables::tcp_socket_address(address);
        let udp = inherited.take_udp(address).map_or_else(|| std::net::UdpSocket::bind(address), Ok)?;
        let tcp = inherited.take_tcp(tcp_address).map_or_else(|| std::net::TcpListener::bind(tcp_address), Ok)?;
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        let pending = inherited.take_pending(udp.as_raw_fd());
        Ok(Self { udp, tcp, pending })
    }

    /// Starts to answer queries.
    pub(crate) fn listen(self, handler: Rc<Handler>) -> io::Result<Listener> {
        let udp = Rc::new(UdpSocket::from_std(self.udp)?);
        let tcp = Rc::new(TcpListener::from_std(self.tcp)?);
        let port = udp.local_addr()?.port();
        let udp_task = spawn_local(serve_udp(Rc::clone(&udp), port, Rc::clone(&handler), self.pending));
        let tcp_task = spawn_local(serve_tcp(Rc::clone(&tcp), Rc::downgrade(&udp), port, Rc::clone(&handler)));
        Ok(Listener { handler, udp, tcp, _tasks: [udp_task, tcp_task].map(AbortOnDrop) })
    }
}

/// Answers the `pending` queries, and then those that arrive on a UDP socket. Each query that must wait gets its
/// own task.
async fn serve_udp(socket: Rc<UdpSocket>, port: u16, handler: Rc<Handler>, pending: Vec<PendingQuery>) {
    let is_intercepted = port == INTERCEPTION_PORT;
    // Dropping the set aborts the queries that are still waiting.
    let mut waiting = JoinSet::new();
    let mut serve = |message: &[u8], peer: SocketAddr| {
        let arrival = Arrival { peer, transport: Transport::Udp, socket: Rc::downgrade(&socket), is_intercepted };
        let reply = match handler.reply(message, &arrival) {
            Reply::Nothing => return,
            Reply::Response(response) => return send_or_drop(&socket, &response, peer),
            reply => reply,
        };

        while waiting.try_join_next().is_some() {}
        let message = message.to_vec();
        let registration = Registration::new(socket.as_raw_fd(), PendingQuery { peer, message: message.clone() });
        let handler = Rc::clone(&handler);
        waiting.spawn_local(async move {
            let response = handler.complete(reply, &message, &arrival).await;
            if let Some((response, socket)) = response.zip(arrival.socket.upgrade()) {
                send_or_drop(&socket, &response, peer);
            }
            drop(registration);
        });
    };

    pending.into_iter().for_each(|query| serve(&query.message, query.peer));
    let mut buffer = vec![0; MAX_UDP_QUERY];
    loop {
        match socket.recv_from(&mut buffer).await {
            Ok((length, peer)) => serve(&buffer[..length], peer),
            Err(_) => sleep(ERROR_PAUSE).await,
        }
    }
}

/// Sends a response without blocking. If the socket's buffer is full, drops the response: the client retries, and other
/// clients are not delayed.
fn send_or_drop(socket: &UdpSocket, response: &[u8], peer: SocketAddr) {
    let _ = sendto(socket.as_raw_fd(), response, &SockaddrStorage::from(peer), MsgFlags::empty());
}

/// Accepts TCP connections, and serves each in its own task. `socket` is the UDP socket beside the `listener`.
async fn serve_tcp(listener: Rc<TcpListener>, socket: Weak<UdpSocket>, port: u16, handler: Rc<Handler>) {
    let is_intercepted = port == INTERCEPTION_PORT;
    // Dropping the set closes all connections.
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            sleep(ERROR_PAUSE).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let Some(permit) = handler.admit_connection(peer) else { continue };
        let handler = Rc::clone(&handler);
        let arrival = Arrival { peer, transport: Transport::Tcp, socket: socket.clone(), is_intercepted };
        connections.spawn_local(async move {
            // An error means that the client has closed the connection, or sends no more queries.
            let _ = serve_connection(stream, &arrival, &handler).await;
            drop(permit);
        });
    }
}

/// Answers the queries of one TCP connection, one after the other.
async fn serve_connection(mut stream: TcpStream, arrival: &Arrival, handler: &Handler) -> io::Result<()> {
    loop {
        // Over TCP, each DNS message is preceded by its length in two bytes.
        let length = timeout(IDLE_TIMEOUT, stream.read_u16()).await??;
        let mut query = vec![0; length.into()];
        timeout(IDLE_TIMEOUT, stream.read_exact(&mut query)).await??;

        let reply = handler.reply(&query, arrival);
        let Some(response) = handler.complete(reply, &query, arrival).await else {
            return Ok(());
        };
        let length = u16::try_from(response.len()).map_err(io::Error::other)?;
        timeout(IDLE_TIMEOUT, stream.write_all(&[&length.to_be_bytes(), response.as_slice()].concat())).await??;
    }
}
