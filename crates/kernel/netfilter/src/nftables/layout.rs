//! Replaces a table whose layout is unknown, because it lacks the chain [`VERSION`]. A host gets such a table when it
//! loads a ruleset that was saved under another release. A table with only the administrator's objects has no layout
//! yet.
//!
//! One transaction gives the table the current layout, without the networks' configurations:
//!
//! - A set with a known name and type keeps its elements.
//! - The chains that cnm creates empty, such as `admin`, keep their rules.
//! - The administrator's own chains and sets stay: those to which no object with one of cnm's names leads.
//! - The chains and sets to which these objects refer stay, too.
//! - The chains whose rules follow from their names get the current rules.
//! - Everything else is deleted.

use std::collections::BTreeSet;

use model::KernelError;
use model::errno::EPROTO;
use nf_tables::definition::{BRIDGE, Chain, INET};
use nf_tables::references::{Object, find_reachable, list_elements};
use nf_tables::wire::{ListedChain, Nft, Reply, Request, Step, Table};

use crate::nftables::definition::{Base, SharedChain, VERSION, create_versioned_table, escape};
use crate::nftables::features::allow_lists::host_ports::PORTS_BASE;
use crate::nftables::ingress;
use crate::nftables::ports::confined;
use crate::nftables::required::{BASES, KINDS, RequiredObjects};
use crate::nftables::stored::{FORMER_CHAINS, FORMER_SETS};
use crate::nftables::vxlan::Overlay;

const TABLES: [Table; 2] = [INET, BRIDGE];

/// The requests that show whether cnm's tables exist, and whether they have the current layout.
pub(crate) const REQUESTS: [Request<'static>; 4] =
    [Request::Table(INET), Request::Chain(INET, VERSION), Request::Table(BRIDGE), Request::Chain(BRIDGE, VERSION)];

/// Returns the tables with an unknown layout, given the kernel's replies to [`REQUESTS`].
pub(crate) fn unknown_tables(nft: &mut Nft, replies: &[Reply]) -> Result<Vec<Table>, KernelError> {
    let mut unknown = Vec::new();
    for (table, replies) in TABLES.into_iter().zip(replies.chunks(2)) {
        if matches!(replies, [Reply::Table { .. }, Reply::Absent]) {
            // The former chains have names like `forward`, which the administrator may choose, too.
            let is_distinctive =
                |object: &Object| !matches!(object, Object::Chain(name) if is_listed(FORMER_CHAINS, name));
            if list_own_objects(nft, table)?.iter().any(is_distinctive) {
                unknown.push(table);
            }
        }
    }
    Ok(unknown)
}

fn find_unknown_tables(nft: &mut Nft) -> Result<Vec<Table>, KernelError> {
    let replies = nft.ask(&REQUESTS)?.replies;
    unknown_tables(nft, &replies)
}

fn list_bases(table: Table) -> Vec<&'static Base> {
    let bases = BASES.into_iter().chain([&ingress::RETRY_BASE, &PORTS_BASE, &confined::BASE]);
    bases.filter(|base| base.table == table).collect()
}

/// Lists the objects of a table that have one of cnm's present or former names, except the chains like `admin`.
fn list_own_objects(nft: &mut Nft, table: Table) -> Result<Vec<Object>, KernelError> {
    let bases = list_bases(table);
    let chain_names = BTreeSet::from_iter(bases.iter().flat_map(|base| (base.chains)()).map(|chain| chain.name));
    let set_names = BTreeSet::from_iter(bases.iter().flat_map(|base| base.sets).map(|set| set.name));

    let mut objects = Vec::new();
    for ListedChain { name, .. } in nft.chains(Some(table))?.iter() {
        if chain_names.contains(name) || name.starts_with("layout-") || is_listed(FORMER_CHAINS, name) {
            objects.push(Object::Chain(name.clone()));
        }
    }
    for (name, _) in nft.sets(table)? {
        if set_names.contains(name.as_str()) || is_listed(FORMER_SETS, &name) {
            objects.push(Object::Set(name));
        }
    }
    Ok(objects)
}

fn is_listed(names: &str, name: &str) -> bool {
    names.split(' ').any(|listed| listed == name)
}

/// Returns a message for each table with an unknown layout.
pub(crate) fn compare(nft: &mut Nft) -> Result<Vec<String>, KernelError> {
    let tables = find_unknown_tables(nft)?;
    Ok(tables.iter().map(|table| format!("{table} has an unknown layout: chain {VERSION} is missing")).collect())
}

/// Fails if a table has an unknown layout. Call it before creating objects, which would mark the table as current.
pub(crate) fn require_known(nft: &mut Nft) -> Result<(), KernelError> {
    let Some(difference) = compare(nft)?.pop() else { return Ok(()) };
    Err(KernelError::new("change the firewall", EPROTO, format!("{difference}; run `cnm repair`")))
}

/// Replaces the tables with an unknown layout, and returns them.
///
/// # Errors
/// If a table has rules for one of the `protected` interfaces that would be lost. That table stays as it is.
pub(crate) fn replace(nft: &mut Nft, protected: &BTreeSet<String>) -> Result<Vec<Table>, KernelError> {
    let tables = find_unknown_tables(nft)?;
    for &table in &tables {
        nft.transact(|nft| {
            let view = nft.ask(&REQUESTS)?;
            if !unknown_tables(nft, &view.replies)?.contains(&table) {
                return Ok((None, Vec::new()));
            }
            let replacement = Replacement::plan(nft, table)?;
            replacement.check_keeps_rules_of(nft, protected)?;
            Ok((Some(view.generation), replacement.into_steps()))
        })?;
    }
    Ok(tables)
}

/// What happens to the objects of a table.
struct Replacement {
    table: Table,
    /// The features that the table has.
    bases: Vec<&'static Base>,
    /// The chains that get the current rules.
    rewritten: Vec<Chain>,
    kept_chains: BTreeSet<String>,
    deleted_chains: Vec<String>,
    deleted_sets: Vec<String>,
}

impl Replacement {
    fn plan(nft: &mut Nft, table: Table) -> Result<Self, KernelError> {
        let chains = nft.chains(Some(table))?;
        let sets = nft.sets(table)?;
        let all_bases = list_bases(table);

        let own_objects = list_own_objects(nft, table)?;
        let own_objects = find_reachable(nft, table, own_objects)?;
        let all_chains = chains.iter().map(|chain| Object::Chain(chain.name.clone()));
        let mut roots = Vec::from_iter(all_chains.chain(sets.iter().map(|(name, _)| Object::Set(name.clone()))));
        roots.retain(|object| !own_objects.contains(object));
        for base in &all_bases {
            roots.extend(base.empty_chains.iter().map(|name| Object::Chain((*name).into())));
            for set in base.sets {
                if sets.iter().any(|(name, existing)| name == set.name && existing.fits(set)) {
                    roots.push(Object::Set(set.name.into()));
                }
            }
        }
        let reachable = find_reachable(nft, table, roots)?;

        let mut required = RequiredObjects::of_bases(&find_used_bases(&all_bases, &chains));
        let mut rewritten = Vec::new();
        let mut kept_chains = BTreeSet::new();
        let mut deleted_chains = Vec::new();
        for ListedChain { name, .. } in chains.iter() {
            if !reachable.contains(&Object::Chain(name.clone())) {
                deleted_chains.push(name.clone());
                continue;
            }
            kept_chains.insert(name.clone());
            if let Some(shared) = SharedChain::parse(name, &KINDS) {
                required.add_bases_of(&shared);
                rewritten.push(shared.chain());
            } else if let Some(overlay) = Overlay::parse(name) {
                rewritten.push(overlay.chain());
            }
        }
        rewritten.extend(required.bases.iter().flat_map(|base| (base.chains)()));

        let named_sets = sets.into_iter().filter(|(_, kind)| !kind.is_anonymous()).map(|(name, _)| name);
        let deleted_sets = named_sets.filter(|name| !reachable.contains(&Object::Set(name.clone()))).collect();
        Ok(Self { table, bases: required.bases, rewritten, kept_chains, deleted_chains, deleted_sets })
    }

    /// Fails if an object that is deleted names one of the `interfaces`.
    fn check_keeps_rules_of(&self, nft: &mut Nft, interfaces: &BTreeSet<String>) -> Result<(), KernelError> {
        let mut keys = Vec::new();
        for name in &self.deleted_sets {
            let elements = list_elements(nft, self.table, name)?;
            keys.extend(elements.iter().map(|element| String::from_utf8_lossy(&element.key).into_owned()));
        }
        let has_rules = |interface: &&String| {
            self.deleted_chains.iter().any(|chain| chain.contains(&escape(interface)))
                || keys.iter().any(|key| key.contains(&format!("{interface}\0")))
        };
        let Some(interface) = interfaces.iter().find(has_rules) else { return Ok(()) };

        let message = format!(
            "its layout is unknown, and running containers may depend on its rules for {interface}; run `cnm repair`. \
             If that fails, too, stop the containers on {interface}. Afterwards, save the ruleset again"
        );
        Err(KernelError::new(format!("replace {}", self.table), EPROTO, message))
    }

    fn into_steps(self) -> Vec<Step> {
        let Self { table, bases, rewritten, kept_chains, deleted_chains, deleted_sets } = self;
        let (existing, new): (Vec<&Chain>, Vec<_>) =
            rewritten.iter().partition(|chain| kept_chains.contains(&chain.name));

        // Flush first: the kernel refuses to delete a chain or a set that something still refers to.
        let flushed = deleted_chains.iter().chain(existing.iter().map(|chain| &chain.name));
        let mut steps = Vec::from_iter(flushed.map(|name| Step::FlushChain(table, name.clone())));
        steps.extend(deleted_sets.iter().map(|name| Step::FlushSet(table, name.clone())));
        steps.extend(deleted_sets.into_iter().map(|name| Step::DeleteSet(table, name)));
        steps.extend(deleted_chains.into_iter().map(|name| Step::DeleteChain(table, name)));

        steps.extend(create_versioned_table(table));
        steps.extend(bases.iter().flat_map(|base| base.create_objects()));
        steps.extend(new.iter().map(|chain| Step::AddChain(table, chain.name.clone(), chain.hook)));
        steps.extend(rewritten.iter().flat_map(Chain::add_rules));
        steps
    }
}

/// Returns the features to which the `chains` belong. Of several features with the same chain, the first one counts.
fn find_used_bases(bases: &[&'static Base], chains: &[ListedChain]) -> Vec<&'static Base> {
    let mut owners = Vec::new();
    for base in bases {
        owners.extend((base.chains)().into_iter().map(|chain| (chain.name, *base)));
        owners.extend(base.empty_chains.iter().map(|name| ((*name).to_owned(), *base)));
    }
    let find_owner = |chain: &ListedChain| owners.iter().find(|(name, _)| *name == chain.name).map(|(_, base)| *base);
    chains.iter().filter_map(find_owner).collect()
}
