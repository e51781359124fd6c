//! Checks that no process on the host and no other container uses a port that `cnm connect` is about to publish.
//!
//! The plugins cannot check for listening processes: podman and nerdctl bind the ports themselves before they call a
//! plugin, so every port would seem to be in use.

use std::io::ErrorKind::AddrInUse;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use cni::{Code, Error};
use libcni::container;
use libcni::port_mapping::PortMapping;
use linux::Linux;
use model::{ALL_LINKS, Kernel, Netns};

use crate::held_ports::HeldPort;

/// The port of DNS.
const DNS_PORT: u16 = 53;

/// Fails if a process listens on a host port of `mappings`, or if another container publishes the port.
///
/// `held` lists the ports that other containers publish with nftables or iptables. The plugin `portmap` also looks for
/// such conflicts, but it reads the rules of only one of these two backends. `default_host_ip` is the host address at
/// which the network publishes mappings without `hostIP`.
pub(crate) fn check_host_ports(
    mappings: &[PortMapping],
    default_host_ip: Option<IpAddr>,
    held: &[HeldPort<'_>],
) -> Result<(), Error> {
    // COMPAT(0.1.0-beta): for containers that were connected by that release, `cnm-resolver` listens on port 53 of
    // their gateway addresses. Those sockets must not prevent publishing port 53.
    let resolver_addresses = dns::gateways()?;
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
                container::describe(other.holder)
            );
            return Err(Error::new(Code::InvalidEnvironment, msg)
                .with_details("choose another port or address of the host, or stop that container"));
        }

        if let Some(ip) = find_listener(protocol, host_ip, port, &resolver_addresses)? {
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
/// If `host_ip` is `None` or a wildcard, all [`published_addresses`] are tested. This test ignores listeners on port 53
/// of the `resolver_addresses`, because they may belong to cnm's own DNS server.
fn find_listener(
    protocol: &str,
    host_ip: Option<IpAddr>,
    port: u16,
    resolver_addresses: &[IpAddr],
) -> Result<Option<IpAddr>, Error> {
    if let Some(ip) = host_ip
        && !ip.is_unspecified()
    {
        return Ok(is_port_in_use(protocol, ip, port).then_some(ip));
    }

    // First try the wildcard addresses: if they can be bound, no process listens on the port at all. Otherwise the
    // listener may still be harmless, because ports are not published at every address (not at 127.0.0.53, for
    // example). So in that case, test each address at which the port will be published.
    let wildcards = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    if !wildcards.into_iter().any(|ip| is_port_in_use(protocol, ip, port)) {
        return Ok(None);
    }
    for ip in published_addresses()? {
        // COMPAT(0.1.0-beta): `cnm-resolver` listens on port 53 at the gateways of containers that that release has
        // connected. Those sockets are not a conflict.
        let is_resolver = port == DNS_PORT && resolver_addresses.contains(&ip);
        if !is_resolver && is_port_in_use(protocol, ip, port) {
            return Ok(Some(ip));
        }
    }
    Ok(None)
}

/// Whether binding a TCP or UDP port fails with EADDRINUSE. Always false for other protocols.
fn is_port_in_use(protocol: &str, ip: IpAddr, port: u16) -> bool {
    let address = SocketAddr::new(ip, port);
    let result = match protocol {
        "tcp" => TcpListener::bind(address).map(drop),
        "udp" => UdpSocket::bind(address).map(drop),
        _ => Ok(()),
    };
    result.is_err_and(|error| error.kind() == AddrInUse)
}

/// Returns the addresses at which a port without `hostIP` is published: all host addresses except IPv6 link-local
/// addresses and loopback addresses other than 127.0.0.1.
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
