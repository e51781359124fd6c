//! Parses the option `--publish` of `cnm connect`, which has the same syntax as in `docker run`.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use cni_protocol::{Code, Error};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::port_mapping::PortMapping;
use cni_runtime::runtime::Runtime;
use linux::Linux;
use model::{Kernel, Netns};

use crate::cni_status::default_bridge::is_built_in_bridge;
use crate::connect::host_ports::check_host_ports;

/// The range from which the kernel chooses a port, like `32768 60999`.
const PORT_RANGE_SYSCTL: &str = "net/ipv4/ip_local_port_range";
/// The ports that the kernel never chooses, like `8080,40000-40099`. Both sysctls apply to IPv6, too.
const RESERVED_PORTS_SYSCTL: &str = "net/ipv4/ip_local_reserved_ports";
/// The default of [`PORT_RANGE_SYSCTL`].
const DEFAULT_PORT_RANGE: RangeInclusive<u16> = 32768..=60999;

/// A value of `--publish`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publish {
    host_ip: Option<IpAddr>,
    /// The host ports. `8000-8009:80-89` maps the ports one to one, and `8000-8009:80` takes one free port from the
    /// range. `None` lets cnm choose free ports.
    host_ports: Option<RangeInclusive<u16>>,
    container_ports: RangeInclusive<u16>,
    protocol: String,
}

impl Publish {
    /// Parses `[[ADDRESS:][HOST_PORT]:]PORT[/PROTOCOL]`. Ports can be ranges, and an IPv6 address is in brackets.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let protocol = protocol.to_ascii_lowercase();
        if !["tcp", "udp", "sctp"].contains(&protocol.as_str()) {
            return Err("the protocol must be tcp, udp or sctp".into());
        }

        let mut parts = ports.rsplitn(3, ':');
        let container_ports = parse_ports(parts.next().unwrap_or_default())?;
        let host_ports = parts.next().filter(|ports| !matches!(*ports, "" | "0")).map(parse_ports).transpose()?;
        let host_ip = parts.next().filter(|address| !address.is_empty()).map(|address| {
            let bare = address.strip_circumfix('[', ']').unwrap_or(address);
            bare.parse().map_err(|_| format!("{address} is not an IP address"))
        });
        if container_ports.len() > 1 && host_ports.as_ref().is_some_and(|ports| ports.len() != container_ports.len()) {
            return Err("the host range and the container range must have the same number of ports".into());
        }
        Ok(Self { host_ip: host_ip.transpose()?, host_ports, container_ports, protocol })
    }

    fn mapping(&self, host_port: u16, container_port: u16) -> PortMapping {
        let host_ip = self.host_ip.map(|address| address.to_string());
        PortMapping { host_port, container_port, protocol: self.protocol.clone(), host_ip }
    }

    /// Returns the host port that the user gave for a container port, or `None` if a free port must be chosen.
    fn fixed_host_port(&self, container_port: u16) -> Option<u16> {
        let ports = self.host_ports.as_ref().filter(|ports| ports.len() == self.container_ports.len())?;
        Some(ports.start() + (container_port - self.container_ports.start()))
    }

    /// Returns the range from which host ports are chosen, and its ports in the order of preference.
    ///
    /// A reserved port is a candidate only in a range that the user has given, and there it comes last.
    fn candidates(&self) -> Result<(RangeInclusive<u16>, Vec<u16>), Error> {
        let range = match &self.host_ports {
            Some(range) => range.clone(),
            None => read_port_ranges(PORT_RANGE_SYSCTL)?.pop().unwrap_or(DEFAULT_PORT_RANGE),
        };
        let reserved: HashSet<u16> = read_port_ranges(RESERVED_PORTS_SYSCTL)?.into_iter().flatten().collect();

        let (last_resort, mut ports): (Vec<u16>, Vec<u16>) = range.clone().partition(|port| reserved.contains(port));
        if self.host_ports.is_some() {
            ports.extend(last_resort);
        }
        Ok((range, ports))
    }

    /// Returns the next of the `candidates` that is not among the `taken_ports`, and on which no process listens.
    fn find_free_port(
        &self,
        container_port: u16,
        candidates: &mut impl Iterator<Item = u16>,
        taken_ports: &HashSet<u16>,
    ) -> Result<Option<u16>, Error> {
        for host_port in candidates.filter(|port| !taken_ports.contains(port)) {
            match check_host_ports(&[self.mapping(host_port, container_port)], None, &[]) {
                Ok(()) => return Ok(Some(host_port)),
                Err(in_use) if in_use.code == Code::InvalidEnvironment => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

/// Reads a sysctl with port ranges. A missing sysctl has none.
fn read_port_ranges(key: &str) -> Result<Vec<RangeInclusive<u16>>, Error> {
    let text = Linux::open(None)?.sysctl(Netns::Host, key)?.unwrap_or_default();
    let parse = |range: &str| {
        let (first, last) = range.split_once(['-', '\t']).unwrap_or((range, range));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    Ok(text.split(',').filter_map(parse).collect())
}

fn parse_ports(text: &str) -> Result<RangeInclusive<u16>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<u16>(), last.parse()) {
        (Ok(first), Ok(last)) if 0 < first && first <= last => Ok(first..=last),
        _ => {
            Err("expected ports from 1 to 65535, like 8080:80, 127.0.0.1:8080:80, 53:53/udp or 8000-8009:80-89".into())
        }
    }
}

/// Adds the requested ports to a new attachment's `portMappings`. When it chooses a free host port, it skips the ports
/// that `other_results` publish.
///
/// # Errors
/// If the network cannot publish ports, or a range has no free port.
pub(super) fn add_ports(
    network: &NetworkConfig,
    requests: &[Publish],
    other_results: &[SavedResult],
    saved: &mut SavedResult,
) -> Result<(), Error> {
    if requests.is_empty() {
        return Ok(());
    }
    if !network.accepts_port_mappings() {
        let advice = if is_built_in_bridge(network) {
            "the plugin `portmap` is missing in CNI_PATH; run `cnm install`, which installs cnm's plugins"
        } else {
            "use a network with the plugin `portmap`, for example one from `cnm network create NAME`"
        };
        return Err(
            Error::config(format!("--publish: network {} cannot publish ports", network.name)).with_details(advice)
        );
    }

    let all_results = other_results.iter().chain([&*saved]);
    let published_ports = all_results.flat_map(SavedResult::port_mappings).map(|mapping| mapping.host_port);
    let requested_ports = requests
        .iter()
        .flat_map(|request| request.container_ports.clone().filter_map(|port| request.fixed_host_port(port)));
    let mut taken_ports: HashSet<u16> = published_ports.chain(requested_ports).collect();
    for request in requests {
        let (range, candidates) = request.candidates()?;
        let mut candidates = candidates.into_iter();
        let no_free_port =
            Error::config(format!("--publish: the host has no free port from {} to {}", range.start(), range.end()))
                .with_details("choose other host ports, or stop a container or program that uses one of these");
        for port in request.container_ports.clone() {
            let host_port = match request.fixed_host_port(port) {
                Some(host_port) => host_port,
                None => {
                    request.find_free_port(port, &mut candidates, &taken_ports)?.ok_or_else(|| no_free_port.clone())?
                }
            };
            taken_ports.insert(host_port);
            saved.add_port_mapping(&request.mapping(host_port, port));
        }
    }
    Ok(())
}

/// Fails if a network's `allowFrom` cannot guard one of a container's ports, because the network lacks the family of
/// the port's address. Another of the container's networks would publish that port for all clients.
pub fn refuse_unguarded_ports(
    runtime: &Runtime,
    network: &NetworkConfig,
    mappings: impl Iterator<Item = PortMapping>,
) -> Result<(), Error> {
    if !network.has_allow_lists() || network.driver_conf().is_internal() {
        return Ok(());
    }
    let subnets = network.ip_subnets();
    let has_family = |host: IpAddr| subnets.iter().any(|subnet| subnet.addr().is_ipv4() == host.is_ipv4());

    // The guard of a port at all addresses holds for both families.
    let mut guarded = HashSet::new();
    let mut unpublished = Vec::new();
    for PortMapping { host_port, protocol, host_ip, .. } in mappings {
        let host = host_ip.and_then(|host| host.parse().ok()).unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let host = host.to_canonical();
        if host == Ipv4Addr::UNSPECIFIED || (host.is_unspecified() && has_family(host)) {
            guarded.insert((host_port, protocol));
        } else if !subnets.is_empty() && !has_family(host) && !host.is_loopback() {
            unpublished.push((host, (host_port, protocol)));
        }
    }

    let Some((host, (port, _))) = unpublished.iter().find(|(_, port)| !guarded.contains(port)) else { return Ok(()) };
    if runtime.allow_lists(network)?.from.is_none() {
        return Ok(());
    }
    let family = if host.is_ipv6() { "IPv6" } else { "IPv4" };
    let name = &network.name;
    Err(Error::config(format!("allowFrom of network {name} cannot guard port {port} at {host}: it has no {family}"))
        .with_details(format!("publish the port without an address, or give the network an {family} subnet")))
}

/// Returns the requested host ports. `None` if cnm must choose one, or if they are too many to search files for each.
pub(super) fn few_fixed_ports(requests: &[Publish]) -> Option<Vec<u16>> {
    const MAX_PORTS: usize = 16;
    let ports =
        requests.iter().flat_map(|request| request.container_ports.clone().map(|port| request.fixed_host_port(port)));
    ports.collect::<Option<Vec<_>>>().filter(|ports| ports.len() <= MAX_PORTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_of_docker_are_parsed() {
        for (text, address, host_ports, container_ports, protocol) in [
            ("80", None, None, 80..=80, "tcp"),
            ("8080:80", None, Some(8080..=8080), 80..=80, "tcp"),
            ("127.0.0.1::53/UDP", Some("127.0.0.1"), None, 53..=53, "udp"),
            ("[fd00::1]:8000-8009:80-89/sctp", Some("fd00::1"), Some(8000..=8009), 80..=89, "sctp"),
            ("8000-9000:80", None, Some(8000..=9000), 80..=80, "tcp"),
        ] {
            let host_ip = address.map(|address| address.parse().unwrap());
            let expected = Publish { host_ip, host_ports, container_ports, protocol: protocol.into() };
            assert_eq!(Publish::parse(text), Ok(expected), "{text}");
        }
        for (text, cause) in [
            ("", "expected ports from 1 to 65535"),
            ("0", "expected ports from 1 to 65535"),
            ("80:", "expected ports from 1 to 65535"),
            ("70000", "expected ports from 1 to 65535"),
            ("9-8", "expected ports from 1 to 65535"),
            ("127.0.0.1:80", "expected ports from 1 to 65535"),
            ("80/icmp", "the protocol must be"),
            ("web:80:80", "web is not an IP address"),
            ("1-2:1-3", "the same number of ports"),
        ] {
            let error = Publish::parse(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
