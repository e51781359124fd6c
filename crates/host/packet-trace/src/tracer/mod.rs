//! Follows selected packets through the firewalls of one network namespace, with the kernel's `nftrace`. `cnm trace`
//! uses this to show where a packet is dropped.
//!
//! A [`Tracer`] adds two base chains, called *checkpoints*, to each netfilter hook. One runs before all other programs'
//! chains, and one after them. A checkpoint sets `nftrace` on the selected packets. The kernel then sends netlink
//! events with the packet's headers at the checkpoint, and with each nftables rule that the packet matches.
//!
//! The events do not show how the kernel translates a packet's addresses, how it routes the packet, or whether legacy
//! iptables drops the packet. The caller infers that by comparing the packet at consecutive checkpoints. For example, a
//! changed destination address shows DNAT.

mod event;
mod rule_text;

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};

use model::KernelError;
use model::errno::{EINVAL, EOPNOTSUPP};
use netlink::Netlink;
use nf_tables::definition::TRACE_TABLE_PREFIX;
pub use nf_tables::wire::HookPoint;
use nf_tables::wire::attributes::{NF_NETDEV_EGRESS, NF_NETDEV_INGRESS};
use nf_tables::wire::{Expression, Hook, Nft, Rule, Selector, Step, TRANSPORT_HEADER, Table, TableFamily, Verdict};
use nix::sys::socket::{setsockopt, sockopt};

pub use self::event::{Action, Checkpoint, Event, Headers, Layer, MatchedRule, Position};
pub use self::rule_text::{RulePrinter, print_table};

/// The netlink multicast group for trace events.
const NFNLGRP_NFTRACE: u32 = 9;
/// The size of the receive buffer for trace events. It is large because the kernel multicasts the events: if several
/// tracers run at once, each also receives the events that the others cause.
const EVENT_QUEUE_BYTES: usize = 64 << 20;
/// The priority of the tracer's first chain in each hook. It is not `i32::MIN`, because `br_netfilter` uses that value.
const FIRST_PRIORITY: i32 = i32::MIN + 1;
/// The priority of the tracer's last chain in each hook. It runs just before conntrack confirms a new connection, which
/// happens at `i32::MAX`.
const LAST_PRIORITY: i32 = i32::MAX - 1;
const UDP_LENGTH: Selector = Selector::Payload { base: TRANSPORT_HEADER, offset: 4, length: 2 };
const HOOKS: [HookPoint; 5] =
    [HookPoint::Prerouting, HookPoint::Input, HookPoint::Forward, HookPoint::Output, HookPoint::Postrouting];

/// Selects packets to trace.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Pattern {
    /// The number of the transport protocol.
    pub protocol: u8,
    /// Bytes that the packet must contain, each with its offset from the start of the transport header.
    pub fields: Vec<(u32, Vec<u8>)>,
    /// The destination address that the packet must have. If it is set, the pattern is used only in the IP hooks, not
    /// in the `bridge` and `netdev` hooks.
    pub destination: Option<IpAddr>,
    /// Where the tracer drops the packet.
    pub stop: Stop,
}

impl Pattern {
    /// Returns a rule without a verdict that matches the packets. Returns `None` if the pattern has a `destination` and
    /// `family` is not `inet`.
    fn to_rule(&self, family: TableFamily) -> Option<Rule> {
        let mut rule = Rule::default().l4proto(self.protocol);
        if let Some(destination) = self.destination {
            if family != TableFamily::Inet {
                return None;
            }
            rule = rule.daddr(destination.into());
        }
        for (offset, bytes) in &self.fields {
            let field = Selector::Payload { base: TRANSPORT_HEADER, offset: *offset, length: bytes.len() as u32 };
            rule = rule.is(field, bytes.clone());
        }
        Some(rule)
    }
}

/// Where a tracer drops a packet that has passed all other chains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Stop {
    /// The tracer does not drop the packet.
    Never,
    /// The tracer drops a routed packet just before it would leave the network namespace.
    BeforeLeaving,
    /// The tracer drops a routed or bridged packet just before it would leave the network namespace. It also drops a
    /// packet just before it would reach a local socket.
    BeforeDelivery,
    /// The tracer gives a UDP packet an invalid length just before it would reach a local socket. The kernel then
    /// discards the packet without an ICMP error. Unlike a dropped packet, it still opens a conntrack entry.
    AtUdpSocket,
}

impl Stop {
    /// Whether the tracer drops the packet at the end of `hook`, in a table of `family`.
    fn applies_to(self, family: TableFamily, hook: HookPoint) -> bool {
        match (family, hook) {
            (TableFamily::Inet, HookPoint::Postrouting) => matches!(self, Self::BeforeLeaving | Self::BeforeDelivery),
            (TableFamily::Inet, HookPoint::Input) | (_, HookPoint::Postrouting) => self == Self::BeforeDelivery,
            _ => false,
        }
    }
}

/// Traces packets for as long as this value exists.
///
/// The tracer's nftables tables are owned by a netlink socket. The kernel deletes them when that socket is closed, so
/// they disappear even if the process is killed.
#[derive(Debug)]
pub struct Tracer {
    /// The netlink socket that owns the tracer's nftables tables.
    nft: Nft,
    /// The netlink socket that receives the kernel's trace events.
    events: Netlink,
    table_name: String,
    patterns: Vec<Pattern>,
    /// For each traced packet, the index in `patterns` of the pattern that it has matched. The key is the trace id that
    /// the kernel has given to the packet.
    pattern_by_id: HashMap<u32, usize>,
    /// The devices to which [`Tracer::stop_at_egress`] has already attached a chain.
    egress_devices: Vec<String>,
}

impl Tracer {
    /// Begins to trace the packets that match `patterns`, in the IP hooks of the calling thread's network namespace. If
    /// several patterns match a packet, the first of these patterns applies.
    pub fn start(patterns: Vec<Pattern>) -> Result<Self, KernelError> {
        let events = Netlink::open(netlink::NETFILTER)
            .and_then(|mut socket| socket.join(NFNLGRP_NFTRACE).map(|()| socket))
            .map_err(|error| KernelError::io("subscribe to the kernel's packet trace", &error))?;
        // Enlarging the buffer fails with EPERM in a user namespace. Ignore that: the default size is enough for a
        // single trace.
        let _ = setsockopt(events.socket(), sockopt::RcvBufForce, &EVENT_QUEUE_BYTES);
        let (nft, _) = Nft::open(&[])?;
        // `RandomState` has a random seed, so the hash serves as a random number.
        let table_name = format!("{TRACE_TABLE_PREFIX}{:08x}", RandomState::new().hash_one(()) as u32);

        let mut tracer =
            Self { nft, events, table_name, patterns, pattern_by_id: HashMap::new(), egress_devices: Vec::new() };
        match tracer.add_checkpoints(TableFamily::Inet) {
            Err(error) if matches!(error.errno, EINVAL | EOPNOTSUPP) => {
                Err(KernelError::new("trace packets", error.errno, "tracing needs Linux 5.12 or later, with nftables"))
            }
            added => added.map(|()| tracer),
        }
    }

    /// Also traces frames inside of bridges. Fails without `CONFIG_NF_TABLES_BRIDGE`.
    pub fn watch_bridges(&mut self) -> Result<(), KernelError> {
        self.add_checkpoints(TableFamily::Bridge)
    }

    /// Extends the trace to the netdev ingress hook of `devices`, to show what other programs' nftables chains do
    /// there. A device that has no such chain is skipped.
    pub fn watch_ingress(&mut self, devices: &[String]) -> Result<(), KernelError> {
        let chains = self.nft.chains(None)?;
        let foreign_chains = chains.iter().filter(|chain| !chain.table.starts_with(TRACE_TABLE_PREFIX));
        // A chain can be attached to a wildcard like `veth*`. In `chain.devices`, that wildcard appears as `veth`, so
        // treat every name there as a prefix.
        let prefixes = Vec::from_iter(foreign_chains.flat_map(|chain| &chain.devices));
        let mut devices = devices.to_vec();
        devices.retain(|device| prefixes.iter().any(|prefix| device.starts_with(*prefix)));
        if devices.is_empty() {
            return Ok(());
        }

        let (table, mut steps) = self.plan_table(TableFamily::Netdev);
        for (number, device) in devices.into_iter().enumerate() {
            let name = format!("{}-{number}", chain_name(HookPoint::Prerouting, Position::First));
            steps.push(Step::AddDeviceChain {
                table,
                name: name.clone(),
                device,
                hook_number: NF_NETDEV_INGRESS,
                priority: FIRST_PRIORITY,
            });
            steps.extend(self.plan_rules(table, &name, HookPoint::Prerouting, Position::First));
        }
        self.nft.commit(&steps)
    }

    /// Adds a chain to the egress hook of `device`. The chain drops each packet that matches one of the tracer's
    /// patterns and must not leave. The egress hook needs Linux 5.16 or later.
    ///
    /// The purpose is to keep a firewall's response to a test packet from being sent out. A `reject` rule responds with
    /// a TCP reset or an ICMP error, which the tracer's checkpoint chains normally drop. But with `br_netfilter`, or if
    /// the rule is in a `netdev` table, the kernel sends the response directly out of the device on which the test
    /// packet has arrived. Only the device's egress hook sees such a response.
    pub fn stop_at_egress(&mut self, device: &str) -> Result<(), KernelError> {
        if self.egress_devices.iter().any(|known| known == device) {
            return Ok(());
        }
        let table = Table::with_name(TableFamily::Netdev, format!("{}-egress", self.table_name));
        let mut steps = Vec::new();
        if self.egress_devices.is_empty() {
            steps.push(Step::AddOwnedTable(table));
        }

        let chain = format!("egress-{}", self.egress_devices.len());
        steps.push(Step::AddDeviceChain {
            table,
            name: chain.clone(),
            device: device.to_owned(),
            hook_number: NF_NETDEV_EGRESS,
            priority: LAST_PRIORITY,
        });
        for pattern in &self.patterns {
            let Some(rule) = pattern.to_rule(table.family) else { continue };
            let is_stopped = pattern.stop.applies_to(TableFamily::Inet, HookPoint::Postrouting);
            let verdict = if is_stopped { Verdict::Drop } else { Verdict::Accept };
            steps.push(Step::AddRule(table, chain.clone(), rule.verdict(verdict)));
        }
        self.nft.commit(&steps)?;
        self.egress_devices.push(device.to_owned());
        Ok(())
    }

    /// Returns the pending events without blocking, each with the index of its packet's pattern.
    pub fn read(&mut self) -> Result<Vec<(usize, Event)>, KernelError> {
        let mut events = Vec::new();
        loop {
            let received = self.events.receive_now(|message| {
                events.extend(event::parse(&message, &self.table_name, &mut self.pattern_by_id));
                true
            });
            if received.as_ref().is_err_and(|error| error.raw_os_error() == Some(nix::libc::ENOBUFS)) {
                let reason = "too many events arrived; remove other firewall rules that trace packets (`nftrace` in \
                              nftables, `-j TRACE` in iptables), and try again";
                return Err(KernelError::other("read the kernel's packet trace", reason));
            }
            if !received.map_err(|error| KernelError::io("read the kernel's packet trace", &error))? {
                return Ok(events);
            }
        }
    }

    /// Creates the tracer's table of `family`, with two checkpoints in each hook.
    fn add_checkpoints(&mut self, family: TableFamily) -> Result<(), KernelError> {
        let (table, mut steps) = self.plan_table(family);
        for hook in HOOKS {
            for (position, priority) in [(Position::First, FIRST_PRIORITY), (Position::Last, LAST_PRIORITY)] {
                let chain = chain_name(hook, position);
                steps.push(Step::AddChain(table, chain.clone(), Some(Hook::filter(hook, priority))));
                steps.extend(self.plan_rules(table, &chain, hook, position));
            }
        }
        self.nft.commit(&steps)
    }

    /// Returns the tracer's table of `family`, and the transaction steps that create it.
    ///
    /// The table gets two chains for each pattern, where N is the pattern's index: `pass-N` is empty, and `stop-N`
    /// drops the packet. The base chains send a matching packet to one of the two. The kernel's trace event names the
    /// target chain, which reveals the pattern that has matched.
    fn plan_table(&self, family: TableFamily) -> (Table, Vec<Step>) {
        let table = Table::with_name(family, self.table_name.clone());
        let mut steps = vec![Step::AddOwnedTable(table)];
        for index in 0..self.patterns.len() {
            steps.push(Step::AddChain(table, format!("pass-{index}"), None));
            steps.push(Step::AddChain(table, format!("stop-{index}"), None));
            steps.push(Step::AddRule(table, format!("stop-{index}"), Rule::default().verdict(Verdict::Drop)));
        }
        (table, steps)
    }

    /// Plans the rules for one of the tracer's base chains: for each pattern, a rule that sets `nftrace` on matching
    /// packets.
    fn plan_rules(&self, table: Table, chain: &str, hook: HookPoint, position: Position) -> Vec<Step> {
        let mut steps = Vec::new();
        for (index, pattern) in self.patterns.iter().enumerate() {
            let Some(mut rule) = pattern.to_rule(table.family) else { continue };
            let is_stopped = position == Position::Last && pattern.stop.applies_to(table.family, hook);
            let target = if is_stopped { format!("stop-{index}") } else { format!("pass-{index}") };
            let is_before_socket =
                (table.family, hook, position) == (TableFamily::Inet, HookPoint::Input, Position::Last);
            if is_before_socket && pattern.stop == Stop::AtUdpSocket {
                rule = rule.set(UDP_LENGTH, u16::MAX.to_be_bytes(), None);
            }
            // In nft's syntax: `meta nftrace set 1 goto TARGET`.
            rule = rule.then([Expression::Immediate(vec![1]), Expression::SetTrace]).verdict(Verdict::Goto(target));
            steps.push(Step::AddRule(table, chain.to_owned(), rule));
        }
        steps
    }
}

impl AsFd for Tracer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.events.socket().as_fd()
    }
}

/// Returns the name of one of the tracer's base chains, like `forward-first`.
fn chain_name(hook: HookPoint, position: Position) -> String {
    format!("{hook:?}-{position:?}").to_ascii_lowercase()
}
