//! Compares the containers of a repair with their plans, and applies the plans after the plugins have done their part.

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::endpoint::{LinkState, Locator};
use cni_runtime::repair::RepairMode;
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::{lock, without_var};
use itertools::Itertools;

use super::Outcome;
use crate::container_plan::{Comparison, Container, MisdirectedPorts, Ranking, group_by_container};

/// The containers of a repair that need a plan.
pub(super) struct Plans<'a> {
    runtime: &'a Runtime,
    mode: RepairMode,
    containers: Vec<PlannedContainer<'a>>,
}

struct PlannedContainer<'a> {
    /// The container's saved results in all networks.
    saved_results: Vec<&'a SavedResult>,
    /// The indexes of its attachments that are being repaired.
    repaired: Vec<usize>,
    /// The number of its default routes before the repair.
    route_count: Option<usize>,
}

impl<'a> Plans<'a> {
    /// Finds the containers of `saved_results`, before they are repaired. `host_results` has their other attachments.
    pub(super) fn prepare(
        runtime: &'a Runtime,
        saved_results: &[SavedResult],
        host_results: &'a [SavedResult],
        mode: RepairMode,
    ) -> Self {
        let mut indexes = (0..saved_results.len()).into_group_map_by(|&index| without_var(&saved_results[index].netns));

        let mut containers = Vec::new();
        for (netns, saved_results) in group_by_container(host_results) {
            let Some(repaired) = indexes.remove(netns) else { continue };
            let route_count = match mode {
                // These modes restore no default route.
                RepairMode::DryRun | RepairMode::HostOnly if saved_results.len() == 1 => continue,
                RepairMode::DryRun | RepairMode::HostOnly => None,
                RepairMode::Differences | RepairMode::Everything => match Container::read(runtime, &saved_results) {
                    Ok(None) => continue,
                    Ok(Some(container)) => Some(container.count_default_routes()),
                    // `repair_container` reads the container again, and reports the error.
                    Err(_) => None,
                },
            };
            containers.push(PlannedContainer { saved_results, repaired, route_count });
        }
        Self { runtime, mode, containers }
    }

    /// Repairs the containers, and adds what it finds to the `outcomes` of `saved_results`.
    pub(super) fn repair(self, saved_results: &[SavedResult], outcomes: &mut [Outcome]) {
        for container in &self.containers {
            let is_checked = |&&index: &&usize| matches!(outcomes[index], Outcome::Intact | Outcome::Repaired(_));
            let Some(&index) = container.repaired.iter().find(is_checked) else { continue };
            let has_damage = container.repaired.iter().any(|&index| matches!(outcomes[index], Outcome::Repaired(_)));
            let saved = &saved_results[index];
            match self.repair_container(container, saved, has_damage) {
                _ if !self.runtime.cache.contains(saved) => outcomes[index] = Outcome::Disconnected,
                // Report the difference only if no other repair can have caused it.
                Ok(Some(difference)) if !has_damage => outcomes[index] = Outcome::Repaired(vec![difference]),
                Ok(_) => {}
                Err(error) => outcomes[index] = Outcome::Failed(vec![error]),
            }
        }
    }

    /// Returns how the container of `saved` has differed from its plan.
    fn repair_container(
        &self,
        listed: &PlannedContainer<'_>,
        saved: &SavedResult,
        has_damage: bool,
    ) -> Result<Option<Error>, Error> {
        let Self { runtime, mode, .. } = *self;
        let _lock = lock(&saved.netns)?;
        // The network namespace must still be at the path in the saved result.
        let endpoint = Locator::default().try_locate(saved)?;
        if endpoint.link_state != LinkState::Marked || endpoint.netns != saved.netns {
            return Ok(None);
        }
        let Some(mut container) = Container::read(runtime, &listed.saved_results)? else { return Ok(None) };
        // A restored default route may be at the wrong rank.
        let has_restored_route = listed.route_count.is_some_and(|before| container.count_default_routes() > before);
        // A port that is restored in only one network goes to the end of the firewall's order.
        let has_displaced_port = has_damage && container.has_displaced_port()?;
        let needs_new_plan = has_restored_route || has_displaced_port;
        if !needs_new_plan && self.compare(&mut container)?.is_none() {
            return Ok(None);
        }

        // The container may have joined or left a network since its saved results were read.
        let netns = without_var(&saved.netns);
        let current = runtime.cache.read_mentioning(&[netns])?;
        current.check_complete()?;
        let saved_results = group_by_container(&current.saved_results).remove(netns).unwrap_or_default();
        let Some(mut container) = Container::read(runtime, &saved_results)? else { return Ok(None) };
        let difference = self.compare(&mut container)?;
        if mode != RepairMode::DryRun && (needs_new_plan || difference.is_some()) {
            let ranking = if has_restored_route { Ranking::Best } else { self.ranking() };
            // The ports follow a new gateway only in a repair that the user has asked for.
            let follows_gateway = mode == RepairMode::Differences && container.has_wrong_gateway(ranking);
            let ports = if has_displaced_port || follows_gateway {
                MisdirectedPorts::Move
            } else {
                MisdirectedPorts::KeepIfUsable
            };
            container.apply(ranking, ports)?;
        }
        Ok(difference)
    }

    fn compare(&self, container: &mut Container<'_>) -> Result<Option<Error>, Error> {
        Ok(match container.compare(self.ranking())? {
            Comparison::Intact => None,
            // `cnm status` has its own warning.
            Comparison::Incomplete(_) | Comparison::Outdated(_) if self.mode == RepairMode::DryRun => None,
            // The watcher adds response routes only in place of moving a port.
            Comparison::Incomplete(_) if self.mode == RepairMode::HostOnly && !container.has_misdirected_port()? => {
                None
            }
            Comparison::Incomplete(difference)
            | Comparison::Outdated(difference)
            | Comparison::Different(difference) => Some(difference),
        })
    }

    const fn ranking(&self) -> Ranking {
        if matches!(self.mode, RepairMode::HostOnly) { Ranking::Unchanged } else { Ranking::BestIfNothingIsLost }
    }
}
