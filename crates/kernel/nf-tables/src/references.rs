//! Follows the references between the chains and sets of a table.

use std::collections::{BTreeMap, BTreeSet};

use model::KernelError;
use netlink::{Attributes, read_text};

use crate::definition::set;
use crate::wire::attributes::{NFTA_DYNSET_SET_NAME, NFTA_LOOKUP_SET, NFTA_RULE_CHAIN};
use crate::wire::{Element, Nft, Set, Table, expressions, intern, verdict};

/// A chain or a set, by its name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    /// A chain, which refers to the targets of its jumps and to the sets that its rules use.
    Chain(String),
    /// A set or map. A verdict map refers to the targets of its elements.
    Set(String),
}

/// Returns `roots`, and all objects to which they refer, directly or not.
pub fn find_reachable(nft: &mut Nft, table: Table, roots: Vec<Object>) -> Result<BTreeSet<Object>, KernelError> {
    let mut used_by_chain: BTreeMap<String, Vec<Object>> = BTreeMap::new();
    let read_rule = |rule: Attributes<'_>| Some((read_text(rule.find(NFTA_RULE_CHAIN)?), used_by(rule)));
    for (chain, used) in nft.list_rules(table, None, read_rule)? {
        used_by_chain.entry(chain).or_default().extend(used);
    }

    let mut reachable = BTreeSet::new();
    let mut pending = roots;
    while let Some(object) = pending.pop() {
        if !reachable.insert(object.clone()) {
            continue;
        }
        match object {
            Object::Chain(name) => pending.extend(used_by_chain.remove(&name).unwrap_or_default()),
            Object::Set(name) => {
                let elements = list_elements(nft, table, &name)?;
                pending.extend(elements.iter().filter_map(Element::target).map(|chain| Object::Chain(chain.into())));
            }
        }
    }
    Ok(reachable)
}

/// Lists the elements of a set whose definition is unknown.
pub fn list_elements(nft: &mut Nft, table: Table, name: &str) -> Result<Vec<Element>, KernelError> {
    let any_set = intern(table.to_string(), |name| Set { table, ..set(name, &[]) });
    nft.elements_of(name, any_set)
}

fn used_by(rule: Attributes<'_>) -> Vec<Object> {
    let objects = expressions(rule).filter_map(|(name, data)| match name {
        b"immediate\0" => Some(Object::Chain(verdict(data)?.chain()?.into())),
        b"lookup\0" => Some(Object::Set(read_text(data.find(NFTA_LOOKUP_SET)?))),
        b"dynset\0" => Some(Object::Set(read_text(data.find(NFTA_DYNSET_SET_NAME)?))),
        _ => None,
    });
    objects.collect()
}
