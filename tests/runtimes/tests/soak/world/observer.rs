//! Answers probes with real traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cnm_tests::{Namespace, Sandbox};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Packet, PacketFlag, RCODE, TYPE};
use socket2::{Domain, Socket, Type};

use super::World;
use super::commands::vpn_client_address;
use crate::network::{Driver, Network, ROUTER};
use crate::probe::{Client, Expected, Family, Outcome, Probe, Question, Server};
use crate::step::Name;

/// glibc ignores further servers in `resolv.conf`.
const MAX_DNS_SERVERS: usize = 3;

/// Keeps the containers' network namespaces open, so it must be dropped before the next step.
pub(crate) struct Observer<'a> {
    world: &'a World,
    sandboxes: BTreeMap<Name, Sandbox>,
}

impl<'a> Observer<'a> {
    pub(super) fn new(world: &'a World) -> Self {
        let sandboxes =
            world.processes.iter().map(|(name, one)| (*name, world.sites[one.host].open_sandbox(name, one.pid)));
        Self { world, sandboxes: sandboxes.collect() }
    }

    /// Returns a probe's outcome, or `None` for a connection that this world has never opened.
    pub(crate) fn ask(&self, probe: &Probe, timeout: Duration) -> Option<Outcome> {
        let outcome = match &probe.question {
            Question::Tcp(client, server) => self.connect(*client, *server, probe.connection.as_ref(), timeout),
            Question::Udp(client, server) => self.send(*client, *server, 0, timeout),
            Question::UdpFlow(client, server, source_port) => self.send(*client, *server, *source_port, timeout),
            Question::Resolve(container, name) => self.resolve(container, name, timeout),
            Question::Addresses(container, network) => Ok(self.compare_addresses(container, *network)),
            Question::Continue(key) => {
                let stream = self.world.connections.lock().expect("no probe has panicked").get(key)?.try_clone();
                let Expected::Answer(server) = &probe.expected else { return None };
                stream.and_then(|stream| echo(&stream, timeout)).map(|()| Outcome::Answer(server.clone()))
            }
            Question::Command(host, script) => Ok(self.run(*host, script)),
        };
        Some(outcome.unwrap_or_else(|error| Outcome::Failure(error.to_string())))
    }

    fn run(&self, host: usize, script: &str) -> Outcome {
        let Err(output) = self.world.sites[host].run(script) else { return Outcome::Answer("ok".into()) };
        let causes = output.lines().filter(|line| line.starts_with("problem:") || line.starts_with("error:"));
        Outcome::Failure(Vec::from_iter(causes).join("; "))
    }

    fn compare_addresses(&self, container: Name, network: Network) -> Outcome {
        let process = &self.world.processes[container];
        let addresses = &process.addresses[&network];
        if let Some(earlier) = self.world.earlier_addresses.get(&(container, network))
            && earlier != addresses
        {
            return Outcome::Failure(format!("{addresses:?} instead of {earlier:?}"));
        }
        for (name, other) in self.world.processes.iter().filter(|(name, _)| **name != container) {
            if (other.host == process.host || network.spans_hosts()) && other.addresses.get(&network) == Some(addresses)
            {
                return Outcome::Failure(format!("{name} has {addresses:?}, too"));
            }
        }
        Outcome::Answer("kept".into())
    }

    fn namespace_of(&self, client: Client) -> &Namespace {
        match client {
            Client::Container(name) | Client::BehindVpn(name) => &self.sandboxes[name],
            Client::Host(host) => self.world.sites[host].systemd.machine(),
            Client::Lan(ROUTER) => &self.world.router,
            Client::Lan(_) => &self.world.station,
        }
    }

    fn address_of(&self, server: Server) -> io::Result<SocketAddr> {
        match server {
            Server::Address(address) => Ok(address),
            Server::Container { name, network, family, port } => {
                let addresses = &self.world.processes[name].addresses[&network];
                let address = addresses.iter().find(|address| address.is_ipv4() == (family == Family::V4));
                Ok(SocketAddr::new(*address.ok_or_else(|| io::Error::other("no address of this family"))?, port))
            }
        }
    }

    /// Reads the server's name. With a `key`, the first such connection stays open.
    fn connect(&self, client: Client, server: Server, key: Option<&String>, timeout: Duration) -> io::Result<Outcome> {
        let address = self.address_of(server)?;
        let socket =
            self.namespace_of(client).enter(|| Socket::new(Domain::for_address(address), Type::STREAM, None))?;
        if let Client::BehindVpn(vpn) = client {
            socket.bind(&SocketAddr::from((vpn_client_address(vpn), 0)).into())?;
        }
        // Close with a reset. A socket that waits for its peer's FIN would keep its network namespace alive.
        socket.set_linger(Some(Duration::ZERO))?;
        socket.connect_timeout(&address.into(), timeout)?;

        let stream = TcpStream::from(socket);
        stream.set_read_timeout(Some(timeout))?;
        let name = BufReader::new(&stream).lines().next().ok_or(io::ErrorKind::UnexpectedEof)??;
        if let Some(key) = key {
            self.world.connections.lock().expect("no probe has panicked").entry(key.clone()).or_insert(stream);
        }
        Ok(Outcome::Answer(name))
    }

    fn send(&self, client: Client, server: Server, source_port: u16, timeout: Duration) -> io::Result<Outcome> {
        let response = exchange(self.namespace_of(client), source_port, self.address_of(server)?, b"?", timeout)?;
        Ok(Outcome::Answer(String::from_utf8_lossy(&response).into_owned()))
    }

    /// Asks the container's servers as glibc does: the next one only after a failure.
    fn resolve(&self, container: Name, name: &str, timeout: Duration) -> io::Result<Outcome> {
        let mut query = Packet::new_query(1);
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        let name = simple_dns::Name::new_unchecked(name);
        query.questions.push(simple_dns::Question::new(name, TYPE::A.into(), CLASS::IN.into(), false));
        let query = query.build_bytes_vec().map_err(io::Error::other)?;

        let mut outcome = Err(io::Error::other("no server in resolv.conf"));
        for &server in self.world.processes[container].dns_servers.iter().take(MAX_DNS_SERVERS) {
            let response = exchange(&self.sandboxes[container], 0, (server, 53).into(), &query, timeout);
            outcome = response.and_then(|response| self.read_response(container, &response));
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    fn read_response(&self, client: Name, response: &[u8]) -> io::Result<Outcome> {
        let response = Packet::parse(response).map_err(io::Error::other)?;
        let mut names = BTreeSet::new();
        for record in &response.answers {
            if let RData::A(address) = &record.rdata {
                names.insert(self.name_address(client, Ipv4Addr::from(address.address).into()));
            }
        }
        match response.rcode() {
            RCODE::NoError if !names.is_empty() => Ok(Outcome::Answer(Vec::from_iter(names).join(" "))),
            RCODE::NoError | RCODE::NameError => Ok(Outcome::NoName),
            rcode => Err(io::Error::other(format!("{rcode:?}"))),
        }
    }

    /// Returns `CONTAINER.NETWORK` for an address that a container has, as seen from `client`.
    fn name_address(&self, client: Name, address: IpAddr) -> String {
        let processes = &self.world.processes;
        for (name, process) in processes {
            for (network, addresses) in &process.addresses {
                let is_visible = process.host == processes[client].host || network.driver == Driver::Overlay;
                if is_visible && addresses.contains(&address) {
                    return format!("{name}.{}", network.name);
                }
            }
        }
        address.to_string()
    }
}

fn exchange(
    client: &Namespace,
    source_port: u16,
    server: SocketAddr,
    message: &[u8],
    timeout: Duration,
) -> io::Result<Vec<u8>> {
    let any = if server.is_ipv4() { "0.0.0.0" } else { "::" };
    let socket = client.enter(|| UdpSocket::bind((any, source_port)))?;
    socket.set_read_timeout(Some(timeout))?;
    socket.connect(server)?;
    socket.send(message)?;

    let mut response = vec![0; 4096];
    let length = socket.recv(&mut response)?;
    response.truncate(length);
    Ok(response)
}

/// Sends a line, and waits until it returns. Each line differs, because an earlier attempt's line may return late.
fn echo(mut stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    let sent = COUNT.fetch_add(1, Ordering::Relaxed).to_string();
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(format!("{sent}\n").as_bytes())?;
    for line in BufReader::new(stream).lines() {
        if line? == sent {
            return Ok(());
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}
