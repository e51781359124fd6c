//! Lists, deletes and creates the conntrack entries of Kubernetes pods, after the rules of their NetworkPolicies were
//! missing for a while.

use std::time::{Duration, SystemTime};

use model::errno::EEXIST;
use model::pod_policy::PodConnection;

use super::*;

// These constants have the same names and values as in the kernel's netfilter headers.
const CTA_TIMESTAMP: u16 = 20;
const CTA_TIMESTAMP_START: u16 = 1;
const CTA_PROTOINFO_TCP_FLAGS_ORIGINAL: u16 = 4;
const CTA_PROTOINFO_TCP_FLAGS_REPLY: u16 = 5;
const TCP_CONNTRACK_ESTABLISHED: u8 = 3;
const IPS_ASSURED: u32 = 1 << 2;
const IP_CT_TCP_FLAG_SACK_PERM: u8 = 0x02;
/// Switches the check of the TCP window off. The kernel sets this flag if it has not seen the handshake.
const IP_CT_TCP_FLAG_BE_LIBERAL: u8 = 0x08;
/// How long an entry of [`Conntrack::create_established`] waits for its first packet.
const IDLE_SECONDS: u32 = 24 * 3600;

/// A conntrack entry.
#[derive(Debug)]
pub struct TrackedConnection {
    /// The connection as the client's socket sees it, before NAT.
    pub at_client: PodConnection,
    /// The connection as the server's socket sees it, after NAT.
    pub at_server: PodConnection,
    /// When the kernel has created the entry. `None` if the sysctl `nf_conntrack_timestamp` was off at that time.
    pub created_at: Option<SystemTime>,
    /// Whether the kernel has picked up a TCP connection in mid-stream. It has then taken the sender of the first
    /// packet that it saw for the client, which may be wrong.
    pub is_picked_up: bool,
    flow: Flow,
}

impl TrackedConnection {
    /// Returns the connection with the real addresses of both ends.
    #[must_use]
    pub const fn connection(&self) -> PodConnection {
        PodConnection { server: self.at_server.server, ..self.at_client }
    }
}

impl Conntrack {
    /// Returns the connections whose client or server has one of these addresses.
    pub fn connections_of(&mut self, addresses: &BTreeSet<IpAddr>) -> Result<Vec<TrackedConnection>, KernelError> {
        let is_wanted = |entry: &TrackedConnection| {
            addresses.contains(&entry.flow.source) || addresses.contains(&entry.flow.reply_source.ip())
        };
        self.dump_all(|message| parse_entry(message).filter(is_wanted))
    }

    /// Deletes entries. Ignores connections that have ended meanwhile.
    pub fn delete_entries(&mut self, entries: Vec<TrackedConnection>) -> Result<(), KernelError> {
        self.delete(&Vec::from_iter(entries.into_iter().map(|entry| entry.flow)))
    }

    /// Creates an entry for an established TCP connection without NAT, as if the kernel had picked the connection up
    /// from a packet of its client. Does nothing if the connection has an entry.
    pub fn create_established(&mut self, client: SocketAddr, server: SocketAddr) -> Result<(), KernelError> {
        let connection = Connection { protocol: Protocol::Tcp, source: client, destination: server };
        // A `struct nf_ct_tcp_flags` has the flags, and then the mask of the flags to change.
        let tcp_flags = [IP_CT_TCP_FLAG_SACK_PERM | IP_CT_TCP_FLAG_BE_LIBERAL; 2];

        let mut batch = self.begin_creation(connection, IDLE_SECONDS, SEEN_REPLY | IPS_ASSURED);
        batch.nest(CTA_PROTOINFO, |info| {
            info.nest(CTA_PROTOINFO_TCP, |tcp| {
                tcp.u8(CTA_PROTOINFO_TCP_STATE, TCP_CONNTRACK_ESTABLISHED);
                tcp.attribute(CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, &tcp_flags);
                tcp.attribute(CTA_PROTOINFO_TCP_FLAGS_REPLY, &tcp_flags);
            });
        });
        match self.send_one(&batch, "create a tracked connection") {
            Err(error) if error.errno == EEXIST => Ok(()),
            outcome => outcome,
        }
    }
}

fn parse_entry(message: &Message<'_>) -> Option<TrackedConnection> {
    let attributes = message.attributes(HEADER);
    let original = Tuple::parse(attributes.find(CTA_TUPLE_ORIG)?)?;
    let reply = Tuple::parse(attributes.find(CTA_TUPLE_REPLY)?)?;
    let protocol = original.protocol;
    Some(TrackedConnection {
        at_client: PodConnection { protocol, client: original.source, server: original.destination },
        at_server: PodConnection { protocol, client: reply.destination, server: reply.source },
        created_at: parse_creation_time(attributes),
        is_picked_up: parse_tcp_flags(attributes).is_some_and(|bits| bits & IP_CT_TCP_FLAG_BE_LIBERAL != 0),
        flow: parse_flow(message)?,
    })
}

fn parse_creation_time(entry: Attributes<'_>) -> Option<SystemTime> {
    let start = Attributes::inside(entry.find(CTA_TIMESTAMP)?).find(CTA_TIMESTAMP_START)?;
    Some(SystemTime::UNIX_EPOCH + Duration::from_nanos(u64::from_be_bytes(start.try_into().ok()?)))
}

fn parse_tcp_flags(entry: Attributes<'_>) -> Option<u8> {
    let tcp = Attributes::inside(entry.find(CTA_PROTOINFO)?).find(CTA_PROTOINFO_TCP)?;
    Attributes::inside(tcp).find(CTA_PROTOINFO_TCP_FLAGS_ORIGINAL)?.first().copied()
}
