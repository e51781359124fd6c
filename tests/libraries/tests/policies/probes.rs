//! Tries many connections at once, without waiting for a timeout of those that are refused.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use cnm_tests::{Namespace, eventually};
use nix::sched::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use nix::unistd::Pid;
use socket2::{Domain, Protocol, Socket, Type};

use crate::generator::PORTS;

/// An attempt to connect, and its expected result.
pub(crate) struct Probe<'a> {
    pub(crate) client: &'a Namespace,
    pub(crate) target: SocketAddr,
    pub(crate) protocol: &'static str,
    pub(crate) is_allowed: bool,
}

/// Asserts that exactly the allowed probes reach one of the `servers`, which listen on [`PORTS`] meanwhile.
#[track_caller]
pub(crate) fn assert_probes(servers: &[&Namespace], probes: &[Probe<'_>]) {
    let mut listeners = Vec::new();
    let mut receivers = Vec::new();
    for server in servers {
        server.enter(|| {
            listeners.extend(PORTS.map(|port| TcpListener::bind(("::", port)).unwrap()));
            receivers.extend(PORTS.map(|port| UdpSocket::bind(("::", port)).unwrap()));
            receivers.extend([Domain::IPV4, Domain::IPV6].map(|domain| UdpSocket::from(raw_sctp_socket(domain))));
        });
    }

    let mut streams = Vec::new();
    let numbered = Vec::from_iter((0u16..).zip(probes));
    deliver(|| {
        for batch in numbered.chunk_by(|(_, one), (_, next)| std::ptr::eq(one.client, next.client)) {
            let client = batch[0].1.client;
            client.enter(|| streams.extend(batch.iter().filter_map(|(id, probe)| Some((*id, probe.send(*id)?)))));
        }
    });

    let mut arrived = BTreeSet::new();
    eventually("exactly the allowed probes arrive", || {
        arrived.extend(streams.iter().filter(|(_, stream)| stream.peer_addr().is_ok()).map(|(id, _)| *id));
        let datagrams = receivers.iter().flat_map(drain);
        arrived.extend(datagrams.map(|datagram| u16::from_be_bytes(*datagram.last_chunk().unwrap())));

        let mut errors = String::new();
        for (id, Probe { client, target, protocol, is_allowed }) in &numbered {
            if arrived.contains(id) != *is_allowed {
                let result = if *is_allowed { "is refused" } else { "passes" };
                errors += &format!("\n{protocol} from {} to {target} {result}", client.label());
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    });
}

impl Probe<'_> {
    /// Sends the first packet. Returns the socket for TCP. The packets of the other protocols end with `id`.
    fn send(&self, id: u16) -> Option<Socket> {
        let domain = Domain::for_address(self.target);
        match self.protocol {
            "TCP" => {
                let socket = Socket::new(domain, Type::STREAM.nonblocking(), None).unwrap();
                socket.set_linger(Some(Duration::ZERO)).unwrap();
                if let Err(error) = socket.connect(&self.target.into()) {
                    assert_eq!(error.raw_os_error(), Some(nix::libc::EINPROGRESS), "{}", self.target);
                }
                return Some(socket);
            }
            "UDP" => {
                let socket = Socket::new(domain, Type::DGRAM, None).unwrap();
                socket.send_to(&id.to_be_bytes(), &self.target.into()).unwrap();
            }
            _ => {
                let address = SocketAddr::new(self.target.ip(), 0);
                raw_sctp_socket(domain).send_to(&sctp_init(self.target.port(), id), &address.into()).unwrap();
            }
        }
        None
    }
}

/// Runs `send`, and returns when the kernel has forwarded or dropped its packets.
///
/// Each veth puts a packet into the backlog of the current CPU, and so does the loopback interface. So each datagram
/// over loopback proves that the earlier packets of this CPU have made one more hop.
pub(crate) fn deliver(send: impl FnOnce()) {
    const MAX_HOPS: usize = 64;
    let this_thread = Pid::from_raw(0);
    let all_cpus = sched_getaffinity(this_thread).unwrap();
    let mut one_cpu = CpuSet::new();
    one_cpu.set(sched_getcpu().unwrap()).unwrap();
    sched_setaffinity(this_thread, &one_cpu).unwrap();

    send();
    let barrier = UdpSocket::bind("127.0.0.1:0").unwrap();
    barrier.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    for _ in 0..MAX_HOPS {
        barrier.send_to(&[0], barrier.local_addr().unwrap()).unwrap();
        barrier.recv(&mut [0]).unwrap();
    }
    sched_setaffinity(this_thread, &all_cpus).unwrap();
}

/// Returns the datagrams that a socket has received so far.
pub(crate) fn drain(socket: &UdpSocket) -> Vec<Vec<u8>> {
    socket.set_nonblocking(true).unwrap();
    let mut datagrams = Vec::new();
    let mut buffer = [0; 8192];
    while let Ok(length) = socket.recv(&mut buffer) {
        datagrams.push(buffer[..length].to_vec());
    }
    socket.set_nonblocking(false).unwrap();
    datagrams
}

/// Opens a raw socket, because many kernels have no SCTP sockets.
fn raw_sctp_socket(domain: Domain) -> Socket {
    Socket::new(domain, Type::RAW, Some(Protocol::SCTP)).unwrap()
}

/// Returns an SCTP packet with an INIT chunk whose initial sequence number is `id`.
fn sctp_init(port: u16, id: u16) -> Vec<u8> {
    let header = [10_000 + id, port, 0, 0, 0, 0];
    let chunk = [0x0100, 20, 0, 1, 1, 0, 1, 1, 0, id];
    let mut packet = Vec::from_iter(header.into_iter().chain(chunk).flat_map(u16::to_be_bytes));

    // Connection tracking verifies the CRC32c.
    let mut crc = u32::MAX;
    for byte in &packet {
        crc = (0..8).fold(crc ^ u32::from(*byte), |crc, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78));
    }
    packet[8..12].copy_from_slice(&(!crc).to_le_bytes());
    packet
}
