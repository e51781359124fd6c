//! Lists the driver options for `cnm network create --help`.

use itertools::Itertools;
use model::ALLOW_LIST_KEYS;
use model::keys::DefaultValue::{Integer, Off, On, Word};
use model::keys::help::format_entry;
use model::keys::{Scope, ValueType};

use super::driver::Driver;
use super::options::{ALL_DRIVERS, OPTIONS, OptionSpec, Setting};

/// Returns the help of all options, grouped by the drivers that have them.
pub fn option_help() -> String {
    let mut groups: Vec<(String, String)> = Vec::new();
    for option in OPTIONS.iter().filter(|option| option.scope != Scope::Refused) {
        let drivers = Driver::ALL.into_iter().filter(|driver| option.drivers.contains(driver));
        let names = drivers.map(Driver::name).join(" and ");
        let heading = if option.drivers == ALL_DRIVERS { "all drivers".to_owned() } else { names };

        let entry = format_entry(&option.names.join(", "), &describe(option));
        match groups.iter_mut().find(|(other, _)| *other == heading) {
            Some((_, entries)) => *entries += &entry,
            None => groups.push((heading, entry)),
        }
    }
    groups.iter().map(|(heading, entries)| format!("\nFor {heading}:\n{entries}")).collect()
}

/// Returns the first sentence of an option's help, followed by the form of its value and its default.
fn describe(option: &OptionSpec) -> String {
    let mut text = option.help.split_inclusive(". ").next().unwrap_or_default().to_owned();
    let mut default = None;
    if let Setting::Key(key) | Setting::Chained(_, key) = option.setting {
        match key.value_type {
            ValueType::List if ALLOW_LIST_KEYS.contains(&key.name) => text += " [separated by commas]",
            ValueType::List => text += " [separated by colons]",
            ValueType::Bits => text += " [like 500k, 100M or 10G]",
            _ if !key.words.is_empty() => text += &format!(" [{}]", key.describe_type()),
            _ => {}
        }
        // A key's default name, such as the bridge's, does not apply: cnm chooses names for each new network.
        if !key.words.is_empty() || matches!(key.default, Integer(_)) {
            default = Some(key.default);
        }
    }
    if let Scope::Cluster(value @ (On | Off | Word(_))) = option.scope {
        default = Some(value);
    }
    if let Some(default) = default {
        text += &format!(" [default: {default}]");
    }
    text
}
