//! Reads `/etc/cni/cnm-firewall.json`, in which the administrator says what cnm may do in other programs' firewalls.
//!
//! The file says to which nftables tables cnm may add accept rules, and whether these rules also accept incoming
//! connections to published ports:
//!
//! ```json
//! {"acceptPublishedPorts": false, "allowedTables": ["inet filter"], "forbiddenTables": ["inet vpn"]}
//! ```
//!
//! These settings are not in `cnm.toml`, because the plugins have no TOML parser.

pub mod permission;

use std::io::ErrorKind;
use std::path::Path;

use cni_protocol::Error;
use cni_protocol::json::{Json, Node, same_key};
use model::{ACCEPT_PUBLISHED_PORTS, KernelError};
use nf_tables::wire::Table;
use system::text;

/// The path of the host's firewall settings.
pub const FILE: &str = "/etc/cni/cnm-firewall.json";
/// The settings that a Kubernetes cluster has for all its nodes. cnm's pod writes this file, and [`FILE`] overrides it.
pub const CLUSTER_FILE: &str = "/run/cnm/cluster-firewall.json";

/// The key that lists the nftables tables to which cnm adds accept rules.
pub const ALLOWED_TABLES: &str = "allowedTables";
/// The key that lists the tables to which cnm adds no accept rules.
pub const FORBIDDEN_TABLES: &str = "forbiddenTables";
/// The key for [`FirewallSettings::routes_between_interfaces`].
pub const ROUTE_BETWEEN_INTERFACES: &str = "routeBetweenInterfaces";
/// The key for [`FirewallSettings::fast_path`].
pub const FAST_PATH: &str = "fastPath";
const KEYS: [&str; 5] = [ACCEPT_PUBLISHED_PORTS, ALLOWED_TABLES, FORBIDDEN_TABLES, ROUTE_BETWEEN_INTERFACES, FAST_PATH];

/// The content of [`FILE`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FirewallSettings {
    /// The key `acceptPublishedPorts`: whether cnm makes published ports reachable even if another program's firewall
    /// drops forwarded packets by default. `None` if the file lacks the key. The same key in a network's configuration
    /// overrides this value.
    pub accepts_published: Option<bool>,
    /// The key `routeBetweenInterfaces`: whether the host may route between its own interfaces after cnm has enabled IP
    /// forwarding.
    pub routes_between_interfaces: bool,
    /// The key `fastPath`: whether established TCP connections may skip the firewall. `None` if the file lacks the key.
    pub fast_path: Option<bool>,
    /// The tables are named as in the file: `inet filter`.
    allowed_tables: Vec<String>,
    forbidden_tables: Vec<String>,
    /// A warning for each key that has no value, or several different values.
    pub mistakes: Vec<Error>,
}

impl FirewallSettings {
    /// Reads [`FILE`], and [`CLUSTER_FILE`] for whatever the first file leaves undecided.
    ///
    /// # Errors
    /// If a file is invalid or cannot be read. The defaults could open ports that the administrator wants closed.
    pub fn read() -> Result<Self, KernelError> {
        Self::read_with_defaults(Self::read_file(CLUSTER_FILE)?)
    }

    /// Reads [`FILE`], and takes from `cluster` whatever that file leaves undecided.
    pub fn read_with_defaults(cluster: Self) -> Result<Self, KernelError> {
        Ok(Self::read_file(FILE)?.with_defaults(cluster))
    }

    fn with_defaults(mut self, mut cluster: Self) -> Self {
        cluster.allowed_tables.retain(|table| self.allows_rules_in(table).is_none());
        cluster.forbidden_tables.retain(|table| self.allows_rules_in(table).is_none());
        self.allowed_tables.extend(cluster.allowed_tables);
        self.forbidden_tables.extend(cluster.forbidden_tables);
        self.accepts_published = self.accepts_published.or(cluster.accepts_published);
        self.fast_path = self.fast_path.or(cluster.fast_path);
        self
    }

    /// Reads one file. Returns the defaults if the file does not exist, or if a rootless runtime may not read it.
    fn read_file(path: &str) -> Result<Self, KernelError> {
        let what = || format!("read {path}");
        match text::read(path) {
            Ok(text) => {
                // The file is edited by hand, so it may contain pasted curly quotes or no-break spaces. If parsing
                // fails, `parse_typed` converts such characters to ASCII and tries again.
                text::parse_typed(&text, Self::parse).map_err(|error| KernelError::other(what(), error.to_string()))
            }
            Err(error) if error.kind() == ErrorKind::NotFound && Path::new(path).is_symlink() => {
                Err(KernelError::other(
                    what(),
                    "it is a symbolic link to a missing file; restore that file, or delete the link to use the \
                     defaults",
                ))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            // A rootless runtime cannot change the host's firewall, which the file is about.
            Err(error) if error.kind() == ErrorKind::PermissionDenied && is_rootless() => Ok(Self::default()),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                Err(KernelError::other(what(), format!("permission denied; make it readable: chmod a+r {path}")))
            }
            Err(error) => Err(KernelError::io(what(), &error)),
        }
    }

    /// Parses the content of a settings file.
    pub fn parse(text: &str) -> Result<Self, Error> {
        // Do not treat an empty file as the defaults: an editor truncates the file for a moment while saving.
        if text.trim().is_empty() {
            return Err(Error::config("the file is empty; to use the defaults, delete it or write {} into it"));
        }
        let document = Json::parse(text.as_bytes()).map_err(|error| {
            error.with_details(format!("expected JSON like {{\"{ACCEPT_PUBLISHED_PORTS}\": false}}"))
        })?;
        let root = Node::root(&document);
        for (key, _) in root.entries()? {
            if !KEYS.iter().any(|known| same_key(key, known)) {
                return Err(Error::config(format!("unknown key {key:?}; the keys are {}", KEYS.join(", "))));
            }
        }

        // A repeated key must not cancel a restriction: `false` wins, and all lists of forbidden tables count.
        let read_flag = |key: &'static str| {
            let is_ever_false = document.values_of(key).contains(&&Json::Bool(false));
            root.optional_flag(key).map(|flag| flag.map(|is_set| is_set && !is_ever_false))
        };
        let accepts_published = read_flag(ACCEPT_PUBLISHED_PORTS)?;
        let routes_between_interfaces = read_flag(ROUTE_BETWEEN_INTERFACES)? == Some(true);
        let fast_path = read_flag(FAST_PATH)?;

        let allowed_tables = parse_tables(&root, ALLOWED_TABLES)?;
        let mut forbidden_tables = Vec::new();
        for tables in document.values_of(FORBIDDEN_TABLES) {
            let single = Json::Object(vec![(FORBIDDEN_TABLES.to_owned(), tables.clone())]);
            forbidden_tables.extend(parse_tables(&Node::root(&single), FORBIDDEN_TABLES)?);
        }
        if let Some(table) = allowed_tables.iter().find(|table| forbidden_tables.contains(table)) {
            return Err(Error::config(format!(
                "{table:?} is in both {ALLOWED_TABLES} and {FORBIDDEN_TABLES}; remove it from one of them"
            )));
        }
        let mistakes = KEYS.iter().filter_map(|key| find_mistake(&document, key)).collect();
        Ok(Self { accepts_published, routes_between_interfaces, fast_path, allowed_tables, forbidden_tables, mistakes })
    }

    /// Returns the content of a file with these settings.
    #[must_use]
    pub fn to_json(&self) -> Json {
        let mut document = Json::Object(Vec::new());
        if let Some(accepts) = self.accepts_published {
            document.set(ACCEPT_PUBLISHED_PORTS, accepts.into());
        }
        for (key, tables) in [(ALLOWED_TABLES, &self.allowed_tables), (FORBIDDEN_TABLES, &self.forbidden_tables)] {
            if !tables.is_empty() {
                document.set(key, Json::Array(tables.iter().cloned().map(Json::String).collect()));
            }
        }
        if let Some(is_wanted) = self.fast_path {
            document.set(FAST_PATH, is_wanted.into());
        }
        if self.routes_between_interfaces {
            document.set(ROUTE_BETWEEN_INTERFACES, Json::Bool(true));
        }
        document
    }

    /// Returns whether cnm may add rules to a table like `inet filter`. `None` if the table is in neither
    /// `allowedTables` nor `forbiddenTables`: cnm then adds rules only to the chain `FORWARD` of iptables.
    #[must_use]
    pub fn allows_rules_in(&self, table: &str) -> Option<bool> {
        if self.forbidden_tables.iter().any(|forbidden| forbidden == table) {
            return Some(false);
        }
        self.allowed_tables.iter().any(|allowed| allowed == table).then_some(true)
    }
}

/// Returns the name by which the settings list a table: `inet filter`.
pub(crate) fn table_name(table: Table) -> String {
    format!("{} {}", table.family, table.name)
}

/// Whether this process is the root of a user namespace that an ordinary user has created.
fn is_rootless() -> bool {
    // Such a user can map only the own user id to root: `0 UID 1`. A system container maps a whole range.
    let Ok(map) = std::fs::read_to_string("/proc/self/uid_map") else { return false };
    map.lines().any(|line| matches!(Vec::from_iter(line.split_whitespace())[..], ["0", user, "1"] if user != "0"))
}

/// Returns a warning if `key` is `null`, or occurs with different values.
fn find_mistake(document: &Json, key: &str) -> Option<Error> {
    let values = document.values_of(key);
    let first = *values.first()?;
    if values.iter().any(|value| *value != first) {
        let error = Error::config(format!("{FILE} has the key {key} several times, with different values"));
        return Some(error.with_details("keep only one of them"));
    }
    let error = Error::config(format!("the key {key} in {FILE} is null, and so has no effect"));
    (*first == Json::Null).then(|| error.with_details("give it a value, or remove it"))
}

/// Parses the list of tables under `key`. Returns each table in the form `inet filter`.
fn parse_tables(root: &Node<'_>, key: &str) -> Result<Vec<String>, Error> {
    let mut tables = Vec::new();
    for table in root.strings(key)? {
        let words: Vec<&str> = table.split_whitespace().collect();
        match words.strip_prefix(&["table"]).unwrap_or(&words) {
            [_, name] if name.starts_with("firewalld") => {
                return Err(root.key_error(
                    key,
                    "firewalld's tables cannot be listed here; to choose a firewalld zone, set firewalldZone in the \
                     network's configuration",
                ));
            }
            [family @ ("ip" | "ip6" | "inet"), name] => tables.push(format!("{family} {name}")),
            _ => {
                let expected = "expected the family ip, ip6 or inet and a name, like \"inet filter\"";
                return Err(root.key_error(key, format!("{table:?}: {expected}")));
            }
        }
    }
    Ok(tables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_allowed_forbidden_or_not_named() {
        let text = r#"{"AllowedTables": [" inet  filter"], "forbiddenTables": ["table ip6 vpn"]}"#;
        let settings = FirewallSettings::parse(text).unwrap();
        assert_eq!(settings.allows_rules_in("inet filter"), Some(true));
        assert_eq!(settings.allows_rules_in("ip6 vpn"), Some(false));
        assert_eq!(settings.allows_rules_in("ip filter"), None);
        assert_eq!(settings.accepts_published, None);
    }

    #[test]
    fn a_nodes_own_file_overrides_the_cluster() {
        let node = r#"{"acceptPublishedPorts": false, "allowedTables": ["ip a"], "forbiddenTables": ["ip b"]}"#;
        let cluster =
            r#"{"acceptPublishedPorts": true, "allowedTables": ["ip b", "ip c"], "forbiddenTables": ["ip a"]}"#;
        let [node, cluster] = [node, cluster].map(|text| FirewallSettings::parse(text).unwrap());
        assert_eq!(FirewallSettings::default().with_defaults(cluster.clone()), cluster);

        let settings = node.with_defaults(cluster);
        assert_eq!(settings.accepts_published, Some(false));
        assert_eq!(
            ["ip a", "ip b", "ip c"].map(|table| settings.allows_rules_in(table)),
            [true, false, true].map(Some)
        );
    }

    #[test]
    fn printed_settings_keep_every_key() {
        let text = r#"{"acceptPublishedPorts": false, "allowedTables": ["ip a"], "forbiddenTables": ["ip b"],
                       "routeBetweenInterfaces": true, "fastPath": false}"#;
        let settings = FirewallSettings::parse(text).unwrap();
        assert!(KEYS.iter().all(|key| text.contains(key)));
        assert_eq!(FirewallSettings::parse(&settings.to_json().to_string()).unwrap(), settings);
    }

    #[test]
    fn a_repeated_key_cancels_no_restriction_and_is_reported() {
        let text = r#"{"acceptPublishedPorts": false, "AcceptPublishedPorts": true,
                       "forbiddenTables": ["ip a"], "forbiddenTables": ["ip b"]}"#;
        let settings = FirewallSettings::parse(text).unwrap();
        assert_eq!(settings.accepts_published, Some(false));
        assert_eq!(["ip a", "ip b"].map(|table| settings.allows_rules_in(table)), [Some(false); 2]);
        assert_eq!(settings.mistakes.len(), 2);

        let same = FirewallSettings::parse(r#"{"acceptPublishedPorts": true, "acceptPublishedPorts": true}"#).unwrap();
        assert_eq!((same.accepts_published, same.mistakes.len()), (Some(true), 0));
        assert_eq!(FirewallSettings::parse(r#"{"acceptPublishedPorts": null}"#).unwrap().mistakes.len(), 1);
    }

    #[test]
    fn a_mistake_is_an_error_that_names_it() {
        for (text, expected) in [
            ("\n", "empty"),
            ("acceptPublishedPorts = false", "expected JSON like"),
            ("false", "object"),
            (r#"{"acceptPublishedPort": false}"#, "unknown key"),
            (r#"{"acceptPublishedPorts": "no"}"#, "acceptPublishedPorts"),
            (r#"{"allowedTables": "inet filter"}"#, "allowedTables"),
            (r#"{"allowedTables": ["filter"]}"#, "like \"inet filter\""),
            (r#"{"forbiddenTables": ["inet firewalld"]}"#, "firewalldZone"),
            (r#"{"allowedTables": ["ip a"], "forbiddenTables": ["ip a"]}"#, "in both"),
        ] {
            let error = FirewallSettings::parse(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
