//! Finds a container's network that allows more than the allow-lists of another of its networks.

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container::name_or_sandbox;
use cni_runtime::endpoint::Locator;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::runtime::Runtime;
use model::keys::firewall::ALLOW_TO;
use model::{AllowEntry, AllowList, AllowLists, AllowedPeer};

use crate::store::attachments::attachments_of;

/// A container's network or interface that allows more than a list.
pub struct Bypass {
    /// The network or interface, like `the network web`.
    pub way: String,
    /// The list's key.
    pub key: &'static str,
    /// Whether the way is an internal network.
    pub is_internal: bool,
}

impl Bypass {
    /// Returns the warning for the container `name`.
    pub fn describe(&self, name: &str) -> Error {
        let Self { way, key, is_internal } = self;
        let list = if *is_internal { format!("{key}=none") } else { format!("the same {key}") };
        Error::config(format!("{name} also has {way}, which leads around {key}")).with_details(format!(
            "unless {name} is meant to join both sides, disconnect it there, or give that network {list}"
        ))
    }
}

/// Returns the network of an attachment, and lists that say what it allows today.
pub fn effective_lists(runtime: &Runtime, saved: &SavedResult) -> Result<(NetworkConfig, AllowLists), Error> {
    let mut network = network_of(runtime, saved)?;
    runtime.refresh(&mut network)?;
    let mut lists = runtime.allow_lists(&network)?;
    // An internal network has no clients, but its containers reach the host.
    if network.driver_conf().is_internal() {
        lists.from = Some(AllowList::default());
        lists.to.get_or_insert(AllowList(vec![AllowEntry { peer: AllowedPeer::Host, ports: None }]));
    }
    Ok((network, lists))
}

/// Whether a network with the list `other` has an entry that `list` lacks. `None` allows everything.
pub fn leads_around(other: Option<&AllowList>, list: &AllowList) -> bool {
    other.is_none_or(|other| other.0.iter().any(|entry| list.0.binary_search(entry).is_err()))
}

/// Warns once if the new attachment `saved` leads around `allowTo` of another of its container's networks, or the
/// reverse. `host_results` must include the container's other saved results.
pub(super) fn warn(runtime: &Runtime, saved: &SavedResult, host_results: &[SavedResult]) {
    let name = name_or_sandbox(saved);
    match find_new_bypass(runtime, saved, host_results) {
        Ok(None) => {}
        Ok(Some((network, bypass))) => runtime.warn(format!("network {network}: {}", bypass.describe(&name))),
        Err(error) => runtime.warn(format!("cannot compare the allow-lists of the networks of {name}: {error}")),
    }
}

/// Returns the name of a network with `allowTo`, and the way around that list.
fn find_new_bypass(
    runtime: &Runtime,
    saved: &SavedResult,
    host_results: &[SavedResult],
) -> Result<Option<(String, Bypass)>, Error> {
    for other in attachments_of(saved, host_results).into_iter().skip(1) {
        if !Locator::default().try_locate(other)?.is_in_use {
            continue;
        }
        let old = effective_lists(runtime, other)?;
        let new = effective_lists(runtime, saved)?;
        for ((network, lists), (way, way_lists)) in [(&old, &new), (&new, &old)] {
            // An internal network's list only keeps its containers from the host.
            if !network.driver_conf().is_internal()
                && lists.to.as_ref().is_some_and(|list| leads_around(way_lists.to.as_ref(), list))
            {
                let is_internal = way.driver_conf().is_internal();
                let bypass = Bypass { way: format!("the network {}", way.name), key: ALLOW_TO.name, is_internal };
                return Ok(Some((network.name.clone(), bypass)));
            }
        }
    }
    Ok(None)
}
