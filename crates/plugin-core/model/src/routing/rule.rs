//! Policy routing rules (`ip rule`) that isolate traffic. There are two sets of rules:
//!
//! - The first set isolates an internal network. These rules keep the network isolated even if another program deletes
//!   its firewall rules.
//! - The second set isolates the tunnel, the WireGuard device that carries encrypted overlays between the hosts. These
//!   rules keep the host from forwarding other packets into or out of the tunnel.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::network_group;

/// The routing table with the host's own addresses.
const RT_TABLE_LOCAL: u32 = 255;
/// The ordinary routing table.
const RT_TABLE_MAIN: u32 = 254;

/// Priority of the rules that let an internal network reach the host.
///
/// cnm's priorities begin at 1024, so its rules come after the kernel's own (0 for the table `local`, 1000 for VRFs).
/// They come before the rules of VPN programs, which may capture all packets; tailscale, for example, uses 5210 to
/// 5270.
const TO_HOST: u32 = 1024;
/// Priority of the rules that let an internal network reach its own subnets.
const TO_SUBNET: u32 = 1025;
/// Priority of the rules that drop an internal network's packets unless they go to the host or to the network's own
/// subnets.
const TO_OTHERS: u32 = 1026;

/// Priority of the rule that lets packets from the overlays' WireGuard device reach the host.
const FROM_TUNNEL_TO_HOST: u32 = 1027;
/// Priority of the rules that let packets into the WireGuard tunnel between the hosts: this host's own packets, and
/// packets that it relays from one host to another.
const INTO_TUNNEL: u32 = 1028;
/// Priority of the rules that isolate the WireGuard tunnel: they drop all remaining packets that would enter or leave
/// it. The allowed packets have already matched a rule with the priority `FROM_TUNNEL_TO_HOST` or `INTO_TUNNEL`.
const NOT_INTO_TUNNEL: u32 = 1029;

/// A policy routing rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutingRule {
    /// The rule's priority. The kernel tries rules in ascending order.
    pub priority: u32,
    /// Name of the interface by which packets enter the host, empty for all interfaces. The kernel keeps the rule when
    /// the interface is deleted.
    pub iif: String,
    /// Destination of the packets. `0.0.0.0/0` is all IPv4 packets, `::/0` all IPv6 packets.
    pub dst: IpNet,
    /// What the kernel does with matching packets.
    pub action: RuleAction,
    /// Identifies the network that the rule belongs to ([`network_group`]); 0 for none. Routing rules have no comment,
    /// so the value is stored as the rule's `fwmark`. The mask is 0, so the value does not affect which packets match.
    pub network: u32,
}

/// What a [`RoutingRule`] does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleAction {
    /// Looks the destination up in this routing table. If the table has no route, the next rule is tried.
    Lookup(u32),
    /// Drops the packet and sends an ICMP error (`FR_ACT_PROHIBIT`).
    Prohibit,
}

impl RoutingRule {
    /// Returns the rules that isolate an internal network. Its packets enter the host by `device`, and may reach only
    /// the host and the network's own `subnets`.
    ///
    /// The rules for `subnets` are needed for published ports. If a container connects to a published port of a
    /// container in the same network, the host has to route the packets back into that network.
    #[must_use]
    pub fn of_internal_network(network: &str, device: &str, subnets: &[IpNet]) -> Vec<Self> {
        let network = network_group(network);
        let rule = |priority, dst, action| Self { priority, iif: device.to_owned(), dst, action, network };
        let everywhere = [IpAddr::from(Ipv4Addr::UNSPECIFIED), IpAddr::from(Ipv6Addr::UNSPECIFIED)];
        let everywhere = everywhere.map(|any| IpNet::new_assert(any, 0));
        // Let packets reach the host itself before the `prohibit` rules below can drop them. The kernel's own
        // `lookup local` rule normally does that, but hosts with VRFs move it after all other rules.
        let to_host = everywhere.iter().map(|all| rule(TO_HOST, *all, RuleAction::Lookup(RT_TABLE_LOCAL)));
        let to_subnets =
            subnets.iter().map(|subnet| rule(TO_SUBNET, subnet.trunc(), RuleAction::Lookup(RT_TABLE_MAIN)));
        let to_others = everywhere.iter().map(|all| rule(TO_OTHERS, *all, RuleAction::Prohibit));
        to_host.chain(to_subnets).chain(to_others).collect()
    }

    /// Returns the rules that isolate the WireGuard tunnel `device`. `subnet` holds the hosts' addresses in the tunnel.
    ///
    /// - Only this host's own packets, and packets from the tunnel, may reach `subnet`.
    /// - Packets from the tunnel may reach only this host and `subnet`.
    #[must_use]
    pub fn of_tunnels(device: &str, subnet: IpNet) -> Vec<Self> {
        let rule = |priority, iif: &str, dst, action| Self { priority, iif: iif.to_owned(), dst, action, network: 0 };
        let everywhere = IpNet::new_assert(Ipv6Addr::UNSPECIFIED.into(), 0);
        vec![
            rule(FROM_TUNNEL_TO_HOST, device, everywhere, RuleAction::Lookup(RT_TABLE_LOCAL)),
            // `iif lo` matches the packets that the host itself sends.
            rule(INTO_TUNNEL, "lo", subnet, RuleAction::Lookup(RT_TABLE_MAIN)),
            rule(INTO_TUNNEL, device, subnet, RuleAction::Lookup(RT_TABLE_MAIN)),
            rule(NOT_INTO_TUNNEL, "", subnet, RuleAction::Prohibit),
            rule(NOT_INTO_TUNNEL, device, everywhere, RuleAction::Prohibit),
        ]
    }

    /// Returns whether this is one of the rules that isolate the internal network `network`
    /// ([`RoutingRule::of_internal_network`]).
    #[must_use]
    pub fn belongs_to(&self, network: &str) -> bool {
        self.network == network_group(network)
    }
}

/// Prints the rule like `ip rule`: `iif cni0 to 10.1.2.0/24 lookup 254`.
impl fmt::Display for RoutingRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.iif.is_empty() {
            write!(f, "iif {} ", self.iif)?;
        }
        write!(f, "to {} ", self.dst)?;
        match self.action {
            RuleAction::Lookup(table) => write!(f, "lookup {table}"),
            RuleAction::Prohibit => f.write_str("prohibit"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_rules_precede_prohibit_rules_of_all_networks_on_a_bridge() {
        let subnet = |text: &str| [text.parse::<IpNet>().unwrap()];
        let web = subnet("10.1.2.0/24");
        let db = subnet("fd00::/64");
        let mut rules = RoutingRule::of_internal_network("web", "cni0", &web);
        rules.extend(RoutingRule::of_internal_network("db", "cni0", &db));
        rules.sort_by_key(|rule| rule.priority);
        let first = rules.iter().position(|rule| rule.action == RuleAction::Prohibit).unwrap();
        assert_eq!((first, rules.len()), (6, 10));
        assert!(rules[first..].iter().all(|rule| rule.action == RuleAction::Prohibit));
        assert_eq!(rules.iter().filter(|rule| rule.belongs_to("web")).count(), 5);
        assert!(rules.iter().all(|rule| rule.belongs_to("web") != rule.belongs_to("db")));
    }
}
