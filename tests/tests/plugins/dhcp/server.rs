//! A DHCP server whose answers a test changes, and which records what it receives.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cnm_tests::{Namespace, eventually};

pub(crate) const DISCOVER: u8 = 1;
pub(crate) const REQUEST: u8 = 3;
pub(crate) const RELEASE: u8 = 7;
const OFFER: u8 = 2;
const ACK: u8 = 5;
const NAK: u8 = 6;
/// Where the options of a message begin.
const OPTIONS: usize = 240;

/// How the server answers.
#[derive(Debug, Clone)]
pub(crate) struct Behaviour {
    /// The address of the first client. The server refuses requests for other addresses than its own.
    pub(crate) address: [u8; 4],
    pub(crate) options: BTreeMap<u8, Vec<u8>>,
    pub(crate) is_silent: bool,
    /// Whether the server refuses every request, even for an address that it has offered.
    pub(crate) refuses_all: bool,
    /// Whether the server sends a DHCPNAK in another server's name before each DHCPACK.
    pub(crate) has_rival: bool,
}

impl Behaviour {
    pub(crate) fn set_seconds(&mut self, option: u8, seconds: u32) {
        self.options.insert(option, seconds.to_be_bytes().into());
    }
}

/// A message of a client.
#[derive(Debug, Clone)]
pub(crate) struct Message {
    pub(crate) kind: u8,
    /// `ciaddr`: it is set in renewals.
    pub(crate) address: Ipv4Addr,
    pub(crate) mac: Vec<u8>,
    pub(crate) options: BTreeMap<u8, Vec<u8>>,
}

#[derive(Debug)]
struct State {
    behaviour: Behaviour,
    received: Vec<Message>,
    /// The client identifiers, in the order of their addresses.
    clients: Vec<Vec<u8>>,
}

/// The server on the router of a LAN. By default it assigns 10.1.2.100 and up for an hour, with T1 after two seconds.
pub(crate) struct Server {
    state: Arc<Mutex<State>>,
    stop: Arc<AtomicBool>,
    worker: Option<JoinHandle<()>>,
}

impl Server {
    pub(crate) fn start(router: &Namespace) -> Self {
        router.run("ip route add 255.255.255.255 dev eth0");
        let socket = router.enter(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 67))).expect("listen on UDP port 67");
        socket.set_broadcast(true).expect("allow broadcasts");
        socket.set_read_timeout(Some(Duration::from_millis(50))).expect("a timeout");

        let options = [(1, [255, 255, 255, 0]), (3, [10, 1, 2, 1]), (51, 3600u32.to_be_bytes()), (58, [0, 0, 0, 2])];
        let options = options.map(|(option, value)| (option, value.to_vec())).into();
        let behaviour =
            Behaviour { address: [10, 1, 2, 100], options, is_silent: false, refuses_all: false, has_rival: false };
        let state = Arc::new(Mutex::new(State { behaviour, received: Vec::new(), clients: Vec::new() }));
        let stop = Arc::new(AtomicBool::new(false));

        let (shared, is_stopped) = (Arc::clone(&state), Arc::clone(&stop));
        let worker = thread::spawn(move || {
            let mut buffer = [0; 1500];
            while !is_stopped.load(Ordering::Relaxed) {
                let Ok(length) = socket.recv(&mut buffer) else { continue };
                for answer in shared.lock().expect("no panic").answer(&buffer[..length]) {
                    socket.send_to(&answer, (Ipv4Addr::BROADCAST, 68)).expect("send an answer");
                }
            }
        });
        Self { state, stop, worker: Some(worker) }
    }

    /// Changes the behaviour, and forgets the received messages.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Behaviour)) {
        let mut state = self.state.lock().expect("no panic");
        change(&mut state.behaviour);
        state.received.clear();
    }

    /// Returns the messages of this type since the last change.
    pub(crate) fn received(&self, kind: u8) -> Vec<Message> {
        self.state.lock().expect("no panic").received.iter().filter(|message| message.kind == kind).cloned().collect()
    }

    /// Waits for the next DHCPREQUEST. The daemon has then finished its work for the previous answer.
    #[track_caller]
    pub(crate) fn wait_for_renewal(&self) -> Message {
        self.change(|_| {});
        self.wait_for(REQUEST, 1).remove(0)
    }

    /// Waits for at least `count` messages of this type.
    #[track_caller]
    pub(crate) fn wait_for(&self, kind: u8, count: usize) -> Vec<Message> {
        eventually(&format!("the server gets {count} messages of type {kind}"), || match self.received(kind) {
            messages if messages.len() >= count => Ok(messages),
            messages => Err(format!("{messages:?}")),
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.worker.take().map(JoinHandle::join);
    }
}

impl State {
    fn answer(&mut self, packet: &[u8]) -> Vec<Vec<u8>> {
        let message = parse(packet);
        self.received.push(message.clone());
        let client = &message.options[&61];
        if !self.clients.contains(client) {
            self.clients.push(client.clone());
        }
        let Behaviour { mut address, ref options, is_silent, refuses_all, has_rival } = self.behaviour;
        address[3] += self.clients.iter().take_while(|other| *other != client).count() as u8;

        let reply = |kind: u8, server: u8| {
            let mut reply = [&[2], &packet[1..16], &address, &packet[20..OPTIONS]].concat();
            reply.extend([53, 1, kind, 54, 4, 10, 1, 2, server]);
            for (option, value) in options {
                reply.extend([*option, value.len() as u8].iter().chain(value));
            }
            reply.push(255);
            reply
        };
        let requested = message.options.get(&50).cloned().unwrap_or(message.address.octets().into());
        match message.kind {
            _ if is_silent => Vec::new(),
            DISCOVER => vec![reply(OFFER, 1)],
            REQUEST if refuses_all || requested != address => vec![reply(NAK, 1)],
            REQUEST if has_rival => vec![reply(NAK, 2), reply(ACK, 1)],
            REQUEST => vec![reply(ACK, 1)],
            _ => Vec::new(),
        }
    }
}

fn parse(packet: &[u8]) -> Message {
    let mut options = BTreeMap::new();
    let mut rest = &packet[OPTIONS..];
    while let [option @ 1..=254, length, tail @ ..] = rest {
        let value;
        (value, rest) = tail.split_at(usize::from(*length));
        options.insert(*option, value.to_vec());
    }
    let address = Ipv4Addr::new(packet[12], packet[13], packet[14], packet[15]);
    Message { kind: options[&53][0], address, mac: packet[28..34].into(), options }
}
