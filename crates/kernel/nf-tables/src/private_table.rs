//! Creates, compares and restores a *private table*: an nftables table that one part of cnm has for itself, such as
//! `inet cnm-pods`. Unlike in `inet cnm`, neither other networks nor the administrator add anything to it.
//!
//! The owner describes the table, or a part of it, as a [`PrivateTable`]. The table is *intact* if restoring it would
//! change nothing:
//!
//! - It is not dormant.
//! - It has the described sets, with exactly the described elements. Elements that expire are not compared.
//! - It has the described chains, with their hooks and the policy `accept`.
//! - Each chain has exactly the described rules, judging by their order, comments and verdicts.
//! - If the whole table is described, it has no other chain or set.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use model::KernelError;

use crate::definition::Chain;
use crate::wire::{ChainState, Element, MAX_STEPS, Nft, Reply, Request, Set, Step, Table, Value};

/// The desired content of a private table, or of a part of it.
#[derive(Debug)]
pub struct PrivateTable {
    /// The table's family and name.
    pub table: Table,
    /// The comment with which the table is created.
    pub comment: &'static str,
    /// The named sets and maps.
    pub sets: Vec<&'static Set>,
    /// All elements of `sets`. `None` leaves the elements as they are.
    pub elements: Option<Vec<Element>>,
    /// The chains with their rules.
    pub chains: Vec<Chain>,
    /// Whether the table must have no other chains and sets.
    pub is_whole: bool,
}

/// Which chains get new rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rewrite {
    /// The chains that are not intact.
    Damaged,
    /// All chains. The comparison does not see what a rule matches, so this is needed after a change of the settings,
    /// and if another version may have written the rules.
    All,
}

/// The steps that restore a table.
#[derive(Debug, Default)]
pub struct Plan {
    /// The table, if it is dormant. Waking it needs a transaction of its own.
    dormant: Option<Table>,
    /// Creates the table, its sets, and the empty chains to which elements and rules may jump.
    objects: Vec<Step>,
    /// Adds and deletes elements.
    elements: Vec<Step>,
    /// Writes the rules, and deletes the unused chains and sets. These steps need one transaction, so that a packet
    /// meets either the old rules or the new ones.
    rules: Vec<Step>,
}

impl PrivateTable {
    /// Whether restoring the table would change nothing.
    pub fn is_intact(&self, nft: &mut Nft) -> Result<bool, KernelError> {
        Ok(self.plan(nft, Rewrite::Damaged)?.change_count() == 0)
    }

    /// Creates or restores the table.
    pub fn restore(&self, nft: &mut Nft, rewrite: Rewrite) -> Result<(), KernelError> {
        self.plan(nft, rewrite)?.commit(nft)
    }

    /// Compares the kernel's table with the description.
    pub fn plan(&self, nft: &mut Nft, rewrite: Rewrite) -> Result<Plan, KernelError> {
        let mut requests = vec![Request::Table(self.table)];
        requests.extend(self.sets.iter().map(|set| Request::Set(set)));
        requests.extend(self.chains.iter().map(|chain| Request::Chain(self.table, &chain.name)));
        let replies = nft.ask(&requests)?.replies;
        let (set_replies, chain_replies) = replies[1..].split_at(self.sets.len());

        let mut plan = Plan { dormant: replies[0].is_dormant().then_some(self.table), ..Plan::default() };
        if !replies[0].exists() {
            plan.objects.push(Step::AddTable(self.table, self.comment));
        }
        let mut compared_sets = Vec::new();
        for (&set, reply) in self.sets.iter().zip(set_replies) {
            if !reply.exists() {
                plan.objects.push(Step::AddSet(set));
            } else if set.value.dynamic_limits().is_none() {
                compared_sets.push(set);
            }
        }
        if let Some(elements) = &self.elements {
            plan.elements = plan_contents(nft, &compared_sets, elements)?;
        }
        for (chain, reply) in self.chains.iter().zip(chain_replies) {
            plan.add_chain(nft, chain, reply.chain(), rewrite)?;
        }

        // A table's use count is the number of its chains and sets.
        let described_count = replies[1..].iter().filter(|reply| reply.exists()).count();
        if self.is_whole && matches!(replies[0], Reply::Table { use_count, .. } if use_count as usize > described_count)
        {
            plan.rules.extend(self.plan_deletions(nft)?);
        }
        Ok(plan)
    }

    /// Returns the steps that delete the chains and sets that are not described.
    pub fn plan_deletions(&self, nft: &mut Nft) -> Result<Vec<Step>, KernelError> {
        let is_described = |name: &str| {
            self.chains.iter().any(|chain| chain.name == name) || self.sets.iter().any(|set| set.name == name)
        };
        plan_deletions(nft, self.table, |name| !is_described(name))
    }
}

/// Returns the steps that delete the chains and sets whose names `select` accepts.
pub fn plan_deletions(nft: &mut Nft, table: Table, select: impl Fn(&str) -> bool) -> Result<Vec<Step>, KernelError> {
    let mut chains = Vec::from_iter(nft.chains(Some(table))?.iter().map(|chain| chain.name.clone()));
    chains.retain(|name| select(name));
    let mut sets = Vec::from_iter(nft.sets(table)?.into_iter().map(|(name, _)| name));
    // An anonymous set is deleted with its rule.
    sets.retain(|name| !name.starts_with("__") && select(name));

    // Flush first: the kernel refuses to delete a chain or a set that something still refers to.
    let mut steps = Vec::from_iter(chains.iter().map(|name| Step::FlushChain(table, name.clone())));
    steps.extend(sets.into_iter().map(|name| Step::DeleteSet(table, name)));
    steps.extend(chains.into_iter().map(|name| Step::DeleteChain(table, name)));
    Ok(steps)
}

impl Plan {
    /// Plans the steps for one chain. `state` is `None` if the chain does not exist.
    fn add_chain(
        &mut self,
        nft: &mut Nft,
        chain: &Chain,
        state: Option<ChainState>,
        rewrite: Rewrite,
    ) -> Result<(), KernelError> {
        match state {
            None if chain.hook.is_none() => {
                self.objects.push(Step::AddChain(chain.table, chain.name.clone(), None));
                self.rules.extend(chain.add_rules());
            }
            None => self.rules.extend(chain.create()),
            // The kernel cannot change the hook of an existing chain.
            Some(state) if state.hook != chain.hook || state.has_policy_drop => {
                self.rules.push(Step::DeleteChain(chain.table, chain.name.clone()));
                self.rules.extend(chain.create());
            }
            Some(_) if rewrite == Rewrite::Damaged && has_rules(nft, chain)? => {}
            Some(_) => self.rules.extend(chain.replace_rules()),
        }
        Ok(())
    }

    /// Counts each changed element, and all other changes together as one.
    pub fn change_count(&self) -> usize {
        self.elements.len() + usize::from(self.dormant.is_some() || !self.objects.is_empty() || !self.rules.is_empty())
    }

    /// Wakes the table if it is dormant, and returns all other steps for the caller's transaction.
    pub fn begin(self, nft: &mut Nft) -> Result<Vec<Step>, KernelError> {
        if let Some(table) = self.dormant {
            nft.commit(&[Step::WakeTable(table)])?;
        }
        Ok([self.objects, self.elements, self.rules].into_iter().flatten().collect())
    }

    /// Commits the steps, in one transaction unless there are many elements. The sets are complete before the new rules
    /// apply.
    pub fn commit(self, nft: &mut Nft) -> Result<(), KernelError> {
        let early_count = (self.objects.len() + self.elements.len()).saturating_sub(MAX_STEPS);
        let steps = self.begin(nft)?;
        let (early, last) = steps.split_at(early_count);
        commit_in_chunks(nft, early)?;
        if last.is_empty() { Ok(()) } else { nft.commit(last) }
    }
}

fn has_rules(nft: &mut Nft, chain: &Chain) -> Result<bool, KernelError> {
    let listed = nft.rules(chain.table, &chain.name)?;
    let mut pairs = chain.rules.iter().zip(&listed);
    Ok(listed.len() == chain.rules.len()
        && pairs.all(|(rule, listed)| listed.comment == rule.comment && listed.verdict.as_ref() == rule.last_verdict()))
}

/// Returns the steps that give the `existing_sets`, and the sets that are about to be created, the `wanted` elements.
///
/// A set of ranges that differs is filled anew, because the kernel may have the end of a range without its start.
fn plan_contents(nft: &mut Nft, existing_sets: &[&'static Set], wanted: &[Element]) -> Result<Vec<Step>, KernelError> {
    let (range_sets, plain_sets): (Vec<&Set>, Vec<&Set>) = existing_sets.iter().partition(|set| set.intervals);
    let is_in_range_set = |element: &&Element| range_sets.iter().any(|set| set.name == element.set.name);
    let single_elements = Vec::from_iter(wanted.iter().filter(|element| !is_in_range_set(element)).cloned());
    let mut steps = plan_elements(nft.elements(&plain_sets)?, &single_elements);

    let mut refills = Vec::new();
    for set in range_sets {
        let ranges = Vec::from_iter(wanted.iter().filter(|element| element.set.name == set.name).cloned());
        let mut keys = Vec::from_iter(ranges.iter().flat_map(Element::stored_keys));
        keys.sort();
        let has_other_values = set.value != Value::None && !plan_elements(nft.elements(&[set])?, &ranges).is_empty();
        if has_other_values || *nft.stored_keys(set)? != keys {
            let mut refill = vec![Step::FlushSet(set.table, set.name.to_owned())];
            refill.extend(ranges.into_iter().map(Step::AddElement));
            refills.push(refill);
        }
    }
    // The last steps share one transaction, so no packet finds a short set half filled.
    refills.sort_by_key(|refill| Reverse(refill.len()));
    steps.extend(refills.into_iter().flatten());
    Ok(steps)
}

/// Returns the steps that replace the `existing` elements with the `wanted` ones. Of a range, only the first key is
/// compared, and the steps would delete only that key.
pub fn plan_elements(existing: Vec<Element>, wanted: &[Element]) -> Vec<Step> {
    let key = |element: &Element| (element.set.name, element.key.clone());
    let mut unwanted = BTreeMap::from_iter(existing.into_iter().map(|element| (key(&element), element)));
    let mut steps = Vec::new();
    for element in wanted {
        match unwanted.remove(&key(element)) {
            Some(old) if (&old.verdict, &old.data) == (&element.verdict, &element.data) => {}
            Some(old) => steps.extend([Step::DeleteElement(old), Step::AddElement(element.clone())]),
            None => steps.push(Step::AddElement(element.clone())),
        }
    }
    steps.extend(unwanted.into_values().map(Step::DeleteElement));
    steps
}

/// Commits the steps in as many transactions as the socket's buffer requires.
pub fn commit_in_chunks(nft: &mut Nft, steps: &[Step]) -> Result<(), KernelError> {
    steps.chunks(MAX_STEPS).try_for_each(|chunk| nft.commit(chunk))
}

/// Deletes a table. Returns `false` if it does not exist.
pub fn delete(nft: &mut Nft, table: Table) -> Result<bool, KernelError> {
    // Ask first, because a refused deletion costs an RCU grace period.
    let exists = nft.ask(&[Request::Table(table)])?.replies[0].exists();
    if exists {
        nft.commit(&[Step::DeleteTable(table)])?;
    }
    Ok(exists)
}
