//! Reads a pod's DNS settings from its saved result.

use std::net::IpAddr;

use serde::Deserialize;

use super::SavedResult;

/// The capability argument `dns`, in which containerd passes the content of a pod's `resolv.conf`. containerd writes
/// the keys with capital letters, unlike the CNI conventions.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct PodDns {
    #[serde(alias = "Servers")]
    servers: Vec<IpAddr>,
    #[serde(alias = "Searches")]
    searches: Option<Vec<String>>,
    #[serde(alias = "Options")]
    options: Option<Vec<String>>,
}

impl PodDns {
    /// Returns `None` if the runtime has saved no DNS server.
    pub fn of(saved: &SavedResult) -> Option<Self> {
        Self::deserialize(saved.capabilities.get("dns")?).ok().filter(|dns| !dns.servers.is_empty())
    }

    /// Returns the cluster's DNS server, if the pod uses it. Such a pod has the search domain of Services.
    pub fn cluster_server(&self) -> Option<IpAddr> {
        let has_services = self.searches.iter().flatten().any(|domain| domain.starts_with("svc."));
        if has_services { self.servers.first().copied() } else { None }
    }

    /// Returns the `resolv.conf` that the runtime writes for these settings.
    pub fn to_resolv_conf(&self) -> String {
        let mut lines = Vec::from_iter(self.servers.iter().map(|server| format!("nameserver {server}\n")));
        for (keyword, words) in [("search", &self.searches), ("options", &self.options)] {
            if let Some(words) = words.as_ref().filter(|words| !words.is_empty()) {
                lines.push(format!("{keyword} {}\n", words.join(" ")));
            }
        }
        lines.concat()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(dns: Value) -> Option<PodDns> {
        PodDns::of(&SavedResult { capabilities: [("dns".into(), dns)].into_iter().collect(), ..SavedResult::default() })
    }

    #[test]
    fn containerds_settings_become_a_resolv_conf() {
        let dns = read(json!({"Servers": ["10.96.0.10"], "Searches": ["a.svc.k", "svc.k"], "Options": ["ndots:5"]}));
        assert_eq!(dns.as_ref().unwrap().cluster_server(), Some([10, 96, 0, 10].into()));
        assert_eq!(dns.unwrap().to_resolv_conf(), "nameserver 10.96.0.10\nsearch a.svc.k svc.k\noptions ndots:5\n");
    }

    #[test]
    fn the_nodes_server_is_not_the_clusters() {
        let dns = read(json!({"Servers": ["192.0.2.1"], "Searches": null, "Options": null})).unwrap();
        assert_eq!(dns.cluster_server(), None);
        assert_eq!(dns.to_resolv_conf(), "nameserver 192.0.2.1\n");
        assert_eq!(read(json!({"Servers": null, "Searches": null, "Options": null})), None);
    }
}
