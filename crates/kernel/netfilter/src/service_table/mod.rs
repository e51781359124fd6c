//! The nftables table that translates virtual addresses to the addresses of replicas. It is in the network namespace of
//! the client's container, so a replica sees the client's address, and its replies pass the translation on their way
//! back.
//!
//! Each service has a chain with one DNAT rule for each address family in which it has replicas. The base chains are
//! never deleted while a service remains: without a NAT chain, the kernel would stop translating open connections.

use std::collections::BTreeSet;
use std::mem::take;
use std::net::IpAddr;

use DataType::{Integer, Ipv4, Ipv6, Port};
use model::{Family, KernelError, Protocol, VirtualAddress};

use crate::balancing::choose;
use crate::nftables::definition::Chain;
use crate::nftables::private_table::{self, PrivateTable, Rewrite, commit_in_chunks, plan_elements};
use crate::wire::{
    ANONYMOUS, DataType, Element, Expression, Hook, HookPoint, Key, MAX_STEPS, Nft, Reply, Request, Rule, Selector,
    Set, Step, Table, TableFamily, Value, Verdict,
};

pub(crate) const TABLE: Table = Table { family: TableFamily::Inet, name: "cnm-services" };
const REFUSE_CHAIN: &str = "refuse";
/// The longest comment that nft(8) accepts when it restores a saved ruleset.
const MAX_COMMENT: usize = 127;
/// The kernel validates the whole table in each transaction, which takes milliseconds with a thousand services.
const SERVICES_PER_TRANSACTION: usize = 16;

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
    /// The anonymous maps from a hash to a replica. Each service of a transaction needs one with another id.
    replicas: [Set; SERVICES_PER_TRANSACTION],
}

impl FamilySets {
    /// Returns the sets whose keys are virtual addresses.
    const fn of_addresses(&self) -> [&Set; 3] {
        [&self.services, &self.addresses, &self.retry_addresses]
    }
}

const fn set(name: &'static str, key: &'static [DataType], value: Value) -> Set {
    Set { table: TABLE, name, key, value, intervals: false, anonymous_id: 0 }
}

const fn replica_maps(first_id: u32, value: &'static [DataType]) -> [Set; SERVICES_PER_TRANSACTION] {
    let mut maps = [const { set(ANONYMOUS, &[Integer], Value::None) }; SERVICES_PER_TRANSACTION];
    let mut index = 0;
    while index < maps.len() {
        maps[index].value = Value::Data(value);
        maps[index].anonymous_id = first_id + index as u32;
        index += 1;
    }
    maps
}

static SETS4: FamilySets = FamilySets {
    services: set("services4", &[Ipv4], Value::Verdict),
    addresses: set("addresses4", &[Ipv4], Value::None),
    retry_addresses: set("retry_addresses4", &[Ipv4], Value::None),
    retried: set("retried4", &[Ipv4, Port], Value::Timeout(3)),
    replicas: replica_maps(100, &[Ipv4]),
};
static SETS6: FamilySets = FamilySets {
    services: set("services6", &[Ipv6], Value::Verdict),
    addresses: set("addresses6", &[Ipv6], Value::None),
    retry_addresses: set("retry_addresses6", &[Ipv6], Value::None),
    retried: set("retried6", &[Ipv6, Port], Value::Timeout(3)),
    replicas: replica_maps(200, &[Ipv6]),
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

/// A virtual address of a container.
#[derive(Debug)]
pub struct VirtualService<'a> {
    /// The name for people who list the rules.
    pub name: String,
    /// The address.
    pub address: VirtualAddress,
    /// Where the address leads.
    pub targets: &'a ServiceTargets,
}

/// The table in the network namespace of the thread that has opened it.
#[derive(Debug)]
pub struct ServiceTable {
    nft: Nft,
}

impl ServiceTable {
    /// Opens a netlink socket.
    pub fn open() -> Result<Self, KernelError> {
        Ok(Self { nft: Nft::open(&[])?.0 })
    }

    /// Adds services, or replaces their rules. Each service changes at once. Also restores what the services share.
    pub fn set(&mut self, services: &[VirtualService<'_>]) -> Result<(), KernelError> {
        let mut transaction = shared_part().plan(&mut self.nft, Rewrite::Damaged)?.begin(&mut self.nft)?;
        for chunk in services.chunks(SERVICES_PER_TRANSACTION) {
            for (index, service) in chunk.iter().enumerate() {
                let steps = self.plan(service, index)?;
                if index > 0 && transaction.len() + steps.len() > MAX_STEPS {
                    self.nft.commit(&take(&mut transaction))?;
                }
                transaction.extend(steps);
            }
            self.nft.commit(&take(&mut transaction))?;
        }
        Ok(())
    }

    /// Returns the steps that write a service. `map_index` selects its anonymous maps.
    fn plan(&mut self, service: &VirtualService<'_>, map_index: usize) -> Result<Vec<Step>, KernelError> {
        let (chain, replica_maps) = service.chain(map_index);
        let mut steps = vec![Step::EnsureChain(TABLE, chain.name.clone())];
        steps.extend(replica_maps);
        steps.extend(chain.replace_rules());

        let possible = possible_elements(service.address);
        let replies = self.nft.ask(&Vec::from_iter(possible.iter().map(Request::Element)))?.replies;
        steps.extend(plan_elements(replies.into_iter().filter_map(Reply::element).collect(), &service.elements()));
        Ok(steps)
    }

    /// Whether the table that [`ServiceTable::set`] has written for `services` is intact.
    pub fn is_intact(&mut self, services: &[VirtualService<'_>]) -> Result<bool, KernelError> {
        let mut table = shared_part();
        table.chains.extend(services.iter().map(|service| service.chain(0).0));
        table.elements = Some(services.iter().flat_map(VirtualService::elements).collect());
        table.is_whole = true;
        table.is_intact(&mut self.nft)
    }

    /// Deletes everything but the shared part and the `kept` services. Deletes the table with the last service.
    pub fn retain(&mut self, kept: &BTreeSet<VirtualAddress>) -> Result<(), KernelError> {
        if kept.is_empty() {
            return private_table::delete(&mut self.nft, TABLE).map(drop);
        }

        let kept_elements = kept.iter().flat_map(|address| possible_elements(*address));
        let kept_keys = BTreeSet::from_iter(kept_elements.map(|element| element.key));
        let mut elements = self.nft.elements(&Family::BOTH.map(|family| sets(family).of_addresses()).concat())?;
        elements.retain(|element| !kept_keys.contains(&element.key));
        let mut steps = Vec::from_iter(elements.into_iter().map(Step::DeleteElement));

        let mut table = shared_part();
        let chain = |address| Chain { table: TABLE, name: chain_name(address), hook: None, rules: Vec::new() };
        table.chains.extend(kept.iter().copied().map(chain));
        steps.extend(table.plan_deletions(&mut self.nft)?);
        commit_in_chunks(&mut self.nft, &steps)
    }
}

impl VirtualService<'_> {
    /// Returns the service's chain, and the steps that create the anonymous maps of its rules.
    fn chain(&self, map_index: usize) -> (Chain, Vec<Step>) {
        let mut rules = Vec::new();
        let mut replica_maps = Vec::new();
        for family in Family::BOTH {
            let replicas = self.targets.replicas.iter().filter(|replica| Family::of(**replica) == family);
            let keys = replicas.map(|replica| Key::default().address(*replica));
            let Some(choice) = choose(family, &sets(family).replicas[map_index], keys) else { continue };
            let rule =
                Rule::default().family(family).then(choice.expressions).then([Expression::DnatAddress { family }]);
            rules.push(rule.comment(self.name.get(..MAX_COMMENT).unwrap_or(&self.name)));
            replica_maps.extend(choice.steps);
        }
        (Chain { table: TABLE, name: chain_name(self.address), hook: None, rules }, replica_maps)
    }

    fn elements(&self) -> Vec<Element> {
        let is_for_retries = |set: &Set| Family::BOTH.iter().any(|family| *set == sets(*family).retry_addresses);
        let mut elements = possible_elements(self.address);
        elements.retain(|element| self.targets.retries || !is_for_retries(element.set));
        elements
    }
}

fn chain_name(address: VirtualAddress) -> String {
    format!("service-{}", address.0)
}

/// Returns each element that a service can have.
fn possible_elements(address: VirtualAddress) -> Vec<Element> {
    let mut elements = Vec::new();
    for family in Family::BOTH {
        for set in sets(family).of_addresses() {
            let verdict = (set.value == Value::Verdict).then(|| Verdict::Goto(chain_name(address)));
            elements.push(Element { verdict, ..Element::new(set, Key::default().address(address.ip(family))) });
        }
    }
    elements
}

/// Describes the sets and chains that all services share.
fn shared_part() -> PrivateTable {
    let all_sets = |sets: &'static FamilySets| sets.of_addresses().into_iter().chain([&sets.retried]);
    PrivateTable {
        table: TABLE,
        comment: "virtual addresses of services; made by cnm-resolver",
        sets: Family::BOTH.map(sets).into_iter().flat_map(all_sets).collect(),
        elements: None,
        chains: base_chains(),
        is_whole: false,
    }
}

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
