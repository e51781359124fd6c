//! Keeps driver options (`-o KEY=VALUE`) from opening a network by accident: by an empty or repeated value, or by being
//! copied from another host of an overlay.

use std::collections::BTreeMap;

use cni_protocol::Error;
use cni_runtime::plugin_kind::PluginKind;
use cni_runtime::runtime::Runtime;
use model::ACCEPT_PUBLISHED_PORTS;
use model::keys::{Safety, ValueType, bridge, dnsname, macvlan};

use super::driver::Driver;
use super::options::Setting::{Chained, Isolate, Key};
use super::options::{OPTIONS, find_option, parse_flag};

/// Collects the options of a command line, in which the last value of an option counts. A value is `None` if the
/// option has no `=`.
///
/// # Errors
/// If an option that concerns safety has different values, or an empty value that gives more access. Scripts pass such
/// a value if a variable is not set.
pub fn collect_options(
    runtime: &Runtime,
    arguments: Vec<(String, Option<String>)>,
) -> Result<BTreeMap<String, String>, Error> {
    let mut options = BTreeMap::new();
    for (name, value) in arguments {
        if value.as_deref() == Some("") && is_permissive_flag(&name) {
            return Err(
                Error::config(format!("option {name}=: the value is empty")).with_details("write true or false")
            );
        }

        // A stored empty value of such an option counts as a mistake.
        let implied = if is_permissive_flag(&name) && is_protecting(&name) { "true" } else { "" };
        let value = value.unwrap_or_else(|| implied.to_owned());
        if let Some(earlier) = options.insert(name.clone(), value.clone()) {
            check_replacement(runtime, &name, &earlier, &value)?;
        }
    }
    Ok(options)
}

/// Warns if the option `name` has two different values, of which the `later` one counts.
///
/// # Errors
/// If the option concerns safety.
pub fn check_replacement(runtime: &Runtime, name: &str, earlier: &str, later: &str) -> Result<(), Error> {
    if mean_the_same(earlier, later) {
        return Ok(());
    }
    let error = Error::config(format!("option {name}={later} replaces {name}={earlier}"));
    let error = error.with_details("pass the option only once");
    if is_protecting(name) || is_permissive_flag(name) {
        return Err(error);
    }
    runtime.warn(error);
    Ok(())
}

/// Whether cnm knows a plugin's keys. Another project's plugin may have a key of the same name.
pub(crate) const fn has_known_keys(kind: PluginKind) -> bool {
    !matches!(kind, PluginKind::Other | PluginKind::Multus | PluginKind::ForeignMultiHost)
}

/// Whether an option can protect a network's containers.
pub(super) fn is_protecting(name: &str) -> bool {
    let mut options = OPTIONS.iter().filter(|option| option.names.contains(&name));
    options.any(|option| match option.setting {
        Key(key) | Chained(_, key) => key.safety == Some(Safety::Restricts),
        Isolate => true,
        _ => false,
    })
}

/// Whether an option with this value protects a network's containers.
pub fn protects(name: &str, value: &str) -> bool {
    const OPEN_WORDS: [&str; 2] = ["routed", "nat-unprotected"];

    is_protecting(name)
        && parse_flag(value).map_or(!OPEN_WORDS.contains(&value), |flag| flag != is_permissive_flag(name))
}

/// Whether an option is a boolean that gives more access if it is true, as an empty value makes it.
fn is_permissive_flag(name: &str) -> bool {
    let mut options = OPTIONS.iter().filter(|option| option.names.contains(&name));
    options.any(|option| match option.setting {
        Key(key) | Chained(_, key) if key.value_type == ValueType::Flag => {
            key.safety == Some(Safety::Opens)
                || [bridge::ICC.name, bridge::IP_MASQ.name, macvlan::SLAAC.name, ACCEPT_PUBLISHED_PORTS]
                    .contains(&key.name)
        }
        _ => false,
    })
}

fn mean_the_same(first: &str, second: &str) -> bool {
    first == second || matches!((parse_flag(first), parse_flag(second)), (Ok(first), Ok(second)) if first == second)
}

/// Returns two names under which `options` give different values to the plugin key `key`.
pub(crate) fn find_conflicting_names(options: &BTreeMap<String, String>, key: &str) -> Option<[&'static str; 2]> {
    let names = OPTIONS.iter().filter(|option| option.setting.key() == Some(key)).flat_map(|option| option.names);
    let mut given = names.filter_map(|name| Some((*name, options.get(*name)?)));
    let (first, first_value) = given.next()?;
    let (second, _) = given.find(|(_, value)| !mean_the_same(first_value, value))?;
    Some([first, second])
}

/// Returns the plugin key of an overlay's option, if the option lets more clients reach the containers of one host.
/// Only that host's administrator may choose such an option, so it is not advertised to other hosts.
pub fn opening_key(name: &str, value: &str) -> Option<&'static str> {
    overlay_key(name).filter(|key| match *key {
        ACCEPT_PUBLISHED_PORTS => !matches!(parse_flag(value), Ok(false)),
        key => key == bridge::TRUSTED_INTERFACES.name && !value.is_empty(),
    })
}

/// Whether an overlay's option is the source address of one host's outgoing connections.
pub(crate) fn is_outbound_address(name: &str) -> bool {
    overlay_key(name)
        .is_some_and(|key| [bridge::OUTBOUND_ADDRESS_IPV4.name, bridge::OUTBOUND_ADDRESS_IPV6.name].contains(&key))
}

/// Whether a host advertises an option of its overlay to the other hosts.
pub(crate) fn is_advertised(name: &str, value: &str) -> bool {
    opening_key(name, value).is_none() && name != dnsname::PREFER_LOCAL.name
}

/// Whether a host may copy an option from the definition of another host's overlay.
///
/// Options that only close ports or confine the traffic are copied, such as `underlay=wg0` and `host_binding_ipv4`:
/// without them, the overlay would be less protected on this host.
pub(crate) fn may_be_copied(name: &str, value: &str) -> bool {
    is_advertised(name, value) && !is_outbound_address(name)
}

/// Returns the key of the plugin that an overlay's option sets.
pub(crate) fn overlay_key(name: &str) -> Option<&'static str> {
    find_option(Driver::Overlay, name)?.setting.key()
}

#[cfg(test)]
mod tests {
    use model::keys::Scope;

    use super::*;

    #[test]
    fn only_the_flags_that_give_more_access_are_permissive() {
        for name in ["com.docker.network.bridge.enable_icc", "ipMasq", "ingress", "hostAccess"] {
            assert!(is_permissive_flag(name), "{name}");
        }
        for name in ["encrypted", "isolate", "vrf"] {
            assert!(!is_permissive_flag(name), "{name}");
        }
    }

    /// A new option that each host sets itself must be added to one of the two lists.
    #[test]
    fn a_host_copies_no_option_that_opens_ports_or_is_another_hosts_source_address() {
        let options =
            OPTIONS.iter().filter(|option| option.is_for(Driver::Overlay) && matches!(option.scope, Scope::Host));
        let (copied, not_copied): (Vec<&str>, Vec<&str>) =
            options.map(|option| option.names[0]).partition(|name| may_be_copied(name, "true"));
        assert_eq!(
            copied,
            [
                "metric",
                "com.docker.network.container_iface_prefix",
                "com.docker.network.bridge.name",
                "com.docker.network.bridge.host_binding_ipv4",
                "underlay",
                "controlPlane",
            ]
        );
        assert_eq!(
            not_copied,
            [
                "com.docker.network.host_ipv4",
                "com.docker.network.host_ipv6",
                "com.docker.network.bridge.trusted_host_interfaces",
                "acceptPublishedPorts",
                "preferLocal",
            ]
        );
        assert!(may_be_copied(ACCEPT_PUBLISHED_PORTS, "false") && !may_be_copied(ACCEPT_PUBLISHED_PORTS, ""));
    }
}
