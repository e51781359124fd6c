//! Tests of the IPAM plugin `dhcp`: containers on the LAN of the host get their addresses from a DHCP server on the
//! router.

mod cnm_only;
mod server;

use cnm_tests::{Conf, Host, Lan, Running};

/// The LAN of the host, and the DHCP server on its router.
struct Site {
    /// The DHCP server, which must end before the host is deleted.
    _server: Running,
    lan: Lan,
    host: Host,
}

/// Starts dnsmasq with additional arguments. It assigns the addresses 10.1.2.100 to 10.1.2.110.
fn dnsmasq(lan: &Lan, arguments: &[&str]) -> Running {
    let common = [
        "--no-daemon",
        "--conf-file=/dev/null",
        "--port=0",
        "--interface=eth0",
        "--bind-interfaces",
        "--no-ping",
        "--dhcp-range=10.1.2.100,10.1.2.110,1h",
        "--dhcp-leasefile=/run/dnsmasq.leases",
        "--dhcp-authoritative",
        "--user=root",
    ];
    let arguments: Vec<&str> = common.iter().chain(arguments).copied().collect();
    lan.router.start("dnsmasq", &arguments)
}

impl Site {
    fn new(arguments: &[&str]) -> Self {
        let host = Host::new();
        let lan = Lan::new(&host);
        let server = dnsmasq(&lan, arguments);
        Self { _server: server, lan, host }
    }

    /// Returns the leases of the server: a line for each, with its end, the MAC address, the address, the name and the
    /// client identifier.
    fn leases(&self) -> Vec<String> {
        self.lan.router.read_file("/run/dnsmasq.leases").unwrap_or_default().lines().map(str::to_owned).collect()
    }
}

/// Returns a macvlan network on the LAN.
fn network() -> Conf {
    Conf::macvlan("lan").with("ipam", serde_json::json!({ "type": "dhcp" }))
}
