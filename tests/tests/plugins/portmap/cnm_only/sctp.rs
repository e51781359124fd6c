//! SCTP. The test sends a packet by a raw socket, because many kernels have no SCTP sockets.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::AsRawFd;

use cnm_tests::{Frame, Host, Namespace, UPLINK};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn, sendto, socket};

use crate::portmap::{mapping, network, portmap, wait_for_outside};

/// Returns the CRC-32C of an SCTP packet (RFC 9260, appendix A).
fn checksum(bytes: &[u8]) -> [u8; 4] {
    let mut crc = u32::MAX;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = if crc & 1 == 1 { crc >> 1 ^ 0x82f6_3b78 } else { crc >> 1 };
        }
    }
    (!crc).to_le_bytes()
}

/// Sends an SCTP INIT chunk from port 4242.
fn send_init(from: &Namespace, to: SocketAddrV4) {
    let mut sctp = vec![0x10, 0x92];
    sctp.extend(to.port().to_be_bytes());
    sctp.extend([0; 8]);
    // INIT chunk: tag, receiver window, numbers of streams, first sequence number.
    sctp.extend([1, 0, 0, 20, 0, 0, 0, 7, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 9]);
    let sum = checksum(&sctp);
    sctp[8..12].copy_from_slice(&sum);
    let mut packet = vec![0x45, 0, 0, 0, 0, 0, 0, 0, 64, 132, 0, 0, 0, 0, 0, 0];
    // The kernel completes the IPv4 header.
    packet.extend(to.ip().octets());
    packet.extend(sctp);
    from.enter(|| {
        let raw = socket(AddressFamily::Inet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Raw)
            .expect("a raw socket");
        sendto(raw.as_raw_fd(), &packet, &SockaddrIn::from(to), MsgFlags::empty()).expect("send");
    });
}

/// Whether a frame is an SCTP packet to this address and port.
fn is_to(frame: &Frame, address: Ipv4Addr, port: u16) -> bool {
    frame.bytes.get(12..14) == Some(&[0x08, 0x00])
        && frame.bytes.get(23) == Some(&132)
        && frame.bytes.get(30..34) == Some(&address.octets())
        && frame.bytes.get(36..38) == Some(&port.to_be_bytes())
}

#[test]
fn sctp_ports_are_published() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        let outside = host.outside();
        let web = network("web", 2);
        let (one, first) = host.attach(&web, "one");
        wait_for_outside(&one);
        // Otherwise the kernel forgets a connection without an answer after 3 seconds.
        host.set_sysctl("net/netfilter/nf_conntrack_sctp_timeout_cookie_wait", "600");
        let conf = portmap(&web, &[mapping(3868, 38, "sctp")]).with("backend", backend);
        host.add_chained(&conf, &one, &first).succeeds();
        let mut seen = one.capture();
        send_init(&outside, SocketAddrV4::new(UPLINK[0].parse().expect("an address"), 3868));
        seen.wait_for("an SCTP packet", |frame| is_to(frame, Ipv4Addr::new(10, 1, 2, 2), 38));
        assert!(!host.try_run("conntrack -L -p sctp").text().is_empty(), "{backend}");
        host.del(&conf, &one).succeeds_silently();
        assert_eq!(host.try_run("conntrack -L -p sctp").text(), "", "{backend}: DEL deletes the tracked connection");
    }
}
