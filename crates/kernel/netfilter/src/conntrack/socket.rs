//! Lists and deletes tracked connections over netlink (`linux/netfilter/nfnetlink_conntrack.h`).
//!
//! The kernel describes a connection by two *tuples*, each with a protocol, addresses and ports. The *original* tuple
//! matches the client's packets before NAT, and the *reply* tuple matches the server's replies.

mod pods;
mod single;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use model::errno::{EINVAL, ENOENT};
use model::{Family, KernelError, Protocol};
use netlink::{Attributes, Batch, Message, Refusal, flags, read_ip, refused};
use nf_tables::socket::NetfilterSocket;
use nf_tables::wire::{HEADER, be32, label, nfproto};
use system::trace::Trace;

pub use self::pods::TrackedConnection;
pub use self::single::Connection;

/// The number of netfilter's conntrack subsystem (`NFNL_SUBSYS_CTNETLINK`). It is the upper byte of a message type.
const SUBSYSTEM: u16 = 1;
/// The type of the message that changes a conntrack entry, or creates it with `NLM_F_CREATE` (`IPCTNL_MSG_CT_NEW`).
const NEW: u16 = SUBSYSTEM << 8;
/// The type of the message that reads conntrack entries (`IPCTNL_MSG_CT_GET`).
const GET: u16 = SUBSYSTEM << 8 | 1;
/// The type of the message that deletes a conntrack entry (`IPCTNL_MSG_CT_DELETE`).
const DELETE: u16 = SUBSYSTEM << 8 | 2;

// The top-level attributes of a conntrack entry.
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_LABELS: u16 = 22;
const CTA_LABELS_MASK: u16 = 23;
const CTA_FILTER: u16 = 25;

// The attributes inside a tuple and a filter.
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_IP_V6_DST: u16 = 4;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_FILTER_ORIG_FLAGS: u16 = 1;
const CTA_FILTER_REPLY_FLAGS: u16 = 2;

// The attributes that lead from `CTA_PROTOINFO` to the state of a TCP connection.
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
/// The state of a TCP connection that both sides have closed.
const TCP_CONNTRACK_TIME_WAIT: u8 = 7;

/// The status bit of a connection that has had a reply packet (`IPS_SEEN_REPLY`).
const SEEN_REPLY: u32 = 1 << 1;
/// The flag in an attribute's type that marks the attribute as containing other attributes (`NLA_F_NESTED`).
const NESTED: u16 = 0x8000;
/// The flag that makes the kernel filter a dump by protocol (`CTA_FILTER_F_CTA_PROTO_NUM`).
const BY_PROTOCOL: u32 = 1 << 3;
/// The flag that makes the kernel filter a dump by destination port (`CTA_FILTER_F_CTA_PROTO_DST_PORT`).
const BY_PORT: u32 = 1 << 5;

/// The maximum number of changes that are sent to the kernel at once. The kernel acknowledges each request, and
/// all acknowledgements must fit into the socket's receive buffer.
const CHANGES_PER_SEND: usize = 64;

/// One tracked connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Flow {
    /// The source of the first packet.
    source: IpAddr,
    /// The address to which the first packet was sent, before DNAT.
    pub(crate) destination: IpAddr,
    /// The source of the reply packets. With DNAT, this is the address and port to which the connection is redirected.
    /// Without DNAT, it equals the destination of the first packet.
    pub(crate) reply_source: SocketAddr,
    /// Whether a packet has come back.
    pub(crate) has_reply: bool,
    protocol: u8,
    /// The port to which the first packet was sent, before DNAT.
    pub(crate) destination_port: u16,
    /// The raw original tuple. Together with `id` and `zone`, it identifies the connection in a request to delete it.
    tuple: Vec<u8>,
    id: Vec<u8>,
    zone: Option<Vec<u8>>,
}

/// Returns the `struct nfgenmsg` with which a request for this address family begins.
const fn header(family: Family) -> [u8; HEADER] {
    [nfproto(family), 0, 0, 0]
}

/// A conntrack socket in the network namespace of the thread that opened it.
#[derive(Debug)]
pub struct Conntrack {
    socket: NetfilterSocket,
}

impl Conntrack {
    /// Opens a socket.
    pub fn open() -> Result<Self, KernelError> {
        let socket = NetfilterSocket::open();
        Ok(Self { socket: socket.map_err(|error| KernelError::io("open connection tracking", &error))? })
    }

    /// Returns the connections whose first packet was sent to one of these ports.
    ///
    /// A dump of the conntrack table takes milliseconds even if the table is empty, so a single dump serves all ports.
    /// The kernel (since 5.8) can filter a dump by one port, but not by several. So this function also checks the port
    /// of each connection that the kernel returns.
    pub(crate) fn flows(
        &mut self,
        family: Family,
        protocol: Protocol,
        ports: &BTreeSet<u16>,
    ) -> Result<Vec<Flow>, KernelError> {
        let is_wanted = |flow: &Flow| flow.protocol == protocol.number() && ports.contains(&flow.destination_port);
        let single_port = if ports.len() == 1 { ports.first() } else { None };

        let write_request = |batch: &mut Batch| {
            batch.list(GET, &header(family));
            // `CTA_TUPLE_ORIG` has the values to search for, and `CTA_FILTER` says which of them the kernel compares.
            batch.nest(CTA_TUPLE_ORIG, |tuple| {
                tuple.nest(CTA_TUPLE_PROTO, |transport| {
                    transport.u8(CTA_PROTO_NUM, protocol.number());
                    if let Some(port) = single_port {
                        transport.attribute(CTA_PROTO_DST_PORT, &port.to_be_bytes());
                    }
                });
            });
            batch.nest(CTA_FILTER, |filter| {
                let compared = if single_port.is_some() { BY_PROTOCOL | BY_PORT } else { BY_PROTOCOL };
                filter.u32(CTA_FILTER_ORIG_FLAGS, compared);
                filter.u32(CTA_FILTER_REPLY_FLAGS, 0);
            });
        };

        let collect =
            |flows: &mut Vec<Flow>, message: Message<'_>| flows.extend(parse_flow(&message).filter(is_wanted));
        match self.socket.dump(write_request, collect) {
            // EINVAL means that the kernel was built without `CONFIG_NF_CT_NETLINK`, and cannot list connections.
            Err(refusal) if refusal.errno == EINVAL => Ok(Vec::new()),
            flows => flows.map_err(|refusal| refused(format!("list the tracked {protocol} connections"), refusal)),
        }
    }

    /// Deletes all connections whose client or server has one of these addresses.
    pub fn delete_connections_of(&mut self, addresses: &BTreeSet<IpAddr>) -> Result<(), KernelError> {
        let is_wanted = |flow: &Flow| addresses.contains(&flow.source) || addresses.contains(&flow.reply_source.ip());
        let flows = self.dump_all(|message| parse_flow(message).filter(is_wanted))?;
        self.delete(&flows)
    }

    /// Deletes the UDP and SCTP connections that are redirected to `address`.
    pub(super) fn delete_redirected_to(&mut self, address: IpAddr) -> Result<(), KernelError> {
        let is_wanted = |flow: &Flow| {
            let is_redirected = flow.reply_source.ip() == address && flow.destination != address;
            is_redirected && matches!(Protocol::of_number(flow.protocol), Some(Protocol::Udp | Protocol::Sctp))
        };
        let flows = self.dump_all(|message| parse_flow(message).filter(is_wanted))?;
        self.delete(&flows)
    }

    /// Deletes the connections to virtual addresses that lead to none of the address's `replicas`, so that their next
    /// packet is load-balanced again. Keeps a TCP or SCTP connection that has had a reply.
    pub fn delete_misdirected(&mut self, replicas: &BTreeMap<IpAddr, &BTreeSet<IpAddr>>) -> Result<(), KernelError> {
        let is_misdirected = |flow: &Flow| {
            let is_stream = matches!(Protocol::of_number(flow.protocol), Some(Protocol::Tcp | Protocol::Sctp));
            let is_established = is_stream && flow.has_reply;
            !is_established && replicas.get(&flow.destination).is_some_and(|all| !all.contains(&flow.reply_source.ip()))
        };
        let flows = self.dump_all(|message| parse_flow(message).filter(is_misdirected))?;
        self.delete(&flows)
    }

    /// Returns the addresses of the clients and servers of all connections.
    pub fn addresses(&mut self) -> Result<BTreeSet<IpAddr>, KernelError> {
        let pairs = self.dump_all(|message| parse_flow(message).map(|flow| [flow.source, flow.reply_source.ip()]))?;
        Ok(pairs.into_iter().flatten().collect())
    }

    /// Returns the original and the reply tuple of each TCP connection that may be open at one of its ends.
    pub(super) fn open_tcp_connections(&mut self) -> Result<Vec<[Tuple; 2]>, KernelError> {
        self.dump_all(|message| {
            let attributes = message.attributes(HEADER);
            let tcp = Attributes::inside(attributes.find(CTA_PROTOINFO)?).find(CTA_PROTOINFO_TCP)?;
            let state = Attributes::inside(tcp).find(CTA_PROTOINFO_TCP_STATE)?;
            if state == [TCP_CONNTRACK_TIME_WAIT] || attributes.find(CTA_STATUS).map_or(0, be32) & SEEN_REPLY == 0 {
                return None;
            }
            Some([Tuple::parse(attributes.find(CTA_TUPLE_ORIG)?)?, Tuple::parse(attributes.find(CTA_TUPLE_REPLY)?)?])
        })
    }

    /// Dumps the connections of both address families, and collects the values that `parse` returns for them.
    fn dump_all<T>(&mut self, parse: impl Fn(&Message<'_>) -> Option<T>) -> Result<Vec<T>, KernelError> {
        let write_request = |batch: &mut Batch| batch.list(GET, &[0; HEADER]);
        let collect = |selected: &mut Vec<T>, message: Message<'_>| selected.extend(parse(&message));
        self.socket.dump(write_request, collect).map_err(explain_failed_dump)
    }

    /// Deletes connections. Ignores connections that have ended meanwhile.
    pub(crate) fn delete(&mut self, flows: &[Flow]) -> Result<(), KernelError> {
        self.change("delete", DELETE, flows, |_| {})
    }

    /// Takes the label `bit` from all connections.
    pub(crate) fn clear_label(&mut self, bit: u8) -> Result<(), KernelError> {
        let mask = label(bit);
        let flows = self.dump_all(|message| {
            let labels = message.attributes(HEADER).find(CTA_LABELS)?;
            if labels.iter().zip(&mask).any(|(byte, mask)| byte & mask != 0) { parse_flow(message) } else { None }
        })?;
        self.change("relabel", NEW, &flows, |batch| {
            batch.attribute(CTA_LABELS, &vec![0; mask.len()]);
            batch.attribute(CTA_LABELS_MASK, &mask);
        })
    }

    /// Sends a message of the type `kind` for each connection. `fill` adds attributes, and `verb` is for errors.
    fn change(&mut self, verb: &str, kind: u16, flows: &[Flow], fill: impl Fn(&mut Batch)) -> Result<(), KernelError> {
        let io = |error| KernelError::io(format!("{verb} connections"), &error);
        for chunk in flows.chunks(CHANGES_PER_SEND) {
            let mut batch = self.socket.batch();
            for flow in chunk {
                batch.message(kind, flags::ACK, &header(Family::of(flow.destination)));
                batch.attribute(NESTED | CTA_TUPLE_ORIG, &flow.tuple);
                batch.attribute(CTA_ID, &flow.id);
                if let Some(zone) = &flow.zone {
                    batch.attribute(CTA_ZONE, zone);
                }
                fill(&mut batch);
            }

            let trace = Trace::start();
            let replies = self.socket.exchange(&batch, |_| {}).map_err(io)?;
            trace.print([format!("{verb} {} tracked connections", chunk.len())]);
            for reply in replies {
                if let Err(refusal) = reply
                    && refusal.errno != ENOENT
                {
                    return Err(refused(format!("{verb} a connection"), refusal));
                }
            }
        }
        Ok(())
    }
}

/// Converts the kernel's refusal to list all connections to an error.
fn explain_failed_dump(refusal: Refusal) -> KernelError {
    const WHAT: &str = "list the tracked connections";
    if refusal.errno != EINVAL {
        return refused(WHAT, refusal);
    }
    let message = "this kernel lacks the module nf_conntrack_netlink; run `modprobe nf_conntrack_netlink` on the \
                   node, or boot a kernel that has it";
    KernelError::other(WHAT, message)
}

/// Parses one entry of a conntrack dump.
fn parse_flow(message: &Message<'_>) -> Option<Flow> {
    let attributes = message.attributes(HEADER);
    let tuple = attributes.find(CTA_TUPLE_ORIG)?;
    let original = Tuple::parse(tuple)?;
    let reply = Tuple::parse(attributes.find(CTA_TUPLE_REPLY)?)?;
    Some(Flow {
        source: original.source.ip(),
        destination: original.destination.ip(),
        reply_source: reply.source,
        has_reply: attributes.find(CTA_STATUS).map_or(0, be32) & SEEN_REPLY != 0,
        protocol: original.protocol,
        destination_port: original.destination.port(),
        tuple: tuple.to_vec(),
        id: attributes.find(CTA_ID)?.to_vec(),
        zone: attributes.find(CTA_ZONE).map(<[u8]>::to_vec),
    })
}

/// One direction of a tracked connection.
pub(super) struct Tuple {
    protocol: u8,
    pub(super) source: SocketAddr,
    pub(super) destination: SocketAddr,
}

impl Tuple {
    /// Parses `CTA_TUPLE_ORIG` or `CTA_TUPLE_REPLY`. For a protocol without ports, such as ICMP, the ports are 0.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let tuple = Attributes::inside(bytes);
        let addresses = Attributes::inside(tuple.find(CTA_TUPLE_IP)?);
        let transport = Attributes::inside(tuple.find(CTA_TUPLE_PROTO)?);
        let address = |v4, v6| addresses.find(v4).or_else(|| addresses.find(v6)).and_then(read_ip);
        let port = |kind| {
            transport.find(kind).and_then(|bytes| bytes.first_chunk::<2>().copied()).map_or(0, u16::from_be_bytes)
        };

        let source = address(CTA_IP_V4_SRC, CTA_IP_V6_SRC)?;
        let destination = address(CTA_IP_V4_DST, CTA_IP_V6_DST)?;
        Some(Self {
            protocol: *transport.find(CTA_PROTO_NUM)?.first()?,
            source: SocketAddr::new(source, port(CTA_PROTO_SRC_PORT)),
            destination: SocketAddr::new(destination, port(CTA_PROTO_DST_PORT)),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;
    use crate::testing::run_in_new_netns;

    #[test]
    #[ignore = "needs namespaces: make test"]
    fn as_root_connections_are_found_by_port_and_deleted() {
        run_in_new_netns(|| {
            let run = |program: &str, arguments: &[&str]| {
                #[expect(clippy::disallowed_methods, reason = "ip and nft prepare the namespace")]
                let output = std::process::Command::new(program).args(arguments).output().unwrap();
                assert!(
                    output.status.success(),
                    "{program} {arguments:?}: {}",
                    String::from_utf8_lossy(&output.stderr)
                );
            };
            run("ip", &["link", "set", "lo", "up"]);
            // The kernel tracks connections only if a rule needs it.
            run("nft", &["add table ip t"]);
            run("nft", &["add chain ip t c { type filter hook output priority 0; }"]);
            run("nft", &["add rule ip t c ct state new counter"]);
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            for port in [5000, 5000, 5001, 5003] {
                socket.send_to(b"x", ("127.0.0.1", port)).unwrap();
            }
            let mut conntrack = Conntrack::open().unwrap();
            let flows = conntrack.flows(Family::V4, Protocol::Udp, &[5000].into()).unwrap();
            assert_eq!(flows.len(), 1, "{flows:?}");
            assert_eq!(flows[0].reply_source, SocketAddr::from(([127, 0, 0, 1], 5000)));
            assert_eq!(conntrack.flows(Family::V4, Protocol::Sctp, &[5000].into()).unwrap(), []);
            assert_eq!(conntrack.flows(Family::V6, Protocol::Udp, &[5000].into()).unwrap(), []);
            let both = conntrack.flows(Family::V4, Protocol::Udp, &[5000, 5001, 5002].into()).unwrap();
            assert_eq!(both.iter().map(|flow| flow.destination_port).collect::<BTreeSet<_>>(), [5000, 5001].into());
            conntrack.delete(&flows).unwrap();
            conntrack.delete(&flows).unwrap();
            assert_eq!(conntrack.flows(Family::V4, Protocol::Udp, &[5000].into()).unwrap(), []);
            assert_eq!(
                conntrack.flows(Family::V4, Protocol::Udp, &[5001].into()).unwrap().len(),
                1,
                "the connection to another port stays"
            );
        });
    }
}
