//! Compares cnm's nftables tables with the chains and set elements that a plugin needs (`RequiredObjects`).
//!
//! [`look_up`] asks the kernel for each required object, and returns the answers as a [`Snapshot`]. From the snapshot,
//! ADD plans the creation of the missing chains, and CHECK reports what is missing.

use model::KernelError;
use nf_tables::definition::Chain;
use nf_tables::wire::{Element, Nft, Reply, Request, Rule, Step, Table, View};

use crate::nftables::definition::{Base, SharedChain};
use crate::nftables::required::RequiredObjects;

/// The chains and set elements that a plugin needs, each with its state in the kernel at one moment.
pub(crate) struct Snapshot {
    /// The generation of nf_tables when the snapshot was taken.
    pub(crate) generation: u32,
    bases: Vec<(&'static Base, Vec<ChainSnapshot>)>,
    pub(super) chains: Vec<ChainSnapshot>,
    /// Each set or map element that the plugin needs, paired with the kernel's element for the same key, if any.
    pub(crate) elements: Vec<(Element, Option<Element>)>,
    /// The kernel's replies to the additional `requests` that were passed to `look_up`.
    pub(crate) replies: Vec<Reply>,
    /// See [`RequiredObjects::lists_rules`].
    lists_rules: bool,
}

/// A required chain, and its state in the kernel.
pub(super) struct ChainSnapshot {
    pub(super) wanted: Chain,
    /// The chain's use count. `None` if the chain does not exist.
    pub(super) use_count: Option<u32>,
}

/// Looks up the required objects in the kernel. The caller's `requests` are sent in the same netlink batch.
pub(crate) fn look_up(
    nft: &mut Nft,
    required: &RequiredObjects,
    requests: &[Request<'_>],
) -> Result<Snapshot, KernelError> {
    let bases: Vec<(&'static Base, Vec<Chain>)> = required.bases.iter().map(|base| (*base, (base.chains)())).collect();
    let chains: Vec<Chain> = required.chains.iter().map(SharedChain::chain).collect();
    let mut elements: Vec<Element> = required.chains.iter().flat_map(SharedChain::elements).collect();
    elements.extend_from_slice(&required.elements);

    let all_chains = bases.iter().flat_map(|(_, chains)| chains).chain(&chains);
    let mut all_requests: Vec<Request<'_>> = all_chains.map(|chain| Request::Chain(chain.table, &chain.name)).collect();
    all_requests.extend(elements.iter().map(Request::Element));
    all_requests.extend_from_slice(requests);
    let View { generation, replies } = nft.ask(&all_requests)?;

    // The replies are in the order of the requests: chains, then elements, then the caller's `requests`.
    let mut replies = replies.into_iter();
    let mut take_snapshot = |wanted| {
        let state = replies.next().and_then(|reply| reply.chain());
        ChainSnapshot { wanted, use_count: state.map(|state| state.use_count) }
    };
    let bases =
        bases.into_iter().map(|(base, chains)| (base, chains.into_iter().map(&mut take_snapshot).collect())).collect();
    let chains = chains.into_iter().map(take_snapshot).collect();
    let elements = elements.into_iter().map(|wanted| (wanted, replies.next().and_then(Reply::element))).collect();
    Ok(Snapshot { generation, bases, chains, elements, replies: replies.collect(), lists_rules: required.lists_rules })
}

impl Snapshot {
    fn all_chains(&self) -> impl Iterator<Item = &ChainSnapshot> {
        self.bases.iter().flat_map(|(_, chains)| chains).chain(&self.chains)
    }

    /// Returns the steps that create the missing chains, and that refill the chains which have lost rules.
    pub(crate) fn create_chains(&self, nft: &mut Nft) -> Result<Vec<Step>, KernelError> {
        let mut steps = Vec::new();
        for (base, chains) in &self.bases {
            let mut missing = Vec::new();
            for chain in chains {
                missing.extend(self.plan_chain(nft, chain)?);
            }
            if !missing.is_empty() {
                steps.extend(base.create_objects().chain(missing));
            }
        }
        for chain in &self.chains {
            steps.extend(self.plan_chain(nft, chain)?);
        }
        Ok(steps)
    }

    /// Returns the steps that create a chain if it is missing, or that replace all its rules if it has lost some.
    ///
    /// Listing the rules of every chain would slow down ADD, so lost rules are detected from the chain's use count. The
    /// kernel counts one use for each rule in the chain, and one for each jump to the chain. For example, a chain that
    /// should have 3 rules and 1 jump to it has lost a rule if its use count is below 4.
    ///
    /// This test can miss a lost rule, because jumps from other networks also raise the use count. CHECK and a repair
    /// notice such a loss, because they list the rules.
    fn plan_chain(&self, nft: &mut Nft, chain: &ChainSnapshot) -> Result<Vec<Step>, KernelError> {
        let ChainSnapshot { wanted, use_count: Some(use_count) } = chain else {
            return Ok(chain.wanted.create().collect());
        };
        let has_all_rules = if self.lists_rules {
            compare_rules(nft, wanted.table, &wanted.name, &wanted.rules)?.is_none()
        } else {
            *use_count as usize >= wanted.rules.len() + self.count_jumps(&wanted.name)
        };
        if has_all_rules {
            return Ok(Vec::new());
        }

        let rules = nft.rules(wanted.table, &wanted.name)?.into_iter();
        let delete = rules.map(|rule| Step::DeleteRule(wanted.table, rule.chain, rule.handle));
        Ok(delete.chain(wanted.add_rules()).collect())
    }

    /// Counts the expected jumps to the chain `name`. Two kinds of jumps count:
    ///
    /// - the rules that the snapshot's chains should have;
    /// - the snapshot's verdict map elements, if they exist in the kernel.
    fn count_jumps(&self, name: &str) -> usize {
        let rules = self.all_chains().flat_map(|chain| &chain.wanted.rules);
        let rules = rules.filter(|rule| rule.target() == Some(name));
        let elements = self.elements.iter().filter_map(|(_, existing)| existing.as_ref()?.target());
        rules.count() + elements.filter(|target| *target == name).count()
    }

    /// Returns a message for each chain or set that is missing, and for each chain that has too few rules.
    pub(crate) fn compare_chains(&self, nft: &mut Nft) -> Result<Vec<String>, KernelError> {
        // CHECK shows only the first message, and a base chain tells the user more than the chains to which it jumps.
        let mut chains = Vec::from_iter(self.all_chains());
        chains.sort_by_key(|chain| chain.wanted.hook.is_none());

        let mut differences = Vec::new();
        for ChainSnapshot { wanted: Chain { table, name, rules, .. }, use_count } in chains {
            if use_count.is_none() {
                differences.push(format!("chain {name} of {table} is missing"));
                continue;
            }
            differences.extend(compare_rules(nft, *table, name, rules)?);
        }
        // A missing table or set would only repeat the messages about its chains.
        if differences.is_empty() {
            for (base, _) in &self.bases {
                differences.extend(find_missing_objects(nft, base)?);
            }
        }
        Ok(differences)
    }
}

/// Returns a message for each missing set and empty chain of `base`, and one if its table is dormant.
pub(super) fn find_missing_objects(nft: &mut Nft, base: &Base) -> Result<Vec<String>, KernelError> {
    let mut requests = vec![Request::Table(base.table)];
    requests.extend(base.sets.iter().map(|set| Request::Set(set)));
    requests.extend(base.empty_chains.iter().map(|name| Request::Chain(base.table, name)));
    let replies = nft.ask(&requests)?.replies;
    let dormant = replies[0].is_dormant().then(|| format!("{} is dormant", base.table));
    let missing = requests.iter().zip(replies).filter(|(_, reply)| !reply.exists());
    Ok(missing.map(|(request, _)| format!("{request} is missing")).chain(dormant).collect())
}

/// Returns a message if some rules of a chain are missing.
pub(crate) fn compare_rules(
    nft: &mut Nft,
    table: Table,
    chain: &str,
    rules: &[Rule],
) -> Result<Option<String>, KernelError> {
    // Identify cnm's rules by their comments, and ignore rules that the administrator has added.
    let mut listed = nft.rules(table, chain)?;
    for rule in rules {
        let Some(index) = listed.iter().position(|listed| listed.comment == rule.comment) else {
            return Ok(Some(format!("chain {chain} of {table} has lost rules")));
        };
        listed.remove(index);
    }
    Ok(None)
}

/// Whether two set elements have the same range and verdict.
///
/// Use this to verify an element that was looked up in the kernel. The kernel returns any element whose range contains
/// the requested key, such as 10.0.0.0/8 for 10.1.0.0/16.
pub(super) fn has_same_range_and_verdict(one: &Element, other: &Element) -> bool {
    (&one.key, &one.end, &one.verdict) == (&other.key, &other.end, &other.verdict)
}
