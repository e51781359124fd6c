//! Ingress: ports that are published on every host, and that preserve the client's address.

mod before_agent;
pub(crate) mod faults;
mod servers;
mod speed;
pub(crate) mod updates;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use cnm_tests::cluster::{Agents, Family};
use cnm_tests::connectivity::{NamedServer, ask};
use cnm_tests::{Conf, eventually};
use serde_json::json;

use super::{Container, Fabric};

pub(crate) const PORT: u16 = 8080;
/// How many connections are made, so that each of four containers gets one.
const CONNECTIONS: usize = 60;

/// A service whose containers publish the ingress port 8080.
pub(super) struct Service {
    pub(super) fabric: Fabric<Agents>,
    pub(super) containers: Vec<(usize, Container, NamedServer)>,
}

impl Service {
    /// Creates the hosts. Containers check the reverse path, and their frames are checked, too.
    pub(super) fn with_hosts(hosts: usize) -> Self {
        let mut fabric = Fabric::<Agents>::with_hosts(hosts);
        let ipam =
            json!({"type": "host-local", "ranges": [[{"subnet": "10.94.0.0/16"}], [{"subnet": "fd00:94::/48"}]]});
        let keys = [
            ("ingress", json!(true)),
            ("ipam", ipam),
            ("macspoofchk", json!(true)),
            ("gatewayModeIPv4", json!("nat")),
            ("gatewayModeIPv6", json!("nat")),
        ];
        fabric.conf = keys.into_iter().fold(fabric.conf.clone(), |conf, (key, value)| conf.with(key, value));
        Self { fabric, containers: Vec::new() }
    }

    /// Starts a container of the service on a host.
    #[track_caller]
    pub(super) fn start(&mut self, host: usize, name: &str) {
        let container = self.fabric.attach(host, name);
        // Start the server before publishing the port. Otherwise the other hosts may learn that the port is closed
        // after it has answered them.
        let server = NamedServer::start(&container.sandbox, 80, name);
        self.fabric.host(host).add(&portmap("overlay").prev_result(&container.result), &container.sandbox).succeeds();
        self.containers.push((host, container, server));
    }

    /// Stops a container.
    #[track_caller]
    pub(super) fn stop(&mut self, name: &str) {
        let index = self.containers.iter().position(|(_, container, _)| container.sandbox.name() == name);
        let (host, container, server) = self.containers.remove(index.expect("a container"));
        drop(server);
        self.fabric
            .host(host)
            .del(&portmap("overlay").prev_result(&container.result), &container.sandbox)
            .succeeds_silently();
        self.fabric.delete(host, container);
    }

    pub(super) fn address(&self, host: usize, family: Family) -> SocketAddr {
        SocketAddr::new(self.fabric.host(host).address(family, 0), PORT)
    }

    /// Waits until connections from outside to a host reach exactly these containers, and the containers see the
    /// address of the client.
    #[track_caller]
    pub(super) fn assert_answers(&self, host: usize, family: Family, udp: bool, names: &[&str]) {
        let client: IpAddr = self.fabric.cluster.outside_address(family);
        let expected: BTreeSet<String> = names.iter().map(|name| format!("{name} {client}")).collect();
        eventually(&format!("{names:?} answer at {}", self.address(host, family)), || {
            let target = self.address(host, family);
            let answers = (0..CONNECTIONS).map(|_| ask(self.fabric.cluster.outside(), target, udp));
            let answers: BTreeSet<String> = answers.collect();
            if answers == expected { Ok(()) } else { Err(format!("{answers:?}")) }
        });
    }

    /// Opens connections from outside to a host. Returns each with the name of its container.
    #[track_caller]
    pub(super) fn open_connections(&self, host: usize) -> Vec<(String, TcpStream)> {
        let target = self.address(host, Family::V4);
        let open = |_| {
            let mut stream = self.fabric.cluster.outside().enter(|| TcpStream::connect(target)).expect("a connection");
            stream.set_read_timeout(Some(Duration::from_secs(5))).expect("a time limit");
            (answer(&mut stream).expect("an answer"), stream)
        };
        (0..20).map(open).collect()
    }
}

/// Publishes port 80 of a container as port 8080 of all hosts.
pub(crate) fn portmap(network: &str) -> Conf {
    let mapping = |protocol: &str| json!({"hostPort": PORT, "containerPort": 80, "protocol": protocol});
    Conf::new("portmap", network)
        .with("ingress", true)
        .with("capabilities", json!({"portMappings": true}))
        .with("runtimeConfig", json!({"portMappings": [mapping("tcp"), mapping("udp")]}))
}

pub(super) fn answer(stream: &mut TcpStream) -> std::io::Result<String> {
    let mut buffer = [0; 128];
    stream.write_all(b"?")?;
    let length = stream.read(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

#[test]
fn every_host_answers_and_the_containers_see_the_client() {
    let mut service = Service::with_hosts(3);
    for number in 1..=3 {
        let host = service.fabric.host(number);
        host.allow_accept_rules(&[]);
        host.run("iptables -P FORWARD DROP");
        host.run("ip6tables -P FORWARD DROP");
        host.set_sysctl("net/ipv4/conf/all/rp_filter", "1");
        host.set_sysctl("net/ipv4/conf/default/rp_filter", "1");
    }
    for (host, name) in [(1, "one"), (1, "two"), (2, "three"), (3, "four")] {
        service.start(host, name);
    }
    for bridge_nf in ["0", "1"] {
        for number in 1..=3 {
            for key in ["bridge-nf-call-iptables", "bridge-nf-call-ip6tables"] {
                service.fabric.host(number).set_sysctl(&format!("net/bridge/{key}"), bridge_nf);
            }
        }
        for (host, family, udp) in
            [(1, Family::V4, false), (2, Family::V6, false), (3, Family::V4, true), (1, Family::V6, true)]
        {
            service.assert_answers(host, family, udp, &["one", "two", "three", "four"]);
        }
    }
    let status = service.fabric.plane.status(service.fabric.host(2));
    assert_eq!(status["problems"], json!([]), "{status}");
}

#[test]
fn only_connections_to_a_container_that_leaves_end() {
    let mut service = Service::with_hosts(3);
    // The third host has a container for a moment only. It keeps publishing the port.
    for (host, name) in [(1, "one"), (2, "two"), (2, "three"), (3, "four")] {
        service.start(host, name);
    }
    service.assert_answers(3, Family::V4, false, &["one", "two", "three", "four"]);
    let mut connections = service.open_connections(3);
    service.stop("four");
    service.stop("three");
    service.assert_answers(3, Family::V4, false, &["one", "two"]);
    let mut kept = 0;
    for (name, stream) in connections.iter_mut().filter(|(name, _)| name.starts_with("one") || name.starts_with("two"))
    {
        assert_eq!(answer(stream).ok().as_ref(), Some(&*name));
        kept += 1;
    }
    assert!(kept > 0, "a connection to another container");

    // A host that dies, and one whose agent is started again.
    service.fabric.plane.restart(service.fabric.cluster.host(3));
    service.fabric.cluster.unplug(1, 0);
    service.assert_answers(3, Family::V4, false, &["two"]);
    for (name, stream) in connections.iter_mut().filter(|(name, _)| name.starts_with("two")) {
        assert_eq!(answer(stream).ok().as_ref(), Some(&*name));
    }
    service.start(3, "five");
    service.assert_answers(3, Family::V4, false, &["two", "five"]);
}
