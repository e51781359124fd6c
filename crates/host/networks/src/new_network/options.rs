//! Lists the options of network drivers (`-o KEY=VALUE`). An option that sets a plugin's key is declared with that key,
//! in [`model::keys`]. This file has the other options.
//!
//! An option can have several names, because Docker, podman and the plugins name it differently. For example,
//! `-o parent=eth0` and `-o master=eth0` both set the key `master` of the plugin `macvlan`.

use std::collections::BTreeMap;
use std::slice;
use std::sync::LazyLock;

use cni_protocol::Error;
use model::keys::DefaultValue::{Off, On};
use model::keys::Scope::{Cluster, Field, Host, Refused};
use model::keys::{self, Declaration, Drivers, Scope};

use self::Setting::{Chained, Isolate, Key, Metric, NoDefaultRoute, ReadByCnm, Unsupported};
use super::description::Families;
use super::driver::Driver;
use crate::new_network::error::NetworkError;

/// The drivers that create their own bridge.
const BRIDGES: &[Driver] = &[Driver::Bridge, Driver::Overlay];
/// The drivers that connect each container with a veth pair.
const WITH_VETH: &[Driver] = &[Driver::Bridge, Driver::UnmanagedBridge, Driver::Overlay];
/// The drivers of `--driver bridge`.
const ANY_BRIDGE: &[Driver] = &[Driver::Bridge, Driver::UnmanagedBridge];
/// Stands for "every driver" in an option's list of drivers. The drivers cannot be enumerated, because any CNI plugin
/// can be one.
pub(super) const ALL_DRIVERS: &[Driver] = &[];

/// What an option changes in the configuration.
#[derive(Debug, Clone, Copy)]
pub(super) enum Setting {
    /// A key of the driver's plugin.
    Key(&'static Declaration),
    /// A key of the chained plugin with this name.
    Chained(&'static str, &'static Declaration),
    /// An option that is not passed to a plugin. [`families`], [`Driver::with_mode`] or `cnm connect` reads it.
    ReadByCnm,
    /// The option `isolate`. If it is true, containers of other networks can reach this network's containers only
    /// through published ports.
    Isolate,
    /// The option `no_default_route`: if it is true, the containers get no default route through this network.
    NoDefaultRoute,
    /// The metric of the default route.
    Metric,
    /// An option of Docker or podman that is not supported. Its help says what to do instead.
    Unsupported,
}

impl Setting {
    /// Returns the plugin's configuration key that receives the option's value, if there is such a key.
    pub(super) const fn key(self) -> Option<&'static str> {
        match self {
            Key(key) | Chained(_, key) => Some(key.name),
            _ => None,
        }
    }
}

/// Describes one `-o` option: which drivers support it, its names, and what it changes.
#[derive(Clone, Copy)]
pub(super) struct OptionSpec {
    /// The drivers that support the option, or [`ALL_DRIVERS`].
    pub(super) drivers: &'static [Driver],
    /// All names of the option. The first one is shown in errors.
    pub(super) names: &'static [&'static str],
    pub(super) setting: Setting,
    pub(super) scope: Scope,
    /// What the option does, in Markdown.
    pub(super) help: &'static str,
}

impl OptionSpec {
    /// Returns the name of the option's key, or else the option's first name. Hosts advertise the option by this name.
    pub(super) fn canonical_name(&self) -> &'static str {
        self.setting.key().unwrap_or(self.names[0])
    }

    /// Whether `driver` supports the option.
    pub(super) fn is_for(&self, driver: Driver) -> bool {
        // An option of a chained plugin, such as `portmap`, works with any driver whose packets the host routes. That
        // includes drivers that `self.drivers` does not list, such as `ptp`, unless the option is only for overlays.
        let is_for_chained_plugin =
            matches!(self.setting, Chained(..)) && driver.is_routed_by_host() && self.drivers != [Driver::Overlay];
        self.drivers == ALL_DRIVERS || self.drivers.contains(&driver) || is_for_chained_plugin
    }
}

/// The plugins whose keys can be options, each with the drivers that usually have these options.
const PLUGINS_WITH_OPTIONS: [(&str, &[Driver]); 8] = [
    ("bridge", BRIDGES),
    ("portmap", BRIDGES),
    ("firewall", BRIDGES),
    ("bandwidth", WITH_VETH),
    ("dnsname", ALL_DRIVERS),
    ("macvlan", &[Driver::Macvlan]),
    ("ipvlan", &[Driver::Ipvlan]),
    ("vxlan-overlay", &[Driver::Overlay]),
];

/// All driver options that cnm knows. The options for all drivers come first.
pub(super) static OPTIONS: LazyLock<Vec<OptionSpec>> = LazyLock::new(|| {
    let mut options = Vec::new();
    for (plugin, drivers) in PLUGINS_WITH_OPTIONS {
        options.extend(keys::documented_for(plugin).into_iter().filter_map(|key| option_of_key(plugin, drivers, key)));
    }
    options.extend(OPTIONS_WITHOUT_KEY);
    options.sort_by_key(|option| option.drivers != ALL_DRIVERS);
    options
});

/// Returns the option that sets a plugin's key, if the key's declaration has one.
fn option_of_key(
    plugin: &'static str,
    usual_drivers: &'static [Driver],
    key: &'static Declaration,
) -> Option<OptionSpec> {
    let drivers = match key.drivers {
        None => usual_drivers,
        Some(Drivers::All) => ALL_DRIVERS,
        Some(Drivers::WithVeth) => WITH_VETH,
        Some(Drivers::AnyBridge) => ANY_BRIDGE,
        Some(Drivers::ManagedBridge) => &[Driver::Bridge],
        Some(Drivers::Overlay) => &[Driver::Overlay],
    };
    let names = if key.option_names.is_empty() { slice::from_ref(&key.name) } else { key.option_names };
    let is_main_plugin = usual_drivers.iter().any(|driver| driver.plugin() == plugin);
    let setting = if is_main_plugin { Key(key) } else { Chained(plugin, key) };
    Some(option(drivers, names, setting, key.option?, key.help))
}

const fn option(
    drivers: &'static [Driver],
    names: &'static [&'static str],
    setting: Setting,
    scope: Scope,
    help: &'static str,
) -> OptionSpec {
    OptionSpec { drivers, names, setting, scope, help }
}

/// The options that set no single key of a plugin.
const OPTIONS_WITHOUT_KEY: &[OptionSpec] = &[
    option(ALL_DRIVERS, &["no_default_route"], NoDefaultRoute, Cluster(Off), "Containers get no default route."),
    option(ALL_DRIVERS, &["metric"], Metric, Host, "The metric of the default route."),
    option(ALL_DRIVERS, &[ENABLE_IPV4], ReadByCnm, Field, "Like `--ipv4`."),
    option(ALL_DRIVERS, &[ENABLE_IPV6], ReadByCnm, Field, "Like `--ipv6`."),
    option(ALL_DRIVERS, &[INTERFACE_PREFIX], ReadByCnm, Host, "The prefix of interface names, only for `cnm connect`."),
    option(BRIDGES, &["isolate"], Isolate, Cluster(On), "Other networks can reach only the published ports."),
    option(ANY_BRIDGE, &[MODE], ReadByCnm, Host, "`unmanaged` uses an existing bridge that is connected to a LAN."),
    option(
        BRIDGES,
        &["com.docker.network.bridge.inhibit_ipv4"],
        Unsupported,
        Refused,
        "for a bridge without an IP address, create the bridge yourself, and add -o mode=unmanaged",
    ),
    option(
        ALL_DRIVERS,
        &["com.docker.network.advertise_addr_nmsgs", "com.docker.network.advertise_addr_ms"],
        Unsupported,
        Refused,
        "leave it out: the kernel announces a new container's addresses by itself",
    ),
];

pub(crate) const ENABLE_IPV4: &str = "com.docker.network.enable_ipv4";
pub(crate) const ENABLE_IPV6: &str = "com.docker.network.enable_ipv6";
/// The option that sets the prefix of interface names in containers. For example, `net` gives net0, net1, …
pub const INTERFACE_PREFIX: &str = "com.docker.network.container_iface_prefix";
/// podman's option that says whether the network creates its bridge (`managed`) or uses an existing one (`unmanaged`).
pub(super) const MODE: &str = "mode";

impl Driver {
    /// Applies a bridge network's option `mode`: returns [`Driver::UnmanagedBridge`] for `mode=unmanaged`, and
    /// otherwise the unchanged driver.
    ///
    /// # Errors
    /// If the mode is unknown.
    pub fn with_mode(self, options: &BTreeMap<String, String>) -> Result<Self, NetworkError> {
        if self != Self::Bridge {
            return Ok(self);
        }
        match options.get(MODE).map(String::as_str) {
            None | Some("" | "managed") => Ok(self),
            Some("unmanaged") => Ok(Self::UnmanagedBridge),
            Some(other) => Err(invalid_value(MODE, other, Error::config("expected managed or unmanaged"))),
        }
    }
}

/// Returns whether the options `com.docker.network.enable_ipv4` and `com.docker.network.enable_ipv6` turn IPv4 and IPv6
/// on or off. If an option is not set, its field in the result is `None`.
///
/// # Errors
/// If a value is not `true` or `false`.
pub fn families(options: &BTreeMap<String, String>) -> Result<Families, NetworkError> {
    let read = |name: &str| {
        let value = options.get(name).map(|value| parse_flag(value)).transpose();
        value.map_err(|error| NetworkError::of_options(&[name], error.context(format!("option {name}"))))
    };
    Ok(Families { v4: read(ENABLE_IPV4)?, v6: read(ENABLE_IPV6)? })
}

/// Returns all names of an option, given any one of them.
pub(crate) fn names_of(driver: Driver, name: &str) -> Option<&'static [&'static str]> {
    find_option(driver, name).map(|option| option.names)
}

pub(crate) fn canonical_name_of(driver: Driver, name: &str) -> Option<&'static str> {
    find_option(driver, name).map(OptionSpec::canonical_name)
}

pub(super) fn find_option(driver: Driver, name: &str) -> Option<&'static OptionSpec> {
    OPTIONS.iter().find(|option| option.is_for(driver) && option.names.contains(&name))
}

/// Returns the names of all options that at least one driver supports.
pub fn option_names() -> impl Iterator<Item = &'static str> {
    OPTIONS.iter().filter(|option| option.scope != Refused).flat_map(|option| option.names).copied()
}

pub(super) fn invalid_value(name: &str, value: &str, error: Error) -> NetworkError {
    NetworkError::of_options(&[name], error.context(format!("option {name}={value}")))
}

/// Rewrites a plugin's error so that it names the option that the user typed, instead of the plugin's key. For example,
/// `master: …` becomes `option parent: …`.
///
/// The flag `--interface-name` also sets an option: for macvlan, it sets `parent`. If the user has typed that flag,
/// pass the option's name as `interface_option`. The error then names the flag: `--interface-name: …`.
pub(crate) fn replace_key_with_option(
    mut error: Error,
    options: &BTreeMap<String, String>,
    interface_option: Option<&str>,
) -> NetworkError {
    // Plugins format their errors as `key: reason`, so splitting at the colons isolates the keys.
    let mut parts: Vec<String> = error.msg.split(": ").map(str::to_owned).collect();
    let mut names = Vec::new();
    for option in OPTIONS.iter() {
        let name = option.names.iter().copied().find(|name| options.contains_key(*name));
        let Some((name, key)) = name.zip(option.setting.key()) else { continue };
        let Some(part) = parts.iter_mut().find(|part| *part == key) else { continue };
        names.push(name);
        if Some(name) == interface_option && name != key {
            *part = "--interface-name".to_owned();
        } else if name != key {
            *part = format!("option {name}");
        }
    }
    error.msg = parts.join(": ");
    NetworkError::of_options(&names, error)
}

/// Parses a boolean like Go's `strconv.ParseBool`. An option without a value (`-o icc`) is `true`.
pub(crate) fn parse_flag(text: &str) -> Result<bool, Error> {
    match text {
        "" | "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(Error::config("expected true or false")),
    }
}

/// Parses a number of bits, like `500k`, `100M` or `10G`. As in `tc`, `k` means 1000, not 1024.
pub(super) fn parse_bits(text: &str) -> Result<u64, Error> {
    let units = [("k", 1_000), ("M", 1_000_000), ("G", 1_000_000_000)];
    let unit = units.iter().find_map(|(unit, factor)| Some((text.strip_suffix(unit)?, *factor)));
    let (number, factor) = unit.unwrap_or((text, 1));
    let bits = number.parse::<u64>().ok().and_then(|number| number.checked_mul(factor));
    bits.ok_or_else(|| Error::config("expected a number of bits, like 500k, 100M or 10G"))
}
