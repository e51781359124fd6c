//! Parses `runtimeConfig.portMappings`, the ports that the container runtime wants to publish.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};

use cni_protocol::json::Node;
use cni_protocol::{Command, Error, Request, STRICT_PORTS, print_to_stderr};
use ipnet::IpNet;
use model::keys::portmap as keys;
use model::{Family, PublishedPort};

/// An entry of `runtimeConfig.portMappings`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mapping {
    /// Index in the list, for error messages.
    index: usize,
    pub(crate) port: PublishedPort,
    /// Whether the runtime reserves the port with a socket that also gets connections to `::1`, and never answers.
    pub(crate) closes_loopback: bool,
    /// Whether the port has its host address from the key `defaultHostIP`.
    has_default_host: bool,
}

/// How to handle a port mapping that cannot be published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnUnusablePort {
    /// ADD fails. The key `cnm.dev/strict-ports` selects this behaviour. `cnm connect` and cnm's Docker and podman
    /// drivers set the key, because their user has explicitly asked to publish the port in this network.
    Refuse,
    /// ADD skips the mapping with a warning. This is the default, because runtimes pass all ports of a container to
    /// each of its networks, and another network may be able to publish the port. The reference plugin also skips such
    /// a mapping.
    Warn,
    /// The port mapping is skipped without a message. All commands other than ADD do this.
    Ignore,
}

impl OnUnusablePort {
    pub(crate) fn of_request(request: &Request) -> Result<Self, Error> {
        Ok(match request.command {
            // A forwarder also serves the ports that no firewall rule can redirect, such as one at `::1`.
            _ if has_forwarder(request)? => Self::Ignore,
            Command::Add if request.conf().flag(STRICT_PORTS)? => Self::Refuse,
            Command::Add => Self::Warn,
            _ => Self::Ignore,
        })
    }

    pub(crate) fn report(self, error: Error) -> Result<(), Error> {
        match self {
            Self::Refuse => return Err(error),
            Self::Warn => print_to_stderr(format!("warning: not published: {error}")),
            Self::Ignore => {}
        }
        Ok(())
    }
}

/// Parses and validates `runtimeConfig.portMappings`. Duplicates are removed.
pub(crate) fn parse(request: &Request) -> Result<Vec<Mapping>, Error> {
    // Treat a `defaultHostIP` of 0.0.0.0 as unset, because in Docker this value is the default, and means all IPv4 and
    // IPv6 addresses.
    let default_host_ip =
        parse_host_ip(&request.conf(), keys::DEFAULT_HOST_IP.name)?.filter(|host| *host != Ipv4Addr::UNSPECIFIED);
    let Some(runtime) = request.runtime_config()? else { return Ok(Vec::new()) };

    let mut mappings: Vec<Mapping> = Vec::new();
    let mut by_host_port: HashMap<_, Vec<PublishedPort>> = HashMap::new();
    for (index, node) in runtime.list("portMappings")?.into_iter().enumerate() {
        let host_override =
            if default_host_ip.is_some() && lacks_host_ip(request, &node) { default_host_ip } else { None };
        let port = parse_mapping(&node, host_override)?;
        if OnUnusablePort::of_request(request)? == OnUnusablePort::Refuse {
            // The result is not needed: this call only refuses `::1`.
            parse_host_ip(&node, "hostIP")?;
        }

        // Group the mappings by protocol, host port and host address. `port.address()` is `None` for both 0.0.0.0 and
        // `::`, so one group can hold mappings of both address families.
        let same_host_port = by_host_port.entry((port.protocol, port.port, port.address())).or_default();

        // Two mappings of a group conflict if they have an address family in common, but different container ports.
        let overlaps =
            |other: &PublishedPort| Family::BOTH.into_iter().any(|family| port.is_of(family) && other.is_of(family));
        if let Some(other) =
            same_host_port.iter().find(|other| other.target_port != port.target_port && overlaps(other))
        {
            let what = format!(
                "host port {port} is mapped to two ports of the container, {} and {}",
                other.target_port, port.target_port
            );
            OnUnusablePort::of_request(request)?.report(node.key_error("hostPort", what))?;
            continue;
        }
        if !same_host_port.contains(&port) {
            same_host_port.push(port.clone());
            let closes_loopback = node.flag("closesLoopback")?;
            mappings.push(Mapping { index, port, closes_loopback, has_default_host: host_override.is_some() });
        }
    }

    // Put the ports with a specific host address first. The iptables backend creates its rules in this order, and the
    // first matching rule wins.
    mappings.sort_by_key(|mapping| mapping.port.address().is_none());
    Ok(mappings)
}

/// Returns the [confined ports](model::Publication::confined_ports). A port that another mapping publishes at a
/// wildcard address is not confined.
pub(crate) fn confined_ports(mappings: &[Mapping]) -> Vec<PublishedPort> {
    let at_wildcard = mappings.iter().map(|mapping| &mapping.port).filter(|port| port.address().is_none());
    let at_wildcard: HashSet<_> = at_wildcard.map(|port| (port.protocol, port.port)).collect();
    let ports = mappings.iter().filter(|mapping| mapping.has_default_host).map(|mapping| &mapping.port);
    ports.filter(|port| !at_wildcard.contains(&(port.protocol, port.port))).cloned().collect()
}

/// Reads `runtimeConfig.hasForwarder` ([`model::Publication::has_forwarder`]).
pub(crate) fn has_forwarder(request: &Request) -> Result<bool, Error> {
    request.runtime_flag("hasForwarder")
}

pub(crate) fn is_nerdctl(request: &Request) -> bool {
    request.args.contains("NERDCTL_CNI_DHCP_HOSTNAME=")
}

/// Returns whether the user gave no `hostIP` for a mapping. nerdctl sends 0.0.0.0 in that case.
fn lacks_host_ip(request: &Request, node: &Node<'_>) -> bool {
    match node.ip("hostIP") {
        Ok(Some(host)) => host == Ipv4Addr::UNSPECIFIED && is_nerdctl(request),
        _ => true,
    }
}

/// Parses an entry of `portMappings`. If `host_override` is set, it is used instead of the entry's `hostIP`.
fn parse_mapping(node: &Node<'_>, host_override: Option<IpAddr>) -> Result<PublishedPort, Error> {
    let protocol = node.text("protocol")?.unwrap_or("tcp").to_ascii_lowercase();
    let host = host_override.or(node.ip("hostIP")?);
    Ok(PublishedPort {
        protocol: protocol.parse().map_err(|_| node.invalid_value("protocol", "expected tcp, udp or sctp"))?,
        host,
        port: parse_port(node, "hostPort", "host")?,
        target_port: parse_port(node, "containerPort", "container")?,
    })
}

/// Parses a host address at which ports are published. Refuses `::1`, because the kernel does not forward packets that
/// come from this address.
fn parse_host_ip(node: &Node<'_>, key: &str) -> Result<Option<IpAddr>, Error> {
    match node.ip(key)? {
        Some(IpAddr::V6(host)) if host.is_loopback() => Err(node
            .key_error(key, "ports cannot be published on the IPv6 loopback address ::1")
            .with_details("the kernel does not forward packets from ::1; use 127.0.0.1")),
        host => Ok(host),
    }
}

/// Parses a port number. `side` is `host` or `container`; it appears in the error message, which is worded like the
/// reference plugin's.
fn parse_port(node: &Node<'_>, key: &str, side: &str) -> Result<u16, Error> {
    let number = node.integer(key)?.unwrap_or(0);
    match u16::try_from(number) {
        Ok(port) if port > 0 => Ok(port),
        _ => Err(node
            .key_error(key, format!("Invalid {side} port number: {number}"))
            .with_details("a port is a number from 1 to 65535")),
    }
}

/// Returns the ports that can be published for a container with the addresses `targets`.
///
/// A mapping is left out if its `hostIP` is of an address family that the container does not have. For example, an
/// IPv4-only container cannot have a port at `2001:db8::1`.
///
/// There is one exception: for an IPv6-only container, the `hostIP` 0.0.0.0 means all addresses of the host. The reason
/// is that nerdctl sends 0.0.0.0 whenever the user gives no address.
///
/// # Errors
/// With [`OnUnusablePort::Refuse`], if a `hostIP` is a specific address (not 0.0.0.0 or `::`) of a family that the
/// container does not have.
pub(crate) fn select(
    mappings: &[Mapping],
    targets: &[IpNet],
    on_unusable_port: OnUnusablePort,
) -> Result<Vec<PublishedPort>, Error> {
    let has_target = |port: &PublishedPort| targets.iter().any(|target| port.is_of(Family::of(target.addr())));
    let (of_container_family, of_other_family): (Vec<&Mapping>, Vec<&Mapping>) =
        mappings.iter().partition(|mapping| has_target(&mapping.port));
    let mut ports: Vec<PublishedPort> = of_container_family.into_iter().map(|mapping| mapping.port.clone()).collect();

    for Mapping { index, port, .. } in of_other_family {
        // The container has no address of this mapping's family. If the `hostIP` is a wildcard and another mapping
        // publishes the same port, skip this one silently. For example, an IPv4-only container may have both
        // `192.0.2.1:80` and `[::]:80`.
        let is_published = ports.iter().any(|other| (other.protocol, other.port) == (port.protocol, port.port));
        match port.host {
            Some(host) if host.is_unspecified() && is_published => {}
            Some(host) if host != Ipv4Addr::UNSPECIFIED => {
                let (host_family, container_family) = if host.is_ipv6() { ("IPv6", "IPv4") } else { ("IPv4", "IPv6") };
                let error = Error::config(format!(
                    "runtimeConfig.portMappings[{index}].hostIP: {host} is an {host_family} address, and the \
                     container has {container_family} addresses only"
                ))
                .with_details(format!(
                    "use an {container_family} address of the host, or give the network an {host_family} subnet"
                ));
                // `::` asks for all IPv6 addresses, so a container without one still starts.
                let handling = match on_unusable_port {
                    OnUnusablePort::Refuse if host.is_unspecified() => OnUnusablePort::Warn,
                    handling => handling,
                };
                handling.report(error)?;
            }
            // The `hostIP` is 0.0.0.0 or unset: publish the port at all addresses of the host.
            _ => ports.push(PublishedPort { host: None, ..port.clone() }),
        }
    }
    Ok(ports)
}
