//! The nftables table that translates virtual addresses to the addresses of replicas. It is in the network namespace of
//! the client's container, so a replica sees the client's address, and its replies pass the translation on their way
//! back.
//!
//! Each service has a chain with one DNAT rule for each address family in which it has replicas. The base chains are
//! never deleted while a service remains: without a NAT chain, the kernel would stop translating open connections.

use std::collections::BTreeSet;
use std::net::IpAddr;

use DataType::{Integer, Ipv4, Ipv6, Port};
use model::{Family, KernelError, Protocol, VirtualAddress};
use netlink::read_ip;

use crate::balancing::choose;
use crate::nftables::definition::{Chain, have_all_rules};
use crate::wire::{
    ANONYMOUS, DataType, Element, Expression, Hook, HookPoint, Key, Nft, Reply, Request, Rule, Selector, Set, Step,
    Table, TableFamily, Value, Verdict,
};

pub(crate) const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-services" };
const REFUSE_CHAIN: &str = "refuse";
/// The longest comment that nft(8) accepts when it restores a saved ruleset.
const MAX_COMMENT: usize = 127;

/// The sets of one address family.
struct FamilySets {
    /// Maps each virtual address to its service's chain.
    services: Set,
    /// The virtual addresses once more, because a filter chain cannot use a map that leads to NAT rules.
    addresses: Set,
    /// The virtual addresses whose refused connections get a second try.
    retry_addresses: Set,
    /// The connections (virtual address and local port) that have recently got their second try.
    retried: Set,
    /// The anonymous map from a hash to a replica.
    replicas: Set,
}

const fn set(name: &'static str, key: &'static [DataType], value: Value) -> Set {
    Set { table: TABLE, name, key, value, intervals: false, anonymous_id: 0 }
}

static SETS4: FamilySets = FamilySets {
    services: set("services4", &[Ipv4], Value::Verdict),
    addresses: set("addresses4", &[Ipv4], Value::None),
    retry_addresses: set("retry_addresses4", &[Ipv4], Value::None),
    retried: set("retried4", &[Ipv4, Port], Value::Timeout(3)),
    replicas: Set { anonymous_id: 1, ..set(ANONYMOUS, &[Integer], Value::Data(&[Ipv4])) },
};
static SETS6: FamilySets = FamilySets {
    services: set("services6", &[Ipv6], Value::Verdict),
    addresses: set("addresses6", &[Ipv6], Value::None),
    retry_addresses: set("retry_addresses6", &[Ipv6], Value::None),
    retried: set("retried6", &[Ipv6, Port], Value::Timeout(3)),
    replicas: Set { anonymous_id: 2, ..set(ANONYMOUS, &[Integer], Value::Data(&[Ipv6])) },
};

fn sets(family: Family) -> &'static FamilySets {
    if family.is_v6() { &SETS6 } else { &SETS4 }
}

/// Where a virtual address leads.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceTargets {
    /// The addresses of the replicas that get new connections.
    pub replicas: BTreeSet<IpAddr>,
    /// Whether a TCP connection gets a second try when a replica refuses it. A replica that is being stopped may close
    /// its port a moment before the client's rules change.
    pub retries: bool,
}

/// The table in the network namespace of the thread that has opened it.
#[derive(Debug)]
pub struct ServiceTable {
    nft: Nft,
    exists: bool,
}

impl ServiceTable {
    /// Opens a netlink socket.
    pub fn open() -> Result<Self, KernelError> {
        let (nft, view) = Nft::open(&[Request::Table(TABLE)])?;
        Ok(Self { nft, exists: view.replies[0].exists() })
    }

    /// Adds a service, or replaces its rules, in one transaction. Also restores what the services share. `name` is for
    /// people who list the rules.
    pub fn set(&mut self, name: &str, address: VirtualAddress, targets: &ServiceTargets) -> Result<(), KernelError> {
        let chain = chain_name(address);
        let mut steps = self.plan_base()?;
        steps.extend([Step::EnsureChain(TABLE, chain.clone()), Step::FlushChain(TABLE, chain.clone())]);
        for family in Family::BOTH {
            let replicas = targets.replicas.iter().filter(|replica| Family::of(**replica) == family);
            let keys = replicas.map(|replica| Key::default().address(*replica));
            let Some(choice) = choose(family, &sets(family).replicas, keys) else { continue };
            let rule =
                Rule::default().family(family).then(choice.expressions).then([Expression::DnatAddress { family }]);
            steps.extend(choice.steps);
            steps.push(Step::AddRule(TABLE, chain.clone(), rule.comment(name.get(..MAX_COMMENT).unwrap_or(name))));
        }

        for (element, exists) in self.find_elements(address)? {
            let is_wanted = targets.retries || !is_for_retries(&element);
            if is_wanted && !exists {
                steps.push(Step::AddElement(element));
            } else if exists && !is_wanted {
                steps.push(Step::DeleteElement(element));
            }
        }
        self.nft.commit(&steps)?;
        self.exists = true;
        Ok(())
    }

    /// Whether the table has everything that [`ServiceTable::set`] has written for a service.
    pub fn has(&mut self, address: VirtualAddress, targets: &ServiceTargets) -> Result<bool, KernelError> {
        let families = BTreeSet::from_iter(targets.replicas.iter().map(|replica| Family::of(*replica)));
        let has_elements =
            self.find_elements(address)?.iter().all(|(element, exists)| *exists || is_for_retries(element));
        Ok(has_elements
            && self.plan_base()?.is_empty()
            && self.nft.rules(TABLE, &chain_name(address))?.len() >= families.len())
    }

    /// Deletes all services except those in `kept`. Deletes the table with the last service.
    pub fn retain(&mut self, kept: &BTreeSet<VirtualAddress>) -> Result<(), KernelError> {
        if !self.exists {
            return Ok(());
        }
        if kept.is_empty() {
            self.exists = false;
            return self.nft.commit(&[Step::DeleteTable(TABLE)]);
        }

        for element in self.nft.elements(&[&SETS4.services])? {
            let Some(IpAddr::V4(address)) = read_ip(&element.key) else { continue };
            let address = VirtualAddress(address);
            if !kept.contains(&address) {
                let existing = self.find_elements(address)?.into_iter().filter(|(_, exists)| *exists);
                let mut steps = Vec::from_iter(existing.map(|(element, _)| Step::DeleteElement(element)));
                steps.push(Step::DeleteChain(TABLE, chain_name(address)));
                self.nft.commit(&steps)?;
            }
        }
        Ok(())
    }

    /// Returns each element that a service can have, and whether the kernel has it.
    fn find_elements(&mut self, address: VirtualAddress) -> Result<Vec<(Element, bool)>, KernelError> {
        let mut elements = Vec::new();
        for family in Family::BOTH {
            let element = |set| Element::new(set, Key::default().address(address.ip(family)));
            let jump = Element { verdict: Some(Verdict::Goto(chain_name(address))), ..element(&sets(family).services) };
            elements.extend([jump, element(&sets(family).addresses), element(&sets(family).retry_addresses)]);
        }
        let replies = self.nft.ask(&Vec::from_iter(elements.iter().map(Request::Element)))?.replies;
        Ok(elements.into_iter().zip(replies.iter().map(Reply::exists)).collect())
    }

    /// Returns the steps that create or restore the table, its sets and its base chains. Empty if they are complete.
    fn plan_base(&mut self) -> Result<Vec<Step>, KernelError> {
        let chains = base_chains();
        let requests = Vec::from_iter(chains.iter().map(|chain| Request::Chain(TABLE, &chain.name)));
        let replies = self.nft.ask(&requests)?.replies;
        if have_all_rules(&chains, &replies) {
            return Ok(Vec::new());
        }

        let mut steps = vec![Step::AddTable(TABLE, "virtual addresses of services; made by cnm-resolver")];
        for sets in Family::BOTH.map(sets) {
            steps.extend([&sets.services, &sets.addresses, &sets.retry_addresses, &sets.retried].map(Step::AddSet));
        }
        for (chain, reply) in chains.iter().zip(replies) {
            if reply.exists() { steps.extend(chain.replace_rules()) } else { steps.extend(chain.create()) }
        }
        Ok(steps)
    }
}

fn chain_name(address: VirtualAddress) -> String {
    format!("service-{}", address.0)
}

fn is_for_retries(element: &Element) -> bool {
    Family::BOTH.iter().any(|family| *element.set == sets(*family).retry_addresses)
}

/// Returns the chains that all services share, in creation order.
fn base_chains() -> Vec<Chain> {
    let translate = |family| {
        let rule = Rule::default().family(family).lookup(&[Selector::daddr(family)], &sets(family).services);
        rule.comment("load-balance between the replicas of a service")
    };
    // A reject in the NAT chain would not reach the client, which would then wait for its timeout.
    let untranslated = |family| {
        let rule = Rule::default().family(family).lookup(&[Selector::daddr(family)], &sets(family).addresses);
        rule.verdict(Verdict::Goto(REFUSE_CHAIN.into())).comment("the address is not translated: it has no replica")
    };
    let refuse = vec![
        Rule::default().invalid().verdict(Verdict::Drop).comment("a stray packet must not reset its connection"),
        Rule::default().l4proto(Protocol::Tcp.number()).then([Expression::RejectWithReset]),
        Rule::default().then([Expression::Reject]),
    ];
    // conntrack forgets a connection when it sees the reset. So the client's repeated SYN is load-balanced anew.
    let retry = |family| {
        let source = Selector::saddr(family);
        let refused = Rule::default().refusal().family(family).lookup(&[source], &sets(family).retry_addresses);
        let first = refused.once_per_key(&[source, Selector::DPORT], &sets(family).retried);
        first.verdict(Verdict::Drop).comment("drop a replica's first refusal, so that the retry gets one that listens")
    };

    let chain = |name: &str, hook, rules| Chain { table: TABLE, name: name.into(), hook, rules };
    vec![
        chain(REFUSE_CHAIN, None, refuse),
        // The container's own iptables rules, at priority -100, take precedence.
        chain("translate", Some(Hook::nat(HookPoint::Output, -99)), Family::BOTH.map(translate).into()),
        chain("untranslated", Some(Hook::OUTPUT), Family::BOTH.map(untranslated).into()),
        // At priority 100, NAT has given a reply the virtual address as its source.
        chain("retry", Some(Hook::filter(HookPoint::Input, 101)), Family::BOTH.map(retry).into()),
    ]
}
