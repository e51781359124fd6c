//! Finds the keys that should protect a network, but are empty, repeated or in the wrong place. The plugins cannot
//! report these mistakes: each sees only its own keys, after the runtime has dropped repeated ones.

use std::collections::BTreeMap;

use cni_protocol::Error;
use cni_protocol::json::Json;
use cni_runtime::configuration::{NetworkConfig, Plugin};
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::published_ports::accept_published_ports_of;
use cni_runtime::runtime::Runtime;
use model::ACCEPT_PUBLISHED_PORTS;
use model::keys::{self, bandwidth};

use crate::new_network::safety_options::{find_conflicting_names, opening_key};

/// The objects in a network's or a plugin's configuration into which a key may slip.
const NESTED_OBJECTS: [&str; 5] = ["args", "capabilities", "dns", "ipam", "runtimeConfig"];

/// Returns the names of the keys that are declared to concern safety, each with the plugins that read it.
fn safety_keys() -> BTreeMap<&'static str, Vec<&'static str>> {
    let mut readers = BTreeMap::<_, Vec<_>>::new();
    for (plugin, _) in keys::PLUGINS {
        for key in keys::read_by(plugin).iter().filter(|key| key.safety.is_some()) {
            readers.entry(key.name).or_default().push(*plugin);
        }
    }
    readers
}

pub(crate) fn warn(runtime: &Runtime, network: &NetworkConfig) {
    for mistake in find_mistakes(network) {
        runtime.warn(format!("network {}: {mistake}", network.name));
    }
}

/// Returns a message for each of a network's safety keys that is empty, has different values, or is in a place where
/// nothing reads it.
pub fn find_mistakes(network: &NetworkConfig) -> Vec<Error> {
    // A network's `bytes` have been parsed before.
    let document = Json::parse(&network.bytes).unwrap_or(Json::Null);
    // Another project's plugin may have a key of the same name.
    let is_known = |plugin: &&Plugin| {
        !matches!(plugin.kind(), PluginKind::Other | PluginKind::Multus | PluginKind::ForeignMultiHost)
    };
    let plugins: Vec<&Plugin> = network.plugins.iter().filter(is_known).collect();

    let mut mistakes = Vec::new();
    for (key, readers) in &safety_keys() {
        if let Some(place) = find_wrong_place(&document, &plugins, key, readers) {
            let error = Error::config(format!("the key {key} has no effect {place}"));
            mistakes
                .push(error.with_details(format!("move it beside \"type\" of the plugin {}", readers.join(" or "))));
        }
        mistakes.extend(readers.iter().filter_map(|reader| check_values(&plugins, reader, key)));
        if let Some([first, second]) = find_conflicting_names(&network.metadata.options, key) {
            let error = Error::config(format!("{first} and {second} are the same option, but have different values"));
            mistakes.push(error.with_details("create the network again with only one of them"));
        }
    }
    if !document.values_of("isolate").is_empty() {
        let error = Error::config("the key isolate has no effect beside \"name\"");
        mistakes.push(error.with_details("set \"gatewayModeIPv4\": \"nat\" in the network's first plugin instead"));
    }
    mistakes.extend(check_accept_option(network));
    mistakes.extend(check_bandwidth_entries(network));
    mistakes
}

/// Describes a place that has `key`, although only the plugins `readers` read it. `document` is the whole conflist.
fn find_wrong_place(document: &Json, plugins: &[&Plugin], key: &str, readers: &[&str]) -> Option<String> {
    let has_key = |object: &Json| !object.values_of(key).is_empty();
    let find_nested =
        |object: &Json| NESTED_OBJECTS.into_iter().find(|name| object.values_of(name).into_iter().any(has_key));
    if has_key(document) {
        return Some("beside \"name\"".to_owned());
    }
    if let Some(name) = find_nested(document) {
        return Some(format!("in \"{name}\""));
    }

    for plugin in plugins {
        if has_key(&plugin.conf) && !readers.contains(&plugin.name.as_str()) {
            return Some(format!("in the plugin {}", plugin.name));
        }
        if let Some(name) = find_nested(&plugin.conf) {
            return Some(format!("in \"{name}\" of the plugin {}", plugin.name));
        }
    }
    None
}

/// Returns a message if `key` is empty in the plugin `reader`, or has different values there. A plugin that is listed
/// twice needs the same value in both places.
fn check_values(plugins: &[&Plugin], reader: &str, key: &str) -> Option<Error> {
    let lists: Vec<Vec<&Json>> =
        plugins.iter().filter(|plugin| plugin.name == reader).map(|plugin| plugin.conf.values_of(key)).collect();
    let first = *lists.iter().flatten().next()?;
    if lists.iter().any(|values| values.is_empty() || values.iter().any(|value| *value != first)) {
        let error = Error::config(format!("the plugin {reader} is given different values of the key {key}"));
        return Some(error.with_details("list the plugin and the key only once"));
    }
    if *first == Json::Null || *first == Json::from("") {
        let error = Error::config(format!("the key {key} of the plugin {reader} is empty, and so has no effect"));
        return Some(error.with_details("give it a value, or remove it"));
    }
    None
}

/// Returns a message if the option `acceptPublishedPorts` that the network lists does not do what it seems to do.
fn check_accept_option(network: &NetworkConfig) -> Option<Error> {
    let option = network.metadata.options.get(ACCEPT_PUBLISHED_PORTS)?;
    match accept_published_ports_of(network) {
        Some(Json::Bool(true)) if option.is_empty() => Some(
            Error::config(format!("the option {ACCEPT_PUBLISHED_PORTS} is empty, which opens the published ports"))
                .with_details("create the network again with the value true or false"),
        ),
        None if opening_key(ACCEPT_PUBLISHED_PORTS, option).is_none() => Some(
            Error::config(format!("the key {ACCEPT_PUBLISHED_PORTS} has no effect in \"podman_options\""))
                .with_details("move it beside \"type\" of the plugin firewall"),
        ),
        _ => None,
    }
}

/// Returns a message if `bandwidth` is listed twice, and its first entry limits only the traffic to the container. That
/// limit leaves no trace in the result, so the plugin takes the second entry for a repeated ADD.
fn check_bandwidth_entries(network: &NetworkConfig) -> Option<Error> {
    let entries = network.plugins.iter().filter(|plugin| plugin.kind() == PluginKind::Bandwidth).count();
    let mut limits = network.bandwidth_limits();
    limits.retain(|limit| limit.rate != 0);
    if entries < 2 || !matches!(limits.as_slice(), [limit] if limit.burst_key == bandwidth::INGRESS_BURST.name) {
        return None;
    }
    let error = Error::config("the plugin bandwidth is listed twice, so the ingressRate of its first entry is lost");
    Some(error.with_details("put all limits into one entry"))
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
        assert_eq!(safety_keys()["internal"], ["bridge", "vxlan-overlay", "macvlan", "dnsname"]);
        for (key, readers) in &safety_keys() {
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
                (String::new(), format!("{}, {}", plugin(""), plugin(&set)), "different values"),
                (String::new(), plugin(&format!(r#""{key}": "","#)), "is empty"),
                (String::new(), plugin(&format!(r#""{key}": null,"#)), "is empty"),
            ] {
                let found = mistakes(&keys, &plugins);
                assert!(found.len() == 1 && found[0].contains(expected), "{keys} {plugins}: {found:?}");
            }
        }
    }

    #[test]
    fn a_limit_that_a_second_entry_of_bandwidth_deletes_is_reported() {
        let ingress = r#"{"type": "bandwidth", "ingressRate": 8000, "ingressBurst": 80000}"#;
        let egress = r#"{"type": "bandwidth", "egressRate": 8000, "egressBurst": 80000}"#;
        assert_eq!(mistakes("", &format!("{ingress}, {egress}")).len(), 1);
        assert_eq!(mistakes("", &format!("{egress}, {ingress}")), [""; 0]);
        assert_eq!(mistakes("", ingress), [""; 0]);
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
