//! Finds the source restrictions among ufw's forwarding rules, for `cnm status`.
//!
//! A source restriction is a `ufw route allow` rule that admits only certain clients to containers, like
//! `ufw route allow from 192.0.2.7 to any port 80`.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use cni_protocol::Error;
use cni_runtime::configuration::NetworkConfig;
use ipnet::IpNet;
use linux::Linux;
use model::{Family, Kernel, LinkName, Netns, ingress_addresses, is_endpoint_group, is_shared_group};
use netfilter::HostFirewall;
use system::programs;

use crate::ingress::has_ingress;
use crate::properties::forwarding_device;
use crate::store::subnets::overlap;

/// A rule of `ufw route allow` or `ufw route limit`.
#[derive(Debug, Default)]
struct AllowRule {
    source: Option<IpNet>,
    destination: Option<IpNet>,
    in_interface: Option<String>,
    out_interface: Option<String>,
    protocol: Option<String>,
    /// The destination ports. Empty means all.
    ports: Vec<RangeInclusive<u16>>,
}

/// A subnet of containers.
#[derive(Debug)]
struct ContainerSubnet {
    /// The host's interface that leads to the subnet.
    device: String,
    addresses: IpNet,
}

/// The subnets to which the host forwards the packets of published ports.
fn subnets_of(networks: &[NetworkConfig]) -> Vec<ContainerSubnet> {
    let mut subnets = Vec::new();
    for network in networks {
        let device = forwarding_device(network).unwrap_or_default();
        let mut addresses = network.ip_subnets();
        if has_ingress(network) {
            addresses.push(ingress_addresses(Family::V4));
        }
        subnets.extend(addresses.into_iter().map(|addresses| ContainerSubnet { device: device.clone(), addresses }));
    }
    subnets
}

/// The `ufw route allow` rules that leave all other clients to ufw's default, which cnm's accept rules override.
#[derive(Debug, Default)]
pub struct OverridableRules(Vec<AllowRule>);

impl OverridableRules {
    /// Reads the rules. There are none unless ufw is active and drops forwarded packets by default.
    pub fn read() -> Result<Self, Error> {
        let chains = HostFirewall::new(linux::is_own_address).default_drop_chains()?;
        if !chains.iter().any(|chain| chain.has_ufw) {
            return Ok(Self::default());
        }
        Ok(Self(list_chains()?.iter().flat_map(|chain| parse_overridable(chain)).collect()))
    }

    /// Whether one of the rules is a source restriction for the containers of `network`.
    pub fn has_source_restriction_for(&self, network: &NetworkConfig) -> bool {
        let subnets = subnets_of(std::slice::from_ref(network));
        subnets.iter().any(|subnet| self.0.iter().any(|rule| rule.is_source_restriction_for(subnet)))
    }

    /// Whether one of the rules is a source restriction for containers outside of `networks`, such as in a new network.
    pub fn has_source_restriction_beyond(&self, networks: &[NetworkConfig]) -> Result<bool, Error> {
        let known_subnets = subnets_of(networks);
        let mut host = Linux::open(None)?;
        for rule in &self.0 {
            let Some(subnet) = rule.possible_container_subnet(&mut host)? else { continue };
            let is_known = known_subnets.iter().any(|known| {
                known.addresses.contains(&subnet.addresses) || rule.out_interface.as_ref() == Some(&known.device)
            });
            if !is_known && rule.is_source_restriction_for(&subnet) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the chains with the `ufw route` rules, as `iptables -S` prints them: one string for each address family.
fn list_chains() -> Result<Vec<String>, Error> {
    let list = |program, chain| programs::run(&programs::find(program, "iptables")?, &["-w", "-S", chain], "");
    let mut chains = vec![list("iptables", "ufw-user-forward")?];
    if HostFirewall::new(linux::is_own_address).has_ufw_for_ipv6()? {
        chains.push(list("ip6tables", "ufw6-user-forward")?);
    }
    Ok(chains)
}

/// Returns a chain's rules that allow forwarding, except those after which a rule denies all other clients.
fn parse_overridable(chain: &str) -> Vec<AllowRule> {
    let mut rules: Vec<AllowRule> = Vec::new();
    for line in chain.lines() {
        if matches!(option_value(line, "-j"), Some("DROP" | "REJECT")) {
            let denied = AllowRule::parse_conditions(line);
            rules.retain(|rule| !denied.covers_other_clients_of(rule));
        }
        rules.extend(AllowRule::parse(line));
    }
    rules
}

fn option_value<'a>(line: &'a str, option: &str) -> Option<&'a str> {
    line.split_whitespace().skip_while(|word| *word != option).nth(1)
}

impl AllowRule {
    /// Parses a line of `iptables -S`. Returns `None` unless the rule accepts TCP, UDP or SCTP packets.
    fn parse(line: &str) -> Option<Self> {
        let target = option_value(line, "-j")?;
        let accepts = target == "ACCEPT" || target.ends_with("-user-limit-accept");
        let has_ports = matches!(option_value(line, "-p"), None | Some("tcp" | "udp" | "sctp"));
        (accepts && has_ports).then(|| Self::parse_conditions(line))
    }

    /// Parses the conditions in a line of `iptables -S`, whatever the rule's target is.
    fn parse_conditions(line: &str) -> Self {
        let value = |option: &str| option_value(line, option);
        let ports = value("--dport").or(value("--dports")).unwrap_or_default();
        Self {
            source: value("-s").and_then(|subnet| subnet.parse().ok()),
            destination: value("-d").and_then(|subnet| subnet.parse().ok()),
            in_interface: value("-i").map(str::to_owned),
            out_interface: value("-o").map(str::to_owned),
            protocol: value("-p").map(str::to_owned),
            ports: ports.split(',').filter_map(parse_port_range).collect(),
        }
    }

    /// Whether these conditions match every source address, at all interfaces and destinations of the rule `allowed`.
    fn covers_other_clients_of(&self, allowed: &Self) -> bool {
        let has_range = |range: &RangeInclusive<u16>| {
            self.ports.iter().any(|own| own.contains(range.start()) && own.contains(range.end()))
        };
        self.source.is_none()
            && (self.in_interface.is_none() || self.in_interface == allowed.in_interface)
            && self.destination.is_none_or(|own| allowed.destination.is_some_and(|other| own.contains(&other)))
            && (self.out_interface.is_none() || self.out_interface == allowed.out_interface)
            && (self.protocol.is_none() || self.protocol == allowed.protocol)
            && (self.ports.is_empty() || (!allowed.ports.is_empty() && allowed.ports.iter().all(has_range)))
    }

    /// Whether the rule is a source restriction for the containers in `subnet`.
    fn is_source_restriction_for(&self, subnet: &ContainerSubnet) -> bool {
        let is_from_subnet = self.source.is_some_and(|source| subnet.addresses.contains(&source))
            || self.in_interface.as_ref() == Some(&subnet.device);
        let names_destination = self.destination.is_some() || self.out_interface.is_some() || !self.ports.is_empty();
        // A rule like `ufw route allow from SOURCE`, without a destination or port, may have nothing to do with
        // containers. So guess its purpose from SOURCE:
        // - A single address is probably a client that may reach the containers. The rule is a source restriction.
        // - A whole subnet is probably a VPN or similar network that uses this host as its router. The rule is not an
        //   source restriction.
        let is_one_client = self.source.is_some_and(|source| source.prefix_len() == source.max_prefix_len());
        let restricts_clients = self.source.is_some() || self.in_interface.is_some();
        restricts_clients && !is_from_subnet && self.matches_destination(subnet) && (names_destination || is_one_client)
    }

    /// Returns the rule's destination as a presumed subnet of containers. Returns `None` if the destination is on an
    /// existing interface that cnm did not create.
    ///
    /// cnm does not know every container subnet. For example, Nomad's subnet is unknown while no Nomad container runs.
    /// Such a subnet can still have source restrictions, so the subnet is guessed from the rule.
    fn possible_container_subnet(&self, host: &mut dyn Kernel) -> Result<Option<ContainerSubnet>, Error> {
        let link = match (&self.out_interface, self.destination) {
            (Some(name), _) => host.link(Netns::Host, &LinkName::Name(name.clone()))?,
            (None, Some(destination)) => match host.route_to(Netns::Host, destination.addr())? {
                Some(route) if route.gateway.is_none() => host.link(Netns::Host, &LinkName::Index(route.link))?,
                _ => None,
            },
            (None, None) => None,
        };
        // cnm's bridges and container links are recognised by their link groups (`IFLA_GROUP`).
        if link.is_some_and(|link| !is_shared_group(link.group) && !is_endpoint_group(link.group)) {
            return Ok(None);
        }
        // A rule without a destination matches every subnet, so it does not matter which subnet is returned. Use
        // 0.0.0.0/32 as a placeholder.
        let addresses = self.destination.unwrap_or(IpAddr::from(Ipv4Addr::UNSPECIFIED).into());
        Ok(Some(ContainerSubnet { device: self.out_interface.clone().unwrap_or_default(), addresses }))
    }

    /// Whether the rule's destination and output interface can match packets to the subnet.
    fn matches_destination(&self, ContainerSubnet { device, addresses }: &ContainerSubnet) -> bool {
        self.destination.is_none_or(|destination| overlap(addresses, &destination))
            && self.out_interface.as_ref().is_none_or(|interface| interface == device)
    }
}

/// Parses an iptables port or port range, like `80` or `6000:6007`.
fn parse_port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once(':').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rules_for_some_clients_of_the_subnet_are_source_restrictions() {
        let subnet = ContainerSubnet { device: "cni0".into(), addresses: "10.88.0.0/16".parse().unwrap() };
        for (line, is_source_restriction) in [
            ("-s 192.0.2.0/24 -p tcp -m tcp --dport 80 -j ACCEPT", true),
            ("-s 10.0.0.0/8 -p tcp -m multiport --dports 22,70:90 -j ACCEPT", true),
            ("-s 192.0.2.7/32 -p udp -m udp --dport 80 -m comment --comment app -j ACCEPT", true),
            ("-s 192.0.2.7/32 -p tcp -m tcp --dport 22 -j ufw-user-limit-accept", true),
            ("-s 192.0.2.0/24 -d 10.88.0.5/32 -j ACCEPT", true),
            ("-i eth1 -o cni0 -j ACCEPT", true),
            ("-s 2001:db8::7/128 -j ACCEPT", true),
            ("-p tcp -m tcp --dport 80 -j ACCEPT", false),
            ("-s 192.0.2.7/32 -j DROP", false),
            ("-s 10.8.0.0/24 -j ACCEPT", false),
            ("-i wg0 -o eth0 -j ACCEPT", false),
            ("-i cni0 -p tcp -m tcp --dport 80 -j ACCEPT", false),
            ("-s 192.0.2.7/32 -d 172.17.0.2/32 -j ACCEPT", false),
            ("-s 192.0.2.7/32 -p esp -j ACCEPT", false),
        ] {
            let rule = AllowRule::parse(line);
            assert_eq!(
                rule.is_some_and(|rule| rule.is_source_restriction_for(&subnet)),
                is_source_restriction,
                "{line}"
            );
        }
    }

    #[test]
    fn a_deny_rule_for_one_input_interface_leaves_the_other_interfaces_to_the_default() {
        for (chain, overridable_count) in [
            ("-s 192.0.2.7/32 -j ACCEPT\n-j DROP", 0),
            ("-s 192.0.2.7/32 -i eth0 -j ACCEPT\n-i eth0 -j DROP", 0),
            ("-s 192.0.2.7/32 -j ACCEPT\n-i guest0 -j DROP", 1),
            ("-s 192.0.2.7/32 -i eth0 -j ACCEPT\n-i guest0 -j DROP", 1),
        ] {
            assert_eq!(parse_overridable(chain).len(), overridable_count, "{chain}");
        }
    }
}
