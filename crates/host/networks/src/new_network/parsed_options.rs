//! Translates a new network's `-o KEY=VALUE` options to keys in the configuration of its CNI plugins.

use std::collections::BTreeMap;

use cni_protocol::Error;
use cni_runtime::plugin_kind::{PluginKind, standard_name};
use cni_runtime::views::BANDWIDTH_KEYS;
use model::keys::vxlan_overlay::HOST_PREFIX;
use model::keys::{self, Declaration, ValueType};
use serde_json::{Map, Value, json};

use super::allow_lists;
use super::driver::Driver;
use super::error::NetworkError;
use super::options::Setting::{Chained, Isolate, Key, Metric, NoDefaultRoute, ReadByCnm, Unsupported};
use super::options::{INTERFACE_PREFIX, OPTIONS, OptionSpec, families, invalid_value, parse_bits, parse_flag};
use super::safety_options::{has_known_keys, is_protecting};
use model::keys::misspelling::most_similar;

/// A new network's `-o` options after parsing, grouped by the plugin that receives them.
#[derive(Debug, Default)]
pub struct ParsedOptions {
    /// The configuration keys for the driver's plugin.
    pub keys: Map<String, Value>,
    /// The configuration keys for the chained plugins, by plugin name.
    pub chained_plugin_keys: BTreeMap<&'static str, Map<String, Value>>,
    /// The option `isolate`.
    pub isolated: bool,
    /// Whether the network gives its containers a default route.
    pub default_route: bool,
    /// The metric of the default route, if the user has chosen one.
    pub metric: Option<u32>,
    /// The prefix length of an overlay's host subnets.
    pub host_prefix: Option<u8>,
}

/// Parses the `-o KEY=VALUE` options of a new network.
///
/// # Errors
/// If an option is unknown or unsupported for the driver, or if its value is invalid.
pub(crate) fn parse(driver: Driver, options: &BTreeMap<String, String>) -> Result<ParsedOptions, NetworkError> {
    let mut parsed = ParsedOptions { isolated: true, default_route: true, ..ParsedOptions::default() };
    for (name, value) in options {
        if let Some(key) = model::similar_allow_list_key(name) {
            let entries = if key == name {
                allow_lists::parse(driver, key, options)
            } else {
                Err(Error::config(format!("did you mean {key}?")))
            };
            let entries =
                entries.map_err(|error| NetworkError::of_options(&[name], error.context(format!("option {name}"))))?;
            parsed.chained_plugin_keys.entry("firewall").or_default().insert(name.clone(), json!(entries));
            continue;
        }

        let driver_options = OPTIONS.iter().filter(|option| option.is_for(driver));
        let Some(option) = driver_options.clone().find(|option| option.names.contains(&name.as_str())) else {
            // cnm does not know the keys of an arbitrary CNI plugin, so pass the option on.
            if let Driver::Plugin(plugin) = driver
                && !would_ignore_protection(plugin, name)
            {
                parsed.keys.insert(name.clone(), json_or_text(value));
                continue;
            }
            return Err(NetworkError::of_options(&[name], unknown_option(driver, name, driver_options)));
        };

        let context = |error: Error| invalid_value(name, value, error);
        match option.setting {
            Key(key) if key == HOST_PREFIX.declaration => {
                let prefix = value.parse().map_err(|_| context(Error::config("expected a prefix length, like 26")))?;
                parsed.host_prefix = Some(prefix);
            }
            Key(key) => {
                parsed.keys.insert(key.name.to_owned(), to_json(key, value).map_err(context)?);
            }
            Chained(plugin, key) => {
                let keys = parsed.chained_plugin_keys.entry(plugin).or_default();
                keys.insert(key.name.to_owned(), to_json(key, value).map_err(context)?);
            }
            ReadByCnm => {
                // Parse these options here only to report an invalid value.
                driver.with_mode(options)?;
                families(options)?;
                if name == INTERFACE_PREFIX {
                    cni_protocol::validate_ifname(&format!("{value}0")).map_err(context)?;
                }
            }
            // `strict` differs from `true` only in `podman_isolation`.
            Isolate => parsed.isolated = value == "strict" || parse_flag(value).map_err(context)?,
            NoDefaultRoute => parsed.default_route = !parse_flag(value).map_err(context)?,
            Metric => {
                parsed.metric = Some(value.parse().map_err(|_| context(Error::config("expected a number")))?);
            }
            Unsupported => {
                let error = Error::config(format!("option {name} is not supported")).with_details(option.help);
                return Err(NetworkError::of_options(&[name], error));
            }
        }
    }

    if let Some(limits) = parsed.chained_plugin_keys.get_mut("bandwidth") {
        add_bursts(limits);
    }
    Ok(parsed)
}

/// Whether `option` protects the networks of another driver, and is known to be none of the keys of `plugin`.
fn would_ignore_protection(plugin: &str, option: &str) -> bool {
    let may_be_key = if has_known_keys(PluginKind::from_name(plugin)) {
        keys::read_by(standard_name(plugin)).iter().any(|key| key.name == option)
    } else {
        !option.starts_with("com.docker.")
    };
    is_protecting(option) && !may_be_key
}

/// The largest burst that the plugin `bandwidth` accepts, in bits.
const MAX_BURST: u64 = (u32::MAX as u64 - 1) * 8;
/// The smallest burst that cnm chooses for a rate limit of the plugin `bandwidth`, in bits. It is enough for one packet
/// of the largest possible MTU, including the Ethernet header.
const MIN_DEFAULT_BURST: u64 = 66_000 * 8;

/// Adds a burst for each rate that has none, because the plugin `bandwidth` requires both. The default burst is one
/// second of traffic.
fn add_bursts(limits: &mut Map<String, Value>) {
    for (rate, burst) in BANDWIDTH_KEYS {
        if let Some(rate) = limits.get(rate.name).and_then(Value::as_u64).filter(|rate| *rate != 0) {
            limits.entry(burst.name).or_insert_with(|| json!(rate.clamp(MIN_DEFAULT_BURST, MAX_BURST)));
        }
    }
}

/// Converts an option's `value` to the type of `key`. The user separates a list's items with colons: `eth0:eth1`.
fn to_json(key: &Declaration, value: &str) -> Result<Value, Error> {
    Ok(match key.value_type {
        ValueType::Flag => json!(parse_flag(value)?),
        ValueType::Number => json!(value.parse::<i64>().map_err(|_| Error::config("expected a number"))?),
        ValueType::Bits => json!(parse_bits(value)?),
        ValueType::Text | ValueType::Address | ValueType::Subnet => json!(value),
        ValueType::List if value.contains(',') => {
            return Err(Error::config("expected a colon between the names, not a comma"));
        }
        ValueType::List => json!(value.split(':').filter(|name| !name.is_empty()).collect::<Vec<_>>()),
        ValueType::Object => json_or_text(value),
    })
}

/// Parses an option's value as JSON, or else takes it as a string. Used for keys whose types cnm does not know.
pub(crate) fn json_or_text(value: &str) -> Value {
    serde_json::from_str(value).unwrap_or_else(|_| json!(value))
}

fn unknown_option<'a>(driver: Driver, name: &str, known: impl Iterator<Item = &'a OptionSpec>) -> Error {
    let known = Vec::from_iter(known.filter(|option| !matches!(option.setting, Unsupported)));
    let all_names = Vec::from_iter(known.iter().flat_map(|option| option.names.iter().copied()));
    let details = match most_similar(name, &all_names) {
        Some(similar) => format!("did you mean {similar}?"),
        None => {
            let shortest = known.iter().filter_map(|option| option.names.iter().copied().min_by_key(|name| name.len()));
            let names = Vec::from_iter(shortest.filter(|name| !name.starts_with("com.docker."))).join(", ");
            format!("its options are {names}; `cnm network create --help` also has Docker's names")
        }
    };
    let mode = if driver == Driver::UnmanagedBridge { " with mode=unmanaged" } else { "" };
    Error::config(format!("the driver {}{mode} has no option {name}", driver.name())).with_details(details)
}
