//! `cnm refused`: lists what `allowTo` has refused, as the entries that are missing.

use std::collections::HashMap;
use std::fs;
use std::time::SystemTime;

use cni_protocol::Error;
use cni_runtime::cache::{SavedResult, attached_to};
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use cni_runtime::runtime::Runtime;
use model::keys::firewall::ALLOW_TO;
use model::{AllowEntry, AllowList, AllowedPeer, NamePattern};
pub use netfilter::refusals::Refusal;
use netfilter::{is_public_address, read_counted_refusals, refusals};
use networks::store;
use resolver_client::ResolvConf;

/// Returns the name and the refusals of the network `argument`, or of each network with `allowTo`.
pub fn list(runtime: &Runtime, argument: Option<&str>) -> Result<Vec<(String, Vec<Refusal>)>, Error> {
    refusals::delete(None);
    let saved_results = runtime.saved_results()?;
    let networks = match argument {
        Some(argument) => vec![store::network_from_file_or_results(runtime, argument)?],
        None => {
            let mut networks = store::networks(runtime)?;
            store::results::add_networks(runtime, &mut networks, &saved_results);
            networks
        }
    };

    let mut by_network = Vec::new();
    for network in networks {
        let applied = netfilter::applied_allow_lists(&network.name, network.bridge_name().as_deref())?;
        let list = match applied.map_or_else(|| runtime.allow_lists(&network), Ok) {
            Ok(lists) => lists.to,
            // With an invalid list, no entry counts as added.
            Err(_) => Some(AllowList::default()),
        };
        if let Some(list) = list {
            by_network.push((network.name.clone(), read(&network, list, &saved_results)?));
        }
    }
    Ok(by_network)
}

fn read(network: &NetworkConfig, list: AllowList, saved_results: &[SavedResult]) -> Result<Vec<Refusal>, Error> {
    let mut names = HashMap::new();
    for saved in attached_to(saved_results, &network.name) {
        names.extend(saved.ips().map(|address| (address.to_string(), container::name_or_sandbox(saved))));
    }
    let mut all = refusals::read(&network.name)?;
    for refusal in read_counted_refusals(&network.name)? {
        all.push(Refusal { container: names.get(&refusal.container).unwrap_or(&refusal.container).clone(), ..refusal });
    }

    let current = CurrentList {
        list,
        changed: fs::metadata(&network.file).and_then(|metadata| metadata.modified()).ok(),
        search_domains: ResolvConf::parse(&fs::read_to_string("/etc/resolv.conf").unwrap_or_default()).search,
    };
    let missing = all.iter().filter_map(|refusal| {
        Some(Refusal { destination: current.find_missing_entry(refusal, &all)?.to_string(), ..refusal.clone() })
    });
    Ok(refusals::merge(missing))
}

/// A network's `allowTo`, which may have grown since a refusal.
struct CurrentList {
    list: AllowList,
    /// When the network's file was written.
    changed: Option<SystemTime>,
    search_domains: Vec<String>,
}

impl CurrentList {
    /// Returns the entry that would allow one of `all` refusals. `None` if the list has gained one.
    fn find_missing_entry(&self, refusal: &Refusal, all: &[Refusal]) -> Option<AllowEntry> {
        let refused = AllowList::parse_option(ALLOW_TO.name, &refusal.destination).ok()?.0.pop()?;
        let AllowedPeer::Subnet(subnet) = refused.peer else {
            let name = &refusal.destination;
            let is_missing = self.list.limits_dns() && !self.list.has_name(name) && !self.is_from_search(name, all);
            return is_missing.then_some(refused);
        };

        // `internet` and wildcards exclude some public addresses, too, so they cover only an earlier refusal.
        let address = subnet.addr();
        let is_earlier = self.changed.is_some_and(|changed| refusal.last < changed);
        let name = refusal.name.as_deref().unwrap_or_default();
        let is_covered =
            self.list.0.iter().filter(|entry| entry.has_ports(refused.ports)).any(|entry| match &entry.peer {
                AllowedPeer::Subnet(subnet) => subnet.contains(&address),
                AllowedPeer::Host => linux::is_own_address(address) == Ok(true),
                AllowedPeer::Internet => is_earlier && is_public_address(address),
                AllowedPeer::Name(pattern) if pattern.is_wildcard => {
                    is_earlier && is_public_address(address) && self.list.entries_for(name).any(|other| other == entry)
                }
                AllowedPeer::Name(pattern) => pattern.domain == name,
            });
        (!is_covered)
            .then(|| AllowEntry { peer: NamePattern::exact(name).map_or(refused.peer, AllowedPeer::Name), ..refused })
    }

    /// Whether a C library has made up `name`, by appending a search domain to a name that is listed or refused.
    fn is_from_search(&self, name: &str, all: &[Refusal]) -> bool {
        let domains = self.search_domains.iter().map(|domain| domain.trim_end_matches('.').to_ascii_lowercase());
        let mut stems = domains.filter_map(|domain| name.strip_suffix(&domain)?.strip_suffix('.'));
        stems.any(|stem| self.list.has_name(stem) || all.iter().any(|other| other.destination == stem))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what `list` lacks for an earlier refusal.
    fn missing(list: &str, destination: &str, name: Option<&str>) -> String {
        let list = AllowList::parse_option(ALLOW_TO.name, list).unwrap();
        let current = CurrentList { list, changed: Some(SystemTime::now()), search_domains: vec!["lan".into()] };
        let refusal = Refusal {
            container: "app".into(),
            destination: destination.into(),
            name: name.map(str::to_owned),
            count: 1,
            last: SystemTime::UNIX_EPOCH,
        };
        current.find_missing_entry(&refusal, &[]).map(|entry| entry.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_name_is_missing_until_it_resolves() {
        assert_eq!(missing("none", "git.example", None), "git.example");
        assert_eq!(missing("git.example", "nas.lan", None), "nas.lan");
        assert_eq!(missing("git.example", "git.example.lan", None), "");
        for list in ["git.example:443", "*.example", "internet:443"] {
            assert_eq!(missing(list, "git.example", None), "");
        }
    }

    #[test]
    fn an_address_is_missing_under_its_name_until_an_entry_covers_it() {
        assert_eq!(missing("git.example:443", "203.0.113.1:22", Some("git.example")), "git.example:22");
        assert_eq!(missing("*.example,internet", "10.0.0.1:22", Some("git.example")), "git.example:22");
        assert_eq!(missing("203.0.113.0/24:53", "203.0.113.1:53/udp", None), "203.0.113.1:53/udp");
        for list in ["git.example:22", "*.example", "internet:1-100", "203.0.113.0/24"] {
            assert_eq!(missing(list, "203.0.113.1:22", Some("git.example")), "");
        }
    }
}
