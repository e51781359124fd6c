//! Creates, compares and deletes the chains and set elements in cnm's nftables tables.
//!
//! - `RequiredObjects` lists the objects that a plugin needs.
//! - A *base* is the fixed sets and chains of one feature, such as masquerading.
//! - A *shared chain* has the rules for one interface or subnet.
//! - A chain's *owners* are the networks and endpoints that need it. The map `CHAIN_OWNERS` (`chain_users` in the
//!   kernel) lists them.
//! - A *tag* is the pair of hashes that identifies an owner in an element's comment.
//! - *Accept rules* are cnm's rules in other programs' firewalls.
//!
//! Every change is one transaction, and a *step* is one of its netlink messages. A transaction is planned from a
//! snapshot and normally carries the snapshot's generation id, so the kernel refuses it if another program has changed
//! the ruleset meanwhile.

use std::collections::HashSet;

use model::errno::EEXIST;
use model::{Intent, KernelError, Owner, OwnerTag, RuleConflict, RuleOwner};

use crate::foreign::forward_accept::ForwardAccept;
use crate::foreign::{other_tables, records};
use crate::nftables::conflict::{chain_conflict, find_overlap, owner_conflict};
use crate::nftables::definition::{Base, CHAIN_OWNERS, Chain, INET, SharedChain};
use crate::nftables::features::spoof_check::port_element;
use crate::nftables::owners;
use crate::nftables::required::{ENDPOINT_SETS, KINDS, RequiredObjects, endpoint_elements};
use crate::wire::{Element, MAX_STEPS, Nft, Reply, Request, Rule, Set, Step, Table, View};

/// Selects set elements by their owner: the network or endpoint whose hashes (`OwnerTag`) begin the element's comment.
pub(crate) type OwnerFilter<'a> = &'a dyn Fn(&OwnerTag) -> bool;

/// Which of the required chains and set elements exist in the kernel. `generation` is the value of nf_tables'
/// transaction counter when they were read.
pub(super) struct Snapshot {
    pub(super) generation: u32,
    bases: Vec<(&'static Base, Vec<ChainSnapshot>)>,
    chains: Vec<ChainSnapshot>,
    /// Each required element, paired with the element that the kernel has for the same key.
    pub(super) elements: Vec<(Element, Option<Element>)>,
    /// The kernel's replies to the additional `requests` that were passed to `look_up`.
    pub(super) replies: Vec<Reply>,
}

struct ChainSnapshot {
    wanted: Chain,
    /// The chain's use count: its rules, plus the rules and elements that jump to it. `None` if the chain does not
    /// exist.
    use_count: Option<u32>,
}

/// Looks up the required objects in the kernel. The caller's `requests` are sent in the same netlink batch.
pub(super) fn look_up(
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

    let mut replies = replies.into_iter();
    let mut take_snapshot = |wanted| {
        let state = replies.next().and_then(|reply| reply.chain());
        ChainSnapshot { wanted, use_count: state.map(|state| state.use_count) }
    };
    let bases =
        bases.into_iter().map(|(base, chains)| (base, chains.into_iter().map(&mut take_snapshot).collect())).collect();
    let chains = chains.into_iter().map(take_snapshot).collect();
    let elements = elements.into_iter().map(|wanted| (wanted, replies.next().and_then(Reply::element))).collect();
    Ok(Snapshot { generation, bases, chains, elements, replies: replies.collect() })
}

impl Snapshot {
    fn all_chains(&self) -> impl Iterator<Item = &ChainSnapshot> {
        self.bases.iter().flat_map(|(_, chains)| chains).chain(&self.chains)
    }

    /// Returns the steps that create missing chains, and missing rules of chains.
    pub(super) fn create_chains(&self, nft: &mut Nft) -> Result<Vec<Step>, KernelError> {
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

    /// Returns the steps that create a chain, or write its rules again if there are too few.
    ///
    /// To save time, ADD estimates the number of rules instead of listing them. The kernel's use count of a chain is
    /// its rules plus the jumps to it, so ADD subtracts the jumps that it knows. Other networks' jumps make the
    /// estimate too high, and can hide a deleted rule. CHECK lists the rules.
    fn plan_chain(&self, nft: &mut Nft, chain: &ChainSnapshot) -> Result<Vec<Step>, KernelError> {
        let ChainSnapshot { wanted, use_count: Some(use_count) } = chain else {
            return Ok(chain.wanted.create().collect());
        };
        if *use_count as usize >= wanted.rules.len() + self.count_jumps(&wanted.name) {
            return Ok(Vec::new());
        }

        let rules = nft.rules(wanted.table, &wanted.name)?.into_iter();
        let delete = rules.map(|rule| Step::DeleteRule(wanted.table, rule.chain, rule.handle));
        Ok(delete.chain(wanted.add_rules()).collect())
    }

    /// Counts the known jumps to the chain `name`: from the rules that the plugin needs, and from the map elements that
    /// this snapshot has found in the kernel.
    fn count_jumps(&self, name: &str) -> usize {
        let rules = self.all_chains().flat_map(|chain| &chain.wanted.rules);
        let rules = rules.filter(|rule| rule.target() == Some(name));
        let elements = self.elements.iter().filter_map(|(_, existing)| existing.as_ref()?.target());
        rules.count() + elements.filter(|target| *target == name).count()
    }

    /// Returns a message for each chain that is missing or has too few rules.
    pub(super) fn compare_chains(&self, nft: &mut Nft) -> Result<Vec<String>, KernelError> {
        let mut differences = Vec::new();
        for ChainSnapshot { wanted: Chain { table, name, rules, .. }, use_count } in self.all_chains() {
            if use_count.is_none() {
                differences.push(format!("chain {name} of {table} is missing"));
                continue;
            }
            differences.extend(compare_rules(nft, *table, name, rules)?);
        }
        Ok(differences)
    }
}

/// Returns a message if some rules of a chain are missing.
pub(super) fn compare_rules(
    nft: &mut Nft,
    table: Table,
    chain: &str,
    rules: &[Rule],
) -> Result<Option<String>, KernelError> {
    // Identify cnm's rules by their comments, and ignore rules that the administrator has added.
    let mut comments: Vec<String> = nft.rules(table, chain)?.into_iter().map(|rule| rule.comment).collect();
    for rule in rules {
        let Some(index) = comments.iter().position(|comment| *comment == rule.comment) else {
            return Ok(Some(format!("chain {chain} of {table} has lost rules")));
        };
        comments.remove(index);
    }
    Ok(None)
}

/// A callback that adds changes to the transaction of [`install_with`]. It gets the kernel's replies to that function's
/// `requests`.
pub(crate) type PlanMore<'a> = &'a mut dyn FnMut(&mut Nft, &[Reply]) -> Result<Vec<Step>, KernelError>;

/// The state that [`install`] found before it made its changes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct InstallFindings {
    /// Whether a shared chain was missing.
    pub(crate) has_new_chains: bool,
    /// Whether a network or endpoint was newly registered in `CHAIN_OWNERS` as an owner of a shared chain.
    pub(crate) has_new_owners: bool,
    /// Whether a required element of the map `CHAIN_OWNERS` seems to come from a saved ruleset that
    /// [`nft -f` has loaded](owners::is_loaded).
    pub(crate) had_loaded_owners: bool,
}

/// Creates the chains, sets and elements of `required` that are missing, in one transaction.
pub(crate) fn install(nft: &mut Nft, required: &RequiredObjects) -> Result<InstallFindings, KernelError> {
    install_with(nft, required, &[], &mut |_, _| Ok(Vec::new()))
}

/// Creates the missing objects like [`install`], and adds the caller's changes to the same transaction.
///
/// `plan_more` gets the kernel's replies to the lookups in `requests`, and returns these changes.
pub(crate) fn install_with(
    nft: &mut Nft,
    required: &RequiredObjects,
    requests: &[Request<'_>],
    plan_more: PlanMore<'_>,
) -> Result<InstallFindings, KernelError> {
    let mut installed = InstallFindings::default();
    nft.transact(|nft| {
        let snapshot = look_up(nft, required, requests)?;
        let new_chains =
            required.chains.iter().zip(&snapshot.chains).filter(|(_, snapshot)| snapshot.use_count.is_none());
        let mut new_chains: Vec<SharedChain> = new_chains.map(|(chain, _)| chain.clone()).collect();
        installed.has_new_chains |= !new_chains.is_empty();
        for (_, existing) in snapshot.elements.iter().filter(|(wanted, _)| wanted.set.name == CHAIN_OWNERS.name) {
            installed.has_new_owners |= existing.is_none();
            installed.had_loaded_owners |= existing.as_ref().is_some_and(owners::is_loaded);
        }
        // After `nft -f` has loaded a saved ruleset, cnm's accept rules in other programs' firewalls may be missing.
        // Treat all chains as new, so that `other_tables::plan_correction` checks the accept rules of all required
        // subnets.
        if installed.had_loaded_owners {
            new_chains.clone_from(&required.chains);
        }

        let mut steps = snapshot.create_chains(nft)?;
        for (wanted, existing) in snapshot.elements {
            steps.extend(plan_element(nft, wanted, existing, &steps)?);
        }
        steps.extend(other_tables::plan_correction(nft, &records::accepts(&new_chains))?);
        steps.extend(plan_more(nft, &snapshot.replies)?);
        Ok((Some(snapshot.generation), steps))
    })?;
    Ok(installed)
}

/// Returns the conflicts with existing chains and set elements that would make [`install`] fail. Changes nothing.
///
/// A chain from the same network's earlier configuration is no conflict, because ADD would delete it. `intents`
/// describes the rules that the current configuration needs.
pub(crate) fn find_conflicts(
    nft: &mut Nft,
    required: &RequiredObjects,
    owner: &Owner,
    intents: &[Intent],
) -> Result<Vec<RuleConflict>, KernelError> {
    let mut conflicts = Vec::new();
    for (wanted, mut existing) in look_up(nft, required, &[])?.elements {
        if existing.is_none() {
            existing = find_overlap(nft, &wanted, &[])?;
        }
        let Some(existing) = existing else { continue };
        let error = match plan_element(nft, wanted, Some(existing.clone()), &[]) {
            Ok(_) => continue,
            Err(error) if error.errno == EEXIST => error,
            Err(error) => return Err(error),
        };

        // The existing element jumps to a chain. Report one conflict for each network or endpoint that uses this chain,
        // so that the caller can ignore deleted networks and endpoints.
        let mut chain_owners = nft.elements(&[&CHAIN_OWNERS])?;
        chain_owners.retain(|chain_owner| chain_owner.target() == existing.target());
        let contradicting = owners::find_contradicting(&chain_owners, owner, intents);
        for chain_owner in chain_owners.iter().filter(|chain_owner| !contradicting.contains(chain_owner)) {
            // Only the id is needed, so pass no interface (`""`) and no address.
            let holder = RuleOwner::of_comment(&chain_owner.comment, "", None).map(|holder| holder.id);
            conflicts.push(RuleConflict { error: error.clone(), holder });
        }
        if chain_owners.is_empty() {
            conflicts.push(RuleConflict { error, holder: None });
        }
    }
    Ok(conflicts)
}

/// Returns the steps that create or replace an element. `steps` are the earlier steps of the same transaction.
fn plan_element(
    nft: &mut Nft,
    wanted: Element,
    mut existing: Option<Element>,
    steps: &[Step],
) -> Result<Vec<Step>, KernelError> {
    let is_plain_range = wanted.end.is_some() && wanted.verdict.is_none();
    if is_plain_range && !existing.as_ref().is_some_and(|existing| has_same_range_and_verdict(existing, &wanted)) {
        // COMPAT(0.2.0): that release's DEL leaves its subnet in the sets `ipmasq_subnets4` and `ipmasq_subnets6`. The
        // kernel refuses overlapping subnets in a set, so delete those that overlap the new subnet.
        let overlapping = nft.elements(&[wanted.set])?.into_iter().filter(|other| wanted.overlaps(other));
        let changes = overlapping.map(Step::DeleteElement).chain([Step::AddElement(wanted.clone())]);
        return Ok(changes.filter(|step| !steps.contains(step)).collect());
    }
    if existing.is_none() {
        existing = find_overlap(nft, &wanted, steps)?;
    }

    match existing {
        None => Ok(vec![Step::AddElement(wanted)]),
        Some(existing) if OwnerTag::read(&existing.comment) != OwnerTag::read(&wanted.comment) => {
            Err(owner_conflict(&wanted, &existing))
        }
        // Keep the element if it is correct and was not restored by `nft -f`.
        // COMPAT(0.1.0-beta): compare the comments, too. After an upgrade from that release, a flag in the comment says
        // that the network lacks some rules. ADD creates these rules, and must remove the flag.
        Some(existing)
            if (&existing.verdict, &existing.comment) == (&wanted.verdict, &wanted.comment)
                && !owners::is_loaded(&existing) =>
        {
            Ok(Vec::new())
        }
        // An element without a comment sends an interface's or subnet's packets to a chain. `existing` sends them to a
        // different chain than `wanted`. Do not replace `existing`, because another network may need it.
        Some(existing) if wanted.comment.is_empty() => Err(chain_conflict(nft, &wanted, &existing)?),
        Some(_) => Ok(vec![Step::DeleteElement(wanted.clone()), Step::AddElement(wanted)]),
    }
}

/// Whether two set elements have the same range and verdict. A successful lookup does not prove that: the kernel
/// returns any range that contains the requested key.
fn has_same_range_and_verdict(one: &Element, other: &Element) -> bool {
    (&one.key, &one.end, &one.verdict) == (&other.key, &other.end, &other.verdict)
}

/// Returns a message for each required object that is missing or different.
pub(crate) fn compare(nft: &mut Nft, required: &RequiredObjects) -> Result<Vec<String>, KernelError> {
    let snapshot = look_up(nft, required, &[])?;
    let mut differences = snapshot.compare_chains(nft)?;
    differences
        .extend(snapshot.elements.iter().filter_map(|(wanted, existing)| compare_element(wanted, existing.as_ref())));
    differences.extend(other_tables::compare(nft, &required.accepts())?);
    Ok(differences)
}

fn compare_element(wanted: &Element, existing: Option<&Element>) -> Option<String> {
    let element = format!("element {wanted} of {}", wanted.set);
    match existing {
        None => Some(format!("{element} is missing")),
        Some(existing) if OwnerTag::read(&existing.comment) != OwnerTag::read(&wanted.comment) => {
            Some(format!("{element} belongs to {}", existing.comment))
        }
        Some(existing) if existing.verdict != wanted.verdict => {
            let target = |element: &Element| element.target().unwrap_or("no chain").to_owned();
            Some(format!("{element} jumps to {}, not {}", target(existing), target(wanted)))
        }
        Some(_) => None,
    }
}

/// Deletes the set elements that restrict a container to its MAC address (`macspoofchk`).
///
/// `known` describes the rules that ADD has installed, if the caller knows them. The elements can then usually be
/// looked up by key, without a dump of the sets.
pub(crate) fn delete_endpoint(nft: &mut Nft, owner: &Owner, known: Option<&[Intent]>) -> Result<(), KernelError> {
    let tag = owner.tag();
    let is_endpoint_tag = |other: &OwnerTag| *other == tag;
    if let Some(intents) = known {
        // Try to find the elements by key. This misses an element if ADD has used another MAC address, for example. So
        // also look up `port`, whose key is only the veth's name. If the look-ups find only some of the elements,
        // `delete_elements` searches the whole sets.
        let port = port_element(owner, &owner.host_link());
        let elements = endpoint_elements(owner, intents);
        let requests: Vec<Request<'_>> = std::iter::once(&port).chain(&elements).map(Request::Element).collect();
        let replies = nft.ask(&requests)?.replies;

        if !replies.iter().any(Reply::exists) {
            return Ok(());
        }
        if !elements.is_empty() && replies.iter().all(Reply::exists) {
            return delete_existing(nft, &elements, &is_endpoint_tag);
        }
    }
    delete_elements(nft, &ENDPOINT_SETS, &is_endpoint_tag)
}

/// Plans to delete the accept rules of the given subnets in iptables.
pub(crate) type DeleteAccepts<'a> = &'a dyn Fn(&mut Nft, &[ForwardAccept]) -> Result<Vec<Step>, KernelError>;

/// For GC: deletes the `macspoofchk` set elements of `network`'s endpoints, except for the endpoints in `valid`. Also
/// deletes cnm's interface and subnet chains that no network uses.
pub(crate) fn remove_invalid(
    nft: &mut Nft,
    network: &str,
    valid: &HashSet<OwnerTag>,
    delete_accepts: DeleteAccepts<'_>,
) -> Result<(), KernelError> {
    let network = OwnerTag::network_hash(network);
    delete_elements(nft, &ENDPOINT_SETS, &|tag| tag.network == network && !valid.contains(tag))?;
    // A process that runs GC for many networks can skip this search while the ruleset is unchanged.
    nft.once_per_generation("delete unused chains", |nft| delete_unused_chains(nft, delete_accepts))
}

/// Deletes the shared chains that no network uses.
fn delete_unused_chains(nft: &mut Nft, delete_accepts: DeleteAccepts<'_>) -> Result<(), KernelError> {
    let mut is_complete = false;
    while !is_complete {
        nft.transact(|nft| {
            let generation = nft.generation()?;
            let chains = nft.chains(Some(INET))?;
            let names = chains.iter().filter(|chain| chain.hook.is_none()).map(|chain| chain.name.as_str());
            let unused = unused_chains(names, &nft.shared_elements(&CHAIN_OWNERS)?);
            let steps = plan_deletion(nft, Vec::new(), unused, delete_accepts)?;
            is_complete = steps.is_empty();
            Ok((Some(generation), steps))
        })?;
    }
    Ok(())
}

/// Deletes the selected elements of the given sets.
pub(crate) fn delete_elements(
    nft: &mut Nft,
    sets: &[&'static Set],
    select: OwnerFilter<'_>,
) -> Result<(), KernelError> {
    let mut elements = nft.elements(sets)?;
    elements.retain(|element| has_selected_owner(element, select));
    delete_existing(nft, &elements, select)
}

/// Whether `select` accepts the network or endpoint that the set element's comment names.
pub(crate) fn has_selected_owner(element: &Element, select: OwnerFilter<'_>) -> bool {
    OwnerTag::read(&element.comment).is_some_and(|tag| select(&tag))
}

/// Deletes the given elements, if they still exist and `select` accepts the network or endpoint in their comment.
fn delete_existing(nft: &mut Nft, elements: &[Element], select: OwnerFilter<'_>) -> Result<(), KernelError> {
    for chunk in elements.chunks(MAX_STEPS) {
        let requests: Vec<Request<'_>> = chunk.iter().map(Request::Element).collect();
        nft.transact(|nft| {
            let existing = nft.ask(&requests)?.replies.into_iter().filter_map(Reply::element);
            // Send no generation id: the deletion stays correct even if other parts of the ruleset change meanwhile.
            Ok((
                None,
                existing.filter(|element| has_selected_owner(element, select)).map(Step::DeleteElement).collect(),
            ))
        })?;
    }
    Ok(())
}

/// Removes the selected networks or endpoints from the map `CHAIN_OWNERS`, and deletes each chain that loses its last
/// owner.
pub(crate) fn delete_owners(
    nft: &mut Nft,
    select: OwnerFilter<'_>,
    delete_accepts: DeleteAccepts<'_>,
) -> Result<(), KernelError> {
    delete_owner_elements(nft, &|chain_owner| has_selected_owner(chain_owner, select), delete_accepts)
}

/// Like [`delete_owners`], but `select` sees the whole element of [`CHAIN_OWNERS`], not only the `OwnerTag` in its
/// comment.
pub(crate) fn delete_owner_elements(
    nft: &mut Nft,
    select: &dyn Fn(&Element) -> bool,
    delete_accepts: DeleteAccepts<'_>,
) -> Result<(), KernelError> {
    let mut is_complete = false;
    while !is_complete {
        nft.transact(|nft| {
            let generation = nft.generation()?;
            let owners = nft.elements(&[&CHAIN_OWNERS])?.into_iter();
            let (mut leaving, mut staying): (Vec<_>, Vec<_>) = owners.partition(select);
            // A transaction must fit into the socket's buffer, so delete at most `MAX_STEPS` elements, and leave the
            // rest to the next transaction.
            is_complete = leaving.len() <= MAX_STEPS;
            staying.extend(leaving.drain(leaving.len().min(MAX_STEPS)..));

            let unused = unused_chains(leaving.iter().filter_map(Element::target), &staying);
            Ok((Some(generation), plan_deletion(nft, leaving, unused, delete_accepts)?))
        })?;
    }
    Ok(())
}

/// Returns the shared chains among `names` that no network or endpoint in `owners` needs.
///
/// The kernel's use count of a chain is no help here, because it also counts the rules in the chain. Their number is
/// unknown: the administrator may have added or deleted some.
fn unused_chains<'a>(names: impl Iterator<Item = &'a str>, owners: &[Element]) -> Vec<SharedChain> {
    let used: HashSet<&str> = owners.iter().filter_map(Element::target).collect();
    names.filter(|name| !used.contains(name)).filter_map(|name| SharedChain::parse(name, &KINDS)).collect()
}

/// Returns the steps that delete:
///
/// - `owners` from the map `CHAIN_OWNERS`
/// - the unused `chains`, and the map elements that jump to them
/// - the corresponding accept rules in other programs' firewalls
fn plan_deletion(
    nft: &mut Nft,
    owners: Vec<Element>,
    mut chains: Vec<SharedChain>,
    delete_accepts: DeleteAccepts<'_>,
) -> Result<Vec<Step>, KernelError> {
    chains.truncate(MAX_STEPS);
    // Derive from the chains which accept rules cnm has added to other programs' firewalls.
    let accepts = records::accepts(&chains);
    let snapshot = look_up(nft, &RequiredObjects { chains, ..RequiredObjects::default() }, &[])?;

    let mut steps: Vec<Step> = owners.into_iter().map(Step::DeleteElement).collect();
    for (wanted, existing) in snapshot.elements {
        if existing.is_some_and(|existing| has_same_range_and_verdict(&existing, &wanted))
            && !steps.contains(&Step::DeleteElement(wanted.clone()))
        {
            steps.push(Step::DeleteElement(wanted));
        }
    }
    let existing_chains = snapshot.chains.into_iter().filter(|chain| chain.use_count.is_some());
    steps.extend(existing_chains.map(|chain| Step::DeleteChain(INET, chain.wanted.name)));

    if !accepts.is_empty() {
        steps.extend(other_tables::plan_deletion(nft, &accepts)?);
        steps.extend(delete_accepts(nft, &accepts)?);
    }
    Ok(steps)
}
