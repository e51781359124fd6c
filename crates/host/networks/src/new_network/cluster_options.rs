//! Selects and normalises the driver options (`-o KEY=VALUE`) that must be the same on all hosts of an overlay.

use std::collections::BTreeMap;

use model::keys::{DefaultValue, Scope};

use super::allow_lists;
use super::driver::Driver;
use super::options::{OPTIONS, find_option, parse_bits, parse_flag};

/// Whether each host of an overlay may choose its own value for the driver option `option`. True for an unknown option.
pub(crate) fn may_differ_between_hosts(option: &str) -> bool {
    find_option(Driver::Overlay, option)
        .is_none_or(|option| matches!(option.scope, Scope::Host | Scope::FieldWithHostDefault))
}

/// Returns the options that all hosts of an overlay must share, with normalised names and values, so that hosts can
/// compare them.
///
/// Omits options that have their default value. Also omits options like `vni`, which hosts exchange as separate fields
/// of `OverlayDefinition`.
pub fn cluster_options(options: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut normalized = BTreeMap::new();
    for option in OPTIONS.iter() {
        let Scope::Cluster(default) = option.scope else { continue };
        let Some(value) = option.names.iter().find_map(|name| options.get(*name)) else { continue };
        if let Some(value) = normalize_unless_default(value, default) {
            normalized.insert(option.canonical_name().to_owned(), value);
        }
    }
    allow_lists::shorten(&mut normalized);
    normalized
}

/// Normalises an option's value, for example `10M` to `10000000`. Returns `None` for a default or invalid value.
fn normalize_unless_default(value: &str, default: DefaultValue) -> Option<String> {
    match default {
        DefaultValue::On | DefaultValue::Off => {
            // Besides `true` and `false`, podman's option `isolate` can be `strict`. That concerns only one host.
            let value = value == "strict" || parse_flag(value).ok()?;
            (value != (default == DefaultValue::On)).then(|| value.to_string())
        }
        DefaultValue::Integer(default) => {
            parse_bits(value).ok().filter(|bits| *bits != u64::from(default)).map(|bits| bits.to_string())
        }
        DefaultValue::Word(default) => (value != default).then(|| value.to_owned()),
        DefaultValue::Described(_) => Some(value.to_owned()),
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

    #[test]
    fn options_are_advertised_with_the_names_and_defaults_of_the_releases() {
        for (name, default, other) in [
            ("no_default_route", "false", "true"),
            ("isolate", "true", "false"),
            ("icc", "true", "false"),
            ("ipMasq", "true", "false"),
            ("gatewayModeIPv4", "nat", "routed"),
            ("gatewayModeIPv6", "nat", "routed"),
            ("ingressRate", "0", "8"),
            ("ingressBurst", "0", "8"),
            ("egressRate", "0", "8"),
            ("egressBurst", "0", "8"),
        ] {
            let options = |value: &str| BTreeMap::from([(name.to_owned(), value.to_owned())]);
            assert!(cluster_options(&options(default)).is_empty(), "{name}");
            assert_eq!(cluster_options(&options(other)), options(other));
        }
    }

    #[test]
    fn a_joining_host_finds_each_option_by_its_advertised_name() {
        for option in OPTIONS.iter().filter(|option| matches!(option.scope, Scope::Cluster(_))) {
            let name = option.canonical_name();
            assert!(option.names.contains(&name), "add {name:?} to the key's `option_names`");
        }
    }
}
