//! Network drivers, and which names are network drivers and IPAM drivers. CNI has no way to ask a plugin what it is
//! for, so the known ones are listed.

use libcni::runtime::Runtime;

const IPAM_PLUGINS: [&str; 5] = ["host-local", "host-local-ipam", "static", "dhcp", "whereabouts"];
/// Plugins that create no interface for the container, and the other binaries of cnm in their directory.
const WITHOUT_INTERFACE: [&str; 12] = [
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
    "overlay-agent",
];
/// Plugins that connect containers without the host, so that it cannot publish their ports. So do macvlan and ipvlan.
const WITHOUT_HOST: [&str; 9] = ["vlan", "host-device", "tap", "dummy", "sriov", "ib-sriov", "ipoib", "macvtap", "ovs"];
/// The other plugins of cnm for the first place in a network.
const OTHER_DRIVERS: [&str; 7] = ["bridge", "macvlan", "ipvlan", "vxlan-overlay", "ptp", "host", "none"];

/// A network driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Driver {
    /// A bridge that the network creates.
    Bridge,
    /// A bridge of the host that exists already, with a LAN behind it. It is the driver `bridge` with podman's option
    /// `mode=unmanaged`.
    UnmanagedBridge,
    /// Each container has its own MAC address on the host's LAN.
    Macvlan,
    /// Containers share the MAC address of the host on its LAN.
    Ipvlan,
    /// VXLAN between several hosts.
    Overlay,
    /// Any other CNI plugin.
    Plugin(&'static str),
}

impl Driver {
    /// Docker's drivers.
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

    /// Whether packets to the containers pass the host, so that it can publish their ports.
    pub(crate) fn has_ports(self) -> bool {
        match self {
            Self::Bridge | Self::Overlay => true,
            Self::UnmanagedBridge | Self::Macvlan | Self::Ipvlan => false,
            Self::Plugin(name) => !WITHOUT_HOST.contains(&name),
        }
    }

    /// The option that names the interface of the host: the bridge, or the parent of macvlans and ipvlans.
    pub(crate) const fn interface_option(self) -> &'static str {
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
            Err("the networks host and none already exist; connect containers to them".to_owned())
        }
        _ if IPAM_PLUGINS.contains(&text) => Err(format!("it only assigns addresses; use --ipam-driver {text}")),
        _ if WITHOUT_INTERFACE.contains(&text) => Err(format!("{expected} that connects containers, like ptp")),
        // The name lives as long as the process, which has only a few.
        _ if Runtime::from_environment().has_plugin(text) => Ok(Driver::Plugin(text.to_owned().leak())),
        _ => Err(format!("{expected} that is installed")),
    }
}

/// Parses the name of an IPAM driver: an installed plugin. `host-local` is podman's name of the default one.
pub fn parse_ipam_driver(text: &str) -> Result<String, String> {
    let is_other_plugin = [&WITHOUT_INTERFACE[..], &WITHOUT_HOST, &OTHER_DRIVERS].concat().contains(&text);
    match text {
        "default" | "host-local" | "none" | "dhcp" => Ok(text.to_owned()),
        _ if !is_other_plugin && Runtime::from_environment().has_plugin(text) => Ok(text.to_owned()),
        _ => Err("expected default, dhcp or none, or an IPAM plugin that is installed".into()),
    }
}
