//! The nftables table that translates virtual addresses to the addresses of replicas. It is in the network namespace of
//! the client's container, so a replica sees the client's address, and its replies pass the translation on their way
//! back.
//!
//! Each service has a chain with one DNAT rule for each address family in which it has replicas. The base chains are
//! never deleted while a service remains: without a NAT chain, the kernel would stop translating open connections.

mod sets;
mod shared_chains;

use std::collections::BTreeSet;
use std::mem::take;
use std::net::IpAddr;

use model::{Family, KernelError, VirtualAddress};
use nf_tables::balancing::choose;
use nf_tables::definition::Chain;
use nf_tables::private_table::{self, PrivateTable, Rewrite, commit_in_chunks, plan_elements};
use nf_tables::wire::{Element, Expression, Key, MAX_STEPS, Nft, Reply, Request, Rule, Set, Step, Value, Verdict};

pub(crate) use self::sets::TABLE;
use self::sets::{DUAL_STACK_RETRY_ADDRESSES6, address_sets, named_sets, sets};
pub use self::sets::{FLOW_TIMEOUT, SERVICES_PER_TRANSACTION};
use self::shared_chains::shared_chains;

/// The longest comment that nft(8) accepts when it restores a saved ruleset.
const MAX_COMMENT: usize = 127;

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
pub struct VirtualService {
    /// The name for people who list the rules.
    pub name: String,
    /// The address.
    pub address: VirtualAddress,
    /// Where the address leads.
    pub targets: ServiceTargets,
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

    /// Creates or restores the sets and chains that all services share. Returns whether they were intact.
    pub fn restore_shared_part(&mut self) -> Result<bool, KernelError> {
        let plan = shared_part().plan(&mut self.nft, Rewrite::Damaged)?;
        let is_intact = plan.change_count() == 0;
        plan.commit(&mut self.nft).map(|()| is_intact)
    }

    /// Adds services, or replaces their rules. Each service changes at once. The shared part must exist.
    pub fn set(&mut self, services: &[VirtualService]) -> Result<(), KernelError> {
        let mut transaction = Vec::new();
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
    fn plan(&mut self, service: &VirtualService, map_index: usize) -> Result<Vec<Step>, KernelError> {
        let (chain, replica_maps) = service.chain(map_index);
        let mut steps = vec![Step::EnsureChain(TABLE, chain.name.clone())];
        steps.extend(replica_maps);
        steps.extend(chain.replace_rules());

        let possible = possible_elements(service.address);
        let replies = self.nft.ask(&Vec::from_iter(possible.iter().map(Request::Element)))?.replies;
        steps.extend(plan_elements(replies.into_iter().filter_map(Reply::element).collect(), &service.elements()));
        Ok(steps)
    }

    /// Whether conntrack may have entries of these virtual addresses that must move when their replica leaves: flows
    /// without a connection, and unanswered SYNs. This is much faster than a scan of conntrack.
    pub fn has_movable_flows(&mut self, addresses: &[VirtualAddress]) -> Result<bool, KernelError> {
        for family in Family::BOTH {
            let keys = Vec::from_iter(addresses.iter().map(|address| key(*address, family).into_bytes()));
            let elements = self.nft.elements(&[&sets(family).attempts, &sets(family).with_flows])?;
            if elements.iter().any(|element| keys.iter().any(|key| element.key.starts_with(key))) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the table that [`ServiceTable::set`] has written for `services` is intact.
    pub fn is_intact(&mut self, services: &[VirtualService]) -> Result<bool, KernelError> {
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
        let mut elements = self.nft.elements(&Family::BOTH.map(address_sets).concat())?;
        elements.retain(|element| !kept_keys.contains(&element.key));
        let mut steps = Vec::from_iter(elements.into_iter().map(Step::DeleteElement));

        let mut table = shared_part();
        let chain = |address| Chain { table: TABLE, name: chain_name(address), hook: None, rules: Vec::new() };
        table.chains.extend(kept.iter().copied().map(chain));
        steps.extend(table.plan_deletions(&mut self.nft)?);
        commit_in_chunks(&mut self.nft, &steps)
    }
}

impl VirtualService {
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
        let mut elements = Vec::new();
        for family in Family::BOTH {
            let sets = sets(family);
            elements.extend([&sets.services, &sets.addresses].map(|set| element(set, self.address, family)));
            if self.targets.retries {
                let is_second_family = family.is_v6() && self.targets.replicas.iter().any(IpAddr::is_ipv4);
                let set = if is_second_family { &DUAL_STACK_RETRY_ADDRESSES6 } else { &sets.retry_addresses };
                elements.push(element(set, self.address, family));
            }
        }
        elements
    }
}

fn chain_name(address: VirtualAddress) -> String {
    format!("service-{}", address.0)
}

fn key(address: VirtualAddress, family: Family) -> Key {
    Key::default().address(address.ip(family))
}

fn element(set: &'static Set, address: VirtualAddress, family: Family) -> Element {
    let verdict = (set.value == Value::Verdict).then(|| Verdict::Goto(chain_name(address)));
    Element { verdict, ..Element::new(set, key(address, family)) }
}

/// Returns each element that a service can have.
fn possible_elements(address: VirtualAddress) -> Vec<Element> {
    let of_family = |family| address_sets(family).into_iter().map(move |set| element(set, address, family));
    Family::BOTH.into_iter().flat_map(of_family).collect()
}

/// Describes the sets and chains that all services share.
fn shared_part() -> PrivateTable {
    PrivateTable {
        table: TABLE,
        comment: "virtual addresses of services; made by cnm-resolver",
        sets: named_sets(),
        elements: None,
        chains: shared_chains(),
        is_whole: false,
    }
}
