//! Traffic between namespaces.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6, TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::sockopt::Ipv6MulticastHops;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, sendto, setsockopt, socket,
};

use crate::process::{TIMEOUT, repeat};
use crate::{Namespace, Running};

/// How long to wait for the answer to a connection that may be refused or dropped.
const ANSWER: Duration = Duration::from_millis(1500);

/// How long an address may need to answer. After 23 seconds or more, the kernel replaces a wrong neighbour entry by
/// itself, and a test would not notice that an address was not announced.
const REACHABLE: Duration = Duration::from_secs(20);

/// A server for TCP and UDP, IPv4 and IPv6, which answers with the client's source address. It stops when it is
/// dropped.
#[derive(Debug)]
pub struct EchoServer {
    port: u16,
    stop: Arc<AtomicBool>,
    worker: Option<JoinHandle<()>>,
}

impl EchoServer {
    /// Returns the server's port for TCP and UDP.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(worker) = self.worker.take() {
            let _ = worker.join();
        }
    }
}

/// Pings that are sent in the background.
#[derive(Debug)]
pub struct Pings {
    process: Running,
    count: u32,
}

impl Pings {
    /// Waits until the pings are answered, and checks that none was lost.
    ///
    /// # Panics
    /// If a ping was lost. The message lists the sequence numbers.
    #[track_caller]
    pub fn assert_none_lost(self) {
        let text = self.process.finish().text();
        let lost: Vec<u32> = (1..=self.count).filter(|number| !text.contains(&format!("icmp_seq={number} "))).collect();
        assert_eq!(lost, [0; 0], "{text}");
    }
}

impl Namespace {
    /// Sends pings with a pause in milliseconds between them.
    #[must_use]
    #[track_caller]
    pub fn start_pings(&self, address: impl ToString, count: u32, pause: u32) -> Pings {
        let (address, interval) = (address.to_string(), format!("{}", f64::from(pause) / 1000.0));
        // With `-w`, ping sends requests until it has `count` answers. Without it, an answer to the last request counts
        // as lost if it arrives after two round trip times.
        let arguments = ["-n", "-i", &interval, "-c", &count.to_string(), "-w", "50", &address];
        Pings { process: self.start("ping", &arguments), count }
    }

    /// Sends two pings and returns whether one is answered.
    #[must_use]
    #[track_caller]
    pub fn ping(&self, address: impl ToString) -> bool {
        self.try_run(&format!("ping -n -q -c 2 -i 0.2 -W 1 {}", address.to_string())).status.success()
    }

    /// Checks that `address` answers a ping within 20 seconds.
    ///
    /// # Panics
    /// If no ping is answered.
    #[track_caller]
    pub fn assert_reaches(&self, address: impl ToString) {
        let address = address.to_string();
        let reached = repeat(REACHABLE, || {
            let output = self.try_run(&format!("ping -n -q -c 1 -W 1 {address}"));
            if output.status.success() { Ok(()) } else { Err(format!("{}{}", output.text(), output.error_text())) }
        });
        reached.unwrap_or_else(|why| panic!("{} pings {address}: {why}", self.label()));
    }

    /// Checks that `address` does not answer two pings.
    ///
    /// # Panics
    /// If a ping is answered.
    #[track_caller]
    pub fn assert_cannot_reach(&self, address: impl ToString) {
        let address = address.to_string();
        assert!(!self.ping(&address), "{} reaches {address}", self.label());
    }

    /// Starts an [`EchoServer`] on a free port.
    ///
    /// # Panics
    /// If the sockets cannot be opened.
    #[must_use]
    #[track_caller]
    pub fn echo(&self) -> EchoServer {
        self.echo_on(0)
    }

    /// Starts an [`EchoServer`] on this port. Port 0 selects a free port.
    ///
    /// # Panics
    /// If the sockets cannot be opened, e.g. because the port is in use.
    #[must_use]
    #[track_caller]
    pub fn echo_on(&self, port: u16) -> EchoServer {
        let (listener, socket) = self.enter(|| {
            let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).expect("listen on TCP");
            let port = listener.local_addr().expect("a listener has an address").port();
            let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).expect("listen on UDP");
            (listener, socket)
        });
        listener.set_nonblocking(true).expect("a listener that does not block");
        socket.set_nonblocking(true).expect("a socket that does not block");
        let port = listener.local_addr().expect("a listener has an address").port();
        let stop = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&stop);
        let worker = thread::spawn(move || {
            while !flag.load(Ordering::Relaxed) {
                serve(&listener, &socket);
            }
        });
        EchoServer { port, stop, worker: Some(worker) }
    }

    /// Sends a router advertisement from `device` to all nodes. It announces `prefix` (64 bits) and the sender as
    /// default router.
    ///
    /// # Panics
    /// If the packet cannot be sent.
    #[track_caller]
    pub fn send_router_advertisement(&self, device: &str, prefix: Ipv6Addr) {
        let index = u32::try_from(self.link(device).index).expect("an index fits");
        // RFC 4861, 4.2 and 4.6.2: router lifetime 1800 s; on-link and autonomous prefix, valid and preferred for 3600
        // s.
        let mut packet = vec![134, 0, 0, 0, 64, 0, 0x07, 0x08, 0, 0, 0, 0, 0, 0, 0, 0];
        packet.extend([3, 4, 64, 0xc0, 0, 0, 0x0e, 0x10, 0, 0, 0x0e, 0x10, 0, 0, 0, 0]);
        packet.extend(prefix.octets());
        let all_nodes = SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), 0, 0, index);
        self.enter(|| {
            let flags = SockFlag::SOCK_CLOEXEC;
            let raw = socket(AddressFamily::Inet6, SockType::Raw, flags, SockProtocol::IcmpV6).expect("a raw socket");
            setsockopt(&raw, Ipv6MulticastHops, &255).expect("a hop limit");
            sendto(raw.as_raw_fd(), &packet, &SockaddrIn6::from(all_nodes), MsgFlags::empty()).expect("send");
        });
    }

    /// Asks an [`EchoServer`] at `target`, e.g. `("198.51.100.1", 8080)`, by TCP for the source address that it sees.
    /// `None` if there is no connection.
    #[must_use]
    pub fn query_tcp(&self, target: impl ToSocketAddrs) -> Option<IpAddr> {
        let target = first_address(target);
        let mut stream = self.enter(|| TcpStream::connect_timeout(&target, ANSWER)).ok()?;
        stream.set_read_timeout(Some(ANSWER)).ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).ok()?;
        text.parse().ok()
    }

    /// Asks an [`EchoServer`] at `target` by UDP for the source address that it sees. `None` if there is no answer.
    #[must_use]
    pub fn query_udp(&self, target: impl ToSocketAddrs) -> Option<IpAddr> {
        let target = first_address(target);
        let any = if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = self.enter(|| UdpSocket::bind(any)).ok()?;
        socket.set_read_timeout(Some(ANSWER)).ok()?;
        socket.send_to(b"who am I?", target).ok()?;
        let mut buffer = [0; 64];
        let (length, _) = socket.recv_from(&mut buffer).ok()?;
        std::str::from_utf8(buffer.get(..length)?).ok()?.parse().ok()
    }

    /// Sends `length` bytes by TCP to `address`, which belongs to `there`, and checks that they arrive unchanged.
    ///
    /// # Panics
    /// If the transfer fails or the data differs.
    #[track_caller]
    pub fn assert_transfers_to(&self, there: &Namespace, address: IpAddr, length: usize) {
        let listener = there.enter(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).expect("listen on TCP"));
        let port = listener.local_addr().expect("a listener has an address").port();
        // The pattern differs in each kilobyte, so that missing or exchanged parts are noticed.
        let sent: Vec<u8> =
            (0..length).map(|at| u8::try_from(((at / 7) ^ (at >> 11)) & 0xff).unwrap_or_default()).collect();
        let received = thread::scope(|scope| {
            let receiver = scope.spawn(|| {
                let (mut stream, _) = listener.accept()?;
                stream.set_read_timeout(Some(TIMEOUT))?;
                let mut bytes = Vec::new();
                stream.read_to_end(&mut bytes).map(|_| bytes)
            });
            let target = SocketAddr::new(address, port);
            let mut stream = self
                .enter(|| TcpStream::connect_timeout(&target, TIMEOUT))
                .unwrap_or_else(|error| panic!("{} connects to {target}: {error}", self.label()));
            stream.write_all(&sent).unwrap_or_else(|error| panic!("{} sends to {target}: {error}", self.label()));
            drop(stream);
            receiver.join().expect("the receiver does not panic")
        });
        let received = received.unwrap_or_else(|error| panic!("{} receives: {error}", there.label()));
        assert!(received == sent, "{} of {length} bytes, or others, arrive at {}", received.len(), there.label());
    }

    /// Returns the source address that an [`EchoServer`] sees, which must be the same for TCP and UDP.
    ///
    /// # Panics
    /// If there is no answer or the two differ.
    #[must_use]
    #[track_caller]
    pub fn source_address_at(&self, server: impl ToString, echo: &EchoServer) -> IpAddr {
        let server = server.to_string();
        // The first packet after an ADD may be lost, because the neighbour's MAC is not known yet.
        self.assert_reaches(&server);
        let tcp =
            self.query_tcp((&*server, echo.port)).unwrap_or_else(|| panic!("{}: no TCP to {server}", self.label()));
        let udp =
            self.query_udp((&*server, echo.port)).unwrap_or_else(|| panic!("{}: no UDP to {server}", self.label()));
        assert_eq!(tcp, udp, "{server} sees different source addresses of {} for TCP and UDP", self.label());
        tcp
    }
}

fn first_address(target: impl ToSocketAddrs) -> SocketAddr {
    target.to_socket_addrs().ok().and_then(|mut addresses| addresses.next()).expect("an IP address and a port")
}

/// Answers one TCP and one UDP client, if there is one within 50 ms.
fn serve(listener: &TcpListener, socket: &UdpSocket) {
    let mut ready = [PollFd::new(listener.as_fd(), PollFlags::POLLIN), PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
    if poll(&mut ready, 50_u16).unwrap_or(0) == 0 {
        return;
    }
    // Ignore clients that have closed the connection.
    if let Ok((mut stream, peer)) = listener.accept() {
        let _ = stream.write_all(peer.ip().to_canonical().to_string().as_bytes());
    }
    let mut buffer = [0; 64];
    if let Ok((_, peer)) = socket.recv_from(&mut buffer) {
        let _ = socket.send_to(peer.ip().to_canonical().to_string().as_bytes(), peer);
    }
}
