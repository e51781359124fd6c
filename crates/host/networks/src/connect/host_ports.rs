//! Checks that no process on the host and no other container uses a port that `cnm connect` is about to publish.
//!
//! The plugins cannot check for listening processes: podman and nerdctl bind the ports themselves before they call a
//! plugin, so every port would seem to be in use.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use cni_protocol::{Code, Error};
use cni_runtime::container;
use cni_runtime::port_mapping::PortMapping;
use linux::Linux;
use model::{ALL_LINKS, Kernel, Netns};
use nix::errno::Errno;

use crate::connect::held_ports::HeldPort;

const DNS_PORT: u16 = 53;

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
    for mapping in mappings {
        let port = mapping.host_port;
        let protocol = mapping.protocol.as_str();
        let host_ip = match &mapping.host_ip {
            // Treat an invalid `hostIP` as "all addresses" (`None`). The plugin `portmap` reports the error later.
            Some(address) => address.parse().ok(),
            None => default_host_ip,
        };

        let is_same_port = |other: &&HeldPort<'_>| other.port.port == port && other.port.protocol.as_str() == protocol;
        if let Some(other) = held.iter().filter(is_same_port).find(|other| other.collides_at(host_ip)) {
            let msg = format!(
                "port {port}/{protocol} is published by another container, {}",
                container::describe(other.publisher)
            );
            return Err(Error::new(Code::InvalidEnvironment, msg)
                .with_details("choose another port or address of the host, or stop that container"));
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
