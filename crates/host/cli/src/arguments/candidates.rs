//! Lists the candidates that the shell offers when the user tab-completes an argument of `cnm`.

use std::collections::BTreeSet;

use clap_complete::CompletionCandidate;
use linux::named_netns;

use cni_runtime::container;
use cni_runtime::runtime::Runtime;
use networks::new_network::{Driver, option_names};
use networks::store;

/// The names of all networks.
pub(super) fn networks() -> Vec<CompletionCandidate> {
    let networks = store::read_networks(&Runtime::from_environment()).unwrap_or_default().networks;
    networks.into_iter().map(|network| CompletionCandidate::new(network.name)).collect()
}

/// The names of the user's network namespaces (`ip netns`), and of the containers that are connected to a network.
pub(super) fn sandboxes() -> Vec<CompletionCandidate> {
    let saved_results = Runtime::from_environment().cache.read().unwrap_or_default().saved_results;
    let mut names: BTreeSet<String> = saved_results.iter().filter_map(container::name).map(str::to_owned).collect();
    names.extend(named_netns::list().into_iter().flatten().filter(|name| !container::is_generated_sandbox_name(name)));
    names.into_iter().map(CompletionCandidate::new).collect()
}

/// The driver names that `cnm network create --driver` offers, like `bridge`.
pub(super) fn drivers() -> Vec<CompletionCandidate> {
    Driver::ALL.into_iter().map(|driver| CompletionCandidate::new(driver.name())).collect()
}

/// The names of the driver options, for `cnm network create -o`.
pub(super) fn options() -> Vec<CompletionCandidate> {
    BTreeSet::from_iter(option_names()).into_iter().map(CompletionCandidate::new).collect()
}
