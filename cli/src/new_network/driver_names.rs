//! Which names are network drivers and IPAM drivers. CNI has no way to ask a plugin what it is for, so the known ones are listed.

use super::Driver;
use crate::runtime::Runtime;

const IPAM_PLUGINS: [&str; 5] = ["host-local", "host-local-ipam", "static", "dhcp", "whereabouts"];
/// Plugins that create no interface for the container, and our other programs in their folder.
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
pub(super) const WITHOUT_HOST: [&str; 9] =
    ["vlan", "host-device", "tap", "dummy", "sriov", "ib-sriov", "ipoib", "macvtap", "ovs"];
/// Our other plugins for the first place in a network.
const OTHER_DRIVERS: [&str; 7] = ["bridge", "macvlan", "ipvlan", "vxlan-overlay", "ptp", "host", "none"];

/// Parses the name of a network driver: one of Docker's, or an installed CNI plugin.
pub(crate) fn parse_driver(text: &str) -> Result<Driver, String> {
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
pub(crate) fn parse_ipam_driver(text: &str) -> Result<String, String> {
    let is_other_plugin = [&WITHOUT_INTERFACE[..], &WITHOUT_HOST, &OTHER_DRIVERS].concat().contains(&text);
    match text {
        "default" | "host-local" | "none" | "dhcp" => Ok(text.to_owned()),
        _ if !is_other_plugin && Runtime::from_environment().has_plugin(text) => Ok(text.to_owned()),
        _ => Err("expected default, dhcp or none, or an IPAM plugin that is installed".into()),
    }
}
