//! Sockets for IPv4 packets on a link that has no address yet (packet(7)).

use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::time::{Duration, Instant};

use model::{KernelError, Mac, Netns};
use nix::errno::Errno;
use nix::libc::{self, c_int, sockaddr_ll, socklen_t};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::Linux;

/// `ETH_P_IP` in network byte order.
const IPV4: u16 = (libc::ETH_P_IP as u16).to_be();
const ADDRESS_LENGTH: socklen_t = size_of::<sockaddr_ll>() as socklen_t;

/// A socket that sends and receives complete IPv4 packets on one link.
#[derive(Debug)]
pub struct PacketSocket {
    socket: OwnedFd,
    link: c_int,
}

impl Linux {
    /// Opens a socket for the link with this index.
    ///
    /// # Errors
    /// When the link does not exist, or without `CAP_NET_RAW`.
    pub fn open_packet_socket(&mut self, netns: Netns, link: u32) -> Result<PacketSocket, KernelError> {
        let opened = self.sockets.run_in(netns, || PacketSocket::open(link.cast_signed()))?;
        opened.map_err(|error| KernelError::io(format!("open a packet socket for link {link} {netns}"), &error))
    }
}

impl PacketSocket {
    fn open(link: c_int) -> io::Result<Self> {
        let kind = libc::SOCK_DGRAM | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
        // Protocol 0: it receives nothing before it is bound to the link.
        // SAFETY: the call takes three numbers.
        let descriptor = Errno::result(unsafe { libc::socket(libc::AF_PACKET, kind, 0) })?;
        // SAFETY: the kernel has just created this descriptor, and nothing else uses it.
        let socket = Self { socket: unsafe { OwnedFd::from_raw_fd(descriptor) }, link };
        let address = socket.address(Mac([0; 6]));
        // SAFETY: the pointer and the length describe `address`, which outlives the call.
        Errno::result(unsafe { libc::bind(descriptor, (&raw const address).cast(), ADDRESS_LENGTH) })?;
        Ok(socket)
    }

    fn address(&self, mac: Mac) -> sockaddr_ll {
        let mut bytes = [0; 8];
        bytes[..6].copy_from_slice(&mac.0);
        sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: IPV4,
            sll_ifindex: self.link,
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 6,
            sll_addr: bytes,
        }
    }

    /// Sends an IPv4 packet to the machine with this MAC address.
    ///
    /// # Errors
    /// When the kernel does not send it, for example because the link was deleted.
    pub fn send(&self, packet: &[u8], to: Mac) -> io::Result<()> {
        let address = self.address(to);
        let (data, length) = (packet.as_ptr().cast(), packet.len());
        // SAFETY: the pointers and lengths describe `packet` and `address`, which outlive the call.
        let sent = unsafe {
            libc::sendto(self.socket.as_raw_fd(), data, length, 0, (&raw const address).cast(), ADDRESS_LENGTH)
        };
        Errno::result(sent).map(drop).map_err(io::Error::from)
    }

    /// Waits for an IPv4 packet until `deadline`. Returns its length, and the MAC address of its sender. `None` if
    /// there was none.
    ///
    /// # Errors
    /// When the link was deleted.
    pub fn receive(&self, buffer: &mut [u8], deadline: Instant) -> io::Result<Option<(usize, Mac)>> {
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let wait = PollTimeout::try_from(left + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX);
            match poll(&mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)], wait) {
                Ok(0) if left.is_zero() => return Ok(None),
                Ok(0) | Err(Errno::EINTR) => continue,
                Ok(_) => {}
                Err(errno) => return Err(errno.into()),
            }
            let mut sender = self.address(Mac([0; 6]));
            let mut sender_length = ADDRESS_LENGTH;
            let (data, length) = (buffer.as_mut_ptr().cast(), buffer.len());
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
