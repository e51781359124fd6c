//! Which options of an overlay are the same on all hosts.

use std::collections::BTreeMap;

use super::driver::Driver;
use super::options::{DefaultValue, OPTIONS, Scope, bits, find_option, flag};

/// Whether hosts may have different values of an option of overlays.
pub(crate) fn may_differ_between_hosts(option: &str) -> bool {
    find_option(Driver::Overlay, option)
        .is_none_or(|option| matches!(option.scope, Scope::Host | Scope::FieldWithHostDefault))
}

/// The options that apply to the whole network and have no field in its definition, unless they have their default
/// values. Each has one name and one spelling.
pub fn cluster_options(options: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut normalized = BTreeMap::new();
    for option in OPTIONS {
        let Scope::Cluster(name, default) = option.scope else { continue };
        let Some(value) = option.names.iter().find_map(|name| options.get(*name)) else { continue };
        if let Some(value) = normalize_unless_default(value, default) {
            normalized.insert(name.to_owned(), value);
        }
    }
    normalized
}

/// Returns the spelling of a value that hosts exchange. `None` if the value is the default, or is invalid.
fn normalize_unless_default(value: &str, default: DefaultValue) -> Option<String> {
    match default {
        DefaultValue::On | DefaultValue::Off => {
            // "strict" is podman's third value of `isolate`.
            let value = value == "strict" || flag(value).ok()?;
            (value != (default == DefaultValue::On)).then(|| value.to_string())
        }
        DefaultValue::ZeroBits => bits(value).ok().filter(|bits| *bits != 0).map(|bits| bits.to_string()),
        DefaultValue::Word(default) => (value != default).then(|| value.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_spellings_do_not_matter() {
        let map =
            |pairs: &[(&str, &str)]| pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let options = [
            ("com.docker.network.bridge.enable_icc", "0"),
            ("isolate", "strict"),
            ("no_default_route", ""),
            ("egressRate", "10M"),
            ("underlay", "eth1"),
        ];
        let expected = [("icc", "false"), ("no_default_route", "true"), ("egressRate", "10000000")];
        assert_eq!(cluster_options(&map(&options)), map(&expected));
    }
}
