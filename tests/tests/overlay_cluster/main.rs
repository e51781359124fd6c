//! Tests of the plugin `vxlan-overlay` with several hosts.
//!
//! This file has the fixture: an overlay with one container on each host.

mod check;
mod control_plane;
mod faults;
mod gateway;
mod isolation;
mod moved;
mod mtu;
mod publish;
mod reverse_proxy;
mod same_configuration;
mod throughput;
mod traffic;
mod underlay;
mod vm;
mod vpn;

use std::net::IpAddr;

use cnm_tests::cluster::Overlay;
use cnm_tests::{AddResult, EchoServer, Sandbox};

/// Returns an overlay with IPv4, without a gateway.
fn web() -> Overlay {
    Overlay::new("web", 100).subnet("10.1.2.0/24")
}

/// Returns an overlay with IPv4 and IPv6 whose containers reach other networks by NAT.
fn nat_overlay() -> Overlay {
    web().subnet("fd00:1:2::/64").with_nat()
}

/// Checks that all containers reach each other by ping, TCP and UDP without NAT.
#[track_caller]
fn assert_all_connected(containers: &[(Sandbox, AddResult)]) {
    for (there, target) in containers {
        let echo = there.echo();
        for (here, source) in containers.iter().filter(|(here, _)| here.id() != there.id()) {
            for (family, address) in target.addresses().iter().enumerate() {
                let own = source.addresses()[family].addr();
                assert_eq!(here.source_address_at(address.addr(), &echo), own, "{} to {}", here.name(), there.name());
            }
            // This also sends packets of the largest size.
            here.assert_transfers_to(there, target.ip(), 100_000);
        }
    }
}

/// Checks that no container of `from` reaches one of these servers by ping, TCP or UDP.
#[track_caller]
fn assert_no_connection(from: &[(Sandbox, AddResult)], targets: &[(IpAddr, &EchoServer)]) {
    // In parallel, because an attempt without an answer takes 1.5 seconds.
    std::thread::scope(|scope| {
        for (sandbox, _) in from {
            for (address, echo) in targets.iter().copied() {
                scope.spawn(move || {
                    sandbox.assert_cannot_reach(address);
                    assert_eq!(
                        sandbox.query_tcp((address, echo.port())),
                        None,
                        "{} reaches {address} by TCP",
                        sandbox.name()
                    );
                    assert_eq!(
                        sandbox.query_udp((address, echo.port())),
                        None,
                        "{} reaches {address} by UDP",
                        sandbox.name()
                    );
                });
            }
        }
    });
}

/// Starts a server in each container.
fn servers(containers: &[(Sandbox, AddResult)]) -> Vec<EchoServer> {
    containers.iter().map(|(sandbox, _)| sandbox.echo()).collect()
}

/// Returns the addresses of all containers, each with its server.
fn with_servers<'e>(containers: &[(Sandbox, AddResult)], servers: &'e [EchoServer]) -> Vec<(IpAddr, &'e EchoServer)> {
    let each = containers.iter().zip(servers);
    each.flat_map(|((_, result), echo)| result.addresses().into_iter().map(move |ip| (ip.addr(), echo))).collect()
}
