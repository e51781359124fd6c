//! Upgrades the nftables tables that cnm 0.1.0 to 0.4.0 has created.
//!
//! The tables of these releases (layouts 2 to 4) differ little from the current ones, so they are changed in place.
//! Sets keep their elements, and the chains get the current rules. The upgrade has three steps:
//!
//! 1. One transaction replaces the chains that exist once per host.
//! 2. Further transactions replace the rules of the networks' chains, which may be too many for one transaction.
//! 3. The table gets the current layout version. If the upgrade is interrupted before that, the next call repeats it.

use std::collections::HashMap;

use model::KernelError;
use nf_tables::wire::{Nft, Step, Table};

use crate::nftables::definition::{Base, SharedChain, VERSION, create_versioned_table};
use crate::nftables::features::{forward_filter, masquerade};
use crate::nftables::required::{BASES, KINDS, RequiredObjects};
use crate::nftables::vxlan::Overlay;
use crate::nftables::{ingress, port_maps};

/// The number of chains whose rules one transaction replaces. A transaction must fit into the socket's buffer.
const CHAINS_PER_TRANSACTION: usize = 16;

/// The base chains of `inet cnm` that only earlier layouts have, each with the objects that do its work instead.
static REMOVED_CHAINS: [(&str, &Base); 2] =
    [("publish-loopback", &port_maps::BASE), ("gateway-mode-forward", &forward_filter::GATEWAY_MODE_BASE)];

/// Maps the name of each chain that exists once per host to the objects that the host needs if it has the chain.
pub(super) fn bases_by_chain(table: Table) -> HashMap<String, &'static Base> {
    let mut bases = HashMap::from(REMOVED_CHAINS.map(|(name, base)| (name.to_owned(), base)));
    for base in BASES.into_iter().chain([&ingress::RETRY_BASE]) {
        for chain in (base.chains)() {
            // Several forms of the forward filter have the same chain. The smallest form comes first.
            bases.entry(chain.name).or_insert(base);
        }
    }
    bases.retain(|_, base| base.table == table);
    bases
}

/// Upgrades a table in place.
pub(super) fn upgrade(nft: &mut Nft, table: Table) -> Result<(), KernelError> {
    nft.transact(|nft| Ok((Some(nft.generation()?), plan_bases(nft, table)?)))?;

    let names = Vec::from_iter(nft.chains(Some(table))?.iter().map(|chain| chain.name.clone()));
    for names in names.chunks(CHAINS_PER_TRANSACTION) {
        nft.transact(|nft| Ok((Some(nft.generation()?), plan_network_chains(nft, table, names)?)))?;
    }
    nft.commit(&Vec::from_iter(create_versioned_table(table)))
}

/// Returns the steps that replace the chains that exist once per host, and that create the missing chains and sets.
fn plan_bases(nft: &mut Nft, table: Table) -> Result<Vec<Step>, KernelError> {
    let existing = nft.chains(Some(table))?;
    let bases_by_chain = bases_by_chain(table);
    let used = existing.iter().filter_map(|chain| bases_by_chain.get(&chain.name));
    let mut required = RequiredObjects::of_bases(&Vec::from_iter(used.copied()));
    // A network's chain may need a base chain that the earlier layout lacks. For example, cnm 0.1.0 enforced
    // `ingressPolicy` in `firewall-forward`.
    let shared = Vec::from_iter(existing.iter().filter_map(|chain| SharedChain::parse(&chain.name, &KINDS)));
    shared.iter().for_each(|chain| required.add_bases_of(chain));

    // `firewall-forward` is deleted, too, because the kernel cannot change the priority of an existing chain.
    let is_deleted = |name: &str| name == forward_filter::CHAIN || REMOVED_CHAINS.iter().any(|(old, _)| *old == name);
    let (deleted, kept): (Vec<_>, Vec<_>) = existing.iter().partition(|chain| is_deleted(&chain.name));
    let mut steps = Vec::from_iter(deleted.iter().map(|chain| Step::DeleteChain(table, chain.name.clone())));
    let mark_as_current = Step::EnsureChain(table, VERSION.into());
    for base in required.bases {
        steps.extend(base.create_objects().filter(|step| *step != mark_as_current));
        for chain in (base.chains)() {
            if kept.iter().any(|existing| existing.name == chain.name) {
                steps.extend(chain.replace_rules());
            } else {
                steps.extend(chain.create());
            }
        }
    }

    // Before layout 4, the forward filter had no sets of the masqueraded subnets. Take the subnets from the names of
    // the masquerading chains, like `ipmasq-cni0-10.1.2.0/24`.
    if !existing.iter().any(|chain| chain.name == forward_filter::SYN_CHAIN) {
        let filtered = shared
            .into_iter()
            .filter(masquerade::is_masquerading_chain)
            .filter_map(|chain| masquerade::filter_element(&chain));
        steps.extend(filtered.map(Step::AddElement));
    }
    Ok(steps)
}

/// Returns the steps that replace the rules of the networks' chains among `names`. Skips a chain that a concurrent DEL
/// has deleted.
fn plan_network_chains(nft: &mut Nft, table: Table, names: &[String]) -> Result<Vec<Step>, KernelError> {
    let mut steps = Vec::new();
    for name in names {
        let has_rules = !nft.rules(table, name)?.is_empty();
        if !has_rules {
            continue;
        }
        if let Some(overlay) = Overlay::parse(name) {
            steps.extend(overlay.create(nft)?);
        } else if let Some(chain) = SharedChain::parse(name, &KINDS) {
            steps.extend(chain.chain().replace_rules());
        }
    }
    Ok(steps)
}
