//! Simulates the network between the hosts in memory, for tests. It can lose, delay and duplicate packets.
//!
//! All agents of a test share one `Lan`, and each agent uses an `Interface` in place of its UDP sockets. The `Lan` puts
//! each packet into the receiver's `Inbox`, together with an arrival time. The receiver can read the packet once that
//! time has come.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::Datagrams;
use crate::host::is_wireguard_address;

/// The maximum extra delay of a late or duplicated packet.
const MAX_LATENESS: Duration = Duration::from_millis(300);

/// A datagram with its sender and its receiver.
pub(crate) type Captured = (Vec<u8>, SocketAddr, SocketAddr);

/// The delay, loss, reordering and duplication of packets in the simulated network. The default is a perfect network.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Conditions {
    /// How long a packet takes.
    pub(crate) delay: Duration,
    /// The probability that a packet is lost.
    pub(crate) loss: f64,
    /// The probability that a packet gets an extra delay, so that later packets overtake it.
    pub(crate) lateness: f64,
    /// The probability that a packet arrives twice.
    pub(crate) duplication: f64,
}

/// The simulated network. Clones share its state.
#[derive(Clone)]
pub(crate) struct Lan(Arc<Mutex<LanState>>);

struct LanState {
    rng: SmallRng,
    conditions: Conditions,
    interfaces: HashMap<SocketAddr, Arc<Inbox>>,
    /// The paths that [`Lan::cut`] has cut, each as (source, destination). All packets on these paths are dropped.
    cut: HashSet<(IpAddr, IpAddr)>,
    /// The hosts on which [`Lan::stall`] simulates a frozen agent, and the time at which each freeze ends. The agent's
    /// packets are held back until then.
    stalled: HashMap<IpAddr, Instant>,
    /// The datagrams that were sent since `Lan::capture` was called. `None` while no capture runs.
    captured: Option<Vec<Captured>>,
}

/// A socket's incoming packets, by arrival time. Each packet includes its sender's address.
#[derive(Default)]
pub(crate) struct Inbox {
    packets: Mutex<BTreeMap<Instant, Vec<Packet>>>,
    added: Notify,
}

/// A packet's content, and its sender's address.
type Packet = (Vec<u8>, SocketAddr);

/// An agent's interface to the simulated network, which the agent uses in place of a UDP socket.
pub(crate) struct Interface {
    lan: Lan,
    address: SocketAddr,
    /// The agent's WireGuard address. If it is `None`, sending to other hosts' WireGuard addresses fails.
    tunnel: Option<SocketAddr>,
    inbox: Arc<Inbox>,
}

impl Lan {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(LanState {
            rng: SmallRng::seed_from_u64(seed),
            conditions: Conditions::default(),
            interfaces: HashMap::new(),
            cut: HashSet::new(),
            stalled: HashMap::new(),
            captured: None,
        })))
    }

    fn state(&self) -> MutexGuard<'_, LanState> {
        self.0.lock().unwrap()
    }

    pub(crate) fn interface(&self, address: SocketAddr) -> Interface {
        self.interface_with_tunnel(address, None)
    }

    /// Creates an interface that receives the packets sent to `address` and, if given, to the WireGuard address
    /// `tunnel`. To simulate a host behind NAT, pass the NAT router's address as `address`.
    pub(crate) fn interface_with_tunnel(&self, address: SocketAddr, tunnel: Option<SocketAddr>) -> Interface {
        let inbox = Arc::<Inbox>::default();
        for address in tunnel.into_iter().chain([address]) {
            self.state().interfaces.insert(address, inbox.clone());
        }
        Interface { lan: self.clone(), address, tunnel, inbox }
    }

    pub(crate) fn set_conditions(&self, conditions: Conditions) {
        self.state().conditions = conditions;
    }

    /// Cuts or repairs the path between two hosts.
    pub(crate) fn cut(&self, one: IpAddr, other: IpAddr, cut: bool) {
        let mut lan = self.state();
        for path in [(one, other), (other, one)] {
            if cut {
                lan.cut.insert(path);
            } else {
                lan.cut.remove(&path);
            }
        }
    }

    /// Delays all packets from and to the agent on `host` until the time `until`, as if the agent got no CPU time.
    pub(crate) fn stall(&self, host: IpAddr, until: Instant) {
        self.state().stalled.insert(host, until);
    }

    /// Returns the earliest moment, at or after `time`, at which the agent on `host` runs. That is `time` itself,
    /// unless [`Self::stall`] has paused the agent until later.
    pub(crate) fn when_running(&self, host: IpAddr, time: Instant) -> Instant {
        self.state().stalled.get(&host).map_or(time, |until| time.max(*until))
    }

    /// Returns the arrival times of a packet that leaves at the time `sent`: none if the packet is lost, two if it is
    /// duplicated, and otherwise one.
    pub(crate) fn arrivals(&self, from: IpAddr, to: IpAddr, sent: Instant) -> Vec<Instant> {
        let LanState { rng, conditions, cut, .. } = &mut *self.state();
        if cut.contains(&(from, to)) || rng.random_bool(conditions.loss) {
            return Vec::new();
        }
        let on_time = sent + conditions.delay;
        let late = on_time + rng.random_range(Duration::ZERO..MAX_LATENESS);
        match (rng.random_bool(conditions.duplication), rng.random_bool(conditions.lateness)) {
            (true, _) => vec![on_time, late],
            (false, true) => vec![late],
            (false, false) => vec![on_time],
        }
    }

    /// Carries a packet from the agent of one host to a socket of another agent.
    pub(crate) fn carry(&self, from: IpAddr, to: IpAddr, packet: &Packet, inbox: &Inbox) {
        for arrival in self.arrivals(from, to, self.when_running(from, Instant::now())) {
            inbox.add(self.when_running(to, arrival), packet.clone());
        }
    }

    /// Starts to capture all datagrams that are sent.
    pub(crate) fn capture(&self) {
        self.state().captured = Some(Vec::new());
    }

    /// Ends the capture, and returns its datagrams.
    pub(crate) fn captured(&self) -> Vec<Captured> {
        self.state().captured.take().unwrap()
    }

    /// Delivers a datagram at once, with `from` as its forged source address.
    pub(crate) fn inject(&self, (datagram, from, to): Captured) {
        self.state().interfaces[&to].add(Instant::now(), (datagram, from));
    }
}

impl Inbox {
    pub(crate) fn add(&self, arrival: Instant, packet: Packet) {
        self.packets.lock().unwrap().entry(arrival).or_default().push(packet);
        self.added.notify_one();
    }

    /// Waits for a packet. A packet that does not fit into `buffer` is truncated, as by a real socket. Cancel safe.
    pub(crate) async fn receive(&self, buffer: &mut [u8]) -> (usize, SocketAddr) {
        loop {
            match self.take_arrived() {
                Ok((packet, from)) => {
                    let size = packet.len().min(buffer.len());
                    buffer[..size].copy_from_slice(&packet[..size]);
                    return (size, from);
                }
                Err(None) => self.added.notified().await,
                Err(Some(arrival)) => tokio::select! {
                    () = self.added.notified() => {}
                    () = sleep_until(arrival) => {}
                },
            }
        }
    }

    /// Removes and returns the earliest packet, if its arrival time has come.
    ///
    /// # Errors
    /// `Some(arrival)` if the earliest packet is still on its way, and `None` if the inbox is empty.
    fn take_arrived(&self) -> Result<Packet, Option<Instant>> {
        let mut packets = self.packets.lock().unwrap();
        let mut first = packets.first_entry().ok_or(None)?;
        if *first.key() > Instant::now() {
            return Err(Some(*first.key()));
        }
        let packet = first.get_mut().remove(0);
        if first.get().is_empty() {
            first.remove();
        }
        Ok(packet)
    }
}

#[async_trait]
impl Datagrams for Interface {
    async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        let from = if is_wireguard_address(to.ip()) { self.tunnel } else { Some(self.address) };
        let from = from.ok_or(io::ErrorKind::NetworkUnreachable)?;
        if let Some(captured) = &mut self.lan.state().captured {
            captured.push((datagram.to_vec(), from, to));
        }

        let inbox = self.lan.state().interfaces.get(&to).cloned();
        if let Some(inbox) = inbox {
            self.lan.carry(self.address.ip(), to.ip(), &(datagram.to_vec(), from), &inbox);
        }
        Ok(())
    }

    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        Ok(self.inbox.receive(buffer).await)
    }
}
