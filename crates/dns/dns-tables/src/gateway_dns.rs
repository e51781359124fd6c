//! Redirects DNS queries from port 53 of the networks' gateway addresses to the sockets of `cnm-resolver`. This leaves
//! port 53 of the host free for another DNS server.
//!
//! The resolver listens at the gateway addresses, on a port other than 53. The rules in `table inet cnm-gateway-dns`
//! change a query's destination port from 53 to the resolver's port, and change the response's source port back to 53.
//! A query is rewritten after it has passed all other chains, and a response is rewritten before it passes any of them.
//! So the host's firewall and connection tracking see only port 53.
//!
//! If another DNS server does listen on port 53, a query is redirected only if it comes from a local container of the
//! gateway's network. The rules look up the addresses of gateways and local containers in nftables sets.
//!
//! The rules rewrite each packet instead of using NAT, which decides only once per connection. So a change of the rules
//! applies at once, even to clients that keep their socket.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::net::IpAddr;

use DataType::{Ipv4, Ipv6};
use model::{Family, KernelError, Protocol};
use nf_tables::definition::{Chain, GATEWAY_DNS_TABLE, set};
use nf_tables::private_table::{self, PrivateTable, Rewrite, commit_in_chunks};
use nf_tables::wire::{
    DataType, Element, Expression, Hook, HookPoint, Key, Nft, Operator, Rule, Selector, Set, Step, Table, TableFamily,
    Verdict, View,
};

/// Inside a container, `table inet cnm-resolver` redirects DNS queries. That table and this one need different names:
/// if cnm itself runs in a container, that network namespace has both.
const TABLE: Table = Table { family: TableFamily::Inet, name: GATEWAY_DNS_TABLE };
const DNS_PORT: u16 = 53;
const PROTOCOLS: [Protocol; 2] = [Protocol::Udp, Protocol::Tcp];

/// An input hook that runs after the chains of firewalls, and after source NAT.
const LATE_INPUT: Hook = Hook::filter(HookPoint::Input, 200);
/// An output hook that runs before the table `raw` and conntrack.
const EARLY_OUTPUT: Hook = Hook::filter(HookPoint::Output, -350);
/// The chain that decides whether a DNS query to a gateway address goes to `cnm-resolver` or to another DNS server on
/// the host.
const SELECT_SERVER: &str = "select-server";
/// The chain that changes a DNS query's destination port from 53 to the port of `cnm-resolver`.
const TO_RESOLVER: &str = "to-resolver";

/// The gateways at which the resolver has sockets, for IPv4 and IPv6.
static GATEWAYS: [Set; 2] =
    [Set { table: TABLE, ..set("gateways4", &[Ipv4]) }, Set { table: TABLE, ..set("gateways6", &[Ipv6]) }];
/// Pairs of a container's address and its gateway, for IPv4 and IPv6.
static CONTAINERS: [Set; 2] = [
    Set { table: TABLE, ..set("containers4", &[Ipv4, Ipv4]) },
    Set { table: TABLE, ..set("containers6", &[Ipv6, Ipv6]) },
];

/// Maps each gateway address to the addresses of its local containers. These containers' DNS queries go to
/// `cnm-resolver` even if another DNS server listens on port 53.
pub type GatewayClients = BTreeMap<IpAddr, BTreeSet<IpAddr>>;

/// Manages `table inet cnm-gateway-dns`. Its methods act on the network namespace of the calling thread.
#[derive(Debug)]
pub struct GatewayRedirection {
    /// The port of the resolver's sockets.
    port: u16,
    /// The gateways and containers that the kernel's sets contain, or `None` if unknown. With this copy, an update does
    /// not need to read the sets from the kernel.
    installed: Option<GatewayClients>,
    /// The generation at which `check` last found the table intact.
    checked_generation: Option<u32>,
}

impl GatewayRedirection {
    /// Returns a redirection for a resolver that listens on `port` at each gateway address. No rules are installed
    /// until [`Self::set`] is called.
    #[must_use]
    pub const fn new(port: u16) -> Self {
        Self { port, installed: None, checked_generation: None }
    }

    /// Redirects the DNS queries that are addressed to the `wanted` gateways, and no others. Without gateways, the
    /// table is deleted.
    ///
    /// # Errors
    /// If a kernel module is missing, or if a user namespace other than the initial one owns the network namespace. In
    /// such a namespace, the kernel refuses rules that rewrite packet headers.
    pub fn set(&mut self, wanted: GatewayClients) -> Result<(), KernelError> {
        if wanted.is_empty() {
            // If the previous call had no gateways either, it has deleted the table already.
            if self.installed.take().is_none_or(|installed| !installed.is_empty()) {
                Self::delete()?;
            }
            self.installed = Some(wanted);
            return Ok(());
        }

        let (mut nft, _) = Nft::open(&[])?;
        let mut is_updated = false;
        let mut may_have_deleted = true;
        // If the rules are intact and the contents of the sets are known, change only the elements that differ.
        if let Some(installed) = self.installed.take()
            && describe(self.port, None).is_intact(&mut nft)?
        {
            let mut steps = Vec::from_iter(subtract_elements(&installed, &wanted).into_iter().map(Step::DeleteElement));
            may_have_deleted = !steps.is_empty();
            steps.extend(subtract_elements(&wanted, &installed).into_iter().map(Step::AddElement));
            // The update fails if another program has deleted one of the elements.
            is_updated = commit_in_chunks(&mut nft, &steps).is_ok();
        }
        if !is_updated {
            may_have_deleted = true;
            describe(self.port, Some(&wanted)).restore(&mut nft, Rewrite::All)?;
        }
        self.installed = Some(wanted);

        if may_have_deleted {
            close_in_background(nft);
        }
        Ok(())
    }

    /// Whether the table that [`Self::set`] has written is intact. If not, the next call of [`Self::set`] restores it.
    pub fn check(&mut self) -> Result<bool, KernelError> {
        let Some(installed) = &self.installed else { return Ok(false) };
        if installed.is_empty() {
            return Ok(true);
        }

        let (mut nft, View { generation, .. }) = Nft::open(&[])?;
        // If the generation is unchanged, nothing in nf_tables has changed.
        if self.checked_generation != Some(generation) && !describe(self.port, Some(installed)).is_intact(&mut nft)? {
            self.installed = None;
        }
        self.checked_generation = self.installed.is_some().then_some(generation);
        Ok(self.installed.is_some())
    }

    /// Ends the redirection by deleting `table inet cnm-gateway-dns`, if that table exists.
    pub fn delete() -> Result<(), KernelError> {
        // A kernel without nf_tables has no table.
        let Some((mut nft, _)) = Nft::open_if_available(&[])? else { return Ok(()) };
        if private_table::delete(&mut nft, TABLE)? {
            close_in_background(nft);
        }
        Ok(())
    }
}

/// Closes an nf_tables socket in another thread. After rules or elements were deleted, close(2) blocks for 10 to 20 ms,
/// which would delay DNS queries.
fn close_in_background(nft: Nft) {
    // Without a thread, the socket is closed here.
    let _ = std::thread::Builder::new().spawn(move || drop(nft));
}

/// Describes the table for a resolver that listens on `port`. Without `clients`, the sets' elements are left out.
fn describe(port: u16, clients: Option<&GatewayClients>) -> PrivateTable {
    PrivateTable {
        table: TABLE,
        comment: "DNS queries to the gateways are answered by cnm-resolver",
        sets: GATEWAYS.iter().chain(&CONTAINERS).collect(),
        elements: clients.map(|clients| subtract_elements(clients, &GatewayClients::new())),
        chains: chains(port),
        is_whole: true,
    }
}

/// Returns the set elements for the gateways and containers that are in `clients`, but not in `other`.
fn subtract_elements(clients: &GatewayClients, other: &GatewayClients) -> Vec<Element> {
    let mut elements = Vec::new();
    let none = BTreeSet::new();
    for (&gateway, containers) in clients {
        let family = Family::of(gateway);
        if !other.contains_key(&gateway) {
            elements.push(Element::new(of_family(&GATEWAYS, family), Key::default().address(gateway)));
        }
        for &container in containers.difference(other.get(&gateway).unwrap_or(&none)) {
            let key = Key::default().address(container).address(gateway);
            elements.push(Element::new(of_family(&CONTAINERS, family), key));
        }
    }
    elements
}

fn of_family(sets: &'static [Set; 2], family: Family) -> &'static Set {
    &sets[usize::from(family.is_v6())]
}

fn chains(port: u16) -> Vec<Chain> {
    let to_resolver = PROTOCOLS.map(|protocol| {
        Rule::default()
            .l4proto(protocol.number())
            .set_port(protocol, Selector::DPORT, port)
            .comment("redirect the query to cnm-resolver's port")
    });
    let queries = Family::BOTH.map(|family| {
        to_gateway(Rule::default(), family)
            .verdict(Verdict::Goto(SELECT_SERVER.into()))
            .comment("choose the DNS server for a query to a network's gateway")
    });
    // The resolver identifies a container by its source address, so drop queries that fail the reverse path check. Only
    // UDP needs this check: a TCP connection cannot be opened from a forged address.
    let forged = Family::BOTH.map(|family| {
        let query = to_gateway(Rule::default().port(Protocol::Udp, Selector::DPORT, DNS_PORT), family);
        query
            .not_by_reverse_path()
            .verdict(Verdict::Drop)
            .comment("drop queries from a forged address, by which cnm-resolver would identify the container")
    });
    let responses = Family::BOTH.into_iter().flat_map(|family| {
        PROTOCOLS.map(|protocol| {
            let response = Rule::default().port(protocol, Selector::SPORT, port).family(family);
            let response = response.lookup(&[Selector::saddr(family)], of_family(&GATEWAYS, family));
            response
                .set_port(protocol, Selector::SPORT, DNS_PORT)
                .comment("give a response of cnm-resolver the source port 53")
        })
    });

    let queries = once(accept_other_ports(Selector::DPORT, &[DNS_PORT, port])).chain(queries);
    let forged = once(accept_other_ports(Selector::DPORT, &[DNS_PORT])).chain(forged);
    let responses = once(accept_other_ports(Selector::SPORT, &[port])).chain(responses);
    let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook, rules };
    vec![
        chain(TO_RESOLVER, None, to_resolver.into()),
        chain(SELECT_SERVER, None, select_server_rules(port)),
        chain("queries", Some(LATE_INPUT), queries.collect()),
        chain("forged-queries", Some(Hook::RAW), forged.collect()),
        chain("responses", Some(EARLY_OUTPUT), responses.collect()),
    ]
}

/// Returns the rules that choose the DNS server for a query to a gateway address. The network's local containers always
/// get `cnm-resolver`. Other clients get it only if no other server listens on port 53.
fn select_server_rules(port: u16) -> Vec<Rule> {
    let mut rules = Vec::new();
    for protocol in PROTOCOLS {
        let direct = Rule::default().port(protocol, Selector::DPORT, port);
        rules.push(direct.verdict(Verdict::Drop).comment("clients must reach cnm-resolver through port 53"));
    }
    let other_port = Rule::default().differs(Selector::DPORT, DNS_PORT.to_be_bytes());
    rules.push(other_port.verdict(Verdict::Accept).comment("skip packets other than DNS queries"));

    let to_resolver = Verdict::Goto(TO_RESOLVER.into());
    for family in Family::BOTH {
        let addresses = [Selector::saddr(family), Selector::daddr(family)];
        let of_container = Rule::default().family(family).lookup(&addresses, of_family(&CONTAINERS, family));
        rules.push(
            of_container.verdict(to_resolver.clone()).comment("the network's local containers always get cnm-resolver"),
        );
    }
    // The expression `socket transparent` serves as the test for another server on port 53, because it can match only
    // if a local socket would receive the packet. The expression's value, the socket's `IP_TRANSPARENT` option, is
    // irrelevant here. So there is one rule for the value 0 and one for 1.
    for is_transparent in [0, 1] {
        let comparison = Expression::Compare { operator: Operator::Equal, bytes: vec![is_transparent] };
        let rule = Rule::default().then([Expression::SocketTransparent, comparison]).verdict(Verdict::Accept);
        rules.push(rule.comment("leave other clients to another DNS server, if one listens on port 53"));
    }
    rules.push(
        Rule::default().verdict(to_resolver).comment("cnm-resolver answers the host, and containers on other hosts"),
    );
    rules
}

/// Returns a rule that accepts a packet if its port (`selector`) is not in `ports`. At the start of a chain, the rule
/// lets traffic other than DNS skip the remaining rules.
fn accept_other_ports(selector: Selector, ports: &[u16]) -> Rule {
    let rule = ports.iter().fold(Rule::default(), |rule, port| rule.differs(selector, port.to_be_bytes()));
    rule.verdict(Verdict::Accept).comment("skip packets other than DNS")
}

/// Appends `ip daddr @gateways4`, or the same for IPv6.
fn to_gateway(rule: Rule, family: Family) -> Rule {
    rule.family(family).lookup(&[Selector::daddr(family)], of_family(&GATEWAYS, family))
}
