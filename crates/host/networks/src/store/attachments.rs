//! Defines [`Attachments`]: the saved results of the host, with their endpoints in the kernel.

use std::collections::HashMap;
use std::iter::once;

use cni_runtime::cache::SavedResult;
use cni_runtime::endpoint::{Locator, NetnsState};
use cni_runtime::sandbox::Sandbox;
use itertools::Itertools;

/// The saved results that a command has read. Each endpoint is located at its first use, and only once.
#[derive(Debug)]
pub struct Attachments {
    saved_results: Vec<SavedResult>,
    /// The indexes into `saved_results`, by the network's name.
    by_network: HashMap<String, Vec<usize>>,
    locator: Locator,
}

impl Attachments {
    /// Indexes saved results, without looking at the kernel.
    pub fn new(saved_results: Vec<SavedResult>) -> Self {
        let indexes = saved_results.iter().enumerate().map(|(index, saved)| (saved.id.network.clone(), index));
        let by_network = indexes.into_group_map();
        Self { saved_results, by_network, locator: Locator::remembering() }
    }

    /// Returns all saved results, even if their containers are deleted.
    pub fn all(&self) -> &[SavedResult] {
        &self.saved_results
    }

    /// Returns the saved results of the network with this name.
    pub fn of(&self, network: &str) -> impl Iterator<Item = &SavedResult> + use<'_> {
        self.by_network.get(network).into_iter().flatten().map(|&index| &self.saved_results[index])
    }

    /// Whether the network with this name has a saved result.
    pub fn has_network(&self, network: &str) -> bool {
        self.by_network.contains_key(network)
    }

    /// Returns the locator that remembers the endpoints.
    pub const fn locator(&self) -> &Locator {
        &self.locator
    }

    /// Whether the network namespace of an attachment is known to be deleted.
    pub fn is_deleted(&self, saved: &SavedResult) -> bool {
        self.locator.netns_state(saved) == NetnsState::Deleted
    }
}

/// Returns `saved`, followed by the other saved results of its container.
pub(crate) fn attachments_of<'a>(saved: &'a SavedResult, host_results: &'a [SavedResult]) -> Vec<&'a SavedResult> {
    let sandbox = Sandbox::at(&saved.netns);
    let is_other = |other: &&SavedResult| {
        sandbox.is_at(&other.netns) && other.id.ifname != saved.id.ifname && !other.is_loopback()
    };
    once(saved).chain(host_results.iter().filter(is_other)).collect()
}
