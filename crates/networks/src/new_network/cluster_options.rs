//! Which options of an overlay are the same on all hosts.

use std::collections::BTreeMap;

use self::Scope::{Field, Host, Network};
use super::driver::Driver;
use super::options::{ENABLE_IPV4, ENABLE_IPV6, INTERFACE_PREFIX, bits, flag, names_of};

/// Where an option applies.
#[derive(Clone, Copy)]
enum Scope {
    /// To the whole network. It has this default value.
    Network(&'static str),
    /// To the whole network, whose definition has a field for it.
    Field,
    /// To one host: it names the host's interfaces or addresses, or depends on its firewall or its other networks.
    Host,
}

/// Every option of overlays, by one of its names.
const SCOPES: &[(&str, Scope)] = &[
    ("icc", Network("true")),
    ("isolate", Network("true")),
    ("ipMasq", Network("true")),
    ("no_default_route", Network("false")),
    ("gatewayModeIPv4", Network("nat")),
    ("gatewayModeIPv6", Network("nat")),
    ("ingressRate", Network("0")),
    ("ingressBurst", Network("0")),
    ("egressRate", Network("0")),
    ("egressBurst", Network("0")),
    ("vni", Field),
    ("port", Field),
    ("mtu", Field),
    ("hostPrefix", Field),
    ("encrypted", Field),
    ("ingress", Field),
    (ENABLE_IPV4, Field),
    (ENABLE_IPV6, Field),
    ("controlPlane", Host),
    ("underlay", Host),
    ("bridge", Host),
    ("metric", Host),
    ("acceptPublishedPorts", Host),
    ("outbound_addr4", Host),
    ("outbound_addr6", Host),
    ("com.docker.network.bridge.host_binding_ipv4", Host),
    ("com.docker.network.bridge.trusted_host_interfaces", Host),
    (INTERFACE_PREFIX, Host),
];

/// Whether hosts may have different values of an option of overlays.
pub(crate) fn may_differ_between_hosts(option: &str) -> bool {
    let Some(names) = names_of(Driver::Overlay, option) else { return true };
    SCOPES.iter().any(|(name, scope)| names.contains(name) && (matches!(scope, Host) || *name == "mtu"))
}

/// The options that apply to the whole network and have no field in its definition, unless they have their default
/// values. Each has one name and one spelling.
pub fn cluster_options(options: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let shared = SCOPES.iter().filter_map(|&(name, scope)| {
        let Network(default) = scope else { return None };
        let value = names_of(Driver::Overlay, name)?.iter().find_map(|name| options.get(*name))?;
        let value = match default {
            // "strict" is podman's third value of `isolate`.
            "true" | "false" => (value == "strict" || flag(value).ok()?).to_string(),
            "0" => bits(value).ok()?.to_string(),
            _ => value.clone(),
        };
        (value != default).then(|| (name.to_owned(), value))
    });
    shared.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::new_network::option_names;

    #[test]
    fn every_option_of_overlays_has_one_scope() {
        for names in option_names().filter_map(|name| names_of(Driver::Overlay, name)) {
            let count = SCOPES.iter().filter(|(name, _)| names.contains(name)).count();
            assert_eq!(count, 1, "list the option {} in SCOPES", names[0]);
        }
    }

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
