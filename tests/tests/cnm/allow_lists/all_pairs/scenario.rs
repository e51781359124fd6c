//! Takes one container through its life, and checks the rules after each step.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};

use cnm_tests::connectivity::allow_lists::Surroundings;
use cnm_tests::connectivity::listed_names::start_internet;
use cnm_tests::{Namespace, Plugins, Sandbox};

use super::networks::{ADDRESSES, Kind, NAMES, Network, PUBLIC, REMOTE, STATION, STATION_V6};
use super::traffic::{BRIEF, Connection, PATIENT, ask};
use crate::test_host::TestHost;

/// The networks in which the container publishes its ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Publishers {
    First,
    Second,
    Both,
}

/// Which release starts the container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Current,
    Upgraded,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Case {
    pub(super) kinds: [Kind; 2],
    pub(super) publishers: Publishers,
    pub(super) start: Start,
}

impl Case {
    fn networks(&self) -> Vec<Network> {
        let publishes = [self.publishers != Publishers::Second, self.publishers != Publishers::First];
        Vec::from_iter((0..2).map(|position| Network::new(self.kinds[position], position, publishes[position])))
    }

    /// A macvlan publishes no ports.
    pub(super) fn is_possible(&self) -> bool {
        self.networks().iter().all(|network| !(network.kind == Kind::Macvlan && network.publishes))
    }

    pub(super) fn run(self) {
        eprintln!("{self:?}");
        let host = TestHost::new();
        let around = Surroundings::new(&host);
        let _dns_server = start_internet(&host, &around);
        // The router reaches this address of the host from outside of the LAN.
        around.lan.router.run(&format!("ip route add 203.0.113.10 via 10.1.2.10 src {REMOTE}"));
        host.set_sysctl("net/ipv4/icmp_ratelimit", "0");
        let app = host.sandbox("app");
        for place in [&host as &Namespace, &app] {
            // Red Hat's default drops more than Debian's.
            let is_strict = self.publishers != Publishers::First;
            place.set_sysctl("net/ipv4/conf/all/rp_filter", if is_strict { "1" } else { "2" });
        }

        let _echo = app.echo_on(80);
        let listen = |place: &Namespace| place.enter(|| TcpListener::bind(("::", 81))).unwrap();
        let (inside, outside) = (listen(&app), listen(&around.lan.router));
        let mut scenario = Scenario { host: &host, around: &around, app, inside, outside, networks: self.networks() };
        scenario.start(self.start);
        scenario.assert_rules("the start");

        scenario.assert_takes_nothing_away("repair");
        host.run("nft flush ruleset");
        host.cnm("repair");
        scenario.assert_rules("a flush");

        scenario.close_first_gateway();
        scenario.assert_rules("an update");

        host.cnm(&format!("disconnect {} app", scenario.networks.remove(0).name));
        scenario.assert_rules("a disconnection");
        let state =
            ["ip rule", "ip -6 rule", "ip route show table all", "nft list tables"].map(|line| scenario.app.run(line));
        // The numbers of cnm's routing tables begin with 101.
        assert!(
            ["lookup 101", "table 101", "cnm-responses", "cnm-clients"]
                .iter()
                .all(|word| !state.concat().contains(word)),
            "{state:#?}"
        );
    }
}

struct Scenario<'a> {
    host: &'a TestHost,
    around: &'a Surroundings,
    app: Sandbox,
    /// The container's port 81, which is published as 8081.
    inside: TcpListener,
    /// Port 81 of all destinations.
    outside: TcpListener,
    /// The networks that the container is in.
    networks: Vec<Network>,
}

impl Scenario<'_> {
    fn start(&self, start: Start) {
        let cnm = |line: &str| match start {
            Start::Current => drop(self.host.cnm(line)),
            Start::Upgraded => {
                let released = Plugins::last_release();
                let directory = released.directory();
                self.host.run(&format!("env NETCONFPATH=/run/conf CNI_PATH={directory} {directory}/cnm {line}"));
            }
        };
        for network in &self.networks {
            network.create(self.host, &cnm);
            let ports = if network.publishes { "-p 8080:80 -p 8080:80/udp -p 8081:81" } else { "" };
            cnm(&format!("connect {} app {ports}", network.name));
        }
        if start == Start::Upgraded {
            self.assert_takes_nothing_away("upgrade --from 0.9.0");
        }
    }

    /// Returns each client's address, its machine, and the host's address that it uses.
    fn clients(&self) -> [(&'static str, &Namespace, &'static str); 3] {
        let lan = &self.around.lan;
        [
            (STATION, &lan.station, "10.1.2.10"),
            (STATION_V6, &lan.station, "fd00:1:2::10"),
            (REMOTE, &lan.router, "203.0.113.10"),
        ]
    }

    /// Whether a network that leads out publishes the port, and each such network admits the client.
    fn admits(&self, client: &str) -> bool {
        let publishers = || self.networks.iter().filter(|network| network.publishes && !network.is_internal());
        publishers().any(|network| network.has_ipv6() || !client.contains(':'))
            && publishers().all(|network| network.allow_from.as_ref().is_none_or(|list| list.contains(&client)))
    }

    fn connect_clients(&self) -> Vec<Connection> {
        let connections = self.clients().into_iter().filter_map(|(_, machine, address)| {
            Connection::open(machine, SocketAddr::new(address.parse().unwrap(), 8081), &self.inside, BRIEF)
        });
        connections.collect()
    }

    /// Returns a connection to each destination that the container reaches.
    fn connect_outwards(&self) -> BTreeMap<&'static str, Connection> {
        let mut destinations = [&[PUBLIC][..], &ADDRESSES].concat();
        destinations.extend(NAMES.into_iter().filter(|name| self.entries().any(|(_, entry)| entry == *name)));
        let connect = |destination| Some((destination, Connection::open_from(&self.app, destination, &self.outside)?));
        destinations.into_iter().filter_map(connect).collect()
    }

    /// Returns the entries of all lists, each with its network.
    fn entries(&self) -> impl Iterator<Item = (&Network, &'static str)> {
        self.networks.iter().flat_map(|network| {
            let lists = network.allow_to.iter().chain(&network.allow_from);
            lists.flatten().map(move |entry| (network, *entry))
        })
    }

    /// Rule 2: the open connections stay, and the same ones can be opened again.
    fn assert_takes_nothing_away(&self, command: &str) {
        let mut inbound = self.connect_clients();
        // 0.6.0 lets a client past the list of one network.
        inbound.retain(|connection| self.admits(&connection.client().to_string()));
        let outbound = self.connect_outwards();
        let output = self.host.run_cnm(command);
        assert!(output.status.success() && !output.error_text().contains("could not"), "{}", output.error_text());

        for connection in inbound.iter().chain(outbound.values()) {
            assert!(connection.carries(), "{command} has ended the connection {}", connection.name);
        }
        let reached = self.connect_outwards();
        for destination in outbound.keys() {
            assert!(reached.contains_key(destination), "{command} has taken {destination} away");
        }
    }

    /// Gives the first network that leads out `allowTo=none`, which must end no client's connection.
    fn close_first_gateway(&mut self) {
        let inbound = self.connect_clients();
        let can_close = |network: &&mut Network| !network.is_internal() && network.kind != Kind::Macvlan;
        let Some(network) = self.networks.iter_mut().find(can_close) else { return };
        self.host.cnm(&format!("network update {} -o allowTo=none", network.name));
        network.allow_to = Some(Vec::new());
        for connection in inbound {
            assert!(connection.carries(), "allowTo has ended the connection {}", connection.name);
        }
    }

    fn assert_rules(&self, step: &str) {
        // Rule 1. The server also sees who the client is.
        for (client, machine, address) in self.clients() {
            let expected = self.admits(client).then(|| client.parse().unwrap());
            let target = SocketAddr::new(address.parse().unwrap(), 8080);
            let seen = ask(machine, target, if expected.is_some() { PATIENT } else { BRIEF });
            assert_eq!(seen, [expected; 2], "TCP and UDP from {client} after {step}");
        }
        if let Some(network) = self.networks.iter().find(|network| network.kind == Kind::Macvlan) {
            let seen = ask(&self.around.lan.station, self.macvlan_address(network), PATIENT);
            assert_eq!(seen, [STATION.parse().ok(); 2], "the container's own address in the LAN after {step}");
        }

        let reached = self.connect_outwards();
        for destination in reached.keys() {
            assert!(self.networks.iter().any(|network| network.allows(destination)), "{destination} after {step}");
        }
        let leads_out = |network: &Network| !network.is_internal() && network.allow_to != Some(Vec::new());
        assert_eq!(!reached.is_empty(), self.networks.iter().any(leads_out), "the way out after {step}");

        // Rule 3. An entry works, or else status names it.
        let status = self.host.cnm_json("status");
        let warnings = Vec::from_iter(status["warnings"].as_array().unwrap().iter().map(ToString::to_string));
        for (network, entry) in self.entries() {
            let works = match network.allow_from {
                Some(ref list) if list.contains(&entry) => !network.publishes || self.admits(entry),
                _ => reached.contains_key(if entry == "internet" { PUBLIC } else { entry }),
            };
            let names_entry = |warning: &String| {
                let message = warning.split("\"msg\"").nth(1).unwrap_or_default();
                message.contains(&format!("network {}:", network.name)) && message.contains(entry)
            };
            assert_eq!(warnings.iter().any(names_entry), !works, "{entry} after {step}: {warnings:#?}");
        }
        assert!(!warnings.concat().contains("--unset") && !warnings.concat().contains("cnm repair"), "{warnings:#?}");
    }

    fn macvlan_address(&self, network: &Network) -> SocketAddr {
        let link = if network.name == "first" { "eth0" } else { "eth1" };
        let address = self.app.addresses(link).iter().map(|address| address.address.addr()).find(|ip| ip.is_ipv4());
        SocketAddr::new(address.unwrap(), 80)
    }
}
