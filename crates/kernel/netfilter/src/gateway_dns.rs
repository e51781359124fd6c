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

use crate::nftables::definition::{Chain, have_all_rules, set};
use crate::wire::{
    DataType, Element, Expression, Hook, HookPoint, Key, MAX_STEPS, Nft, Operator, Request, Rule, Selector, Set, Step,
    Table, TableFamily, Verdict,
};

/// Inside a container, `table inet cnm-resolver` redirects DNS queries. That table and this one need different names:
/// if cnm itself runs in a container, that network namespace has both.
pub(crate) const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-gateway-dns" };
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
    /// The generation at which `check` last found the sets complete.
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

        let chains = chains(self.port);
        let TableState { mut nft, has_rules, .. } = open(&chains)?;
        let mut is_updated = false;
        let mut may_have_deleted = true;
        // If the rules are intact and the contents of the sets are known, change only the elements that differ.
        if let Some(installed) = self.installed.take()
            && has_rules
        {
            let mut steps = Vec::from_iter(subtract_elements(&installed, &wanted).into_iter().map(Step::DeleteElement));
            may_have_deleted = !steps.is_empty();
            steps.extend(subtract_elements(&wanted, &installed).into_iter().map(Step::AddElement));
            // The update fails if another program has deleted one of the elements. Then replace the whole table.
            is_updated = commit_in_chunks(&mut nft, &steps).is_ok();
        }

        if !is_updated {
            let mut steps = Vec::new();
            // Delete only a table that exists: any deletion in nf_tables costs an RCU grace period, which would delay
            // the container's start.
            if nft.ask(&[Request::Table(TABLE)])?.replies[0].exists() {
                steps.extend(delete_table());
            }
            steps.extend(create_table(&chains, &wanted));
            commit_in_chunks(&mut nft, &steps)?;
        }
        self.installed = Some(wanted);

        if may_have_deleted {
            close_in_background(nft);
        }
        Ok(())
    }

    /// Whether all rules and set elements that [`Self::set`] has installed still exist. If any is missing, the next
    /// call of [`Self::set`] recreates the whole table `cnm-gateway-dns`.
    pub fn check(&mut self) -> Result<bool, KernelError> {
        let Some(installed) = &self.installed else { return Ok(false) };
        if installed.is_empty() {
            return Ok(true);
        }

        let TableState { mut nft, generation, has_rules } = open(&chains(self.port))?;
        // If the generation is unchanged, nothing in nf_tables has changed, so the sets are still complete.
        if has_rules && self.checked_generation == Some(generation) {
            return Ok(true);
        }

        let listed = nft.elements(&GATEWAYS.iter().chain(&CONTAINERS).collect::<Vec<_>>())?;
        let keys: BTreeSet<&[u8]> = listed.iter().map(|element| element.key.as_slice()).collect();
        let required = all_elements(installed);
        if !has_rules || required.iter().any(|element| !keys.contains(element.key.as_slice())) {
            self.installed = None;
        }
        self.checked_generation = self.installed.is_some().then_some(generation);
        Ok(self.installed.is_some())
    }

    /// Ends the redirection by deleting `table inet cnm-gateway-dns`, if that table exists.
    pub fn delete() -> Result<(), KernelError> {
        // A kernel without nf_tables has no table.
        let Some((mut nft, view)) = Nft::open_if_available(&[Request::Table(TABLE)])? else { return Ok(()) };
        if view.replies.iter().any(|reply| reply.exists()) {
            nft.commit(&delete_table())?;
            close_in_background(nft);
        }
        Ok(())
    }
}

/// Closes an nf_tables socket in another thread. After rules or elements were deleted, close(2) blocks for 10 to 20 ms,
/// which would delay DNS queries.
fn close_in_background(nft: Nft) {
    std::thread::spawn(move || drop(nft));
}

/// Commits the steps in as many transactions as the socket's buffer requires.
fn commit_in_chunks(nft: &mut Nft, steps: &[Step]) -> Result<(), KernelError> {
    steps.chunks(MAX_STEPS).try_for_each(|chunk| nft.commit(chunk))
}

/// An open nf_tables netlink socket, and the state of `table inet cnm-gateway-dns` that was read through it.
struct TableState {
    nft: Nft,
    generation: u32,
    /// Whether all chains exist and have all their rules.
    has_rules: bool,
}

fn open(chains: &[Chain]) -> Result<TableState, KernelError> {
    let requests: Vec<Request<'_>> = chains.iter().map(|chain| Request::Chain(TABLE, &chain.name)).collect();
    let (nft, view) = Nft::open(&requests)?;
    Ok(TableState { nft, generation: view.generation, has_rules: have_all_rules(chains, &view.replies) })
}

/// Returns the steps that delete the table `cnm-gateway-dns`. Deleting a missing table would fail, so the first step
/// creates the table if it does not exist.
fn delete_table() -> [Step; 2] {
    [Step::AddTable(TABLE, ""), Step::DeleteTable(TABLE)]
}

fn create_table(chains: &[Chain], clients: &GatewayClients) -> Vec<Step> {
    let mut steps = vec![Step::AddTable(TABLE, "DNS queries to the gateways are answered by cnm-resolver")];
    steps.extend(GATEWAYS.iter().chain(&CONTAINERS).map(Step::AddSet));
    steps.extend(chains.iter().flat_map(Chain::create));
    steps.extend(all_elements(clients).into_iter().map(Step::AddElement));
    steps
}

fn all_elements(clients: &GatewayClients) -> Vec<Element> {
    subtract_elements(clients, &GatewayClients::new())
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

/// Returns all chains in creation order: the target of a jump comes first. The resolver listens on `port`.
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

    let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook, rules };
    vec![
        chain(TO_RESOLVER, None, to_resolver.into()),
        chain(SELECT_SERVER, None, select_server_rules(port)),
        chain(
            "queries",
            Some(LATE_INPUT),
            once(accept_other_ports(Selector::DPORT, &[DNS_PORT, port])).chain(queries).collect(),
        ),
        chain(
            "forged-queries",
            Some(Hook::RAW),
            once(accept_other_ports(Selector::DPORT, &[DNS_PORT])).chain(forged).collect(),
        ),
        chain(
            "responses",
            Some(EARLY_OUTPUT),
            once(accept_other_ports(Selector::SPORT, &[port])).chain(responses).collect(),
        ),
    ]
}

/// Returns the rules that choose the DNS server for a query to a gateway address. The network's local containers always
/// get `cnm-resolver`. Other clients get it only if no other server listens on port 53.
fn select_server_rules(port: u16) -> Vec<Rule> {
    let mut rules = Vec::new();
    for protocol in PROTOCOLS {
        rules.push(
            Rule::default()
                .port(protocol, Selector::DPORT, port)
                .verdict(Verdict::Drop)
                .comment("clients must reach cnm-resolver through port 53"),
        );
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
        let socket = [
            Expression::SocketTransparent,
            Expression::Compare { operator: Operator::Equal, bytes: vec![is_transparent] },
        ];
        rules.push(
            Rule::default()
                .then(socket)
                .verdict(Verdict::Accept)
                .comment("leave other clients to another DNS server, if one listens on port 53"),
        );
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
