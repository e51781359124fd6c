//! Reads `/etc/cni/cnm-firewall.json`, in which the administrator limits what cnm may do in other programs' firewalls.
//!
//! The file says whether the accept rules also accept incoming connections to published ports, and to which nftables
//! tables cnm may add them:
//!
//! ```json
//! {"acceptPublishedPorts": false, "allowedTables": ["inet filter"], "forbiddenTables": ["inet vpn"]}
//! ```
//!
//! These settings are not in `cnm.toml`: the plugins have no TOML parser, and after a downgrade, cnm 0.3.0 would reject
//! the unknown keys in that file.

use std::io::ErrorKind;
use std::path::Path;

use cni_protocol::Error;
use cni_protocol::json::{Json, Node, same_key};
use model::{ACCEPT_PUBLISHED_PORTS, KernelError};
use system::text;

/// The path of the host's firewall settings.
pub const FILE: &str = "/etc/cni/cnm-firewall.json";
/// COMPAT(0.3.0): the path of an empty marker file. On a host that was set up before 0.4.0, `cnm upgrade` chooses the
/// firewall settings, and then creates this file to show that it has done so.
pub const UPGRADE_STAMP: &str = "/var/lib/cnm/firewall-settings-upgraded";

const ALLOWED_TABLES: &str = "allowedTables";
const FORBIDDEN_TABLES: &str = "forbiddenTables";
/// The key for [`FirewallSettings::routes_between_interfaces`].
pub const ROUTE_BETWEEN_INTERFACES: &str = "routeBetweenInterfaces";
const KEYS: [&str; 4] = [ACCEPT_PUBLISHED_PORTS, ALLOWED_TABLES, FORBIDDEN_TABLES, ROUTE_BETWEEN_INTERFACES];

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
    allowed_tables: Vec<String>,
    forbidden_tables: Vec<String>,
    /// A warning for each key that has no value, or several different values.
    pub mistakes: Vec<Error>,
}

impl FirewallSettings {
    /// Reads [`FILE`]. Returns the defaults if the file does not exist, or if a rootless runtime may not read it.
    ///
    /// # Errors
    /// If the file is invalid or cannot be read. The defaults could open ports that the administrator wants closed.
    pub fn read() -> Result<Self, KernelError> {
        let what = || format!("read {FILE}");
        match text::read(FILE) {
            Ok(text) => {
                // The file is edited by hand, so it may contain pasted curly quotes or no-break spaces. If parsing
                // fails, `parse_typed` converts such characters to ASCII and tries again.
                text::parse_typed(&text, Self::parse).map_err(|error| KernelError::other(what(), error.to_string()))
            }
            Err(error) if error.kind() == ErrorKind::NotFound && Path::new(FILE).is_symlink() => {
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
                Err(KernelError::other(what(), format!("permission denied; make it readable: chmod a+r {FILE}")))
            }
            Err(error) => Err(KernelError::io(what(), &error)),
        }
    }

    fn parse(text: &str) -> Result<Self, Error> {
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
        let accept_values = document.values_of(ACCEPT_PUBLISHED_PORTS);
        let is_closed = accept_values.contains(&&Json::Bool(false));
        let accepts_published = root.optional_flag(ACCEPT_PUBLISHED_PORTS)?.map(|accepts| accepts && !is_closed);
        let routes_between_interfaces = root.optional_flag(ROUTE_BETWEEN_INTERFACES)? == Some(true)
            && !document.values_of(ROUTE_BETWEEN_INTERFACES).contains(&&Json::Bool(false));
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
        Ok(Self { accepts_published, routes_between_interfaces, allowed_tables, forbidden_tables, mistakes })
    }

    /// Returns whether cnm may add rules to an nftables table, or `None` if the table is in neither `allowedTables` nor
    /// `forbiddenTables`. `table.to_string()` must have the form `table inet filter`.
    #[must_use]
    pub fn allows_rules_in(&self, table: &impl ToString) -> Option<bool> {
        let table = table.to_string();
        if self.forbidden_tables.contains(&table) {
            return Some(false);
        }
        self.allowed_tables.contains(&table).then_some(true)
    }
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

/// Parses the list of tables under `key`. Returns each table as `nft list tables` prints it: `table inet filter`.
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
            [family @ ("ip" | "ip6" | "inet"), name] => tables.push(format!("table {family} {name}")),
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
        assert_eq!(settings.allows_rules_in(&"table inet filter"), Some(true));
        assert_eq!(settings.allows_rules_in(&"table ip6 vpn"), Some(false));
        assert_eq!(settings.allows_rules_in(&"table ip filter"), None);
        assert_eq!(settings.accepts_published, None);
    }

    #[test]
    fn a_repeated_key_cancels_no_restriction_and_is_reported() {
        let text = r#"{"acceptPublishedPorts": false, "AcceptPublishedPorts": true,
                       "forbiddenTables": ["ip a"], "forbiddenTables": ["ip b"]}"#;
        let settings = FirewallSettings::parse(text).unwrap();
        assert_eq!(settings.accepts_published, Some(false));
        assert_eq!(["table ip a", "table ip b"].map(|table| settings.allows_rules_in(&table)), [Some(false); 2]);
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
