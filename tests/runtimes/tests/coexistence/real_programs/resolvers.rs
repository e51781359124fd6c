//! Name servers of the host, on a port that a container has published.

use std::net::IpAddr;

use cnm_tests::connectivity::first_port;
use cnm_tests::{FakeDnsServer, OUTSIDE, Root, Running, UPLINK, eventually};

use crate::{Functions, Neighbour, Stage, assert_good_neighbours};

/// Returns the port of the first container.
fn port() -> u16 {
    first_port("web") + 10
}

/// Asks the servers at some addresses for a name that only they know.
fn ask(stage: &Stage<'_>, servers: &[&str]) -> Functions {
    let ask = |server: &&str| {
        let address: IpAddr = server.parse().expect("an address");
        // systemd-resolved is busy for a while when many links have come or gone.
        let answer = stage.host.resolve_patiently((address, port()), "host.example");
        (format!("host asks {server}"), format!("{answer:?}"))
    };
    servers.iter().map(ask).collect()
}

/// `systemd-resolved`. It listens at a loopback address.
struct Resolved {
    _server: Running,
    _outside: FakeDnsServer,
}

impl Neighbour for Resolved {
    fn root() -> Option<Root> {
        Some(Root::debian_13())
    }

    fn start(stage: &Stage<'_>) -> Self {
        let outside = stage.outside.start_dns_server([192, 0, 2, 53].into());
        let conf = format!("[Resolve]\nDNS={}\nDNSSEC=no\nDNSStubListenerExtra=127.0.0.53:{}\n", OUTSIDE[0], port());
        stage.host.write_file("/etc/systemd/resolved.conf", conf);
        stage.host.run("mkdir -p /run/systemd");
        let server = stage.host.start("/usr/lib/systemd/systemd-resolved", &[]);
        eventually("systemd-resolved answers", || stage.host.resolve(IpAddr::from([127, 0, 0, 53]), "host.example"));
        Self { _server: server, _outside: outside }
    }

    fn functions(&self, stage: &Stage<'_>) -> Functions {
        ask(stage, &["127.0.0.53"])
    }
}

#[test]
fn containers_are_connected_beside_systemd_resolved() {
    assert_good_neighbours::<Resolved>(&[]);
}

/// `dnsmasq` on all addresses, as libvirt and home routers run it.
struct Dnsmasq {
    _server: Running,
}

impl Neighbour for Dnsmasq {
    fn root() -> Option<Root> {
        Some(Root::debian_13())
    }

    fn start(stage: &Stage<'_>) -> Self {
        let arguments = ["--keep-in-foreground", "--no-resolv", "--user=root", "--address=/host.example/192.0.2.53"];
        let server = stage.host.start("dnsmasq", &arguments);
        // On a new link, the first query by IPv6 can time out.
        for address in UPLINK {
            let address = address.parse().expect("an address");
            eventually("dnsmasq answers", || stage.outside.resolve(address, "host.example"));
        }
        Self { _server: server }
    }

    fn functions(&self, stage: &Stage<'_>) -> Functions {
        let ask = |server: &str| {
            let answer = stage.outside.resolve(server.parse().expect("an address"), "host.example");
            (format!("outside asks {server}"), format!("{answer:?}"))
        };
        UPLINK.into_iter().map(ask).collect()
    }
}

#[test]
fn containers_are_connected_beside_dnsmasq() {
    assert_good_neighbours::<Dnsmasq>(&[]);
}
