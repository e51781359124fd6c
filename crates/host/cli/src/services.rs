//! Formats services and their replicas for `cnm overlay` and `cnm graph`.

use cni_runtime::runtime::Runtime;
use diagnosis::services::{self, Service};
use itertools::Itertools;
use model::Readiness;

use crate::output::{Length, sort_key};

/// How many replicas of a service are named in a short list.
const MAX_REPLICAS: usize = 8;

/// Reads the services of a network. If that fails, warns and returns none, because the other output is still of use.
pub(crate) fn read_or_warn(runtime: &Runtime, network: &str) -> Vec<Service> {
    services::read_services(network).unwrap_or_else(|error| {
        runtime.warn(format!("the services of the network {network} are not shown: {error}"));
        Vec::new()
    })
}

/// Lists the replicas, like `web-2 (host2, starting), web-1 (host1)`. Those that are not ready come first. A short list
/// counts the omitted replicas by their readiness.
pub(crate) fn list_replicas(service: &Service, length: Length) -> String {
    let mut replicas = Vec::from_iter(&service.replicas);
    replicas.sort_by_cached_key(|replica| (replica.readiness == Readiness::Ready, sort_key(&replica.name)));
    let limit = if length == Length::Short { MAX_REPLICAS.min(replicas.len()) } else { replicas.len() };
    let (named, omitted) = replicas.split_at(limit);
    let list = named.iter().join(", ");
    if omitted.is_empty() {
        return list;
    }

    let states = omitted.iter().map(|replica| replica.describe_unreadiness().unwrap_or(Readiness::Ready.to_string()));
    let counts = states.sorted().dedup_with_count().map(|(count, state)| format!("{count} {state}")).join(", ");
    format!("{list} and {} more ({counts})", omitted.len())
}

#[cfg(test)]
mod tests {
    use resolver_client::Container;

    use super::*;

    #[test]
    fn a_short_list_names_the_replicas_that_are_not_ready_and_counts_the_others() {
        let container = |number: usize| {
            let cause = if number > 2990 { "!starting" } else { "" };
            Container::parse(&format!("c{number}{cause} 10.1.0.2  w{number},web,c{number},hash"))
        };
        let service = &services::find_services("shop", &Vec::from_iter((1..=3000).map(container)))[0];
        let short = list_replicas(service, Length::Short);
        assert!(short.starts_with("w2991 (starting), w2992 (starting), "), "{short}");
        assert!(short.ends_with(", w2998 (starting) and 2992 more (2990 ready, 2 starting)"), "{short}");
        assert!(list_replicas(service, Length::Full).ends_with(", w2989, w2990"));
    }
}
