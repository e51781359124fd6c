//! Snapshots of a host's state, to check that nothing has changed.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde_json::Value;

use crate::Namespace;

/// Directories whose files belong to the state.
const DIRECTORIES: &[&str] = &["/var/lib/cni", "/run", "/etc/cni"];

/// Paths that do not belong to the state: mount points of sandboxes, lock files, and files of the harness.
const NOT_STATE: &[&str] = &[
    "/run/netns",
    "/run/xtables.lock",
    "/run/cnm.lock",
    "/run/cnm-dns.lock",
    "/run/cnm-networks.lock",
    "/run/.cnm-tests-",
    "/run/overlay-agent.log",
    "/run/cnm-records/complete-ruleset",
    // On a timer, the agent saves in these files what it has learned from other hosts.
    "/var/lib/cni/overlay-agent/hosts.",
    "/var/lib/cni/overlay-agent/networks.",
    "/var/lib/cni/overlay-agent/seeds.",
];

/// Keys in the JSON output of `ip` that change by themselves, or that are different after a link was created again.
const VOLATILE: &[&str] =
    &["ifindex", "link_index", "link_netnsid", "bridge_id", "root_id", "fdb_n_learned", "stats64", "stats"];

/// Values that depend on the carrier, which the kernel updates later.
const OF_CARRIER: &[&str] = &["operstate", "tentative", "linkdown", "NO-CARRIER", "LOWER_UP", "dadfailed"];

/// Links, addresses, routes, routing rules, queueing disciplines, firewall, sysctls and files, as keys and values.
#[derive(Debug, Clone, PartialEq)]
pub struct Snapshot(BTreeMap<String, String>);

impl Snapshot {
    /// Takes a snapshot of these namespaces. The first namespace must be the host, whose files are included.
    #[track_caller]
    pub(crate) fn take(namespaces: &[&Namespace]) -> Self {
        let mut state = BTreeMap::new();
        for namespace in namespaces {
            look(namespace, &mut state);
        }
        if let Some(host) = namespaces.first() {
            state.extend(host.enter(|| {
                let mut files = BTreeMap::new();
                for directory in DIRECTORIES {
                    walk(Path::new(directory), &mut files);
                }
                files
            }));
        }
        Self(state)
    }

    /// Removes the entries whose key begins with one of `prefixes`, e.g. `host link br-web`.
    #[must_use]
    pub fn without(mut self, prefixes: &[&str]) -> Self {
        self.0.retain(|key, _| !prefixes.iter().any(|prefix| key.starts_with(prefix)));
        self
    }

    /// Adds or replaces an entry.
    #[must_use]
    pub fn with_entry(mut self, key: &str, value: &str) -> Self {
        self.0.insert(key.into(), value.into());
        self
    }

    /// Returns all entries.
    #[must_use]
    pub fn entries(&self) -> &BTreeMap<String, String> {
        &self.0
    }

    /// Compares two snapshots.
    ///
    /// # Errors
    /// Returns all entries that were added, removed or changed.
    pub fn compare(&self, after: &Self) -> Result<(), String> {
        let mut lines = Vec::new();
        for (key, old) in &self.0 {
            match after.0.get(key) {
                None => lines.push(format!("- {key}: {old}")),
                Some(new) if new != old => lines.push(format!("! {key}: {}", difference(old, new))),
                Some(_) => {}
            }
        }
        for (key, new) in after.0.iter().filter(|(key, _)| !self.0.contains_key(*key)) {
            lines.push(format!("+ {key}: {new}"));
        }
        if lines.is_empty() { Ok(()) } else { Err(format!("\n{}", lines.join("\n"))) }
    }
}

/// Returns the part in which two strings differ.
fn difference(old: &str, new: &str) -> String {
    let same = old.chars().zip(new.chars()).take_while(|(one, other)| one == other).count().saturating_sub(30);
    let rest = |text: &str| text.chars().skip(same).take(300).collect::<String>();
    format!("…{} → …{}", rest(old), rest(new))
}

/// Returns the lists that these commands of `ip` print for one family. They share a process, because some tests take
/// hundreds of snapshots.
#[track_caller]
fn lists<const N: usize>(namespace: &Namespace, family: &str, commands: [&str; N]) -> [Vec<Value>; N] {
    let text = namespace.ip_batch_with(&["-j", "-d", family], &commands);
    let lists: Result<Vec<_>, _> = serde_json::Deserializer::from_str(&text).into_iter().collect();
    let lists = lists.ok().and_then(|lists| lists.try_into().ok());
    lists.unwrap_or_else(|| panic!("`ip {family}` does not print one list for each of {commands:?}: {text}"))
}

#[track_caller]
fn look(namespace: &Namespace, state: &mut BTreeMap<String, String>) {
    let place = namespace.label();
    let [links, ipv4 @ ..] = lists(namespace, "-4", ["link", "address", "route show table all", "rule"]);
    let ipv6 = lists(namespace, "-6", ["address", "route show table all", "rule"]);
    for link in &links {
        state.insert(format!("{place} link {}", link["ifname"].as_str().unwrap_or_default()), steady(link).to_string());
    }
    if links.iter().any(|link| link["linkinfo"]["info_kind"] == "bridge") {
        for port in namespace.json("bridge -j vlan show").as_array().into_iter().flatten() {
            let key = format!("{place} vlans {}", port["ifname"].as_str().unwrap_or_default());
            state.insert(key, port["vlans"].to_string());
        }
    }
    for (family, [links, routes, mut rules]) in [("-4", ipv4), ("-6", ipv6)] {
        for link in links {
            // Link-local addresses depend on the carrier, and temporary addresses are random.
            let addresses = link["addr_info"].as_array().into_iter().flatten();
            for address in addresses.filter(|address| address["scope"] != "link" && address["temporary"] != true) {
                let key = format!("{place} address {} {}", link["ifname"], address["local"]).replace('"', "");
                state.insert(key, steady(address).to_string());
            }
        }
        // Routes that the kernel creates for link-local addresses depend on the carrier, too.
        let derived =
            |route: &Value| route["protocol"] == "kernel" && (route["table"] == "local" || route["dst"] == "fe80::/64");
        for route in routes.iter().filter(|route| !derived(route)) {
            *state.entry(format!("{place} route {}", steady(route))).or_default() += "I";
        }
        // Drop the rule's `protocol` (its creator), which `ip -d` prints: the reference plugins do not set it.
        rules.iter_mut().filter_map(Value::as_object_mut).for_each(|rule| drop(rule.remove("protocol")));
        state.insert(format!("{place} rules {family}"), Value::Array(rules).to_string());
    }
    for (key, value) in namespace.all_qdiscs() {
        state.insert(format!("{place} qdisc {key}"), value);
    }
    let firewall = namespace.ruleset();
    for (key, value) in firewall.objects {
        state.insert(format!("{place} firewall {key}"), value.to_string());
    }
    state.insert(format!("{place} iptables"), firewall.iptables.join("\n"));
    for (key, value) in namespace.network_sysctls() {
        state.insert(format!("{place} sysctl {key}"), value);
    }
}

/// Removes what changes by itself, e.g. timers.
fn steady(value: &Value) -> Value {
    match value {
        Value::Object(map) => {
            let changes = |key: &str| key.ends_with("_timer") || VOLATILE.contains(&key) || OF_CARRIER.contains(&key);
            let kept = map.iter().filter(|(key, _)| !changes(key));
            Value::Object(kept.map(|(key, value)| (key.clone(), steady(value))).collect())
        }
        Value::Array(list) => {
            let kept = list.iter().filter(|value| !value.as_str().is_some_and(|text| OF_CARRIER.contains(&text)));
            Value::Array(kept.map(steady).collect())
        }
        other => other.clone(),
    }
}

/// Adds all files, directories and links in `path`, with mode and content.
fn walk(path: &Path, found: &mut BTreeMap<String, String>) {
    let name = path.to_string_lossy().into_owned();
    if NOT_STATE.iter().any(|prefix| name.starts_with(prefix)) {
        return;
    }
    let Ok(data) = path.symlink_metadata() else { return };
    let mode = data.mode() & 0o7777;
    if data.is_dir() {
        // Like a lock file, the directory of the records stays.
        if name != "/run/cnm-records" {
            found.insert(format!("file {name}/"), format!("{mode:o}"));
        }
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            walk(&entry.path(), found);
        }
        return;
    }
    // Ignore the content of host-local's `last_reserved_ip`, which stays after DEL as with the reference plugin, of
    // its index, which is a cache, and of the file in which it remembers earlier containers.
    let content = if name.contains("/last_reserved_ip.") || name.ends_with(".idx") || name.ends_with(".ips") {
        "(wherever it stands)".to_owned()
    } else if !data.is_file() {
        // Reading a named pipe would block.
        format!("(no file: {:?})", data.file_type())
    } else {
        fs::read(path).map_or_else(|error| error.to_string(), |bytes| String::from_utf8_lossy(&bytes).into_owned())
    };
    found.insert(format!("file {name}"), format!("{mode:o} {content:?}"));
}
