//! Computes and checks the values that `cnm network update` writes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use agent_protocol::lists::NetworkLists;
use cni_protocol::Error;
use cni_protocol::json::Json;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use model::keys::firewall::ALLOW_TO;
use model::keys::misspelling::most_similar;
use model::keys::vxlan_overlay::{ENCRYPTED, PEERS};
use model::keys::{self, Declaration, ValueType, bridge};
use model::{ALLOW_LIST_KEYS, AllowList};
use system::message::quote;

use crate::new_network::options::parse_flag;
use crate::new_network::{Driver, allow_lists};

/// What the user wants to do with a key. Commas or white space separate the entries of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    /// Replace the value.
    Set(String),
    /// Add entries to a list.
    Add(String),
    /// Remove entries from a list.
    Remove(String),
    /// Delete the key.
    Unset,
}

/// A key with its new value.
#[derive(Debug)]
pub struct NewValue {
    pub(super) plugin: &'static str,
    /// The key.
    pub key: &'static Declaration,
    /// The value, written as an option. `None` if the key is deleted.
    pub text: Option<String>,
}

impl NewValue {
    /// Returns the value for a plugin's configuration.
    pub(super) fn to_json(&self) -> Option<Json> {
        let text = self.text.as_ref()?;
        Some(match self.key.value_type {
            ValueType::Flag => Json::Bool(text == "true"),
            _ => Json::Array(text.split(',').map(Json::from).collect()),
        })
    }
}

/// Applies `edits`, each for the key of its name, to a network's current values. An entry that this host lacks
/// may be removed if another host has it, or has removed it: users repeat a command on each host.
pub(super) fn compute(
    runtime: &Runtime,
    network: &NetworkConfig,
    edits: &[(String, Edit)],
    in_cluster: &NetworkLists,
) -> Result<Vec<NewValue>, Error> {
    let mut values = Vec::new();
    for (name, edit) in edits.iter().filter(|(name, _)| keys::live().all(|(_, key)| key.name != name)) {
        if !accepts_clear_text(network, name, edit) {
            return Err(refuse_bare_entries(network, name, edit).unwrap_or_else(|| refuse_key(network, name)));
        }
        values.push(NewValue { plugin: "vxlan-overlay", key: ENCRYPTED.declaration, text: Some("false".into()) });
    }

    for (plugin, key) in keys::live() {
        let of_key = Vec::from_iter(edits.iter().filter(|(name, _)| name == key.name).map(|(_, edit)| edit));
        if !of_key.is_empty() {
            let text = edit_value(runtime, network, key, &of_key, in_cluster)
                .map_err(|error| error.context(format!("option {}", key.name)))?;
            values.push(NewValue { plugin, key, text });
        }
    }
    Ok(values)
}

/// Whether an edit says `encrypted=false` for an overlay without encryption. That changes nothing in the containers,
/// and records the user's decision.
fn accepts_clear_text(network: &NetworkConfig, name: &str, edit: &Edit) -> bool {
    let is_unencrypted =
        network.overlay().is_some_and(|overlay| overlay.settings().is_ok_and(|settings| !settings.encrypted));
    name == ENCRYPTED.name && is_unencrypted && matches!(edit, Edit::Set(text) if matches!(parse_flag(text), Ok(false)))
}

/// Returns an error if `name` is a list of entries instead of a key, as in `--add pypi.org:443`.
fn refuse_bare_entries(network: &NetworkConfig, name: &str, edit: &Edit) -> Option<Error> {
    let (flag, value) = match edit {
        Edit::Set(value) => ("-o", value),
        Edit::Add(value) => ("--add", value),
        Edit::Remove(value) => ("--remove", value),
        Edit::Unset => return None,
    };
    // An option like com.docker.network.driver.mtu looks like a name, but has a value.
    if !value.is_empty() {
        return None;
    }
    let entries = AllowList::parse_option(ALLOW_TO.name, name).ok()?.to_strings().join(",");
    let command = format!("cnm network update {} {flag} {}", network.name, quote(&format!("allowTo={entries}")));
    Some(
        Error::config(format!("{flag} needs the list's key before {entries}")).with_details(format!("run `{command}`")),
    )
}

/// Returns the error for a setting that running containers cannot get.
fn refuse_key(network: &NetworkConfig, name: &str) -> Error {
    let live = Vec::from_iter(keys::live().map(|(_, key)| key.name));
    let advice = match (most_similar(name, &live), network.metadata.origin) {
        (Some(similar), _) => format!("did you mean {similar}?"),
        (None, Origin::Podman) if name.starts_with("--dns") => "use `podman network update`".to_owned(),
        (None, Origin::Podman) => "remove the network with `podman network rm`, and create it again".to_owned(),
        (None, Origin::Docker) => "remove the network with `docker network rm`, and create it again".to_owned(),
        (None, Origin::Cnm) if network.overlay().is_some() => {
            "remove the overlay on all hosts, and create it again".to_owned()
        }
        (None, _) => format!("stop the network's containers, and edit its file in {}", network.file.display()),
    };
    Error::config(format!("{name} cannot be updated; only these keys can: {}", live.join(", "))).with_details(advice)
}

fn edit_value(
    runtime: &Runtime,
    network: &NetworkConfig,
    key: &Declaration,
    edits: &[&Edit],
    in_cluster: &NetworkLists,
) -> Result<Option<String>, Error> {
    let is_peers = key.name == PEERS.name;
    if is_peers && (network.value_of("vxlan-overlay", PEERS.name).is_none() || edits.contains(&&Edit::Unset)) {
        return Err(Error::config("a network cannot change how it finds other hosts").with_details(
            "only an overlay whose file has peers takes this key; a cluster's hosts use `cnm cluster join`",
        ));
    }
    if edits.len() > 1 && edits.iter().any(|edit| matches!(edit, Edit::Set(_) | Edit::Unset)) {
        return Err(Error::config("it is given more than once").with_details("give the whole list, with commas"));
    }

    let entries = match edits[0] {
        Edit::Unset => return Ok(None),
        Edit::Set(text) if text.is_empty() => {
            return Err(
                Error::config("the value is empty").with_details("give a value, or delete the key with --unset")
            );
        }
        Edit::Set(text) if key.value_type == ValueType::Flag => return Ok(Some(parse_flag(text)?.to_string())),
        _ if key.value_type == ValueType::Flag => return Err(Error::config("it is no list; set it with -o")),
        Edit::Set(text) => parse_entries(key, text)?,
        Edit::Add(_) | Edit::Remove(_) => edit_list(key, read_entries(runtime, network, key)?, edits, in_cluster)?,
    };
    match entries.join(",") {
        text if is_peers && text.is_empty() => Err(Error::config("the list must have this host's address")),
        text if is_peers => Ok(Some(text)),
        text => check_allow_list(network, key.name, if text.is_empty() { "none" } else { &text }).map(Some),
    }
}

fn read_entries(runtime: &Runtime, network: &NetworkConfig, key: &Declaration) -> Result<Vec<String>, Error> {
    if let Some(overlay) = network.overlay()
        && key.name == PEERS.name
    {
        return Ok(overlay.peers()?.iter().map(ToString::to_string).collect());
    }
    match runtime.allow_lists(network)?.by_key().into_iter().find(|(name, _)| *name == key.name) {
        Some((_, Some(list))) => Ok(list.0.iter().map(ToString::to_string).collect()),
        // A list of only the added entry would refuse everything else.
        _ => Err(Error::config("the network has no such list, and so allows everything")
            .with_details(format!("to begin one, give all its entries with -o {}=…", key.name))),
    }
}

fn edit_list(
    key: &Declaration,
    mut entries: Vec<String>,
    edits: &[&Edit],
    in_cluster: &NetworkLists,
) -> Result<Vec<String>, Error> {
    let elsewhere = Vec::from_iter(in_cluster.of_other_hosts(key.name).into_iter().flatten().flatten());
    let is_known = |entry: &str| elsewhere.contains(&entry) || in_cluster.is_listed(key.name, entry).is_some();

    for edit in edits {
        let (Edit::Add(text) | Edit::Remove(text)) = edit else { continue };
        let named = parse_entries(key, text)?;
        if named.is_empty() {
            return Err(Error::config(format!("{text:?} is no entry"))
                .with_details("-o replaces a list, and --unset deletes it"));
        }
        for entry in named {
            match (edit, entries.contains(&entry)) {
                (Edit::Add(_), true) => {}
                (Edit::Add(_), false) => entries.push(entry),
                (_, true) => entries.retain(|other| *other != entry),
                (_, false) if is_known(&entry) => {}
                (_, false) => {
                    return Err(Error::config(format!("the list has no entry {entry}"))
                        .with_details("`cnm network inspect` shows its entries"));
                }
            }
        }
    }
    Ok(entries)
}

/// Returns the entries in their canonical spelling.
fn parse_entries(key: &Declaration, text: &str) -> Result<Vec<String>, Error> {
    if ALLOW_LIST_KEYS.contains(&key.name) {
        return Ok(AllowList::parse_option(key.name, text)?.0.iter().map(ToString::to_string).collect());
    }
    let parse = |entry: &str| match entry.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) => Err(Error::config(format!("entry {entry:?}: expected a host's IP address"))),
    };
    text.split(',').flat_map(str::split_whitespace).map(parse).collect()
}

/// Checks a list as `create` does, also for a hand-written file.
fn check_allow_list(network: &NetworkConfig, key: &str, text: &str) -> Result<String, Error> {
    let main_plugin = network.main_plugin();
    let driver = match main_plugin.kind() {
        PluginKind::Bridge if network.driver_conf().is_unmanaged()? => Driver::UnmanagedBridge,
        PluginKind::Bridge | PluginKind::Overlay | PluginKind::Ptp | PluginKind::Other => Driver::Bridge,
        _ => Driver::Macvlan,
    };
    let mut options = BTreeMap::from([(key.to_owned(), text.to_owned())]);
    for name in [bridge::VLAN.name, bridge::VRF.name] {
        if let Some(value) = network.value_of(&main_plugin.name, name) {
            options.insert(name.to_owned(), value.to_string().replace('"', ""));
        }
    }
    Ok(allow_lists::parse(driver, key, &options)?.join(","))
}
