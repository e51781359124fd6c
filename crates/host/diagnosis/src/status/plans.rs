//! The check of `cnm status` for entries and ports that cannot work, because a container is in several networks.

use std::collections::BTreeMap;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::container::name_or_sandbox;
use cni_runtime::endpoint::{LinkState, Locator};
use cni_runtime::runtime::Runtime;
use networks::container_plan::{Comparison, Container, Ranking, group_by_container};

use super::Scope;
use super::findings::Findings;

pub(super) fn examine(findings: &mut Findings, scope: Scope<'_>) {
    let locator = Locator::default();
    for saved_results in BTreeMap::from_iter(group_by_container(scope.attachments.all())).into_values() {
        let Some(saved) = saved_results.iter().find(|saved| scope.includes(&saved.id.network)) else {
            continue;
        };
        if saved_results.len() == 1 {
            continue;
        }
        // Locate the container again: by now, its namespace path may belong to another container.
        let endpoint = locator.locate(saved);
        if endpoint.link_state != LinkState::Marked || endpoint.netns != saved.netns {
            continue;
        }
        match find_warnings(scope.runtime, saved, &saved_results) {
            Ok(warnings) => warnings.into_iter().for_each(|(network, warning)| findings.add_warning(&network, warning)),
            Err(error) => findings.record_failure(&format!("the networks of {}", name_or_sandbox(saved)), &error),
        }
    }
}

fn find_warnings(
    runtime: &Runtime,
    saved: &SavedResult,
    attachments: &[&SavedResult],
) -> Result<Vec<(String, Error)>, Error> {
    let Some(mut container) = Container::read(runtime, attachments)? else { return Ok(Vec::new()) };
    let name = name_or_sandbox(saved);
    let mut warnings = container.find_unusable_entries(&name)?;
    if let Comparison::Incomplete(error) | Comparison::Outdated(error) = container.compare(Ranking::Unchanged)? {
        let advice = "some clients may get no answer; `cnm repair` adds the routes, until the container restarts";
        warnings.push((saved.id.network.clone(), error.context(name).with_details(advice)));
    }
    Ok(warnings)
}
