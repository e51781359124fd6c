//! `cnm refused`: lists what `allowTo` has refused, as the entries that are missing.

use std::collections::HashMap;
use std::fs;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::container;
use cni_runtime::runtime::is_rootless_podman;
use ipnet::IpNet;
use model::interface::first_address;
use model::keys::firewall::ALLOW_TO;
use model::{AllowEntry, AllowList, AllowedPeer, NamePattern, PortRange, is_public_subnet};
pub use netfilter::refusals::Refusal;
use netfilter::{PASTA_HOST, read_counted_refusals, refusals};
use networks::properties::has_pod_routes;
use networks::store::attachments::Attachments;
use networks::store::snapshot::HostSnapshot;
use packet_trace::Namespace;
use resolver_client::ResolvConf;

/// The prefixes of apt's SRV queries for a mirror. apt works even if they are refused.
const OPTIONAL_QUERIES: [&str; 2] = ["_http._tcp.", "_https._tcp."];

/// Returns the name and the refusals of the network `argument`, or of each network with `allowTo`. Leaves out what was
/// last refused before `since`.
pub fn list(
    snapshot: &HostSnapshot<'_>,
    argument: Option<&str>,
    since: Option<SystemTime>,
) -> Result<Vec<(String, Vec<Refusal>)>, Error> {
    refusals::delete(None);
    let attachments = snapshot.attachments()?;
    let networks = match argument {
        Some(argument) => vec![snapshot.network(argument)?],
        None => snapshot.networks()?.to_vec(),
    };

    let host = Namespace::host()?;
    let mut by_network = Vec::new();
    for network in networks {
        let applied = netfilter::applied_allow_lists(&network.name, network.primary_bridge_name().as_deref())?;
        let list = match applied.map_or_else(|| snapshot.runtime.allow_lists(&network), Ok) {
            Ok(lists) => lists.to,
            // An invalid list counts as empty, so that all refusals are shown.
            Err(_) => Some(AllowList::default()),
        };
        if let Some(list) = list {
            by_network.push((network.name.clone(), read(&host, &network, list, attachments, since)?));
        }
    }
    Ok(by_network)
}

/// Whether this host has cnm's Kubernetes pod network, and `argument` does not select another network.
pub fn has_pod_network(snapshot: &HostSnapshot<'_>, argument: Option<&str>) -> bool {
    snapshot.network(argument.unwrap_or(pod_routes::NETWORK)).is_ok_and(|network| has_pod_routes(&network))
}

fn read(
    host: &Namespace,
    network: &NetworkConfig,
    list: AllowList,
    attachments: &Attachments,
    since: Option<SystemTime>,
) -> Result<Vec<Refusal>, Error> {
    let mut names = HashMap::new();
    for saved in attachments.of(&network.name) {
        names.extend(saved.ips().map(|address| (address.to_string(), container::name_or_sandbox(saved))));
    }
    let mut all = refusals::read(&network.name)?;
    for refusal in read_counted_refusals(&network.name)? {
        all.push(Refusal { container: names.get(&refusal.container).unwrap_or(&refusal.container).clone(), ..refusal });
    }

    all.retain(|refusal| since.is_none_or(|since| refusal.last >= since));
    netfilter::add_learned_names(&network.name, &mut all)?;

    // The network's bridge, which has the gateways, may be gone with the last container.
    let ranges = network.ranges().into_iter();
    let gateways =
        ranges.filter_map(|range| range.gateway.or(first_address(range.subnet.parse().ok()?))).map(IpNet::from);
    let pasta_host = if is_rootless_podman() { Some(IpNet::from(PASTA_HOST)) } else { None };
    let current = CurrentList {
        list,
        changed: fs::metadata(&network.file).and_then(|metadata| metadata.modified()).ok(),
        host_addresses: host.addresses.iter().map(|(_, address)| *address).chain(gateways).chain(pasta_host).collect(),
        search_domains: ResolvConf::parse(&fs::read_to_string("/etc/resolv.conf").unwrap_or_default()).search,
    };
    let missing = all.iter().flat_map(|refusal| {
        let entries = current.list_missing_entries(refusal, &all).into_iter();
        entries.map(|entry| Refusal { destination: entry.to_string(), ..refusal.clone() })
    });
    Ok(refusals::merge(missing))
}

/// A network's `allowTo`, which may have grown since a refusal.
struct CurrentList {
    list: AllowList,
    /// When the network's file was written.
    changed: Option<SystemTime>,
    host_addresses: Vec<IpNet>,
    search_domains: Vec<String>,
}

impl CurrentList {
    /// Returns the entries that would allow `refusal`: its destination, or the names learned for that address. Empty if
    /// the list has such an entry by now.
    fn list_missing_entries(&self, refusal: &Refusal, all: &[Refusal]) -> Vec<AllowEntry> {
        let mut entries = AllowList::parse_option(ALLOW_TO.name, &refusal.destination).unwrap_or_default().0;
        entries.retain(|refused| match refused.peer {
            AllowedPeer::Subnet(subnet) => !self.covers(refusal, subnet.addr(), refused.ports),
            _ => {
                self.list.limits_dns()
                    && !OPTIONAL_QUERIES.iter().any(|prefix| refusal.destination.starts_with(prefix))
                    && !self.list.has_name(&refusal.destination)
                    && !self.is_from_search(refusal, all)
            }
        });
        let Some(&AllowEntry { peer: AllowedPeer::Subnet(subnet), ports }) = entries.first() else { return entries };
        let names = refusal.names.iter().filter_map(|name| NamePattern::exact(name));
        let by_name = Vec::from_iter(names.map(|name| AllowEntry { peer: AllowedPeer::Name(name), ports }));
        if !by_name.is_empty() {
            by_name
        } else if self.is_host(subnet.addr()) {
            // The address of host.containers.internal can change.
            vec![AllowEntry { peer: AllowedPeer::Host, ports }]
        } else {
            entries
        }
    }

    fn is_host(&self, address: IpAddr) -> bool {
        self.host_addresses.iter().any(|own| own.addr() == address)
    }

    fn covers(&self, refusal: &Refusal, address: IpAddr, ports: Option<PortRange>) -> bool {
        let is_internet =
            is_public_subnet(address.into()) && !self.host_addresses.iter().any(|own| own.contains(&address));
        let of_names = refusal.names.iter().flat_map(|name| self.list.entries_for(name));
        let entries = self.list.0.iter().filter(|entry| entry.name().is_none()).chain(of_names);
        entries.filter(|entry| entry.has_ports(ports)).any(|entry| match &entry.peer {
            AllowedPeer::Subnet(subnet) => subnet.contains(&address),
            AllowedPeer::Host => self.is_host(address),
            // A refusal after the list's last change has another reason, such as DNAT.
            AllowedPeer::Internet => is_internet && self.changed.is_some_and(|changed| refusal.last < changed),
            AllowedPeer::Name(pattern) => is_internet || !pattern.is_wildcard,
        })
    }

    /// Whether a refused name is another name plus a search domain. The container's own search domains are unknown, so
    /// a simultaneous refusal of the shorter name counts as evidence.
    fn is_from_search(&self, refusal: &Refusal, all: &[Refusal]) -> bool {
        const MOMENT: Duration = Duration::from_secs(1);
        let name = &refusal.destination;
        name.match_indices('.').map(|(dot, _)| (&name[..dot], &name[dot + 1..])).any(|(stem, domain)| {
            let is_hosts = self.search_domains.iter().any(|own| own.trim_end_matches('.').eq_ignore_ascii_case(domain));
            let is_same_lookup = |other: &Refusal| {
                other.container == refusal.container
                    && (other.last - MOMENT..other.last + MOMENT).contains(&refusal.last)
            };
            is_hosts && self.list.has_name(stem)
                || all.iter().any(|other| other.destination == stem && (is_hosts || is_same_lookup(other)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what `list` lacks for an earlier refusal. The container has asked for `docs.example` at the same time.
    fn missing(list: &str, destination: &str, names: Option<&str>) -> String {
        let list = AllowList::parse_option(ALLOW_TO.name, list).unwrap();
        let current = CurrentList {
            list,
            changed: Some(SystemTime::now()),
            host_addresses: vec!["192.168.7.10/24".parse().unwrap()],
            search_domains: vec!["lan".into()],
        };
        let names = names.unwrap_or_default().split_whitespace().map(str::to_owned).collect();
        let refusal = Refusal {
            container: "app".into(),
            destination: destination.into(),
            names,
            count: 1,
            last: SystemTime::UNIX_EPOCH,
        };
        let other = Refusal { destination: "docs.example".into(), ..refusal.clone() };
        Vec::from_iter(current.list_missing_entries(&refusal, &[other]).iter().map(ToString::to_string)).join(",")
    }

    #[test]
    fn a_name_is_missing_until_it_resolves() {
        assert_eq!(missing("none", "git.example", None), "git.example");
        assert_eq!(missing("git.example", "nas.lan", None), "nas.lan");
        assert_eq!(missing("git.example", "git.example.lan", None), "");
        assert_eq!(missing("git.example", "docs.example.corp", None), "");
        for list in ["git.example:443", "*.example", "internet:443"] {
            assert_eq!(missing(list, "git.example", None), "");
        }
    }

    #[test]
    fn only_the_srv_queries_that_apt_does_without_are_hidden() {
        assert_eq!(missing("deb.example:80", "_http._tcp.deb.example", None), "");
        assert_eq!(missing("deb.example:80", "_https._tcp.other.example", None), "");
        assert_eq!(missing("db.example", "_mongodb._tcp.db.example", None), "_mongodb._tcp.db.example");
    }

    #[test]
    fn an_address_of_the_host_is_missing_as_host() {
        assert_eq!(missing("internet", "192.168.7.10:11434", None), "host:11434");
        assert_eq!(missing("internet", "192.168.7.11:11434", None), "192.168.7.11:11434");
        for list in ["host:11434", "192.168.7.10"] {
            assert_eq!(missing(list, "192.168.7.10:11434", None), "");
        }
    }

    #[test]
    fn an_address_is_missing_under_its_name_until_an_entry_covers_it() {
        assert_eq!(missing("git.example:443", "203.0.113.1:22", Some("git.example")), "git.example:22");
        assert_eq!(missing("*.example,internet", "10.0.0.1:22", Some("git.example")), "git.example:22");
        assert_eq!(missing("203.0.113.0/24:53", "203.0.113.1:53/udp", None), "203.0.113.1:53/udp");
        assert_eq!(
            missing("*.example:443", "203.0.113.1:22", Some("a.example b.example")),
            "a.example:22,b.example:22"
        );
        for list in ["git.example:22", "*.example", "internet:1-100", "203.0.113.0/24"] {
            assert_eq!(missing(list, "203.0.113.1:22", Some("git.example")), "");
        }
    }
}
