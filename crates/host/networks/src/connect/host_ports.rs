//! Checks that no process on the host and no other container uses a port that `cnm connect` is about to publish.
//!
//! The plugins cannot check for listening processes: podman and nerdctl bind the ports themselves before they call a
//! plugin, so every port would seem to be in use.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use cni_protocol::{Code, Error};
use cni_runtime::container;
use cni_runtime::port_mapping::PortMapping;
use linux::Linux;
use model::{ALL_LINKS, Kernel, Netns};
use nix::errno::Errno;

use crate::connect::held_ports::{HeldPort, group_by_number};

const DNS_PORT: u16 = 53;
/// The number of UDP ports from which listing the host's sockets is faster than binding each port.
const MANY_PORTS: usize = 100;

/// Fails if a process listens on a host port of `mappings`, or if another container publishes the port. The error
/// then has [`Code::InvalidEnvironment`].
///
/// `default_host_ip` is the host address at which the network publishes mappings without `hostIP`. `held` lists the
/// ports that other containers publish, whether with nftables or with iptables.
///
/// The plugin `portmap` also checks for other containers' ports. Its check is not enough, because it reads either the
/// nftables rules or the iptables rules, but not both.
pub(crate) fn check_host_ports(
    mappings: &[PortMapping],
    default_host_ip: Option<IpAddr>,
    held: &[HeldPort<'_>],
) -> Result<(), Error> {
    let held = group_by_number(held);
    let bound_udp_ports = list_bound_udp_ports(mappings);
    for mapping in mappings {
        let port = mapping.host_port;
        let protocol = mapping.protocol.as_str();
        let host_ip = match &mapping.host_ip {
            // Treat an invalid `hostIP` as "all addresses" (`None`). The plugin `portmap` reports the error later.
            Some(address) => address.parse().ok(),
            None => default_host_ip,
        };

        let mut same_number = held.get(&port).into_iter().flatten();
        if let Some(other) =
            same_number.find(|other| other.port.protocol.as_str() == protocol && other.collides_at(host_ip))
        {
            let msg = format!(
                "port {port}/{protocol} is published by another container, {}",
                container::describe(other.publisher)
            );
            return Err(Error::new(Code::InvalidEnvironment, msg)
                .with_details("choose another port or address of the host, or stop that container"));
        }

        if protocol == "udp" && bound_udp_ports.as_ref().is_some_and(|bound| !bound.contains(&port)) {
            continue;
        }
        if let Some(ip) = find_listener(protocol, host_ip, port)? {
            let msg = format!("port {port}/{protocol} of the host is in use: a program listens at {ip}");
            return Err(Error::new(Code::InvalidEnvironment, msg).with_details(format!(
                "choose another port of the host, or stop the program; `ss -lnp 'sport = :{port}'` shows it"
            )));
        }
    }
    Ok(())
}

/// Returns the ports of the host's UDP sockets. `None` if `mappings` has only a few UDP ports, or the sockets cannot be
/// listed. TCP has no such shortcut, because the kernel does not list a TCP socket that is only bound.
fn list_bound_udp_ports(mappings: &[PortMapping]) -> Option<HashSet<u16>> {
    if mappings.iter().filter(|mapping| mapping.protocol == "udp").count() < MANY_PORTS {
        return None;
    }
    Some(linux::list_sockets("udp").ok()?.iter().map(|socket| socket.local.port()).collect())
}

/// Looks for a process whose socket conflicts with publishing `port` at `host_ip`. Returns the address at which the
/// port is in use.
///
/// If `host_ip` is `None` or a wildcard, the port is tested at all [`published_addresses`].
fn find_listener(protocol: &str, host_ip: Option<IpAddr>, port: u16) -> Result<Option<IpAddr>, Error> {
    if let Some(ip) = host_ip
        && !ip.is_unspecified()
    {
        return Ok(is_port_in_use(protocol, ip, port)?.then_some(ip));
    }

    // If the port can be bound at the wildcard addresses, no process listens on it at any address.
    if !is_port_in_use(protocol, Ipv4Addr::UNSPECIFIED.into(), port)?
        && !is_port_in_use(protocol, Ipv6Addr::UNSPECIFIED.into(), port)?
    {
        return Ok(None);
    }
    // `cnm-resolver` may listen on port 53 of the gateway addresses. Those sockets are not a conflict.
    let resolver_addresses = if port == DNS_PORT { resolver_client::gateways()? } else { Vec::new() };
    // A listener is a conflict only at an address where the port will be published. For example, a listener at
    // 127.0.0.53 is harmless.
    for ip in published_addresses()? {
        if !resolver_addresses.contains(&ip) && is_port_in_use(protocol, ip, port)? {
            return Ok(Some(ip));
        }
    }
    Ok(None)
}

/// Whether binding a TCP or UDP port fails with EADDRINUSE. Always false for other protocols.
fn is_port_in_use(protocol: &str, ip: IpAddr, port: u16) -> Result<bool, Error> {
    let address = SocketAddr::new(ip, port);
    let result = match protocol {
        "tcp" => TcpListener::bind(address).map(drop),
        "udp" => UdpSocket::bind(address).map(drop),
        _ => Ok(()),
    };
    let Err(error) = result else { return Ok(false) };
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EADDRINUSE) => Ok(true),
        // The host lacks the address or its family, so no process listens there.
        Some(Errno::EADDRNOTAVAIL | Errno::EAFNOSUPPORT | Errno::EINVAL | Errno::ENODEV) => Ok(false),
        // Publishing needs no socket, so it must work without the permission to bind the port.
        Some(Errno::EACCES | Errno::EPERM) => Ok(false),
        _ => Err(Error::new(Code::Io, format!("cannot test whether port {port}/{protocol} is free: {error}"))),
    }
}

/// Returns the addresses at which a port without `hostIP` is published. These are the host's addresses, with two
/// exceptions: IPv6 link-local addresses are left out, and 127.0.0.1 is the only loopback address included.
fn published_addresses() -> Result<Vec<IpAddr>, Error> {
    let mut host = Linux::open(None)?;
    let mut addresses = vec![Ipv4Addr::LOCALHOST.into()];
    for link in host.links(Netns::Host, ALL_LINKS)? {
        addresses.extend(host.addresses(Netns::Host, link.index)?.iter().map(|address| address.addr()));
    }
    let is_link_local = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    addresses.retain(|ip| (!ip.is_loopback() || *ip == Ipv4Addr::LOCALHOST) && !is_link_local(ip));
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_port_is_found_in_a_large_udp_range() {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let bound = socket.local_addr().unwrap().port();
        let mapping =
            |port| PortMapping { host_port: port, container_port: port, protocol: "udp".into(), host_ip: None };
        let mappings = Vec::from_iter((1..=bound).rev().take(MANY_PORTS).map(mapping));

        let error = check_host_ports(&mappings, Some(Ipv4Addr::LOCALHOST.into()), &[]).unwrap_err();

        assert!(error.msg.starts_with(&format!("port {bound}/udp of the host is in use")), "{error}");
    }
}
