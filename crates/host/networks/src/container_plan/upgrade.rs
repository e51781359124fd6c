//! COMPAT(0.7.0): finds the ports that only an internal network's `allowFrom` keeps closed in 0.7.0.
//!
//! The kernel does not show them: the watcher may have converted the rules before `cnm upgrade` runs.

use std::collections::BTreeSet;

use model::{AllowList, Family, Protocol};

use super::attachment::Attachment;
use super::plan::Plan;
use super::unusable_entries::KnownAddresses;

/// A published port that admits more clients than in 0.7.0.
#[derive(Debug)]
pub struct OpenedPort {
    /// The host's port.
    pub number: u16,
    /// Its protocol.
    pub protocol: Protocol,
    /// The clients that 0.7.0 admits.
    pub former_list: AllowList,
    /// The network that gets the port's connections. `None` for a network of podman's own driver.
    pub network: Option<String>,
}

pub(super) fn find_opened_ports(attachments: &[Attachment], plan: &Plan) -> Vec<OpenedPort> {
    let mut opened = Vec::new();
    for (port, port_plan) in plan.ports.iter().filter(|(port, _)| port.is_public()) {
        let publishers = Vec::from_iter(port_plan.publishers.iter().map(|&index| &attachments[index]));
        let (internal, outer): (Vec<&Attachment>, Vec<_>) = publishers.iter().partition(|one| one.is_internal);
        let Some(former_list) = combine_lists(&publishers) else { continue };
        let is_still_closed = combine_lists(&outer).is_some_and(|list| is_within(&list, &former_list));
        if combine_lists(&internal).is_none() || is_still_closed {
            continue;
        }

        let network = outer.first().map(|attachment| attachment.network.clone());
        if network.is_some() || internal[0].has_random_order && has_foreign_gateway(plan, port.family) {
            opened.push(OpenedPort { number: port.number, protocol: port.protocol, former_list, network });
        }
    }
    opened
}

/// Returns the clients that all `attachments` admit, or `None` if none of them has a list.
fn combine_lists(attachments: &[&Attachment]) -> Option<AllowList> {
    attachments.iter().filter_map(|attachment| attachment.lists.from.clone()).reduce(intersect)
}

/// Whether the container has a default route from another program, such as podman's own driver.
fn has_foreign_gateway(plan: &Plan, family: Family) -> bool {
    plan.routes.iter().any(|route| route.family == family && route.attachment.is_none())
}

fn is_within(list: &AllowList, other: &AllowList) -> bool {
    list.0.iter().all(|entry| KnownAddresses::default().covers(other, entry))
}

/// Returns the entries of each list that the other one covers.
pub fn intersect(one: AllowList, other: AllowList) -> AllowList {
    let known = KnownAddresses::default();
    let of_one = one.0.iter().filter(|entry| known.covers(&other, entry));
    let of_other = other.0.iter().filter(|entry| known.covers(&one, entry));
    AllowList(BTreeSet::from_iter(of_one.chain(of_other).cloned()).into_iter().collect())
}
