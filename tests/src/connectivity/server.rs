//! A server for TCP and UDP that answers each message with its name and the client's source address. Connections stay
//! open.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};

use crate::Namespace;

/// How long an answer may take. The kernel repeats a lost SYN after a second.
const ANSWER: Duration = Duration::from_millis(1500);

/// A TCP and UDP server that answers with its name and the client's address. Dropping it closes its sockets.
#[derive(Debug)]
pub struct NamedServer {
    stop: Arc<AtomicBool>,
    worker: Option<JoinHandle<()>>,
}

impl NamedServer {
    /// Starts the server in a namespace, on the same port for TCP and UDP.
    ///
    /// # Panics
    /// If the port is in use.
    #[must_use]
    #[track_caller]
    pub fn start(namespace: &Namespace, port: u16, name: &str) -> Self {
        let (listener, socket) = namespace.enter(|| {
            let address = (Ipv6Addr::UNSPECIFIED, port);
            (TcpListener::bind(address).expect("listen on TCP"), UdpSocket::bind(address).expect("listen on UDP"))
        });
        listener.set_nonblocking(true).expect("a listener that does not block");
        socket.set_nonblocking(true).expect("a socket that does not block");
        let (stop, name) = (Arc::new(AtomicBool::new(false)), name.to_owned());
        let flag = Arc::clone(&stop);
        let worker = thread::spawn(move || serve(&flag, &name, &listener, &socket));
        Self { stop, worker: Some(worker) }
    }
}

impl Drop for NamedServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(worker) = self.worker.take() {
            let _ = worker.join();
        }
    }
}

fn serve(stop: &AtomicBool, name: &str, listener: &TcpListener, socket: &UdpSocket) {
    let answer = |peer: IpAddr| format!("{name} {}", peer.to_canonical()).into_bytes();
    let mut clients: Vec<(TcpStream, SocketAddr)> = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let sockets =
            [listener.as_fd(), socket.as_fd()].into_iter().chain(clients.iter().map(|(client, _)| client.as_fd()));
        let mut ready: Vec<PollFd<'_>> = sockets.map(|socket| PollFd::new(socket, PollFlags::POLLIN)).collect();
        if poll(&mut ready, 50_u16).unwrap_or(0) == 0 {
            continue;
        }
        let mut buffer = [0; 64];
        clients.retain_mut(|(client, peer)| match client.read(&mut buffer) {
            Ok(0) => false,
            Ok(_) => client.write_all(&answer(peer.ip())).is_ok(),
            Err(error) => error.kind() == std::io::ErrorKind::WouldBlock,
        });
        if let Ok((client, peer)) = listener.accept()
            && client.set_nonblocking(true).is_ok()
        {
            clients.push((client, peer));
        }
        if let Ok((_, peer)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(&answer(peer.ip()), peer);
        }
    }
}

/// Asks a [`NamedServer`], and returns its answer or why there is none.
#[must_use]
pub fn ask(from: &Namespace, target: SocketAddr, udp: bool) -> String {
    ask_within(ANSWER, from, target, udp)
}

/// Like [`ask`], but waits twice as long: for many probes at once, which compete for the CPU.
#[must_use]
pub fn ask_patiently(from: &Namespace, target: SocketAddr, udp: bool) -> String {
    ask_within(2 * ANSWER, from, target, udp)
}

fn ask_within(timeout: Duration, from: &Namespace, target: SocketAddr, udp: bool) -> String {
    let answer = if udp {
        ask_by_udp(from, target, timeout)
    } else {
        connect(from, target, timeout).and_then(|mut one| exchange(&mut one))
    };
    answer.unwrap_or_else(|error| match error.raw_os_error() {
        // The request timed out.
        None | Some(nix::libc::EAGAIN) => "no answer".into(),
        Some(_) => error.to_string(),
    })
}

/// Opens a connection that waits for an answer as long as `timeout`.
pub(super) fn connect(from: &Namespace, target: SocketAddr, timeout: Duration) -> std::io::Result<TcpStream> {
    let client = from.enter(|| TcpStream::connect_timeout(&target, timeout))?;
    client.set_read_timeout(Some(timeout))?;
    Ok(client)
}

/// Sends a message and receives its answer.
pub(super) fn exchange(client: &mut TcpStream) -> std::io::Result<String> {
    let mut buffer = [0; 128];
    client.write_all(b"?")?;
    let length = client.read(&mut buffer)?;
    Ok(if length == 0 { "closed".into() } else { String::from_utf8_lossy(&buffer[..length]).into_owned() })
}

fn ask_by_udp(from: &Namespace, target: SocketAddr, timeout: Duration) -> std::io::Result<String> {
    let any = if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = from.enter(|| UdpSocket::bind(any))?;
    socket.set_read_timeout(Some(timeout))?;
    socket.connect(target)?;
    socket.send(b"?")?;
    let mut buffer = [0; 128];
    let length = socket.recv(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}
