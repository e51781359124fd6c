//! The usual host of the trace tests, and its connections as arguments of `cnm trace`.

use serde_json::Value;

use super::{Connection, Outage, Shell};
use crate::connectivity::NamedServer;
use crate::{Namespace, Sandbox};

/// From a container to the outside, with the port that `cnm status` probes.
pub const OUTBOUND: &str = "client 198.51.100.2:443";
/// [`OUTBOUND`] with IPv6.
pub const OUTBOUND6: &str = "client [2001:db8:51::2]:443";
/// From outside to the published TCP port.
pub const INBOUND: &str = "198.51.100.2 198.51.100.1:8080";
/// [`INBOUND`] with IPv6.
pub const INBOUND6: &str = "2001:db8:51::2 [2001:db8:51::1]:8080";
/// From outside to the published UDP port.
pub const INBOUND_UDP: &str = "198.51.100.2 198.51.100.1:8080/udp";
/// [`INBOUND_UDP`] with IPv6.
pub const INBOUND_UDP6: &str = "2001:db8:51::2 [2001:db8:51::1]:8080/udp";
/// From one container to the other.
pub const PEER: &str = "client 10.80.0.3:80";
/// [`PEER`] with IPv6.
pub const PEER6: &str = "client [fd00:80::3]:80";
/// From a container to a server of the host.
pub const TO_HOST: &str = "client 10.80.0.1:5432";
/// From the host to a container.
pub const FROM_HOST: &str = "host 10.80.0.3:80";

/// The options of `cnm network create` for a bridge network whose bridge is `web0`.
pub const BRIDGE: &str = "-o com.docker.network.bridge.name=web0";

/// A host with an [outside](crate::Host::outside), and two containers in the dual-stack network `web`.
#[derive(Debug)]
pub struct Site<'a> {
    /// The shell on the host.
    pub shell: Shell<'a>,
    /// The other machine. It listens on port 443.
    pub outside: Sandbox,
    /// The container with the addresses 10.80.0.2 and `fd00:80::2`.
    pub client: Sandbox,
    /// The container with the addresses 10.80.0.3 and `fd00:80::3`. Its port 80 is published as 8080.
    pub server: Sandbox,
    _servers: [NamedServer; 3],
}

/// Returns the script that creates the network `web` with these options, and connects both containers.
#[must_use]
pub fn create_network(options: &str) -> String {
    let can_publish = !options.contains("macvlan") && !options.contains("--internal");
    let ports = if can_publish { "-p 8080:80 -p 8080:80/udp" } else { "" };
    format!(
        "cnm network create --subnet 10.80.0.0/24 --subnet fd00:80::/64 {options} web
         cnm connect web client --ip 10.80.0.2 --ip6 fd00:80::2
         cnm connect web server --ip 10.80.0.3 --ip6 fd00:80::3 {ports}"
    )
}

impl<'a> Site<'a> {
    /// Sets up the host of `shell`. `options` are for `cnm network create`.
    #[must_use]
    #[track_caller]
    pub fn new(shell: Shell<'a>, options: &str) -> Self {
        let host = shell.host;
        let outside = host.outside();
        let client = host.sandbox("client");
        let server = host.sandbox("server");
        shell.run(&create_network(options));

        let ports: [(&Namespace, u16); 3] = [(&outside, 443), (&server, 80), (host, 5432)];
        let servers = ports.map(|(namespace, port)| NamedServer::start(namespace, port, "server"));
        Self { shell, outside, client, server, _servers: servers }
    }

    /// Returns the connection with these arguments of `cnm trace`. An address as `FROM` belongs to the outside.
    #[must_use]
    pub fn connection(&self, arguments: &str) -> Connection<'_> {
        let client: &Namespace = match arguments.split(' ').next() {
            Some("client") => &self.client,
            Some("server") => &self.server,
            Some("host") => self.shell.host,
            _ => &self.outside,
        };
        Connection::new(client, arguments)
    }

    /// Runs [`Connection::assert_works`] for the connection with these arguments.
    #[track_caller]
    pub fn assert_works(&self, arguments: &str) -> Value {
        self.connection(arguments).assert_works(&self.shell)
    }

    /// Runs [`Outage::check`] for the connection with these arguments.
    #[track_caller]
    pub fn check(&self, arguments: &str, outage: &Outage) -> Value {
        outage.check(&self.shell, &self.connection(arguments))
    }
}
