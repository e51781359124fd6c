//! The surroundings of a network with allow-lists, and the connections that its lists must allow and refuse.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use crate::{EchoServer, Host, Lan, Namespace, eventually};

/// The `allowTo` that [`Surroundings`] expects.
pub const ALLOW_TO: &str = "internet,10.1.2.20:5432";
/// The `allowFrom` that [`Surroundings`] expects: the station.
pub const ALLOW_FROM: &str = "10.1.2.20";

/// A [`Lan`] that also has the public prefix 2001:db8:7::/64, and private addresses behind its router. The host also
/// has the public address 203.0.113.10. All three machines listen on the ports 80 and 5432.
#[derive(Debug)]
pub struct Surroundings {
    _servers: Vec<EchoServer>,
    /// The LAN.
    pub lan: Lan,
}

impl Surroundings {
    /// Connects `host` to the LAN.
    #[must_use]
    pub fn new(host: &Host) -> Self {
        let lan = Lan::new(host);
        host.run("ip addr add 203.0.113.10/32 dev lo");
        for address in ["10.50.0.1", "100.64.0.1", "169.254.7.7"] {
            lan.router.run(&format!("ip addr add {address} dev lo"));
        }
        let mut servers = Vec::new();
        for (machine, last) in [(host as &Namespace, 10), (&lan.router, 1), (&lan.station, 20)] {
            machine.run(&format!("ip addr add 2001:db8:7::{last}/64 dev eth0 nodad"));
            servers.extend([machine.echo_on(80), machine.echo_on(5432)]);
        }
        Self { _servers: servers, lan }
    }

    /// Checks where a container with [`ALLOW_TO`] and IPv6 can connect. Its gateway is 10.94.0.1.
    #[track_caller]
    pub fn assert_allow_to(&self, container: &Namespace) {
        assert_refused(container, &["10.1.2.20:80", "10.1.2.1:80", "[2001:db8:7::20]:80", "[2001:db8:7::1]:80"]);
        assert_open(container, &["198.51.100.2:80", "[2001:db8:51::2]:80", "10.1.2.20:5432"]);
        assert_refused(container, &["10.50.0.1:80", "100.64.0.1:80", "169.254.7.7:80", "[fd00:1:2::20]:5432"]);
        assert_refused(container, &["10.94.0.1:80", "10.1.2.10:80", "203.0.113.10:80", "[2001:db8:7::10]:80"]);
    }

    /// Checks both lists. `app` publishes its port 80 at 8080, and `peer` is in the same network. `admin` is in a
    /// network without lists, and publishes its port 80 at 9090.
    #[track_caller]
    pub fn assert_both_lists(&self, host: &Host, [app, peer, admin]: [&Namespace; 3]) {
        let _servers = [app, peer, admin].map(|container| container.echo_on(80));
        self.assert_allow_to(app);
        for address in peer.addresses("eth0").iter().map(|address| address.address.addr()).filter(is_routable) {
            assert_open(app, &[&SocketAddr::new(address, 80).to_string()]);
        }
        assert_refused(app, &["203.0.113.10:9090"]);

        assert_open(&self.lan.station, &["10.1.2.10:8080"]);
        assert_refused(&self.lan.station, &["[2001:db8:7::10]:8080"]);
        assert_refused(&self.lan.router, &["10.1.2.10:8080"]);
        assert_open(&self.lan.router, &["10.1.2.10:9090"]);
        assert_open(host, &["127.0.0.1:8080"]);
        assert_open(admin, &["10.1.2.20:80"]);
        assert_refused(admin, &["10.1.2.10:8080"]);
    }

    /// Moves the host's default route to a tunnel without a gateway, and checks what `container` reaches through it.
    #[track_caller]
    pub fn assert_vpn_is_no_lan(&self, host: &Host, container: &Namespace) {
        let ends = [(&self.lan.router as &Namespace, 1, 10), (host, 10, 1)];
        let _tunnels = ends.map(|(machine, own, other)| {
            let udp = format!("UDP-DATAGRAM:10.1.2.{other}:1194,bind=:1194");
            let tunnel = machine.start("socat", &[&udp, &format!("TUN:10.66.0.{own}/24,tun-name=vpn,up")]);
            eventually("the tunnel is up", || {
                let routes = machine.run("ip route");
                if routes.contains("vpn") { Ok(()) } else { Err(routes) }
            });
            tunnel
        });
        host.run("ip route replace default dev vpn");
        assert_eq!(container.query_tcp("198.51.100.2:80"), Some([10, 66, 0, 10].into()));
        assert_refused(container, &["10.66.0.1:80"]);
    }
}

fn is_routable(address: &IpAddr) -> bool {
    !matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

fn connect(client: &Namespace, server: &str) -> Result<(), ErrorKind> {
    let server: SocketAddr = server.parse().expect("an address with a port");
    client
        .enter(|| TcpStream::connect_timeout(&server, Duration::from_secs(10)))
        .map(drop)
        .map_err(|error| error.kind())
}

/// Checks that `client` can open a TCP connection to each of the `servers`.
#[track_caller]
pub fn assert_open(client: &Namespace, servers: &[&str]) {
    for server in servers {
        assert_eq!(connect(client, server), Ok(()), "{} to {server}", client.label());
    }
}

/// Checks that TCP connections from `client` to the `servers` fail, and do not hang.
#[track_caller]
pub fn assert_refused(client: &Namespace, servers: &[&str]) {
    for server in servers {
        assert_eq!(connect(client, server), Err(ErrorKind::ConnectionRefused), "{} to {server}", client.label());
    }
}
