//! Finds the keys that should protect a network, but are empty, repeated or in the wrong place. The plugins cannot
//! report all these mistakes: each sees only its own keys, after the runtime has dropped repeated ones.

use std::collections::BTreeMap;

use cni_protocol::Error;
use cni_protocol::json::Json;
use cni_runtime::configuration::{NetworkConfig, Plugin};
use cni_runtime::metadata::Origin;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use model::keys::protecting::{empty_key_error, has_value, is_empty, is_left_to_host};
use model::keys::{self, Safety, bridge, macvlan, tuning};
use model::{ACCEPT_PUBLISHED_PORTS, ALLOW_LIST_KEYS, AllowList, AllowLists};
use system::message::quote;

use crate::cni_status::unknown_keys;
use crate::container_plan::check_internal_network;
use crate::new_network::allow_lists::NAMES_NEED_DNS;
use crate::new_network::safety_options::{find_conflicting_names, has_known_keys, opening_key};

/// The objects in a network's or a plugin's configuration into which a key may slip.
const NESTED_OBJECTS: [&str; 5] = ["args", "capabilities", "dns", "ipam", "runtimeConfig"];

/// Returns the names of the keys that concern `safety`, each with the plugins that read it.
fn safety_keys(safety: Safety) -> BTreeMap<&'static str, Vec<&'static str>> {
    let mut readers = BTreeMap::<_, Vec<_>>::new();
    for (plugin, _) in keys::PLUGINS {
        for key in keys::read_by(plugin).iter().filter(|key| key.safety == Some(safety)) {
            readers.entry(key.name).or_default().push(*plugin);
        }
    }
    readers
}

/// Warns of the mistakes that leave a network more closed than its author has intended.
pub(crate) fn warn(runtime: &Runtime, network: &NetworkConfig) {
    let mut mistakes = find_mistakes_of(network, Safety::Opens);
    if let Ok(lists) = runtime.allow_lists(network) {
        mistakes.extend(check_names(network, &lists).err());
        mistakes.extend(check_internal_network(network, &lists).err());
    }
    for mistake in mistakes {
        runtime.warn(format!("network {}: {mistake}", network.name));
    }
}

/// Fails if one of a network's protections would not hold. Call it only for a new network or container: running
/// containers must keep working.
pub fn check_protections(network: &NetworkConfig) -> Result<(), Error> {
    let mut mistakes = find_mistakes_of(network, Safety::Restricts);
    let missing_lists = ALLOW_LIST_KEYS.into_iter().filter(|key| !network.metadata.options.contains_key(*key));
    mistakes.extend(missing_lists.filter_map(|key| check_label(network, key)));
    match mistakes.into_iter().next() {
        Some(mistake) => Err(mistake.context(format!("network {}", network.name))),
        None => Ok(()),
    }
}

/// Returns a message for each of a network's safety keys that is empty, has different values, or is in a place where
/// nothing reads it.
pub fn find_mistakes(network: &NetworkConfig) -> Vec<Error> {
    [Safety::Restricts, Safety::Opens].into_iter().flat_map(|safety| find_mistakes_of(network, safety)).collect()
}

fn find_mistakes_of(network: &NetworkConfig, safety: Safety) -> Vec<Error> {
    // A network's `bytes` have been parsed before.
    let document = Json::parse(&network.bytes).unwrap_or(Json::Null);

    let mut mistakes = Vec::new();
    for (key, readers) in &safety_keys(safety) {
        if let Some(place) = find_wrong_place(network, &document, key, readers) {
            let advice = format!("move it beside \"type\" of the plugin {}, or remove it", readers.join(" or "));
            mistakes.push(Error::config(format!("the key {key} has no effect {place}")).with_details(advice));
        }
        for reader in readers {
            let entries = Vec::from_iter(network.plugins.iter().filter(|plugin| plugin.listed_name() == *reader));
            if *key == tuning::UNREACHABLE.name {
                // The routes of several entries add up, so the entries may differ.
                mistakes.extend(entries.chunks(1).find_map(|entry| check_values(entry, reader, key)));
            } else {
                mistakes.extend(check_values(&entries, reader, key));
            }
        }
        if let Some([first, second]) = find_conflicting_names(&network.metadata.options, key) {
            let error = Error::config(format!("{first} and {second} are the same option, but have different values"));
            mistakes.push(error.with_details("create the network with only one of them"));
        }
    }
    if safety == Safety::Opens {
        return mistakes;
    }

    if has_value(&document, "isolate") && has_known_keys(network.main_plugin().kind()) {
        let error = Error::config("the key isolate has no effect beside \"name\"");
        mistakes.push(error.with_details("set \"gatewayModeIPv4\": \"nat\" in the network's first plugin instead"));
    }
    for plugin in network.plugins.iter().filter(|plugin| has_known_keys(plugin.kind())) {
        mistakes.extend(unknown_keys::find_misspelt(plugin));
        mistakes.extend(unknown_keys::find_misspelt_beside_name(&document, plugin));
    }
    mistakes.extend(check_accept_option(network));
    mistakes.extend(check_empty_flags(network));
    mistakes.extend(check_empty_parent(network));
    mistakes
}

/// Describes a place that has `key`, although only the plugins `readers` read it. `document` is the whole conflist.
fn find_wrong_place(network: &NetworkConfig, document: &Json, key: &str, readers: &[&str]) -> Option<String> {
    let is_reader = |plugin: &Plugin| {
        let has_kind = |reader: &&str| has_known_keys(plugin.kind()) && plugin.kind() == PluginKind::from_name(reader);
        readers.contains(&plugin.name.as_str()) || readers.iter().any(has_kind)
    };
    // Objects like `args` may have any content. Their key is meant for a reader only if the network has one.
    let has_reader = network.plugins.iter().any(is_reader);

    if has_value(document, key) && (has_reader || has_known_keys(network.main_plugin().kind())) {
        return Some("beside \"name\"".to_owned());
    }
    if has_reader && let Some(name) = find_nested(document, key) {
        return Some(format!("in \"{name}\""));
    }

    for plugin in network.plugins.iter().filter(|plugin| has_known_keys(plugin.kind())) {
        if has_value(&plugin.conf, key) && !is_reader(plugin) {
            return Some(format!("in the plugin {}", plugin.name));
        }
        if has_reader && let Some(name) = find_nested(&plugin.conf, key) {
            return Some(format!("in \"{name}\" of the plugin {}", plugin.name));
        }
    }
    None
}

/// Returns the name of the nested object of `object` that has `key`. Skips the `ipam` of another project's plugin.
fn find_nested(object: &Json, key: &str) -> Option<&'static str> {
    for name in NESTED_OBJECTS {
        for nested in object.values_of(name) {
            let is_foreign = match nested.values_of("type").last() {
                Some(Json::String(plugin)) => !has_known_keys(PluginKind::from_name(plugin)),
                _ => false,
            };
            if has_value(nested, key) && !is_foreign {
                return Some(name);
            }
        }
    }
    None
}

/// Returns a message if `key` is empty in the `entries` of the plugin `reader`, or has different values there. A plugin
/// that is listed twice needs the same value in both places.
fn check_values(entries: &[&Plugin], reader: &str, key: &str) -> Option<Error> {
    let lists: Vec<Vec<&Json>> = entries.iter().map(|plugin| plugin.conf.values_of(key)).collect();
    let first = *lists.iter().flatten().next()?;
    if lists.iter().any(|values| values.is_empty() || values.iter().any(|value| *value != first)) {
        let error = Error::config(format!("the plugin {reader} is given different values of the key {key}"));
        return Some(error.with_details("list the plugin and the key only once"));
    }
    let has_synonym = key == macvlan::PARENT.name && has_value(&entries[0].conf, macvlan::MASTER.name);
    if is_empty(first) && !has_synonym && !is_left_to_host(key, first) {
        return Some(empty_key_error(reader, key));
    }
    None
}

/// Returns a message if the option `acceptPublishedPorts` that the network lists does not do what it seems to do.
fn check_accept_option(network: &NetworkConfig) -> Option<Error> {
    let option = network.metadata.options.get(ACCEPT_PUBLISHED_PORTS)?;
    match network.accept_published_ports() {
        Some(Json::Bool(true)) if option.is_empty() => Some(
            Error::config(format!("the option {ACCEPT_PUBLISHED_PORTS} is empty, which opens the published ports"))
                .with_details(format!("give it the value true or false, as with `cnm network update {} -o {ACCEPT_PUBLISHED_PORTS}=false`", network.name)),
        ),
        None if opening_key(ACCEPT_PUBLISHED_PORTS, option).is_none() => Some(
            Error::config(format!("the key {ACCEPT_PUBLISHED_PORTS} has no effect in \"podman_options\""))
                .with_details("move it beside \"type\" of the plugin firewall"),
        ),
        _ => None,
    }
}

/// Returns a message if a network of podman or Docker has an empty option `icc` or `slaac`, which means `true`. These
/// engines do not pass on whether the option had a `=`.
fn check_empty_flags(network: &NetworkConfig) -> Option<Error> {
    if !matches!(network.metadata.origin, Origin::Podman | Origin::Docker) {
        return None;
    }
    let (name, effect) = match find_empty_option(network, bridge::ICC.declaration.option_names) {
        Some(name) => (name, "lets the containers reach each other"),
        None => (find_empty_option(network, &[macvlan::SLAAC.name])?, "gives the containers IPv6 addresses by SLAAC"),
    };
    let error = Error::config(format!("the option {name} is empty, which {effect}"));
    Some(error.with_details("create the network with the value true or false"))
}

/// Returns a message if a network was created with an empty option `parent`. Even an internal one is then on the LAN.
fn check_empty_parent(network: &NetworkConfig) -> Option<Error> {
    let name = find_empty_option(network, macvlan::MASTER.declaration.option_names)?;
    let error = Error::config(format!("the option {name} is empty, which selects the interface of the default route"));
    Some(error.with_details("create the network with an interface's name, or without the option"))
}

fn find_empty_option(network: &NetworkConfig, names: &[&'static str]) -> Option<&'static str> {
    names.iter().copied().find(|name| network.metadata.options.get(*name).is_some_and(String::is_empty))
}

/// Fails if a network's `lists` have names, but no resolver would open their addresses.
pub fn check_names(network: &NetworkConfig, lists: &AllowLists) -> Result<(), Error> {
    if lists.has_names() && !network.has_plugin(PluginKind::Dnsname) {
        return Err(
            Error::config(NAMES_NEED_DNS).with_details("give the network the plugin dnsname, or list addresses")
        );
    }
    Ok(())
}

/// Returns a message if a network's label promises another allow-list `key` than the network has.
pub fn check_label(network: &NetworkConfig, key: &str) -> Option<Error> {
    let label = format!("cnm.{key}");
    let promised = AllowList::parse_option(key, network.metadata.labels.get(&label)?);
    let promised = promised.ok().map(|list| list.to_strings().join(","));
    let actual = network.metadata.options.get(key);
    if actual.is_some() && promised.as_ref() == actual {
        return None;
    }

    let name = &network.name;
    let update = |value: Option<&String>| match value {
        Some(value) => format!("`cnm network update {name} -o {}`", quote(&format!("{key}={value}"))),
        None => format!("`cnm network update {name} --unset {key}`"),
    };
    let advice = if network.metadata.origin == Origin::Docker {
        format!(
            "Docker's driver has no allow-lists; run `docker network rm {name}`, and create it again without the label, or with podman"
        )
    } else if !network.file.is_file() {
        format!("give the option -o {key} instead")
    } else if promised.is_some() {
        format!("{} applies the label, and {} keeps the network as it is", update(promised.as_ref()), update(actual))
    } else {
        format!("the label is invalid; run {}", update(actual))
    };
    let state = if actual.is_some() { "has another list" } else { "lacks that list" };
    Some(Error::config(format!("the label {label} has no effect, so the network {state}")).with_details(advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mistakes(keys: &str, plugins: &str) -> Vec<String> {
        let list = format!(r#"{{"name": "web", {keys} "plugins": [{plugins}]}}"#);
        let network = NetworkConfig::from_saved(list.as_bytes(), "/nonexistent".as_ref()).unwrap();
        find_mistakes(&network).into_iter().map(|mistake| mistake.msg).collect()
    }

    #[test]
    fn every_safety_key_is_reported_if_it_is_misplaced_repeated_or_empty() {
        assert_eq!(safety_keys(Safety::Restricts)["internal"], ["bridge", "vxlan-overlay", "macvlan", "dnsname"]);
        for (key, readers) in [Safety::Restricts, Safety::Opens].map(safety_keys).iter().flatten() {
            let plugin = |keys: &str| format!(r#"{{{keys} "type": "{}"}}"#, readers[0]);
            let set = format!(r#""{key}": false,"#);
            let upper = key.to_uppercase();
            assert_eq!(mistakes("", &plugin(&format!(r#"{set} "{upper}": false,"#))), [""; 0], "{key}");
            assert_eq!(mistakes("", &format!(r#"{{{set} "type": "calico"}}"#)), [""; 0], "{key}");

            for (keys, plugins, expected) in [
                (format!(r#""{upper}": false,"#), plugin(""), "no effect beside"),
                (format!(r#""args": {{"{key}": false}},"#), plugin(""), "no effect in \"args\""),
                (String::new(), format!(r#"{{{set} "type": "ptp"}}"#), "no effect in the plugin ptp"),
                (String::new(), plugin(&format!(r#""ipam": {{"{key}": false}},"#)), "no effect in \"ipam\""),
                (String::new(), plugin(&format!(r#"{set} "{upper}": true,"#)), "different values"),
                (String::new(), plugin(&format!(r#""{key}": "","#)), "is empty"),
            ] {
                let found = mistakes(&keys, &plugins);
                assert!(found.len() == 1 && found[0].contains(expected), "{keys} {plugins}: {found:?}");
            }

            let found = mistakes("", &plugin(&format!(r#""{key}": null,"#)));
            assert_eq!(found.concat().contains("is empty"), *key != ACCEPT_PUBLISHED_PORTS, "{key}: {found:?}");

            let found = mistakes("", &format!("{}, {}", plugin(""), plugin(&set)));
            assert_eq!(found.concat().contains("different values"), *key != "unreachable", "{key}: {found:?}");
        }
    }

    #[test]
    fn a_safety_key_is_reported_in_host_local_and_beside_the_name_of_a_network_without_its_reader() {
        assert_eq!(mistakes("", r#"{"type": "bridge", "ipam": {"type": "host-local", "vrf": "a"}}"#).len(), 1);
        assert_eq!(mistakes(r#""internal": true, "isolate": true,"#, r#"{"type": "ptp"}"#).len(), 2);
        assert_eq!(mistakes(r#""ingress": true,"#, r#"{"type": "calico"}, {"type": "portmap"}"#).len(), 1);
    }

    #[test]
    fn valid_configurations_with_the_name_of_a_safety_key_are_not_reported() {
        for (keys, plugins) in [
            ("", r#"{"type": "macvlan", "ipam": {"type": "acme", "parent": "pool"}}"#),
            ("", r#"{"type": "bridge", "ipam": {"type": "acme", "vrf": "blue"}}"#),
            ("", r#"{"type": "bridge", "args": {"flag": "a"}}"#),
            (r#""args": {"parent": "team"},"#, r#"{"type": "bridge"}"#),
            (r#""flag": 1, "isolate": true,"#, r#"{"type": "acme"}, {"type": "portmap"}"#),
            ("", r#"{"type": "ptp", "parent": "", "vrf": null}"#),
            ("", r#"{"type": "macvlan", "master": "eth0", "parent": ""}"#),
        ] {
            assert_eq!(mistakes(keys, plugins), [""; 0], "{keys} {plugins}");
        }
    }

    #[test]
    fn an_allow_list_that_is_only_a_label_is_reported() {
        let check = |keys: &str| {
            let labels = r#""nerdctlLabels": {"cnm.allowTo": "None"}"#;
            let list = format!(r#"{{"name": "web", {labels}, "plugins": [{{{keys} "type": "firewall"}}]}}"#);
            check_label(&NetworkConfig::from_saved(list.as_bytes(), "/nonexistent".as_ref()).unwrap(), "allowTo")
        };
        assert!(check("").unwrap().msg.contains("cnm.allowTo has no effect"));
        assert_eq!(check(r#""allowTo": ["none"],"#), None);
    }

    #[test]
    fn options_that_do_not_do_what_they_say_are_reported() {
        for (options, keys, expected) in [
            (r#""acceptPublishedPorts": """#, r#""acceptPublishedPorts": true,"#, "is empty"),
            (r#""acceptPublishedPorts": "false""#, "", "podman_options"),
            (r#""icc": "true", "com.docker.network.bridge.enable_icc": "0""#, "", "the same option"),
        ] {
            let args = format!(r#""args": {{"podman_options": {{{options}}}}},"#);
            let found = mistakes(&args, &format!(r#"{{{keys} "type": "firewall"}}"#));
            assert!(found.len() == 1 && found[0].contains(expected), "{options}: {found:?}");
        }
    }
}
