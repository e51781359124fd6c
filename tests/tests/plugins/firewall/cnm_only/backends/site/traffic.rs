//! Turns the rows of a table into probes.

use std::net::{IpAddr, SocketAddr};

use cnm_tests::Namespace;

use super::Site;
use crate::firewall::cnm_only::backends::probes::{self, CLOSED, Probe, Protocol, Server};

impl Site {
    /// Returns a message for each connection whose result is not the one in `traffic`.
    pub(crate) fn unexpected_traffic(&self, traffic: &str) -> Vec<String> {
        let rows = traffic.lines().map(str::trim).filter(|row| !row.is_empty());
        let probes = Vec::from_iter(rows.flat_map(|row| self.parse_row(row)));
        self.start_servers();
        probes::run(&probes, &Vec::from_iter(self.servers.borrow().values()))
    }

    /// Listens at every address that a row could reach by mistake, too.
    fn start_servers(&self) {
        let mut listeners = vec![("host", "127.0.0.53", [80, 8080]), ("outside", "outside", [80, 8080])];
        listeners.extend(self.connected.iter().map(|(attachment, _)| (attachment.name, attachment.name, [80, 81])));

        let mut servers = self.servers.borrow_mut();
        for (machine, name, ports) in listeners {
            let namespace = self.namespace(machine);
            for address in self.addresses(name).into_iter().flat_map(|ip| ports.map(|port| SocketAddr::new(ip, port))) {
                servers.entry(address).or_insert_with(|| namespace.enter(|| Server::bind(address)));
            }
        }
    }

    fn namespace(&self, name: &str) -> &Namespace {
        match name.split('.').next().unwrap_or_default() {
            "host" => &self.host,
            "stranger" => &self.sandboxes["outside"],
            container => &self.sandboxes[container],
        }
    }

    /// Returns the addresses of `NAME:PORT`.
    fn socket_addresses(&self, text: &str) -> Vec<SocketAddr> {
        let (name, port) = text.split_once(':').expect("a name and a port");
        let port = port.parse().expect("a port");
        self.addresses(name).into_iter().map(|address| SocketAddr::new(address, port)).collect()
    }

    fn parse_row<'a>(&'a self, row: &'a str) -> Vec<Probe<'a>> {
        let mut words = Vec::from_iter(row.split_whitespace());
        let backend = words.pop_if(|word| word.ends_with("tables"));
        if backend.is_some_and(|backend| backend != self.setup.web.portmap) {
            return Vec::new();
        }

        let mut probes = Vec::new();
        for (family, target) in self.socket_addresses(words[1]).into_iter().enumerate() {
            let expected = match words[2..] {
                [CLOSED] => CLOSED.to_owned(),
                [server, seen] => probes::answer(self.socket_addresses(server)[family], self.addresses(seen)[family]),
                _ => panic!("invalid row: {row}"),
            };
            let client = self.namespace(words[0]);
            let source: Option<IpAddr> = if words[0] == "host" { None } else { Some(self.addresses(words[0])[family]) };
            for protocol in [Protocol::Tcp, Protocol::Udp] {
                probes.push(Probe { row, client, source, target, protocol, expected: expected.clone() });
            }
        }
        probes
    }
}
