//! Creates and deletes single conntrack entries, for the test packets with which cnm checks what a firewall drops.
//!
//! A firewall treats a test packet as a response only if conntrack knows its connection.

use std::net::SocketAddr;

use model::{Family, KernelError, Protocol};
use netlink::{Batch, flags};

use super::*;

// The `CTA_*`, `TCP_*` and `IPS_*` constants have the same names and values as in the kernel's netfilter headers.
const CTA_NAT_SRC: u16 = 6;
const CTA_TIMEOUT: u16 = 7;
const CTA_NAT_V4_MINIP: u16 = 1;
const CTA_NAT_V6_MINIP: u16 = 4;
const CTA_NAT_PROTO: u16 = 3;
const CTA_PROTONAT_PORT_MIN: u16 = 1;
const TCP_CONNTRACK_SYN_SENT: u8 = 1;
const IPS_CONFIRMED: u32 = 1 << 3;
/// Packets do not extend the timeout of a connection with this status.
const IPS_FIXED_TIMEOUT: u32 = 1 << 10;
/// The timeout of a conntrack entry that [`Conntrack::create_tcp`] creates.
const LIFETIME_SECONDS: u32 = 10;

/// A connection, with the addresses that its first packet has before NAT.
#[derive(Debug, Clone, Copy)]
pub struct Connection {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The client.
    pub source: SocketAddr,
    /// The server.
    pub destination: SocketAddr,
}

impl Conntrack {
    /// Creates a short-lived conntrack entry for a TCP connection in the state `SYN_SENT`. `translated` is the client's
    /// address and port after source NAT.
    pub fn create_tcp(&mut self, connection: Connection, translated: SocketAddr) -> Result<(), KernelError> {
        let source = connection.source;
        let mut batch = self.begin_creation(connection, LIFETIME_SECONDS, IPS_FIXED_TIMEOUT);
        batch.nest(CTA_PROTOINFO, |info| {
            info.nest(CTA_PROTOINFO_TCP, |tcp| tcp.u8(CTA_PROTOINFO_TCP_STATE, TCP_CONNTRACK_SYN_SENT));
        });
        if translated != source {
            batch.nest(CTA_NAT_SRC, |nat| {
                nat.ip(if source.is_ipv6() { CTA_NAT_V6_MINIP } else { CTA_NAT_V4_MINIP }, translated.ip());
                nat.nest(CTA_NAT_PROTO, |ports| {
                    ports.attribute(CTA_PROTONAT_PORT_MIN, &translated.port().to_be_bytes())
                });
            });
        }
        self.send_one(&batch, "create a tracked connection")
    }

    /// Deletes a connection. Fails if the kernel does not track it.
    pub fn delete_one(&mut self, connection: Connection) -> Result<(), KernelError> {
        let mut batch = self.socket.batch();
        batch.message(DELETE, flags::ACK, &header(Family::of(connection.source.ip())));
        write_tuple(&mut batch, CTA_TUPLE_ORIG, connection);
        self.send_one(&batch, "delete a tracked connection")
    }

    /// Begins the message that creates a confirmed entry with the further `status` bits.
    pub(super) fn begin_creation(&mut self, connection: Connection, timeout_seconds: u32, status: u32) -> Batch {
        let Connection { source, destination, .. } = connection;
        let mut batch = self.socket.batch();
        batch.message(NEW, flags::ACK | flags::CREATE | flags::EXCL, &header(Family::of(source.ip())));
        write_tuple(&mut batch, CTA_TUPLE_ORIG, connection);
        write_tuple(&mut batch, CTA_TUPLE_REPLY, Connection { source: destination, destination: source, ..connection });
        batch.be32(CTA_TIMEOUT, timeout_seconds);
        batch.be32(CTA_STATUS, IPS_CONFIRMED | status);
        batch
    }

    pub(super) fn send_one(&mut self, batch: &Batch, what: &str) -> Result<(), KernelError> {
        let replies = self.socket.exchange(batch, |_| {}).map_err(|error| KernelError::io(what, &error))?;
        replies.into_iter().try_for_each(|reply| reply.map_err(|refusal| refused(what, refusal)))
    }
}

/// Writes a connection's addresses, protocol and ports as a conntrack tuple. `attribute` selects the direction:
/// `CTA_TUPLE_ORIG` or `CTA_TUPLE_REPLY`.
fn write_tuple(batch: &mut Batch, attribute: u16, Connection { protocol, source, destination }: Connection) {
    batch.nest(attribute, |tuple| {
        tuple.nest(CTA_TUPLE_IP, |addresses| {
            addresses.ip(if source.is_ipv6() { CTA_IP_V6_SRC } else { CTA_IP_V4_SRC }, source.ip());
            addresses.ip(if source.is_ipv6() { CTA_IP_V6_DST } else { CTA_IP_V4_DST }, destination.ip());
        });
        tuple.nest(CTA_TUPLE_PROTO, |transport| {
            transport.u8(CTA_PROTO_NUM, protocol.number());
            transport.attribute(CTA_PROTO_SRC_PORT, &source.port().to_be_bytes());
            transport.attribute(CTA_PROTO_DST_PORT, &destination.port().to_be_bytes());
        });
    });
}
