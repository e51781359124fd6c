//! Checks that `cnm network create --ignore` does not accept a network that is less protected than the requested one.

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::Runtime;
use cni_runtime::views::GatewayMode;
use model::{AllowList, Family};
use serde_json::json;

use super::CreateOptions;
use crate::new_network::safety_options::protects;
use crate::new_network::{Driver, NewNetwork, parsed_options};
use crate::store::subnets::LocalSubnets;

/// Fails if the `existing` network lacks an allow-list or another protection that the user has `requested`.
pub(super) fn check_protections(
    runtime: &Runtime,
    requested: &NewNetwork,
    flags: &CreateOptions,
    existing: &NetworkConfig,
) -> Result<(), Error> {
    check_lists(runtime, requested, existing)?;

    let lacks = |what: String| {
        Error::config(format!("network {} exists already, without {what}", existing.name))
            .with_details("remove the network, and repeat the command")
    };
    let driver = requested.driver.with_mode(&requested.options).unwrap_or(requested.driver);
    let has_parent =
        flags.interface_name.is_some() || ["parent", "master"].iter().any(|name| requested.options.contains_key(*name));
    let is_in_lan = match driver {
        Driver::UnmanagedBridge => existing.driver_conf().is_unmanaged()?,
        Driver::Macvlan | Driver::Ipvlan => has_parent && existing.main_plugin().name == driver.plugin(),
        _ => false,
    };
    // In a LAN, `--internal` only omits the default route.
    let is_internal = existing.driver_conf().is_internal() || (is_in_lan && !has_default_route(existing));
    if requested.internal && !is_internal {
        return Err(lacks("--internal".into()));
    }

    for (name, value) in requested.options.iter().filter(|(name, value)| protects(name, value)) {
        if name == "isolate" && !is_isolated(existing, value) {
            return Err(lacks(format!("{name}={value}")));
        }

        // An option that is invalid by itself sets no key.
        let Ok(parsed) = parsed_options::parse(driver, &[(name.clone(), value.clone())].into()) else { continue };
        let main = (&*existing.main_plugin().name, &parsed.keys);
        for (plugin, keys) in parsed.chained_plugin_keys.iter().map(|(plugin, keys)| (*plugin, keys)).chain([main]) {
            for (key, wanted) in keys.iter().filter(|(key, _)| !model::ALLOW_LIST_KEYS.contains(&key.as_str())) {
                if existing.value_of(plugin, key).is_none_or(|actual| json!(actual) != *wanted) {
                    return Err(lacks(format!("{name}={value}")));
                }
            }
        }
    }
    Ok(())
}

fn has_default_route(network: &NetworkConfig) -> bool {
    let ipam = json!(network.value_of(&network.main_plugin().name, "ipam"));
    let mut destinations = ipam["routes"].as_array().into_iter().flatten().filter_map(|route| route["dst"].as_str());
    ipam["type"] == "dhcp" || destinations.any(|destination| destination.ends_with("/0"))
}

/// Whether a network is isolated as the option `isolate` with this `value` requests.
fn is_isolated(network: &NetworkConfig, value: &str) -> bool {
    if value == "strict" {
        return network.metadata.options.get("isolate").is_some_and(|actual| actual == value);
    }
    let conf = network.driver_conf();
    conf.is_internal()
        || [Family::V4, Family::V6].map(|family| conf.gateway_mode(family)).contains(&Some(GatewayMode::Nat))
}

fn check_lists(runtime: &Runtime, requested: &NewNetwork, existing: &NetworkConfig) -> Result<(), Error> {
    let name = &existing.name;
    for key in model::ALLOW_LIST_KEYS {
        let Some(text) = requested.options.get(key) else { continue };
        let wanted = AllowList::parse_option(key, text)?;
        let option = system::message::quote(&format!("{key}={}", wanted.to_strings().join(",")));
        let advice = format!("to give it the list, run: cnm network update {name} -o {option}");

        let lists = runtime.allow_lists(existing)?;
        let Some((_, Some(actual))) = lists.by_key().into_iter().find(|(other, _)| *other == key) else {
            return Err(Error::config(format!("network {name} exists already, without {key}")).with_details(advice));
        };

        let local = if existing.overlay().is_some() { LocalSubnets::read(runtime)? } else { LocalSubnets::default() };
        if let Some(extra) = actual.0.iter().find(|entry| !wanted.0.contains(entry) && !local.contain(entry)) {
            let msg = format!("network {name} exists already, and its {key} also has {extra}");
            return Err(Error::config(msg).with_details(advice));
        }
        if let Some(missing) = wanted.0.iter().find(|entry| !actual.0.contains(entry)) {
            runtime.warn(format!("network {name} exists already, and its {key} lacks {missing}; {advice}"));
        }
    }
    Ok(())
}
