//! Upgrades the nftables tables that cnm 0.1.0 or 0.2.0 has created.
//!
//! The tables of these releases (layout versions 2 and 3) differ little from the current ones, so they are changed in
//! place:
//!
//! - Chains and sets keep their names, and sets keep their elements.
//! - Some base chains get new rules.
//! - The chain `firewall-forward` needs sets of all masqueraded subnets, so the upgrade fills these sets.

use model::KernelError;

use crate::nftables::definition::{Base, INET, SharedChain, create_versioned_table};
use crate::nftables::features::{forward_filter, gateway_mode, ingress_policy, masquerade, router_advertisements};
use crate::nftables::required::{KINDS, RequiredObjects};
use crate::nftables::upgrade::LOOPBACK_CHAIN;
use crate::nftables::{ingress, port_maps};
use crate::wire::{Nft, Step, Table};

/// The firewall features that need an upgrade. A feature is listed if its base chains have changed since cnm 0.1.0, or
/// if it depends on a feature whose base chains have changed.
///
/// [`plan`] upgrades only the listed features that are in use, which means that the table has one of their chains.
static CHANGED: [&Base; 6] = [
    &forward_filter::MINIMAL_BASE,
    &gateway_mode::BASE,
    &ingress::BASE,
    &masquerade::BASE,
    &port_maps::BASE,
    &router_advertisements::BASE,
];

/// Returns the steps that upgrade a table of cnm 0.1.0 or 0.2.0 in place. They replace the rules of outdated base
/// chains, and create the missing chains and sets.
pub(super) fn plan(nft: &mut Nft, table: Table) -> Result<Vec<Step>, KernelError> {
    let existing = nft.chains(Some(table))?;
    let exists = |name: &str| existing.iter().any(|chain| chain.name == name);
    let is_used = |base: &&Base| base.table == table && (base.chains)().iter().any(|chain| exists(&chain.name));
    let mut required = RequiredObjects::of_bases(&Vec::from_iter(CHANGED.into_iter().filter(is_used)));
    // cnm 0.1.0 enforced the `firewall` plugin's `ingressPolicy` with rules in the chain `firewall-forward`. The
    // upgrade replaces all rules of that chain. So if any bridge has an ingress policy, also create the separate base
    // chain that enforces the policy in this release.
    if table == INET && !nft.elements(&[&ingress_policy::CHAINS_BY_INPUT])?.is_empty() {
        required.add_base(&ingress_policy::POLICY_BASE);
    }

    let mut steps = Vec::from_iter(create_versioned_table(table));
    // The earlier releases have a separate chain that drops packets with forged loopback addresses. Delete it, because
    // other chains drop such packets in this release.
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

    // Take the masqueraded subnets from the names of the existing masquerading chains, like `ipmasq-cni0-10.1.2.0/24`.
    let shared = existing.iter().filter_map(|chain| SharedChain::parse(&chain.name, &KINDS));
    let filtered =
        shared.filter(masquerade::is_masquerading_chain).filter_map(|chain| masquerade::filter_element(&chain));
    steps.extend(filtered.map(Step::AddElement));
    Ok(steps)
}
