//! Maintains the table `inet cnm-policy`, which enforces Kubernetes NetworkPolicies on one node.
//!
//! The caller passes a `Ruleset`, which has two kinds of parts:
//!
//! - A `Filter` becomes a numbered chain, like `ingress_7`. Its index, if it has one, becomes further chains and maps.
//! - A `Condition` becomes numbered sets, like `peers4-3`.
//!
//! The table's base chains are the same for all policies. They look the pod's interface (link) up in a verdict map,
//! which sends the packet to the chain of the pod's filter.
//!
//! The pods must be filtered at every moment, so a filter's chain is never edited. It is replaced in three steps:
//!
//! 1. The new chains and sets are created. No packet reaches them yet.
//! 2. One transaction switches the pods to the new chains.
//! 3. The unused chains and sets are deleted.
//!
//! After a restart, the process replaces the chains of the previous process in the same way.

mod ended;
mod filter;
mod index;
mod layout;
mod sets;
mod stamps;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::KernelError;
use model::pod_policy::{Changes, Condition, Filter, Ruleset};
use nf_tables::modules::explain_on_node;
use nf_tables::private_table::{self, PrivateTable, Rewrite, plan_elements};
use nf_tables::wire::{Element, Nft, Reply, Request, Step};

pub use self::ended::blocking_time;
pub use self::filter::Decision;
use self::index::{IndexObjects, PeerChainKey};
use self::layout::{LINK_SETS, POSTROUTING, REFUSE, TABLE, part};
use self::sets::ConditionSets;
pub use nf_tables::definition::PROBE_TTL;

/// The name of the nftables table that enforces NetworkPolicies: `cnm-policy`.
pub const NAME: &str = TABLE.name;
/// The maximum number of netlink messages per transaction in `create_sets_and_chains`. The limit bounds the memory that
/// a set with many pods needs.
const MAX_CREATION_STEPS: usize = 4096;

/// The table `inet cnm-policy`, in the network namespace of the thread that opened it.
#[derive(Debug)]
pub struct PolicyTable {
    nft: Nft,
    /// The sets and chains that do not depend on the policies.
    fixed_part: PrivateTable,
    /// Whether this process has needed the chain `ended`.
    has_ended_chain: bool,
    /// The sets and chains that this process has written. `None` if the table's content is unknown; the next
    /// [`PolicyTable::apply`] then rewrites the whole table.
    written: Option<WrittenObjects>,
    /// The handle of the table that this process has last written completely. If a later query returns a different
    /// handle, another program has replaced the table, for example by restoring a saved ruleset.
    handle: Option<u64>,
}

/// The result of comparing the table with what was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Integrity {
    /// The comparison has found no difference.
    Intact,
    /// Rules are missing or differ, so the policies may not be in force.
    Damaged,
    /// There is nothing to compare the table with.
    Unknown,
}

/// The nftables table, sets and chains that this process has created to enforce NetworkPolicies.
#[derive(Debug, Default)]
struct WrittenObjects {
    sets: BTreeMap<Condition, ConditionSets>,
    /// Maps each `Filter` to the number in the name of its nftables chain, such as 7 for `ingress_7`.
    chains: BTreeMap<Arc<Filter>, u32>,
    /// The number of each peer chain of the filters' indexes.
    peer_chains: BTreeMap<PeerChainKey, u32>,
    /// Whether [`PolicyTable::write_stamps`] has run since the filters have last changed.
    has_stamps: bool,
}

impl PolicyTable {
    /// Opens a netlink socket for nftables. The table is not created until the first [`PolicyTable::apply`].
    ///
    /// `link_group` is the group number (`ip link set … group`) by which the rules recognise the pods' host-side
    /// interfaces.
    pub fn open(link_group: u32) -> Result<Self, KernelError> {
        let sets = Vec::from_iter(LINK_SETS.into_iter().chain(stamps::MAPS));
        let chains = layout::fixed_chains(link_group, stamps::sender_rule()).into_iter().chain(stamps::chains());
        let fixed_part = part(&sets, None, chains.collect());
        Ok(Self { nft: Nft::open(&[])?.0, fixed_part, has_ended_chain: false, written: None, handle: None })
    }

    /// Makes the kernel enforce `ruleset`. `changes` is its difference from the ruleset of the previous call.
    pub fn apply(&mut self, ruleset: &Ruleset, changes: &Changes) -> Result<(), KernelError> {
        let written = match self.written.take() {
            Some(mut written) => {
                let mut steps = Vec::new();
                let element = |(condition, member): &(Condition, _)| written.sets[condition].element(*member);
                steps.extend(changes.removed.iter().map(element).map(Step::DeleteElement));
                steps.extend(changes.added.iter().map(element).map(Step::AddElement));
                // `have_filters_changed` means that `ruleset.filters` has changed, not just the members of sets.
                if changes.have_filters_changed {
                    self.replace_filters(&mut written, ruleset, steps)?;
                } else {
                    self.commit(&steps)?;
                }
                written
            }
            None => {
                self.withdraw_stamps_after_flush()?;
                let steps = self.fixed_part.plan(&mut self.nft, Rewrite::All)?.begin(&mut self.nft)?;
                self.commit(&steps)?;
                if self.has_ended_chain {
                    self.write_ended_chain()?;
                }
                let handle = self.look_up_handle()?;
                let mut written = WrittenObjects::default();
                self.replace_filters(&mut written, ruleset, Vec::new())?;
                self.handle = handle;
                written
            }
        };
        self.written = Some(written);
        Ok(())
    }

    /// Whether the last [`PolicyTable::apply`] has succeeded, and no check has failed since.
    #[must_use]
    pub const fn is_written(&self) -> bool {
        self.written.is_some()
    }

    fn commit(&mut self, steps: &[Step]) -> Result<(), KernelError> {
        if steps.is_empty() {
            return Ok(());
        }
        self.nft.commit(steps).map_err(|error| explain_on_node(&mut self.nft, error))
    }

    /// Returns the table's handle, or `None` if the table does not exist.
    fn look_up_handle(&mut self) -> Result<Option<u64>, KernelError> {
        let replies = self.nft.ask(&[Request::Table(TABLE)])?.replies;
        Ok(if let Reply::Table { handle, .. } = replies[0] { Some(handle) } else { None })
    }

    /// Creates the missing chains for the filters in `ruleset`, switches the pods to these chains, and then deletes the
    /// unused chains and sets. The caller's `steps` are committed in the same transaction as the switch.
    fn replace_filters(
        &mut self,
        written: &mut WrittenObjects,
        ruleset: &Ruleset,
        mut steps: Vec<Step>,
    ) -> Result<(), KernelError> {
        written.has_stamps = false;
        let old_chains = parse_numbered_names(self.nft.chains(Some(TABLE))?.iter().map(|chain| chain.name.clone()));
        let old_sets = parse_numbered_names(self.nft.sets(TABLE)?.into_iter().map(|(name, _)| name));
        let mut taken_numbers = written.numbers();
        taken_numbers.extend(old_chains.iter().chain(&old_sets).map(|(_, number)| *number));
        self.create_sets_and_chains(written, ruleset, &taken_numbers)?;

        steps.extend(plan_elements(self.nft.elements(&LINK_SETS)?, &written.link_elements(ruleset)));
        self.commit(&steps)?;

        let used_numbers = written.numbers();
        let unused = |(name, number)| (!used_numbers.contains(&number)).then_some(name);
        let unused_chains = old_chains.into_iter().filter_map(unused).collect();
        let unused_sets = old_sets.into_iter().filter_map(unused).collect();
        self.commit(&plan_deletions(unused_chains, unused_sets))
    }

    /// Creates the sets and chains that `ruleset` needs and that are not in `written` yet, and adds them to `written`.
    /// Objects that `ruleset` does not need are removed from `written`, but stay in the kernel.
    ///
    /// The numbers in `taken_numbers` are skipped.
    fn create_sets_and_chains(
        &mut self,
        written: &mut WrittenObjects,
        ruleset: &Ruleset,
        taken_numbers: &BTreeSet<u32>,
    ) -> Result<(), KernelError> {
        let mut free_numbers = (1..).filter(|number| !taken_numbers.contains(number));
        let mut conditions = sets::conditions(ruleset);
        // This `retain` does two things:
        // - `written.sets` loses the sets that `ruleset` does not need.
        // - `conditions` loses the conditions that already have sets. The loop below creates sets for the remaining
        //   ones.
        written.sets.retain(|condition, _| conditions.remove(condition));
        written.chains.retain(|filter, _| ruleset.filters.contains_key(filter));

        let mut steps = Vec::new();
        // Queues a step, and commits the queue whenever it is full.
        let mut push = |step| {
            steps.push(step);
            if steps.len() < MAX_CREATION_STEPS { Ok(()) } else { self.commit(&std::mem::take(&mut steps)) }
        };
        for (condition, number) in conditions.into_iter().zip(&mut free_numbers) {
            let sets = ConditionSets::new(condition, number);
            sets.all().iter().copied().map(Step::AddSet).try_for_each(&mut push)?;
            sets.elements(condition, ruleset).map(Step::AddElement).try_for_each(&mut push)?;
            written.sets.insert(condition.clone(), sets);
        }

        let mut old_peer_chains = std::mem::take(&mut written.peer_chains);
        for index in ruleset.filters.keys().filter_map(|filter| index_objects(filter, &written.sets)) {
            let mut missing = index.peer_chains();
            written.peer_chains.extend(missing.keys().filter_map(|key| old_peer_chains.remove_entry(key)));
            missing.retain(|key, _| !written.peer_chains.contains_key(key));
            for ((key, positions), number) in missing.into_iter().zip(&mut free_numbers) {
                index.peer_chain(positions, number).create().try_for_each(&mut push)?;
                written.peer_chains.insert(key, number);
            }
        }

        let new_filters = Vec::from_iter(ruleset.filters.keys().filter(|filter| !written.chains.contains_key(*filter)));
        for (filter, number) in new_filters.into_iter().zip(free_numbers) {
            if let Some(index) = index_objects(filter, &written.sets) {
                for (map, elements) in index.port_maps(number, &written.peer_chains) {
                    push(Step::AddSet(map))?;
                    elements.into_iter().map(Step::AddElement).try_for_each(&mut push)?;
                }
                index.chain(number).create().try_for_each(&mut push)?;
            }
            filter::chain(filter, number, &written.sets).create().try_for_each(&mut push)?;
            written.chains.insert(Arc::clone(filter), number);
        }
        self.commit(&steps)
    }

    /// Quickly finds out whether another program has deleted, flushed or replaced the table. If so, the next
    /// [`PolicyTable::apply`] writes everything.
    pub fn check_quickly(&mut self) -> Result<Integrity, KernelError> {
        // `self.written` is put back only if all checks pass.
        let written = self.written.take();
        let Some(handle) = self.handle else {
            // An earlier process may have written the table, with the rules of another version.
            let is_empty = self.nft.rules(TABLE, POSTROUTING)?.is_empty();
            return Ok(if is_empty { Integrity::Damaged } else { Integrity::Intact });
        };

        if !self.fixed_part.is_intact(&mut self.nft)?
            || self.has_ended_chain && !ended::describe().is_intact(&mut self.nft)?
            || self.look_up_handle()? != Some(handle)
        {
            return Ok(Integrity::Damaged);
        }
        self.written = written;
        Ok(Integrity::Intact)
    }

    /// Compares the kernel's chains and set elements with `ruleset`, which must be the last applied ruleset. After a
    /// mismatch, the next [`PolicyTable::apply`] rewrites the whole table.
    pub fn check_thoroughly(&mut self, ruleset: &Ruleset) -> Result<Integrity, KernelError> {
        let Some(written) = self.written.take() else { return Ok(Integrity::Unknown) };
        for part in written.parts(ruleset) {
            if !part.is_intact(&mut self.nft)? {
                return Ok(Integrity::Damaged);
            }
        }
        self.written = Some(written);
        Ok(Integrity::Intact)
    }

    /// Returns how many connection attempts (packets with `ct state new`) the policies have dropped. The counter
    /// restarts when the whole table is rewritten.
    pub fn refused_count(&mut self) -> Result<u64, KernelError> {
        Ok(self.nft.rules(TABLE, REFUSE)?.iter().filter_map(|rule| rule.packets).sum())
    }

    /// Deletes the table if it exists.
    pub fn delete(&mut self) -> Result<(), KernelError> {
        self.written = None;
        self.handle = None;
        self.has_ended_chain = false;
        private_table::delete(&mut self.nft, TABLE).map(drop)
    }
}

impl WrittenObjects {
    /// Returns the numbers that the names of these sets and chains use, such as 7 for `ingress_7`.
    fn numbers(&self) -> BTreeSet<u32> {
        let chains = self.chains.values().chain(self.peer_chains.values());
        self.sets.values().map(|sets| sets.number).chain(chains.copied()).collect()
    }

    /// Returns the elements of `LINK_SETS`.
    fn link_elements(&self, ruleset: &Ruleset) -> Vec<Element> {
        // A pod with filters in both directions is in the set `same_pod` only once.
        let mut by_key = BTreeMap::new();
        for (filter, links) in &ruleset.filters {
            let chain = filter::chain_name(filter, self.chains[filter]);
            let elements = links.iter().flat_map(|link| layout::link_elements(filter.direction, link, &chain));
            by_key.extend(elements.map(|element| ((element.set.name, element.key.clone()), element)));
        }
        by_key.into_values().collect()
    }

    /// Describes what depends on the policies. It does so part by part, because all elements together need much memory.
    fn parts<'a>(&'a self, ruleset: &'a Ruleset) -> impl Iterator<Item = PrivateTable> + 'a {
        let conditions = self
            .sets
            .iter()
            .map(|(condition, sets)| part(sets.all(), Some(sets.elements(condition, ruleset).collect()), Vec::new()));
        // Several indexes can share a peer chain.
        let mut undescribed = self.peer_chains.clone();
        let filters = self.chains.iter().map(move |(filter, &number)| {
            let mut chains = vec![filter::chain(filter, number, &self.sets)];
            let Some(index) = index_objects(filter, &self.sets) else { return part(&[], None, chains) };
            chains.push(index.chain(number));
            for (key, positions) in index.peer_chains() {
                chains.extend(undescribed.remove(&key).map(|number| index.peer_chain(positions, number)));
            }
            let (maps, elements): (Vec<_>, Vec<_>) = index.port_maps(number, &self.peer_chains).into_iter().unzip();
            part(&maps, Some(elements.concat()), chains)
        });
        let mut links = vec![part(&LINK_SETS, Some(self.link_elements(ruleset)), Vec::new())];
        if self.has_stamps {
            links.push(stamps::describe(ruleset));
        }
        conditions.chain(filters).chain(links)
    }
}

fn index_objects<'a>(filter: &'a Filter, sets: &BTreeMap<Condition, ConditionSets>) -> Option<IndexObjects<'a>> {
    Some(IndexObjects::new(filter.index.as_ref()?, filter.direction, sets))
}

/// Returns the steps that delete these chains and sets. The kernel refuses to delete an object to which another one
/// refers, so the order matters.
fn plan_deletions(mut chains: Vec<String>, sets: Vec<String>) -> Vec<Step> {
    // Empty the port maps first. Before Linux 6.4, a deleted map holds on to its chains until after the transaction.
    let port_maps = sets.iter().filter(|name| index::is_port_map(name));
    let mut steps = Vec::from_iter(port_maps.map(|name| Step::FlushSet(TABLE, name.clone())));

    // A filter's chain jumps to its index's chain, so delete that one later.
    chains.sort_by_key(|name| index::is_index_chain(name));
    steps.extend(chains.into_iter().map(|name| Step::DeleteChain(TABLE, name)));
    steps.extend(sets.into_iter().map(|name| Step::DeleteSet(TABLE, name)));
    steps
}

/// Returns the names that end with a number, like `ingress_7` or `peers4-3`, each with its number.
fn parse_numbered_names(names: impl Iterator<Item = String>) -> Vec<(String, u32)> {
    let with_number = |name: String| {
        let number = name.rsplit_once(['_', '-'])?.1.parse().ok()?;
        Some((name, number))
    };
    names.filter_map(with_number).collect()
}
