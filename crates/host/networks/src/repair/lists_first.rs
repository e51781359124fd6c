//! Restores the allow-lists of all containers before anything else. Masquerading and published ports would otherwise
//! open what the lists close, until the repair reaches them.
//!
//! The lists also open a bridge that its tc filters have kept closed. So such a bridge gets its gateway mode first.

use std::collections::HashMap;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::{NetworkConfig, Plugin};
use cni_runtime::endpoint::Locator;
use cni_runtime::plugin_chain::network_of;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::repair::{RepairMode, repair_plugins};
use cni_runtime::runtime::Runtime;
use cni_runtime::sandbox::lock;
use linux::Linux;
use model::{Kernel, RoutingRule, RuleAction};

/// What is restored of a network before anything else.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstRules {
    Nothing,
    /// For an internal network. Its lists guard no port of another network, and its own ports must wait for its
    /// isolation, which would cut off the clients that have connected until then.
    Lists,
    /// `allowFrom` guards a port in the container's other networks only once this network has published it.
    ListsAndSharedPorts,
}

/// Restores the lists, and returns the differences by attachment index. Ignores errors: the complete repair meets them
/// again, or corrects their cause, such as a missing bridge.
pub(super) fn restore(
    runtime: &Runtime,
    saved_results: &[SavedResult],
    mode: RepairMode,
) -> HashMap<usize, Vec<Error>> {
    let locator = Locator::default();
    let mut rules_by_config = HashMap::new();
    let mut restored = HashMap::new();
    for (index, saved) in saved_results.iter().enumerate() {
        let rules = *rules_by_config
            .entry(&saved.config)
            .or_insert_with(|| select_first_rules(runtime, saved).unwrap_or(FirstRules::Nothing));
        if rules == FirstRules::Nothing {
            continue;
        }
        let of_container = saved_results.iter().filter(|other| other.id.container == saved.id.container);
        let has_shared_ports = of_container.filter(|other| !other.port_mappings().is_empty()).count() > 1;
        let must_repair_ports_first = has_shared_ports && rules == FirstRules::ListsAndSharedPorts;
        let closed_driver = find_closed_driver(runtime, saved);
        let select = |plugin: &Plugin| {
            plugin.may_enforce_allow_lists()
                || closed_driver.as_ref() == Some(&plugin.name)
                || (must_repair_ports_first && plugin.kind() == PluginKind::Portmap)
        };
        if let Ok(_lock) = lock(&locator.path(saved))
            && runtime.cache.read_again(saved).as_ref() == Some(saved)
            && let Ok(report) = repair_plugins(runtime, &locator, saved, mode, &select)
            && !report.differences.is_empty()
        {
            restored.insert(index, report.differences);
        }
    }
    restored
}

/// Returns the name of the network's main plugin, if tc filters keep its bridge closed while the lists are missing.
fn find_closed_driver(runtime: &Runtime, saved: &SavedResult) -> Option<String> {
    let network = network_of(runtime, saved).ok()?;
    let is_closed = netfilter::is_closed_without_rules(&network.primary_bridge_name()?).ok()?;
    is_closed.then(|| network.main_plugin().name.clone())
}

fn select_first_rules(runtime: &Runtime, saved: &SavedResult) -> Result<FirstRules, Error> {
    let mut network = network_of(runtime, saved)?;
    runtime.refresh(&mut network)?;
    Ok(if !network.has_allow_lists() {
        FirstRules::Nothing
    } else if has_isolating_rule(&network) == Ok(true) {
        FirstRules::Lists
    } else {
        FirstRules::ListsAndSharedPorts
    })
}

/// Whether a routing rule isolates the network, which is how the firewall recognises an internal network. The key
/// `internal` is no proof: `ptp` and the reference plugins ignore it.
fn has_isolating_rule(network: &NetworkConfig) -> Result<bool, Error> {
    if !network.driver_conf().is_internal() {
        return Ok(false);
    }
    let Some(bridge) = network.primary_bridge_name() else { return Ok(false) };

    let present = Linux::open(None)?.rules()?;
    let expected = RoutingRule::of_internal_network(&network.name, &bridge, &[]);
    Ok(expected.iter().any(|rule| rule.action == RuleAction::Prohibit && present.contains(rule)))
}
