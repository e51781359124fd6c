//! Upgrades cnm's tables from the layout versions 2 (release 0.1.0) and 3 (0.2.0). A layout is a version of the tables'
//! chains, sets and rules.
//!
//! These two layouts are close to the current one, so the tables are changed in place:
//!
//! - All names and set elements stay.
//! - Some base chains get new rules. A `Base` describes the base chains and sets of one firewall feature.
//! - The masqueraded subnets are added to the sets that the chain `firewall-forward` uses.

use model::KernelError;

use crate::nftables::definition::{Base, INET, SharedChain, create_version};
use crate::nftables::features::{forward_filter, gateway_mode, ingress_policy, masquerade, router_advertisements};
use crate::nftables::required::{KINDS, Required};
use crate::nftables::upgrade::LOOPBACK_CHAIN;
use crate::nftables::{ingress, port_maps};
use crate::wire::{Nft, Step, Table};

/// The features whose base chains have changed since layout 2, or that depend on a changed feature.
static CHANGED: [&Base; 6] = [
    &forward_filter::MINIMAL_BASE,
    &gateway_mode::BASE,
    &ingress::BASE,
    &masquerade::BASE,
    &port_maps::BASE,
    &router_advertisements::BASE,
];

/// Returns the steps that replace the rules of the base chains that exist, and create what is new.
pub(super) fn plan(nft: &mut Nft, table: Table) -> Result<Vec<Step>, KernelError> {
    let existing = nft.chains(Some(table))?;
    let exists = |name: &str| existing.iter().any(|chain| chain.name == name);
    let is_used = |base: &&Base| base.table == table && (base.chains)().iter().any(|chain| exists(&chain.name));
    let mut required = Required::of_bases(&Vec::from_iter(CHANGED.into_iter().filter(is_used)));
    // Layout 2 applies `ingressPolicy` in the chain `firewall-forward`, whose rules are replaced below. So if a bridge
    // has a policy, create the separate base chain that applies it in the current layout.
    if table == INET && !nft.elements(&[&ingress_policy::FROM])?.is_empty() {
        required.add_base(&ingress_policy::POLICY_BASE);
    }

    let mut steps = Vec::from_iter(create_version(table));
    // The current layout drops forged loopback addresses in other chains.
    if exists(LOOPBACK_CHAIN) {
        steps.push(Step::DeleteChain(table, LOOPBACK_CHAIN.into()));
    }
    for base in required.bases {
        steps.extend(base.create_objects());
        for chain in (base.chains)() {
            if !exists(&chain.name) {
                steps.extend(chain.create());
            } else if chain.hook.is_some() {
                steps.push(Step::FlushChain(table, chain.name.clone()));
                steps.extend(chain.add_rules());
            }
        }
    }

    let shared = existing.iter().filter_map(|chain| SharedChain::parse(&chain.name, &KINDS));
    let filtered = shared.filter(masquerade::is_chain).filter_map(|chain| masquerade::filter_element(&chain));
    steps.extend(filtered.map(Step::AddElement));
    Ok(steps)
}
