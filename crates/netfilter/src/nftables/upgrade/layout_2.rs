//! Upgrades the tables of 22bfaad. Layout 3 has the same names and elements, and other rules in some base chains.

use model::KernelError;

use crate::nftables::definition::{Base, INET, create_version};
use crate::nftables::{forwarding, gateway_mode, ingress, port_maps, router_advertisements};
use crate::wire::{Nft, Step, Table};

/// The features whose base chains have other rules.
static CHANGED: [&Base; 5] =
    [&forwarding::BASE, &gateway_mode::BASE, &ingress::BASE, &port_maps::BASE, &router_advertisements::BASE];

/// The steps that replace the rules of the base chains that exist.
pub(super) fn plan(nft: &mut Nft, table: Table) -> Result<Vec<Step>, KernelError> {
    let existing = nft.chains(Some(table))?;
    let exists = |name: &str| existing.iter().any(|chain| chain.name == name);
    let mut steps = Vec::from(create_version(table));

    let chains = CHANGED.iter().filter(|base| base.table == table).flat_map(|base| (base.chains)());
    for chain in chains.filter(|chain| chain.hook.is_some() && exists(&chain.name)) {
        steps.push(Step::FlushChain(table, chain.name.clone()));
        steps.extend(chain.add_rules());
    }

    // In layout 2, `firewall-forward` looks up the policies.
    if table == INET && !nft.elements(&[&forwarding::FROM])?.is_empty() {
        for chain in (forwarding::POLICY_BASE.chains)().iter().filter(|chain| !exists(&chain.name)) {
            steps.extend(chain.create());
        }
    }
    Ok(steps)
}
