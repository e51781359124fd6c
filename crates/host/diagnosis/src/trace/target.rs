//! Parses the destination argument of `cnm trace`: `TO[:PORT][/PROTOCOL]`.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use cni_protocol::Error;
use packet_trace::Protocol;

/// The argument of `cnm trace` that names this host as the client or the server.
pub(super) const HOST: &str = "host";

/// The server of a traced connection, as the user has written it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The destination: an IP address, a container, a DNS name, or the word `host` for this host.
    pub name: String,
    /// The server's port, or 0 for ICMP.
    pub port: u16,
    /// The protocol to trace. The default is TCP if a port is given, and ICMP otherwise.
    pub protocol: Protocol,
}

impl Target {
    /// Parses arguments like `web`, `web:80`, `10.0.0.53:53/udp` and `[fd00::2]:80`.
    ///
    /// # Errors
    /// A message that shows the right form.
    pub fn parse(argument: &str) -> Result<Self, String> {
        if argument.contains("://") {
            return Err("write a name and a port instead of a URL, like web:80".into());
        }
        let (address, protocol) = split_protocol(argument);
        let (name, port) = match address.rsplit_once(':') {
            // The last colon starts a port, unless it is part of an IPv6 address like `fd00::2` or `[fd00::2]`.
            Some((name, port)) if !address.ends_with(']') && address.parse::<Ipv6Addr>().is_err() => {
                let number = port.parse().ok().filter(|port| *port != 0);
                (name, number.ok_or(format!("{port:?} is not a port like 80, 80/tcp or 53/udp"))?)
            }
            _ => (address, 0),
        };
        let name = name.trim_start_matches('[').trim_end_matches(']').to_owned();
        if name.is_empty() || name.contains(':') && name.parse::<Ipv6Addr>().is_err() {
            return Err("write one name or address and at most one port, like host:8080 or [fd00::2]:80".into());
        }

        match (protocol, port) {
            (None | Some(Protocol::Icmp), 0) => Ok(Self { name, port, protocol: Protocol::Icmp }),
            (Some(Protocol::Icmp), _) => Err("ICMP has no ports; leave the port out".into()),
            (Some(protocol), 0) => Err(format!("{protocol} needs a port, like web:53/{protocol}")),
            (protocol, _) => Ok(Self { name, port, protocol: protocol.unwrap_or(Protocol::Tcp) }),
        }
    }
}

/// Splits a suffix like `/udp` from the argument. Any other slash stays part of the name, as in `/run/netns/a`.
fn split_protocol(argument: &str) -> (&str, Option<Protocol>) {
    let split = argument.rsplit_once('/').and_then(|(address, suffix)| Some((address, suffix.parse().ok()?)));
    split.map_or((argument, None), |(address, protocol)| (address, Some(protocol)))
}

/// Formats a name or address with a port, as in the argument `TO`. The port 0 stands for a ping.
pub(super) fn format_target(name: &str, port: u16) -> String {
    match name.parse() {
        _ if port == 0 => name.to_owned(),
        Ok(address) => SocketAddr::new(address, port).to_string(),
        Err(_) => format!("{name}:{port}"),
    }
}

/// Advises to connect to a `server`, which is a name or an address.
pub(super) fn connect_to(server: impl ToString, port: u16) -> String {
    format!("connect to {}", format_target(&server.to_string(), port))
}

/// Returns `address` if it can be traced: it must be a unicast address, and not an IPv6 link-local address.
pub(super) fn check_unicast(address: IpAddr) -> Result<IpAddr, Error> {
    let is_special = match address {
        IpAddr::V4(address) => address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    if is_special || address.is_unspecified() || address.is_multicast() {
        return Err(Error::config(format!("cannot trace the address {address}"))
            .with_details("use a unicast address that is not an IPv6 link-local address"));
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_and_the_suffix_choose_the_protocol() {
        for (argument, name, port, protocol) in [
            ("web", "web", 0, Protocol::Icmp),
            ("shop/web:80", "shop/web", 80, Protocol::Tcp),
            ("/run/netns/a:53/UDP", "/run/netns/a", 53, Protocol::Udp),
            ("fd00::2:80", "fd00::2:80", 0, Protocol::Icmp),
            ("[fd00::2]/icmp", "fd00::2", 0, Protocol::Icmp),
            ("[fd00::2]:80", "fd00::2", 80, Protocol::Tcp),
        ] {
            assert_eq!(Target::parse(argument), Ok(Target { name: name.into(), port, protocol }));
        }
    }

    #[test]
    fn mistakes_are_refused() {
        for (argument, cause) in [
            ("", "one name or address"),
            (":80", "one name or address"),
            ("web:8080:80", "at most one port"),
            ("web:0", "is not a port"),
            ("web:http", "is not a port"),
            ("web:80/sctp", "is not a port"),
            ("web/udp", "needs a port"),
            ("web:1/icmp", "ICMP has no ports"),
            ("http://a", "instead of a URL"),
        ] {
            let message = Target::parse(argument).unwrap_err();
            assert!(message.contains(cause), "{argument}: {message}");
        }
    }
}
