//! Parses the values of `--driver` and `--ipam-driver`.
//!
//! CNI has no way to ask a plugin for its role. So this module lists the known plugins by role, to refuse a wrong
//! choice.

use cni_runtime::plugin_kind::CNM_TUNING;
use cni_runtime::runtime::Runtime;

/// The second name of the plugin `host-local`.
pub(crate) const HOST_LOCAL_IPAM: &str = "host-local-ipam";
/// The known IPAM plugins.
const IPAM_PLUGINS: [&str; 5] = ["host-local", HOST_LOCAL_IPAM, "static", "dhcp", "whereabouts"];
/// Binaries in the plugin directory that cannot be a driver, because they create no interface for a container.
const WITHOUT_INTERFACE: [&str; 13] = [
    "bandwidth",
    "dnsname",
    "firewall",
    "loopback",
    "portmap",
    "sbr",
    "tuning",
    "vrf",
    "cnm",
    "cnm-plugins",
    "cnm-resolver",
    CNM_TUNING,
    "overlay-agent",
];
/// Drivers whose packets bypass the host's IP stack, so the host cannot publish their containers' ports. The same is
/// true for macvlan and ipvlan, which have their own [`Driver`] variants.
const NOT_ROUTED_BY_HOST: [&str; 9] =
    ["vlan", "host-device", "tap", "dummy", "sriov", "ib-sriov", "ipoib", "macvtap", "ovs"];
/// The known drivers that are not in [`NOT_ROUTED_BY_HOST`]. This list exists only so that `--ipam-driver` can refuse
/// these names.
const OTHER_DRIVERS: [&str; 7] = ["bridge", "macvlan", "ipvlan", "vxlan-overlay", "ptp", "host", "none"];

/// A network driver.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Driver {
    /// A Linux bridge that cnm creates for the network.
    #[default]
    Bridge,
    /// An existing host bridge that is connected to a LAN. Users select it with the driver `bridge` and podman's option
    /// `mode=unmanaged`.
    UnmanagedBridge,
    /// Each container has its own MAC address on the host's LAN.
    Macvlan,
    /// Containers are on the host's LAN, and all of them use the MAC address of the host's interface.
    Ipvlan,
    /// VXLAN between several hosts.
    Overlay,
    /// Any other CNI plugin.
    Plugin(&'static str),
}

impl Driver {
    /// All drivers that have a fixed name for `--driver`, which is the same name as in Docker. `UnmanagedBridge` is not
    /// listed, because it shares the name `bridge`.
    pub const ALL: [Self; 4] = [Self::Bridge, Self::Macvlan, Self::Ipvlan, Self::Overlay];

    /// Returns Docker's name for the driver, or the plugin's name if Docker has no such driver.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Bridge | Self::UnmanagedBridge => "bridge",
            Self::Macvlan => "macvlan",
            Self::Ipvlan => "ipvlan",
            Self::Overlay => "overlay",
            Self::Plugin(name) => name,
        }
    }

    /// The CNI plugin of the driver.
    pub const fn plugin(self) -> &'static str {
        match self {
            Self::Overlay => "vxlan-overlay",
            _ => self.name(),
        }
    }

    /// Whether the containers are connected to a bridge of the host, which is their gateway.
    pub(crate) const fn has_bridge(self) -> bool {
        matches!(self, Self::Bridge | Self::Overlay)
    }

    /// Whether the host routes the containers' packets, and can therefore publish their ports.
    pub(crate) fn is_routed_by_host(self) -> bool {
        match self {
            Self::Bridge | Self::Overlay => true,
            Self::UnmanagedBridge | Self::Macvlan | Self::Ipvlan => false,
            Self::Plugin(name) => !NOT_ROUTED_BY_HOST.contains(&name),
        }
    }

    /// Returns the `-o` option that `--interface-name` sets: the bridge's name, or the parent interface.
    pub const fn interface_option(self) -> &'static str {
        match self {
            Self::Bridge | Self::UnmanagedBridge | Self::Overlay => "com.docker.network.bridge.name",
            Self::Macvlan | Self::Ipvlan => "parent",
            Self::Plugin(_) => "master",
        }
    }
}

/// The value of `--ipam-driver`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum IpamDriver {
    /// `host-local` assigns addresses from the network's subnets. Docker calls this driver `default`.
    #[default]
    HostLocal,
    /// `none`: containers get no addresses.
    NoAddresses,
    /// A DHCP server of the LAN assigns the addresses.
    Dhcp,
    /// Any other IPAM plugin, which `--ipam-opt` configures.
    Plugin(String),
}

impl IpamDriver {
    /// Returns the driver with this name, without checking that its plugin is installed.
    pub fn from_name(name: &str) -> Self {
        match name {
            "default" | "host-local" => Self::HostLocal,
            "none" => Self::NoAddresses,
            "dhcp" => Self::Dhcp,
            _ => Self::Plugin(name.to_owned()),
        }
    }
}

/// Parses the name of a network driver: one of Docker's, or an installed CNI plugin.
pub fn parse_driver(text: &str) -> Result<Driver, String> {
    if let Some(driver) = Driver::ALL.into_iter().find(|driver| driver.name() == text) {
        return Ok(driver);
    }
    let expected = format!("expected {}, or a CNI plugin", Driver::ALL.map(Driver::name).join(", "));
    match text {
        "host" | "none" | "null" => {
            Err("the networks `host` and `none` already exist; connect containers to them instead of creating \
                 another network with this driver"
                .to_owned())
        }
        _ if text == Driver::Overlay.plugin() => Ok(Driver::Plugin(Driver::Overlay.plugin())),
        _ if IPAM_PLUGINS.contains(&text) => Err(format!("`{text}` only assigns addresses; use --ipam-driver {text}")),
        _ if WITHOUT_INTERFACE.contains(&text) => Err(format!("{expected} that connects containers, like ptp")),
        // Leak the name, so that `Driver` can be `Copy`. A process parses only a few driver names.
        _ if Runtime::from_environment().has_plugin(text) => Ok(Driver::Plugin(text.to_owned().leak())),
        "cnm-overlay" => Err("in cnm, this driver is called `overlay`; use `-d overlay`".to_owned()),
        _ => Err(format!("{expected} that is installed")),
    }
}

/// Parses the value of `--ipam-driver`: `default` (which podman calls `host-local`), `none`, `dhcp`, or the name of an
/// installed IPAM plugin.
pub fn parse_ipam_driver(text: &str) -> Result<String, String> {
    let is_other_plugin = [&WITHOUT_INTERFACE[..], &NOT_ROUTED_BY_HOST, &OTHER_DRIVERS].concat().contains(&text);
    match text {
        "default" | "host-local" | HOST_LOCAL_IPAM | "none" | "dhcp" => Ok(text.to_owned()),
        _ if !is_other_plugin && Runtime::from_environment().has_plugin(text) => Ok(text.to_owned()),
        _ => Err("expected default, dhcp or none, or an IPAM plugin that is installed".into()),
    }
}
