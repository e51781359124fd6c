//! Lists the options of network drivers (`-o KEY=VALUE`), and the keys that they set in the CNI plugins' configuration.
//!
//! An option can have several names, because Docker, podman and the plugins name it differently. For example,
//! `-o parent=eth0` and `-o master=eth0` both set the key `master` of the plugin `macvlan`.
//!
//! An overlay network spans several hosts, which must agree on some of its options. The hosts advertise these options
//! to each other in an `OverlayDefinition`. An option's `Scope` says whether it is one of them.

use std::collections::BTreeMap;

use cni_protocol::Error;

use self::DefaultValue::{Off, On, Word, ZeroBits};
use self::Scope::{Cluster, Field, FieldWithHostDefault, Host};
use self::Setting::{
    Bits, Chained, Flag, HostPrefix, Isolate, List, Metric, NoDefaultRoute, Number, ReadByCnm, Text, Unsupported,
};
use super::description::Families;
use super::driver::Driver;
use crate::new_network::error::NetworkError;

/// The drivers that create their own bridge.
const BRIDGES: &[Driver] = &[Driver::Bridge, Driver::Overlay];
/// The drivers that connect each container with a veth pair.
const WITH_VETH: &[Driver] = &[Driver::Bridge, Driver::UnmanagedBridge, Driver::Overlay];
/// Stands for "every driver" in an option's list of drivers. The drivers cannot be enumerated, because any CNI plugin
/// can be one.
const ALL_DRIVERS: &[Driver] = &[];

/// What an option changes in the configuration.
#[derive(Debug, Clone, Copy)]
pub(super) enum Setting {
    /// A key of the driver's plugin whose value is `true` or `false`.
    Flag(&'static str),
    /// A key of the driver's plugin whose value is a number.
    Number(&'static str),
    /// A key of the driver's plugin whose value is a string.
    Text(&'static str),
    /// A key of the driver's plugin whose value is a list. The user separates the items with colons: `eth0:eth1`.
    List(&'static str),
    /// A key whose value is a number of bits. The user may write the number with the suffix `k`, `M` or `G`, like
    /// `100M`.
    Bits(&'static str),
    /// A key of a chained plugin. For example, `Chained("portmap", &Text("defaultHostIP"))` sets the string
    /// `defaultHostIP` in the configuration of `portmap`.
    Chained(&'static str, &'static Setting),
    /// An option that is not passed to a plugin. [`families`], [`Driver::with_mode`] or `cnm connect` reads it.
    ReadByCnm,
    /// The option `isolate`. If it is true, containers of other networks can reach this network's containers only
    /// through published ports.
    Isolate,
    /// The prefix length of the address range (host subnet) that each host gets in an overlay.
    HostPrefix,
    /// The option `no_default_route`: if it is true, the containers get no default route through this network.
    NoDefaultRoute,
    /// The metric of the default route.
    Metric,
    /// An option of Docker or podman that is not supported, and what to do instead.
    Unsupported(&'static str),
}

impl Setting {
    /// Returns the plugin's configuration key that receives the option's value, if there is such a key.
    pub(super) const fn key(self) -> Option<&'static str> {
        match self {
            Flag(key) | Number(key) | Text(key) | List(key) | Bits(key) => Some(key),
            Chained(_, setting) => setting.key(),
            _ => None,
        }
    }
}

/// Whether the hosts of an overlay must agree on an option.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    /// All hosts of an overlay must use the same value, and advertise it in the map `OverlayDefinition::options`.
    ///
    /// The first field is the option's key in that map. The second is its default value, which is not advertised.
    Cluster(&'static str, DefaultValue),
    /// All hosts of an overlay must use the same value. The option has its own field in `OverlayDefinition`, as `vni`
    /// does.
    Field,
    /// The hosts of an overlay share a value, but each host may override it. Only `mtu` has this scope.
    ///
    /// The shared value has its own field in `OverlayDefinition`. A host that joins the overlay inherits this value,
    /// unless its `/etc/cni/cnm.toml` has a default for the option.
    FieldWithHostDefault,
    /// Each host of an overlay may use its own value, because the option depends on the host's setup. An example is the
    /// option `underlay`. Options that overlays do not support have this scope, too.
    Host,
    /// cnm refuses the option for every network, so hosts never compare it.
    Unsupported,
}

/// The type and the default value of an option that must be the same on all hosts of an overlay.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DefaultValue {
    /// A boolean option that defaults to `true`.
    On,
    /// A boolean option that defaults to `false`.
    Off,
    /// A rate or burst that defaults to 0, which means unlimited.
    ZeroBits,
    /// A string option that defaults to this value.
    Word(&'static str),
}

/// Describes one `-o` option: which drivers support it, its names, and what it changes.
pub(super) struct OptionSpec {
    /// The drivers that support the option, or [`ALL_DRIVERS`].
    drivers: &'static [Driver],
    /// All names of the option. The first one is shown in errors.
    pub(super) names: &'static [&'static str],
    pub(super) setting: Setting,
    pub(super) scope: Scope,
}

impl OptionSpec {
    /// Whether `driver` supports the option.
    pub(super) fn is_for(&self, driver: Driver) -> bool {
        // An option of a chained plugin, such as `portmap`, works with any driver whose packets the host routes. That
        // includes drivers that `self.drivers` does not list, such as `ptp`.
        let is_for_chained_plugin = matches!(self.setting, Chained(..)) && driver.is_routed_by_host();
        self.drivers == ALL_DRIVERS || self.drivers.contains(&driver) || is_for_chained_plugin
    }
}

const fn option(
    drivers: &'static [Driver],
    names: &'static [&'static str],
    setting: Setting,
    scope: Scope,
) -> OptionSpec {
    OptionSpec { drivers, names, setting, scope }
}

/// All driver options that cnm knows. Each entry has four arguments:
///
/// 1. the drivers that support the option;
/// 2. the option's names;
/// 3. what the option changes in the configuration;
/// 4. whether all hosts of an overlay must use the same value.
pub(super) const OPTIONS: &[OptionSpec] = &[
    option(ALL_DRIVERS, &["mtu", "com.docker.network.driver.mtu"], Number("mtu"), FieldWithHostDefault),
    option(ALL_DRIVERS, &["no_default_route"], NoDefaultRoute, Cluster("no_default_route", Off)),
    option(ALL_DRIVERS, &["metric"], Metric, Host),
    option(ALL_DRIVERS, &[ENABLE_IPV4], ReadByCnm, Field),
    option(ALL_DRIVERS, &[ENABLE_IPV6], ReadByCnm, Field),
    option(ALL_DRIVERS, &[INTERFACE_PREFIX], ReadByCnm, Host),
    option(BRIDGES, &["com.docker.network.host_ipv4", "outbound_addr4"], Text("outboundAddressIPv4"), Host),
    option(BRIDGES, &["com.docker.network.host_ipv6", "outbound_addr6"], Text("outboundAddressIPv6"), Host),
    option(BRIDGES, &["com.docker.network.bridge.host_binding_ipv4"], Chained("portmap", &Text("defaultHostIP")), Host),
    option(BRIDGES, &["com.docker.network.bridge.trusted_host_interfaces"], List("trustedInterfaces"), Host),
    option(BRIDGES, &["acceptPublishedPorts"], Chained("firewall", &Flag("acceptPublishedPorts")), Host),
    option(WITH_VETH, &["ingressRate"], Chained("bandwidth", &Bits("ingressRate")), Cluster("ingressRate", ZeroBits)),
    option(
        WITH_VETH,
        &["ingressBurst"],
        Chained("bandwidth", &Bits("ingressBurst")),
        Cluster("ingressBurst", ZeroBits),
    ),
    option(WITH_VETH, &["egressRate"], Chained("bandwidth", &Bits("egressRate")), Cluster("egressRate", ZeroBits)),
    option(WITH_VETH, &["egressBurst"], Chained("bandwidth", &Bits("egressBurst")), Cluster("egressBurst", ZeroBits)),
    option(BRIDGES, &["com.docker.network.bridge.name", "bridge"], Text("bridge"), Host),
    option(
        BRIDGES,
        &["com.docker.network.bridge.enable_ip_masquerade", "ipMasq"],
        Flag("ipMasq"),
        Cluster("ipMasq", On),
    ),
    option(BRIDGES, &["com.docker.network.bridge.enable_icc", "icc"], Flag("icc"), Cluster("icc", On)),
    option(
        BRIDGES,
        &["com.docker.network.bridge.gateway_mode_ipv4", "gatewayModeIPv4"],
        Text("gatewayModeIPv4"),
        Cluster("gatewayModeIPv4", Word("nat")),
    ),
    option(
        BRIDGES,
        &["com.docker.network.bridge.gateway_mode_ipv6", "gatewayModeIPv6"],
        Text("gatewayModeIPv6"),
        Cluster("gatewayModeIPv6", Word("nat")),
    ),
    option(BRIDGES, &["isolate"], Isolate, Cluster("isolate", On)),
    option(&[Driver::Bridge, Driver::UnmanagedBridge], &["vlan"], Number("vlan"), Host),
    option(&[Driver::Bridge, Driver::UnmanagedBridge], &[MODE], ReadByCnm, Host),
    option(&[Driver::UnmanagedBridge], &["com.docker.network.bridge.name", "bridge"], Text("bridge"), Host),
    option(&[Driver::Bridge], &["vrf"], Text("vrf"), Host),
    option(&[Driver::Macvlan, Driver::Ipvlan], &["parent", "master"], Text("master"), Host),
    option(&[Driver::Macvlan], &["mode", "macvlan_mode"], Text("mode"), Host),
    option(&[Driver::Ipvlan], &["mode", "ipvlan_mode"], Text("mode"), Host),
    option(&[Driver::Macvlan], &["bclim"], Number("bclim"), Host),
    option(&[Driver::Ipvlan], &["ipvlan_flag", "flag"], Text("flag"), Host),
    option(&[Driver::Macvlan], &["hostAccess"], Flag("hostAccess"), Host),
    option(&[Driver::Macvlan], &["hostAddress"], Text("hostAddress"), Host),
    option(&[Driver::Overlay], &["vni", "com.docker.network.driver.overlay.vxlanid_list"], Number("vni"), Field),
    option(&[Driver::Overlay], &["port"], Number("port"), Field),
    option(&[Driver::Overlay], &["underlay"], Text("underlay"), Host),
    option(&[Driver::Overlay], &["controlPlane"], Text("controlPlane"), Host),
    option(&[Driver::Overlay], &["hostPrefix"], HostPrefix, Field),
    option(&[Driver::Overlay], &["encrypted"], Flag("encrypted"), Field),
    option(&[Driver::Overlay], &["ingress"], Flag("ingress"), Field),
    option(
        BRIDGES,
        &["com.docker.network.bridge.inhibit_ipv4"],
        Unsupported("for a bridge without an IP address, create the bridge yourself, and add -o mode=unmanaged"),
        Scope::Unsupported,
    ),
    option(
        ALL_DRIVERS,
        &["com.docker.network.advertise_addr_nmsgs", "com.docker.network.advertise_addr_ms"],
        Unsupported("leave it out: the kernel announces a new container's addresses by itself"),
        Scope::Unsupported,
    ),
];

pub(crate) const ENABLE_IPV4: &str = "com.docker.network.enable_ipv4";
pub(crate) const ENABLE_IPV6: &str = "com.docker.network.enable_ipv6";
/// The option that sets the prefix of interface names in containers. For example, `net` gives net0, net1, …
pub const INTERFACE_PREFIX: &str = "com.docker.network.container_iface_prefix";
/// podman's option that says whether the network creates its bridge (`managed`) or uses an existing one (`unmanaged`).
const MODE: &str = "mode";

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

/// Returns all names of an option, given any one of them. Returns `None` if the driver has no such option.
pub(crate) fn names_of(driver: Driver, name: &str) -> Option<&'static [&'static str]> {
    find_option(driver, name).map(|option| option.names)
}

/// Finds a driver's option by any of its names.
pub(super) fn find_option(driver: Driver, name: &str) -> Option<&'static OptionSpec> {
    OPTIONS.iter().find(|option| option.is_for(driver) && option.names.contains(&name))
}

/// Returns the names of all options that at least one driver supports.
pub fn option_names() -> impl Iterator<Item = &'static str> {
    OPTIONS.iter().filter(|option| !matches!(option.setting, Unsupported(_))).flat_map(|option| option.names).copied()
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
    for option in OPTIONS {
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
pub(super) fn parse_flag(text: &str) -> Result<bool, Error> {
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
