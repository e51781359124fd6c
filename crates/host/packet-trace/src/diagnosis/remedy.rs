//! The commands that correct a network namespace's settings.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::namespace::Namespace;

pub(super) const POD_DIVERSION_ADVICE: &str = "`cnm status` prints the remedy for all pods";

/// A cause in the kernel whose remedy is a command. Each variant needs a row in the test `remedies`.
#[derive(Debug, Clone, Copy)]
pub enum WrongSetting<'a> {
    /// The link with this name is down.
    LinkDown(&'a str),
    /// The neighbour entry for this address, on the link with this name, has a wrong MAC address.
    StaleNeighbour(IpAddr, &'a str),
    /// This sysctl switches forwarding off.
    NoForwarding(&'a str),
    /// This sysctl makes the kernel ignore pings.
    IgnoredPings(&'a str),
    /// A route takes the packets for this subnet of containers, usually by a policy routing rule.
    DivertedSubnet(IpNet),
}

impl WrongSetting<'_> {
    /// Returns the remedy for this setting of `namespace`.
    #[must_use]
    pub fn remedy(self, namespace: &Namespace) -> String {
        match self {
            Self::LinkDown(link) if namespace.is_host() || link == "lo" => {
                namespace.command(&["ip", "link", "set", link, "up"])
            }
            Self::LinkDown(link) => format!("restart {}, because {link} has also lost its routes", namespace.name),
            Self::StaleNeighbour(address, link) => {
                namespace.command(&["ip", "neighbour", "delete", &address.to_string(), "dev", link])
            }
            Self::NoForwarding(key) => namespace.command(&["sysctl", "-w", &format!("{key}=1")]),
            Self::IgnoredPings(key) => namespace.command(&["sysctl", "-w", &format!("{key}=0")]),
            Self::DivertedSubnet(subnet) => format!(
                "change that route or rule, or configure the program that added it to exclude {subnet}; to override a \
                 rule until the next boot, run: {} rule add to {subnet} lookup main priority 1",
                if subnet.addr().is_ipv6() { "ip -6" } else { "ip" }
            ),
        }
    }
}
