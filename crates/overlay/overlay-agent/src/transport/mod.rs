//! Sends and receives all gossip messages, encrypted, over one UDP port. All gossip instances pass their messages to
//! one task, the `Worker`, which owns the socket. The worker compresses each message, and splits it into datagrams.
//!
//! Each agent process chooses a random *session id* at its start. A datagram's header contains the session ids of its
//! sender and of its receiver, and a process refuses datagrams that are not addressed to its own id. So captured
//! datagrams cannot be replayed to a later process, and no clock is needed.
//!
//! Two processes learn each other's ids from handshakes:
//!
//! 1. A sends a datagram to B. A does not know B's current id, so the receiver's id in the header is missing or wrong.
//! 2. B refuses the datagram, but answers with a handshake that has both ids. A learns B's id from it.
//! 3. A sends a handshake with both ids, which B accepts. A then sends the messages that were waiting for B's id.

mod datagram;
#[cfg(test)]
pub(crate) mod lan;
mod process_list;
mod session;
mod sockets;
mod statistics;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Context;
use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable, Serializable};
use system::log;
use tokio::sync::{broadcast, mpsc, watch};
use zstd::bulk::{Compressor, Decompressor};

use crate::host::is_wireguard_address;
use datagram::{Header, Hello, MAX_DATAGRAM_BYTES, MAX_PAYLOAD_BYTES, UNKNOWN_SESSION, VERSION};
pub(crate) use datagram::{KEY_SIZE, Keys};
use process_list::ProcessList;
use session::Session;
pub(crate) use sockets::{Datagrams, Sockets};
pub(crate) use statistics::{Rejection, Statistics};

/// How many received messages may wait for a chitchat instance. Further messages are dropped.
const MAX_WAITING_MESSAGES: usize = 256;

/// The size limit of a decompressed message, in bytes. It is just above chitchat's own limit of 65,507 bytes.
const MAX_MESSAGE_BYTES: usize = 1 << 16;

/// The value of `Header::instance` that marks a message as a request for a port test.
///
/// The value cannot be mistaken for a gossip instance, whose id is 0 or a 24-bit VNI.
const PORT_TEST: u32 = u32::MAX - 7;

/// A received message, decoded and as bytes.
struct Received {
    from: SocketAddr,
    message: ChitchatMessage,
    bytes: Vec<u8>,
}

/// The queue of received messages for each gossip instance, by the instance's id.
type Inboxes = Arc<Mutex<HashMap<u32, mpsc::Sender<Received>>>>;

/// The UDP port that all chitchat instances of this process share. It is closed when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct GossipSocket {
    keys: watch::Sender<Keys>,
    outbox: mpsc::UnboundedSender<Outgoing>,
    inboxes: Inboxes,
    statistics: Arc<Mutex<Statistics>>,
    port_tests: broadcast::Sender<u64>,
}

/// What the `Worker` task is asked to send.
enum Outgoing {
    Message {
        to: SocketAddr,
        instance: u32,
        message: Vec<u8>,
    },
    Handshake(SocketAddr),
    /// See [`GossipSocket::send_refusal`].
    Refusal(SocketAddr),
}

impl GossipSocket {
    /// Starts the task that sends and receives datagrams. `address` is this host's advertised address.
    pub(crate) fn start(datagrams: impl Datagrams, address: SocketAddr, keys: Keys) -> io::Result<Self> {
        let (outbox, outgoing) = mpsc::unbounded_channel();
        let socket = Self {
            keys: watch::Sender::new(keys),
            outbox,
            inboxes: Inboxes::default(),
            statistics: Arc::default(),
            port_tests: broadcast::Sender::new(MAX_WAITING_MESSAGES),
        };
        let worker = Worker {
            datagrams,
            address,
            keys: socket.keys.subscribe(),
            session: rand::random_range(1..=u64::MAX), // 0 stands for an unknown session id
            counter: 0,
            peers: HashMap::new(),
            sessions: HashMap::new(),
            inboxes: socket.inboxes.clone(),
            statistics: socket.statistics.clone(),
            port_tests: socket.port_tests.clone(),
            compressor: Compressor::new(1)?, // zstd's compression level
            decompressor: Decompressor::new()?,
        };
        tokio::spawn(worker.run(outgoing));
        Ok(socket)
    }

    pub(crate) fn set_keys(&self, keys: Keys) {
        self.keys.send_replace(keys);
    }

    /// Returns the transport for one gossip instance: 0 for the cluster's membership, or a VNI for that network.
    pub(crate) fn instance(&self, instance: u32) -> impl Transport {
        InstanceTransport { socket: self.clone(), instance }
    }

    /// Sends an encoded message directly to a gossip instance on another host, bypassing the local gossip library.
    pub(crate) fn send(&self, to: SocketAddr, instance: u32, message: Vec<u8>) {
        // Sending fails only if the task that owns the socket has ended. Ignore the error: chitchat's next call of
        // `InstanceSocket::send` fails for the same reason, and reports the problem.
        let _ = self.outbox.send(Outgoing::Message { to, instance, message });
    }

    /// Tells an outdated agent that it is kept out: sends it a datagram with a version that no agent knows. Every
    /// release reports that as a problem, with the advice to install the same version on all hosts.
    pub(crate) fn send_refusal(&self, to: SocketAddr) {
        let _ = self.outbox.send(Outgoing::Refusal(to));
    }

    /// Asks another host to take part in a port test. The other host then answers the test packets that have the id
    /// `test`.
    pub(crate) fn request_port_test(&self, to: SocketAddr, test: u64) {
        self.send(to, PORT_TEST, test.to_be_bytes().into());
    }

    /// Subscribes to other hosts' requests for port tests. Each received value is the id of one test.
    pub(crate) fn port_tests(&self) -> broadcast::Receiver<u64> {
        self.port_tests.subscribe()
    }

    /// Sends a handshake to the agent at `to`. If that agent answers, this host knows that the agent has a valid
    /// cluster key.
    pub(crate) fn send_handshake(&self, to: SocketAddr) {
        // Ignore the error, as in `send`.
        let _ = self.outbox.send(Outgoing::Handshake(to));
    }

    /// Locks the counters of sent, received and refused datagrams. Sending and receiving are blocked until the guard is
    /// dropped.
    pub(crate) fn statistics(&self) -> MutexGuard<'_, Statistics> {
        lock(&self.statistics)
    }
}

/// chitchat's `Transport` for one gossip instance. It opens an `InstanceSocket` instead of a UDP socket.
struct InstanceTransport {
    socket: GossipSocket,
    instance: u32,
}

#[async_trait]
impl Transport for InstanceTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let (sender, inbox) = mpsc::channel(MAX_WAITING_MESSAGES);
        lock(&self.socket.inboxes).insert(self.instance, sender);
        let processes = ProcessList::default();
        Ok(Box::new(InstanceSocket { socket: self.socket.clone(), instance: self.instance, inbox, processes }))
    }
}

/// What one chitchat instance uses in place of a UDP socket. It exchanges messages through two queues with the `Worker`
/// task, which owns the real socket.
struct InstanceSocket {
    socket: GossipSocket,
    instance: u32,
    inbox: mpsc::Receiver<Received>,
    /// A copy of the list of agent processes that this chitchat instance knows.
    ///
    /// chitchat panics if that list outgrows one message, so `recv` drops incoming messages that would add too many
    /// processes. `send` refreshes the copy from chitchat's outgoing messages, which contain the list.
    processes: ProcessList,
}

#[async_trait]
impl Socket for InstanceSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let message = message.serialize_to_vec();
        self.processes.replace(&message);
        let outgoing = Outgoing::Message { to, instance: self.instance, message };
        self.socket.outbox.send(outgoing).map_err(|_| anyhow::anyhow!("the UDP port is closed"))
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        loop {
            let Received { from, message, bytes } = self.inbox.recv().await.context("the UDP port is closed")?;
            // Drop a message that would make the list too long, because chitchat would panic.
            if self.processes.add(&bytes) {
                return Ok((from, message));
            }
            self.socket.statistics().reject(from.ip(), Rejection::TooManyProcesses);
        }
    }
}

/// The task that owns the socket.
struct Worker<D> {
    datagrams: D,
    /// Where other hosts reach this process.
    address: SocketAddr,
    keys: watch::Receiver<Keys>,
    session: u64,
    /// The sequence number of the last datagram that was sent.
    counter: u64,
    peers: HashMap<SocketAddr, PeerState>,
    /// Which sequence numbers have arrived from each sender, and the parts of its incomplete message. The key is the
    /// sender's session id. Entries are never removed, so that no datagram can be replayed while this process runs.
    sessions: HashMap<u64, Session>,
    inboxes: Inboxes,
    statistics: Arc<Mutex<Statistics>>,
    port_tests: broadcast::Sender<u64>,
    /// Compresses outgoing messages to about a fifth of their size. They compress well because they list all hosts,
    /// with very similar entries.
    compressor: Compressor<'static>,
    decompressor: Decompressor<'static>,
}

/// What this process knows about the agent process at another address.
#[derive(Default)]
struct PeerState {
    /// The peer's session id, or [`UNKNOWN_SESSION`].
    session: u64,
    /// The messages that cannot be sent until a handshake has delivered the peer's session id. The key is the id of the
    /// gossip instance that has sent the message. Only the latest message of each instance is kept.
    waiting: BTreeMap<u32, Vec<u8>>,
}

impl<D: Datagrams> Worker<D> {
    async fn run(mut self, mut outgoing: mpsc::UnboundedReceiver<Outgoing>) {
        // The extra byte reveals an oversized datagram, which would otherwise be truncated to a valid length.
        let mut buffer = [0; MAX_DATAGRAM_BYTES + 1];
        let mut keys = self.keys.borrow().clone();
        loop {
            tokio::select! {
                Ok(()) = self.keys.changed() => {
                    let previous = std::mem::replace(&mut keys, self.keys.borrow_and_update().clone());
                    if !keys.contains_all(&previous) {
                        lock(&self.statistics).note_removed_key();
                    }
                }
                message = outgoing.recv() => match message {
                    Some(Outgoing::Message { to, instance, message }) => self.send(to, instance, message).await,
                    Some(Outgoing::Handshake(to)) => self.send_handshake(to, UNKNOWN_SESSION).await,
                    Some(Outgoing::Refusal(to)) => self.send_refusal(to).await,
                    None => return,
                },
                received = self.datagrams.recv_from(&mut buffer) => match received {
                    Ok((size, from)) => {
                        if let Err(rejection) = self.receive(&buffer[..size], from).await {
                            lock(&self.statistics).reject(from.ip(), rejection);
                        }
                    }
                    // Keep running after an error, because all gossip instances depend on this task.
                    Err(error) => log::debug(format_args!("receive datagram: {error}")),
                },
            }
        }
    }

    /// Compresses a message, and sends it in one or more datagrams. If the peer's session id is unknown, stores the
    /// message and sends a handshake instead.
    async fn send(&mut self, to: SocketAddr, instance: u32, message: Vec<u8>) {
        let peer = self.peers.entry(to).or_default();
        let session = peer.session;
        if session == UNKNOWN_SESSION {
            peer.waiting.insert(instance, message);
            return self.send_handshake(to, UNKNOWN_SESSION).await;
        }

        let message = match self.compressor.compress(&message) {
            Ok(message) => message,
            Err(error) => return log::debug(format_args!("compress message: {error}")),
        };
        let parts = message.chunks(MAX_PAYLOAD_BYTES);
        let Ok(part_count) = u8::try_from(parts.len()) else {
            return log::debug(format_args!("a message of {} bytes is too long", message.len()));
        };
        for (part, payload) in (0..part_count).zip(parts) {
            let header = Header { to: session, instance, part, parts: part_count, ..self.header() };
            self.transmit(to, header, payload).await;
        }
    }

    /// Sends a handshake, which gives this process's session id to the peer at `to`.
    ///
    /// If the handshake answers a datagram, `session` is the peer's session id from that datagram. Otherwise it is
    /// [`UNKNOWN_SESSION`].
    async fn send_handshake(&mut self, to: SocketAddr, session: u64) {
        // If this handshake answers a datagram, `to` is that datagram's source address. Report it as `seen`, so that
        // the peer can compare it with its own address and detect NAT.
        let seen = if session == UNKNOWN_SESSION { None } else { Some(to) };
        let hello = serde_json::to_vec(&Hello { version: VERSION, address: self.address, seen }).unwrap_or_default();
        self.transmit(to, Header { to: session, ..self.header() }, &hello).await;
    }

    async fn send_refusal(&mut self, to: SocketAddr) {
        let datagram = self.keys.borrow().seal(u8::MAX, &self.header(), &[]);
        if let Err(error) = self.datagrams.send_to(&datagram, to).await {
            log::debug(format_args!("send datagram to {to}: {error}"));
        }
    }

    /// Returns a header with this process as the sender, for the caller to complete.
    fn header(&self) -> Header {
        Header { from: self.session, to: UNKNOWN_SESSION, counter: 0, instance: 0, part: 0, parts: 0 }
    }

    /// Gives a datagram the next sequence number, encrypts it, and sends it.
    async fn transmit(&mut self, to: SocketAddr, header: Header, payload: &[u8]) {
        self.counter += 1;
        let datagram = self.keys.borrow().seal(VERSION, &Header { counter: self.counter, ..header }, payload);
        match self.datagrams.send_to(&datagram, to).await {
            Ok(()) => lock(&self.statistics).sent += datagram.len() as u64,
            Err(error) => log::debug(format_args!("send datagram to {to}: {error}")),
        }
    }

    /// Decrypts and checks one datagram, and delivers its message once all parts of the message have arrived.
    async fn receive(&mut self, datagram: &[u8], from: SocketAddr) -> Result<(), Rejection> {
        let (header, payload) = self.keys.borrow().open(datagram)?;
        if header.to != self.session {
            // Answer with this process's session id, but send nothing if the datagram is itself a handshake that
            // answers an earlier datagram, or two agents could answer each other forever. Such an answer has an
            // outdated id in `header.to`, whereas a first handshake has `UNKNOWN_SESSION`.
            let is_answer = header.is_handshake() && header.to != UNKNOWN_SESSION;
            if !is_answer {
                self.send_handshake(from, header.from).await;
            }
            return Err(Rejection::Unconfirmed);
        }

        let session = self.sessions.entry(header.from).or_default();
        session.accept(header.counter)?;
        let hello = if header.is_handshake() { serde_json::from_slice::<Hello>(&payload).ok() } else { None };
        let message = if header.is_handshake() { None } else { session.add(&header, payload)? };
        lock(&self.statistics).accept(from, datagram.len());
        if header.is_handshake() {
            lock(&self.statistics).handshakes.insert(from, tokio::time::Instant::now());
        }

        let peer = self.peers.entry(from).or_default();
        let is_new = peer.session != header.from;
        peer.session = header.from;
        // Detect NAT, except in handshakes that arrive through WireGuard, because the tunnel hides any NAT.
        if let Some(hello) = hello
            && !is_wireguard_address(from.ip())
        {
            let mut statistics = lock(&self.statistics);
            statistics.note_source(hello.address, from);
            match hello.seen {
                Some(seen) if seen.ip() != self.address.ip() => {
                    statistics.public_addresses.insert(seen.ip());
                    statistics.seen_as.insert(from, seen.ip());
                }
                Some(_) => _ = statistics.seen_as.remove(&from),
                None => {}
            }
        }

        // A new or restarted peer may not have stored this process's session id yet, so send it a handshake. The peer
        // stores ids only from datagrams that are addressed to its own session id. This handshake is addressed
        // correctly, whereas earlier datagrams may not have been.
        if is_new {
            self.send_handshake(from, header.from).await;
        }
        let peer = self.peers.entry(from).or_default();
        for (instance, message) in std::mem::take(&mut peer.waiting) {
            self.send(from, instance, message).await;
        }
        message.map_or(Ok(()), |message| self.deliver(header.instance, from, &message))
    }

    /// Passes a message to its chitchat instance. A message for a network that this host does not have is dropped.
    fn deliver(&mut self, instance: u32, from: SocketAddr, message: &[u8]) -> Result<(), Rejection> {
        let message = self.decompressor.decompress(message, MAX_MESSAGE_BYTES).map_err(|_| Rejection::Malformed)?;
        if instance == PORT_TEST {
            let test = message.try_into().map_err(|_| Rejection::Malformed)?;
            // Ignore the error: it only means that no task answers port tests.
            let _ = self.port_tests.send(u64::from_be_bytes(test));
            return Ok(());
        }
        let decoded = ChitchatMessage::deserialize(&mut message.as_slice()).map_err(|_| Rejection::Malformed)?;
        // A closed queue means that its instance has stopped, so remove the queue.
        let mut inboxes = lock(&self.inboxes);
        if let Some(inbox) = inboxes.get(&instance)
            && let Err(mpsc::error::TrySendError::Closed(_)) =
                inbox.try_send(Received { from, message: decoded, bytes: message })
        {
            inboxes.remove(&instance);
        }
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
