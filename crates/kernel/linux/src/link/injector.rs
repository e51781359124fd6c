//! Makes a packet arrive at any link, as if another machine had sent it. The crate `packet-trace` sends its probe
//! packets this way.
//!
//! An [`Injector`] creates a temporary link, a tap or a veth, and writes the packet to it. A tc filter on the temporary
//! link then redirects the packet to the ingress of the target link. So the target link needs no configuration.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::os::fd::AsRawFd;

use model::{KernelError, Link, LinkName, Mac, Netns, QdiscChange, Tap};
use netlink::{Message, flags};
use nix::libc::{self, IFLA_IFNAME, RTM_NEWLINK, RTM_SETLINK};
use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, bind, socket};

use super::list::get;
use super::message::{VETH_INFO_PEER, delete, header, link_info, parse};
use super::tap::OpenTap;
use crate::rtnetlink::AF_INET6;
use crate::sockets::{Sockets, set_option};
use crate::tc;

/// The beginning of the temporary link's name. A random number follows.
const NAME_PREFIX: &str = "cnm-trace";
const OPERATION: &str = "inject a probe packet";
/// The source MAC address of an injected frame if the caller names no sender. It is a locally administered address.
const ANY_MAC: Mac = Mac([2, 0, 0, 0, 0, 1]);

/// A temporary link for injecting packets. The kernel deletes it even if the process is killed.
#[derive(Debug)]
pub struct Injector {
    sockets: Sockets,
    /// Frames that are written to this file arrive at the temporary link.
    file: File,
    index: u32,
    /// The index of the link to which the tc filter currently redirects injected frames. 0 before the first frame.
    target: u32,
    /// The priority of the newest tc redirect filter. Each new filter gets a lower number, to override the older ones.
    priority: u16,
}

impl Injector {
    /// Creates the temporary link for injecting packets, in the calling thread's network namespace. The link is
    /// normally a tap. If `/dev/net/tun` is not available, as in a pod, a veth is used instead.
    pub fn open() -> Result<Self, KernelError> {
        let mut sockets = Sockets::open(None)?;
        let name = format!("{NAME_PREFIX}{:06x}", RandomState::new().hash_one(()) & 0xff_ffff);
        let file = match OpenTap::create(&name, &Tap::default()).map(OpenTap::into_file) {
            Ok(Some(tap)) => tap,
            _ => create_veth(sockets.open_host_netns()?, name.clone())?,
        };

        let index = bring_up(&mut sockets, &name)?;
        sockets.change(Netns::Host, OPERATION, |batch| tc::encode(batch, index, &QdiscChange::CreateIngress))?;
        Ok(Self { sockets, file, index, target: 0, priority: u16::MAX })
    }

    /// Wraps an IP packet in an Ethernet frame that is addressed to this host, and makes it arrive at `link`. `sender`
    /// is the frame's source MAC address; `None` selects a placeholder.
    pub fn inject(&mut self, link: &Link, sender: Option<Mac>, packet: &[u8]) -> Result<(), KernelError> {
        // The frame first arrives at the injector's temporary link. The kernel decides there whether the frame is for
        // this host, before tc redirects it to `link`. So the destination must be the temporary link's MAC address.
        // Read that address each time, because udev may change it.
        let own_link = get(&mut self.sockets, Netns::Host, &LinkName::Index(self.index))?;
        let own_mac = own_link.and_then(|link| link.mac).unwrap_or(ANY_MAC);
        self.inject_frame(link, &Self::frame(sender.unwrap_or(ANY_MAC), own_mac, packet))
    }

    /// Makes an Ethernet frame arrive unchanged at `link`. Use this for a bridge port, and `inject` for other links.
    pub fn inject_frame(&mut self, link: &Link, frame: &[u8]) -> Result<(), KernelError> {
        if self.target != link.index {
            self.priority -= 1;
            self.sockets.change(Netns::Host, OPERATION, |batch| {
                tc::redirect_to_ingress(batch, self.index, self.priority, link.index)
            })?;
            self.target = link.index;
        }
        self.file.write_all(frame).map_err(|error| KernelError::io(OPERATION, &error))
    }

    /// Wraps an IP packet in an Ethernet frame.
    #[must_use]
    pub fn frame(source: Mac, destination: Mac, packet: &[u8]) -> Vec<u8> {
        let is_v6 = packet.first().is_some_and(|byte| byte >> 4 == 6);
        let protocol = if is_v6 { libc::ETH_P_IPV6 } else { libc::ETH_P_IP } as u16;
        [&destination.0[..], &source.0, &protocol.to_be_bytes(), packet].concat()
    }
}

impl Drop for Injector {
    fn drop(&mut self) {
        // Closing `self.file` deletes the temporary link, but if that link is a veth, it disappears only after a delay.
        // So delete the link explicitly. Ignore errors, because the file is closed afterwards anyway.
        let _ = self.sockets.change(Netns::Host, OPERATION, |batch| _ = delete(batch, self.index));
    }
}

/// Whether a link notification is about the temporary link of an [`Injector`].
pub(crate) fn is_injector(message: &Message<'_>) -> bool {
    // `parse` accepts only `RTM_NEWLINK`, but `RTM_DELLINK` has the same format.
    parse(&Message { kind: RTM_NEWLINK, ..*message }).is_some_and(|link| link.name.starts_with(NAME_PREFIX))
}

/// Creates a veth pair with one end in `netns` and the other end in a new network namespace. Returns a packet socket on
/// the end in the new namespace. Frames that are written to the socket arrive at the end in `netns`.
///
/// When the socket is closed, the kernel deletes the new namespace and the veth pair, because nothing else refers to
/// that namespace.
fn create_veth(netns: File, name: String) -> Result<File, KernelError> {
    const MAX_MTU: u32 = 65535;
    // unshare(2) moves the calling thread to the new namespace, so it is called in a new thread.
    let thread = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).map_err(|errno| KernelError::io(OPERATION, &errno.into()))?;
        let mut sockets = Sockets::open(None)?;
        sockets.change(Netns::Host, OPERATION, |batch| {
            batch.message(RTM_NEWLINK, flags::ACK | flags::CREATE, &header(0, 0, 0, 0));
            batch.text(IFLA_IFNAME, &name);
            batch.u32(libc::IFLA_MTU, MAX_MTU);
            link_info(batch, "veth", |data| {
                data.nest(VETH_INFO_PEER, |peer| {
                    peer.raw(&header(0, 0, 0, 0));
                    peer.text(IFLA_IFNAME, &name);
                    peer.u32(libc::IFLA_MTU, MAX_MTU);
                    peer.u32(libc::IFLA_NET_NS_FD, netns.as_raw_fd().cast_unsigned());
                });
            });
        })?;
        bring_up(&mut sockets, &name)?;
        open_packet_socket(&name).map_err(|error| KernelError::io(OPERATION, &error))
    });
    let advice = "the thread that creates the veth has panicked; this is a bug in cnm, please report it";
    thread.join().map_err(|_| KernelError::other(OPERATION, advice))?
}

fn open_packet_socket(link: &str) -> io::Result<File> {
    const PACKET_QDISC_BYPASS: libc::c_int = 20;
    let mut interfaces = nix::ifaddrs::getifaddrs()?.filter(|interface| interface.interface_name == link);
    let address = interfaces.find_map(|interface| interface.address?.as_link_addr().copied());
    let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
    bind(socket.as_raw_fd(), &address.ok_or(io::ErrorKind::NotFound)?)?;

    // Bypass the qdisc, which drops packets for up to a second after the link has got its carrier.
    set_option(&socket, libc::SOL_PACKET, PACKET_QDISC_BYPASS, &1)?;
    Ok(socket.into())
}

/// Brings a link up without a link-local address, so that it sends no packets of its own. Returns the link's index.
fn bring_up(sockets: &mut Sockets, name: &str) -> Result<u32, KernelError> {
    const IFLA_INET6_ADDR_GEN_MODE: u16 = 8;
    const IN6_ADDR_GEN_MODE_NONE: u8 = 1;
    const UP: u32 = libc::IFF_UP.cast_unsigned();
    let Some(Link { index, .. }) = get(sockets, Netns::Host, &LinkName::Name(name.to_owned()))? else {
        let message = format!("another program has deleted the temporary link {name}; try again");
        return Err(KernelError::other(OPERATION, message));
    };

    // Turn off IPv6 address generation, then bring the link up. The first request fails on a kernel without IPv6. That
    // is harmless, because `change` checks only the last reply.
    sockets.change(Netns::Host, OPERATION, |batch| {
        batch.message(RTM_SETLINK, flags::ACK, &header(0, index, 0, 0));
        batch.nest(libc::IFLA_AF_SPEC, |families| {
            families.nest(AF_INET6.into(), |ipv6| ipv6.u8(IFLA_INET6_ADDR_GEN_MODE, IN6_ADDR_GEN_MODE_NONE));
        });
        batch.message(RTM_SETLINK, flags::ACK, &header(0, index, UP, UP));
    })?;
    Ok(index)
}
