//! COMPAT(0.7.0): finds the ports that this release keeps closed by an internal network's `allowFrom`.
//!
//! The kernel does not show them: the watcher may have converted the rules before `cnm upgrade` runs.

use std::collections::{BTreeMap, BTreeSet};

use model::{AllowList, Family};
use system::message::quote;

use super::attachment::Attachment;
use super::plan::Plan;
use super::unusable_entries::KnownAddresses;

/// Returns a message for the ports of the container `name` that admit clients outside of an internal network's list.
pub(super) fn describe_opened_ports(attachments: &[Attachment], plan: &Plan, name: &str) -> Vec<String> {
    let mut ports_by_advice = BTreeMap::<String, BTreeSet<_>>::new();
    for (port, port_plan) in plan.ports.iter().filter(|(port, _)| port.is_public()) {
        let publishers = Vec::from_iter(port_plan.publishers.iter().map(|&index| &attachments[index]));
        let lists = |attachments: &[&Attachment]| {
            attachments.iter().filter_map(|attachment| attachment.lists.from.clone()).reduce(intersect)
        };
        let (internal, outer): (Vec<&Attachment>, Vec<_>) = publishers.iter().partition(|one| one.is_internal);
        let Some(former_list) = lists(&publishers) else { continue };
        if lists(&internal).is_none() || lists(&outer).is_some_and(|list| is_within(&list, &former_list)) {
            continue;
        }

        let entries = if former_list.0.is_empty() { "none".to_owned() } else { former_list.to_strings().join(",") };
        let option = quote(&format!("allowFrom={entries}")).to_string();
        let advice = match outer.first() {
            Some(Attachment { network, .. }) => {
                format!("for all containers of {network}:\n  cnm network update {network} -o {option}")
            }
            None if internal[0].has_random_order && has_foreign_gateway(plan, port.family) => format!(
                "until the container is created again:\n  podman network create -d cnm-bridge -o allowTo=none -o {option} \
                 {name}-clients && podman network connect {name}-clients {name}"
            ),
            None => continue,
        };
        ports_by_advice.entry(advice).or_default().insert((port.number, port.protocol));
    }

    let describe = |(advice, ports): (String, BTreeSet<(u16, model::Protocol)>)| {
        let ports = Vec::from_iter(ports.iter().map(|(number, protocol)| format!("{number}/{protocol}"))).join(", ");
        format!("these ports of {name} are open to other clients: {ports}. To close them {advice}")
    };
    ports_by_advice.into_iter().map(describe).collect()
}

/// Whether the container has a default route from another program, such as podman's own driver.
fn has_foreign_gateway(plan: &Plan, family: Family) -> bool {
    plan.routes.iter().any(|route| route.family == family && route.attachment.is_none())
}

fn is_within(list: &AllowList, other: &AllowList) -> bool {
    list.0.iter().all(|entry| KnownAddresses::default().covers(other, entry))
}

/// Returns the entries of each list that the other one covers.
fn intersect(one: AllowList, other: AllowList) -> AllowList {
    let known = KnownAddresses::default();
    let of_one = one.0.iter().filter(|entry| known.covers(&other, entry));
    let of_other = other.0.iter().filter(|entry| known.covers(&one, entry));
    AllowList(BTreeSet::from_iter(of_one.chain(of_other).cloned()).into_iter().collect())
}
