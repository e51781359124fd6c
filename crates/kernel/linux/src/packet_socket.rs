//! Packet sockets (packet(7)), for ARP and for the DHCP client, whose link has no IP address before the lease.

mod arp;

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use model::{KernelError, Mac, Netns};
use nix::errno::Errno;
use nix::libc::{self, c_int, sock_filter, sock_fprog, sockaddr_ll, socklen_t};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

use crate::Linux;

const ADDRESS_LENGTH: socklen_t = size_of::<sockaddr_ll>() as socklen_t;
/// Offset of the protocol number in the IPv4 header.
const IP_PROTOCOL_OFFSET: u32 = 9;
const DHCP_CLIENT_PORT: u32 = 68;

/// A classic BPF program that accepts IPv4 packets for UDP port 68. Its offsets begin at the IP header.
const FILTER: [sock_filter; 9] = {
    use libc::{BPF_ABS, BPF_B, BPF_H, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET};
    [
        // Require the EtherType IPv4, then the IP protocol UDP.
        instruction(BPF_LD | BPF_H | BPF_ABS, (libc::SKF_AD_OFF + libc::SKF_AD_PROTOCOL).cast_unsigned(), 0),
        instruction(BPF_JMP | BPF_JEQ, libc::ETH_P_IP.cast_unsigned(), 6),
        instruction(BPF_LD | BPF_B | BPF_ABS, IP_PROTOCOL_OFFSET, 0),
        instruction(BPF_JMP | BPF_JEQ, libc::IPPROTO_UDP.cast_unsigned(), 4),
        // Load the IP header's length, then the destination port at offset 2 of the UDP header.
        instruction(BPF_LDX | BPF_B | BPF_MSH, 0, 0),
        instruction(BPF_LD | BPF_H | BPF_IND, 2, 0),
        instruction(BPF_JMP | BPF_JEQ, DHCP_CLIENT_PORT, 1),
        // Accept the whole packet. A failed comparison jumps to the last instruction instead, which drops the packet.
        instruction(BPF_RET, u32::MAX, 0),
        instruction(BPF_RET, 0, 0),
    ]
};

/// Builds a BPF instruction. A comparison that fails skips the next `skipped` instructions.
const fn instruction(code: u32, k: u32, skipped: u8) -> sock_filter {
    sock_filter { code: code as u16, jt: 0, jf: skipped, k }
}

/// A socket that sends and receives the packets of one protocol on one link, without their Ethernet header.
#[derive(Debug)]
pub struct PacketSocket {
    socket: OwnedFd,
    link: c_int,
    /// The EtherType.
    protocol: c_int,
}

impl Linux {
    /// Opens a DHCP client socket for the link with this index.
    ///
    /// # Errors
    /// When the link does not exist, or without `CAP_NET_RAW`.
    pub fn open_dhcp_socket(&mut self, netns: Netns, link: u32) -> Result<PacketSocket, KernelError> {
        let opened = self.sockets.run_in(netns, || PacketSocket::for_dhcp(link))?;
        opened.map_err(|error| KernelError::io(format!("open a packet socket for link {link} {netns}"), &error))
    }
}

impl PacketSocket {
    fn open(link: u32, protocol: c_int) -> io::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        // With protocol 0, the socket receives nothing until it is bound to the link.
        let socket = socket(AddressFamily::Packet, SockType::Datagram, flags, None)?;
        Ok(Self { socket, link: link.cast_signed(), protocol })
    }

    fn for_arp(link: u32) -> io::Result<Self> {
        Self::open(link, libc::ETH_P_ARP)?.bind(libc::ETH_P_ARP)
    }

    /// Opens a socket that sends IPv4 packets, and receives those for the DHCP client port.
    fn for_dhcp(link: u32) -> io::Result<Self> {
        let socket = Self::open(link, libc::ETH_P_IP)?;
        let descriptor = socket.socket.as_raw_fd();
        let mut filter = FILTER;
        let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        let value = (&raw const program).cast();
        let length = size_of::<sock_fprog>() as socklen_t;
        // SAFETY: the pointers and lengths describe `program` and `filter`, which outlive the call.
        Errno::result(unsafe {
            libc::setsockopt(descriptor, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, value, length)
        })?;

        // Bind to `ETH_P_ALL`, not to IPv4: if the link is a bridge port, a socket for a single protocol receives
        // nothing.
        socket.bind(libc::ETH_P_ALL)
    }

    /// Lets the socket receive the packets with this EtherType.
    fn bind(self, protocol: c_int) -> io::Result<Self> {
        let address = sockaddr_ll { sll_protocol: (protocol as u16).to_be(), ..self.address(Mac::PLACEHOLDER) };
        // SAFETY: the pointer and the length describe `address`, which outlives the call.
        Errno::result(unsafe { libc::bind(self.socket.as_raw_fd(), (&raw const address).cast(), ADDRESS_LENGTH) })?;
        Ok(self)
    }

    /// Returns the socket address for sending packets to `mac` on this socket's link.
    fn address(&self, mac: Mac) -> sockaddr_ll {
        let mut bytes = [0; 8];
        bytes[..6].copy_from_slice(&mac.0);
        sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: (self.protocol as u16).to_be(),
            sll_ifindex: self.link,
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 6,
            sll_addr: bytes,
        }
    }

    /// Sends a packet to the machine with this MAC address.
    ///
    /// # Errors
    /// When the kernel does not send it, for example because the link was deleted.
    pub fn send(&self, packet: &[u8], to: Mac) -> io::Result<()> {
        let address = self.address(to);
        let data = packet.as_ptr().cast();
        let length = packet.len();
        // SAFETY: the pointers and lengths describe `packet` and `address`, which outlive the call.
        let sent = unsafe {
            libc::sendto(self.socket.as_raw_fd(), data, length, 0, (&raw const address).cast(), ADDRESS_LENGTH)
        };
        Errno::result(sent).map(drop).map_err(io::Error::from)
    }

    /// Waits for a packet until `deadline`. Returns its length, and the MAC address of its sender. `None` if no
    /// packet has arrived.
    ///
    /// # Errors
    /// When the link was deleted.
    pub fn receive(&self, buffer: &mut [u8], deadline: Instant) -> io::Result<Option<(usize, Mac)>> {
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            // Round up, because poll(2) counts whole milliseconds and would return before the deadline.
            let wait = PollTimeout::try_from(left + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX);
            match poll(&mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)], wait) {
                Ok(0) if left.is_zero() => return Ok(None),
                Ok(0) | Err(Errno::EINTR) => continue,
                Ok(_) => {}
                Err(errno) => return Err(errno.into()),
            }
            let mut sender = self.address(Mac::PLACEHOLDER);
            let mut sender_length = ADDRESS_LENGTH;
            let data = buffer.as_mut_ptr().cast();
            let length = buffer.len();
            // SAFETY: the pointers and lengths describe `buffer` and `sender`, which outlive the call.
            let received = unsafe {
                let sender = (&raw mut sender).cast();
                libc::recvfrom(self.socket.as_raw_fd(), data, length, 0, sender, &raw mut sender_length)
            };
            match Errno::result(received) {
                Ok(length) => {
                    let [a, b, c, d, e, f, ..] = sender.sll_addr;
                    return Ok(Some((length.cast_unsigned(), Mac([a, b, c, d, e, f]))));
                }
                Err(Errno::EAGAIN | Errno::EINTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }
}
