//! Decides what happens to each DNS query: a container's name is answered directly, and other queries are forwarded to
//! upstream servers.

mod attempts;
mod external;
mod forwarding;
mod limit;
pub(crate) mod lookup;
mod own_servers;
mod permission;

use std::cell::{OnceCell, RefCell};
use std::net::SocketAddr;
use std::rc::{Rc, Weak};

use model::VIRTUAL_PREFIX;
use resolver_client::MAX_SERVICES;
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep};

use self::external::ExternalQuery;
use self::forwarding::Forwarding;
use self::limit::{Client, Limit, Permit};
use self::lookup::{Lookup, Sender, is_in_virtual_domain, look_up};
use self::own_servers::{MAX_HOLD, OwnServersReader, POLL_INTERVAL};
use self::permission::Permission;
use crate::allow_lists::ListWriter;
use crate::docker::DockerServer;
use crate::forward::Attempt;
use crate::message::{Invalid, Query, Rcode, Transport};
use crate::network::NetworkIndex;
use crate::networks::Networks;
use crate::podman::{Aardvark, ContainerResolvConf, PodmanNetworks};
use crate::services::SandboxServices;
use crate::upstream::{HealthByServer, Origin, Upstream};

/// The maximum number of concurrently forwarded queries per container, as in Docker. Further queries get SERVFAIL.
const MAX_FORWARDED: usize = 1024;
/// The maximum number of a container's queries that wait for new virtual addresses: one for each address family.
const MAX_WAITING: usize = 2 * MAX_SERVICES;
/// The maximum number of concurrent TCP connections per container.
const MAX_CONNECTIONS: usize = 100;

/// Where the resolver listens for the DNS queries that a [`Handler`] processes.
#[derive(Debug, strum::EnumIs)]
pub(crate) enum SocketLocation {
    /// In the network namespace of one container, which has these virtual addresses.
    Sandbox(Rc<SandboxServices>),
    /// At a gateway address on the host. The source address of a query identifies the container.
    Gateway,
}

/// From whom a query has arrived, and on which socket.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) peer: SocketAddr,
    pub(crate) transport: Transport,
    /// The UDP socket, also for a query by TCP. It identifies the network namespace. It is a weak reference, because a
    /// forwarded query must not keep the namespace of a deleted container alive.
    pub(crate) socket: Weak<UdpSocket>,
    /// Whether the client has sent the query to Docker's DNS server. Docker may forward the query back to another of
    /// the resolver's sockets, from which it must not be passed to Docker again.
    pub(crate) is_intercepted: bool,
}

/// Handles the DNS queries that arrive in one place: either inside one container's network namespace, or at one gateway
/// address on the host.
#[derive(Debug)]
pub(crate) struct Handler {
    location: SocketLocation,
    /// The networks whose container names this handler resolves. Each string is the name of a network's file in
    /// `/run/cnm-dns/networks`.
    network_names: RefCell<Vec<String>>,
    networks: Rc<Networks>,
    upstream: Rc<Upstream>,
    /// How each upstream server has responded to earlier queries that were sent from the container's network namespace.
    /// For queries from the host's namespace, `upstream.health` has this information.
    health: HealthByServer,
    own_servers: OwnServersReader,
    docker: DockerServer,
    /// Set only for podman's containers.
    pub(crate) resolv_conf: OnceCell<ContainerResolvConf>,
    /// The DNS server of the container's networks with podman's own driver.
    aardvark: RefCell<Option<Rc<Aardvark>>>,
    forwarded: Limit,
    /// Counts the queries that are passed to an engine's server. Each may then also count in `forwarded`.
    passed: Limit,
    waiting: Limit,
    connections: Limit,
}

/// What the listener must do with a received DNS message.
pub(crate) enum Reply {
    /// Send this response.
    Response(Vec<u8>),
    /// The query must be forwarded to upstream servers. [`Handler::complete`] does that.
    Forward(Forwarding),
    /// podman's DNS server must be asked whether it has the name.
    AskPodman(Query, Rc<Aardvark>, Permit),
    /// The query must wait for the rules of a virtual address. [`Handler::complete`] does that.
    Wait(Rc<SandboxServices>, Permit),
    /// The query must wait until the container's own upstream servers are known.
    Hold(Permit),
    /// These allow-lists must record the query, with the container's name, before it gets this response code.
    Refuse(Rc<Query>, Rcode, Vec<(Rc<ListWriter>, String)>, Permit),
    /// Send nothing: the message is not a query, or its sender may not use this resolver.
    Nothing,
}

/// Whether podman's DNS server was asked for a query's name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PodmanName {
    NotAsked,
    Absent,
}

impl Handler {
    pub(crate) fn new(
        location: SocketLocation,
        names: Vec<String>,
        networks: &Rc<Networks>,
        upstream: &Rc<Upstream>,
    ) -> Rc<Self> {
        Rc::new(Self {
            location,
            network_names: RefCell::new(names),
            networks: Rc::clone(networks),
            upstream: Rc::clone(upstream),
            health: HealthByServer::default(),
            own_servers: OwnServersReader::default(),
            docker: DockerServer::new(upstream),
            resolv_conf: OnceCell::new(),
            aardvark: RefCell::default(),
            forwarded: Limit::new(MAX_FORWARDED),
            passed: Limit::new(MAX_FORWARDED),
            waiting: Limit::new(MAX_WAITING),
            connections: Limit::new(MAX_CONNECTIONS),
        })
    }

    pub(crate) fn set_networks(&self, names: Vec<String>) {
        *self.network_names.borrow_mut() = names;
    }

    pub(crate) fn network_names(&self) -> Vec<String> {
        self.network_names.borrow().clone()
    }

    /// Sets the container's networks with podman's own driver. Their DNS server is reached at `port`.
    pub(crate) fn set_podman_networks(&self, networks: &PodmanNetworks, port: u16) {
        *self.aardvark.borrow_mut() = Aardvark::new(networks, port, &self.upstream);
    }

    pub(crate) fn has_connections(&self) -> bool {
        !self.connections.is_unused()
    }

    /// Returns a permit for a new TCP connection, or `None` if the client has too many connections or may not use this
    /// resolver.
    pub(crate) fn admit_connection(&self, peer: SocketAddr) -> Option<Permit> {
        self.networks_of(peer)?;
        self.connections.acquire(self.client(peer))
    }

    /// Returns the networks whose container names the client `peer` may resolve, or `None` if the client must be
    /// ignored.
    ///
    /// At a gateway address, the resolver answers only the host itself and the containers in that gateway's networks.
    fn networks_of(&self, peer: SocketAddr) -> Option<Vec<Rc<NetworkIndex>>> {
        // While one network is unknown, use none. Every query then gets SERVFAIL: the name may be in that network, so
        // it must neither be denied nor be forwarded.
        let mut networks = self.networks.get_all(&self.network_names.borrow()).unwrap_or_default();
        if self.location.is_sandbox() {
            return Some(networks);
        }
        let is_member = |network: &Rc<NetworkIndex>| network.has_container_at(peer.ip());
        if networks.iter().any(is_member) {
            networks.retain(is_member);
            return Some(networks);
        }
        // A query from a gateway address comes from the host.
        let is_gateway = networks.iter().any(|network| network.gateways.contains(&peer.ip()));
        (is_gateway || linux::is_own_address(peer.ip()) == Ok(true)).then_some(networks)
    }

    /// Returns the key that identifies a client for the limits on concurrent queries and connections.
    fn client(&self, peer: SocketAddr) -> Client {
        if self.location.is_sandbox() { None } else { Some(peer.ip()) }
    }

    /// Decides how to respond to a DNS message.
    pub(crate) fn reply(&self, message: &[u8], arrival: &Arrival) -> Reply {
        self.decide(message, arrival, PodmanName::NotAsked)
    }

    fn decide(&self, message: &[u8], arrival: &Arrival, podman_name: PodmanName) -> Reply {
        let Arrival { peer, transport, .. } = *arrival;
        let Some(networks) = self.networks_of(peer) else { return Reply::Nothing };
        let query = match Query::parse(message, transport) {
            Ok(query) => query,
            Err(Invalid::NoQuery) => return Reply::Nothing,
            Err(Invalid::Rejected(response)) => return Reply::Response(response),
        };
        // This resolver receives its own forwarded query if it listens at an upstream server's address. Forwarding that
        // query as usual could cause a loop. Looking up the name could break the isolation of networks: if network A
        // has the gateway of network B as its upstream server, A's containers could resolve B's container names.
        if self.upstream.has_sent(&query, peer) {
            return self.reply_to_own_query(query, &networks);
        }

        let sender = match &self.location {
            SocketLocation::Sandbox(services) => Sender::Sandbox(services),
            SocketLocation::Gateway => Sender::AtGateway(peer.ip()),
        };
        // `networks` is empty if one cannot be read. Do not ask podman then: that network's names have precedence.
        let aardvark = if networks.is_empty() { None } else { self.aardvark.borrow().clone() };
        let asks_podman = podman_name == PodmanName::NotAsked && aardvark.is_some() && Aardvark::may_have_name(&query);
        match (look_up(&query, &networks, sender), aardvark) {
            (Lookup::Pending, _) => self.wait(&query),
            (lookup, _) if arrival.is_intercepted => self.pass_to_docker(query, lookup, &networks, arrival),
            (Lookup::Response(response), _) => Reply::Response(response),
            (Lookup::NoName | Lookup::Unknown, Some(aardvark)) if asks_podman => match self.passed.acquire(None) {
                Some(permit) => Reply::AskPodman(query, aardvark, permit),
                None => Reply::Response(query.response(Rcode::SERVFAIL, &[])),
            },
            (Lookup::NoName, _) => Reply::Response(query.response(Rcode::NXDOMAIN, &[])),
            (lookup @ (Lookup::OtherRecords | Lookup::Unknown), aardvark) => {
                let name_exists = lookup == Lookup::OtherRecords;
                let external = ExternalQuery { name_exists, networks: &networks, aardvark, sender, arrival };
                self.reply_for_external_name(query, &external)
            }
        }
    }

    fn wait(&self, query: &Query) -> Reply {
        match (&self.location, self.waiting.acquire(None)) {
            (SocketLocation::Sandbox(services), Some(permit)) => Reply::Wait(Rc::clone(services), permit),
            _ => Reply::Response(query.response(Rcode::SERVFAIL, &[])),
        }
    }

    /// Waits for the response that a `reply` leads to. The other arguments are the same as for [`Self::reply`].
    pub(crate) async fn complete(&self, mut reply: Reply, message: &[u8], arrival: &Arrival) -> Option<Vec<u8>> {
        let mut podman_name = PodmanName::NotAsked;
        let start = Instant::now();
        loop {
            match reply {
                Reply::Nothing => return None,
                Reply::Response(response) => return Some(response),
                Reply::Forward(forwarding) => return Some(forwarding.response(&self.docker, &arrival.socket).await),
                Reply::Refuse(query, rcode, records, _permit) => {
                    for (list, container) in records {
                        list.save_refusal(container, &query.name).await;
                    }
                    return Some(query.response(rcode, &[]));
                }
                Reply::AskPodman(query, aardvark, _permit) => match aardvark.look_up(&query, &arrival.socket).await {
                    Some(response) => return Some(response),
                    None => podman_name = PodmanName::Absent,
                },
                Reply::Wait(services, _permit) => services.wait_for_turn().await,
                Reply::Hold(_) if start.elapsed() > MAX_HOLD => return None,
                Reply::Hold(_permit) => sleep(POLL_INTERVAL).await,
            }
            reply = self.decide(message, arrival, podman_name);
        }
    }

    /// Handles a query that a container has sent to Docker's DNS server, which takes the place of the upstream servers.
    fn pass_to_docker(&self, query: Query, lookup: Lookup, networks: &[Rc<NetworkIndex>], arrival: &Arrival) -> Reply {
        let socket = &arrival.socket;
        let name_exists = lookup == Lookup::OtherRecords;
        let lookup =
            if lookup == Lookup::NoName { Lookup::Response(query.response(Rcode::NXDOMAIN, &[])) } else { lookup };
        // Docker's other networks have no names of these forms, and none of the addresses in cnm's networks.
        let name = &query.name;
        let is_only_cnms = name.starts_with("tasks.")
            || name.starts_with(VIRTUAL_PREFIX)
            || is_in_virtual_domain(name)
            || name.ends_with(".arpa")
            || networks.iter().any(|network| {
                network.without_network_name(name).is_some_and(|service| !network.replicas(service).is_empty())
            });
        let own_response = match lookup {
            Lookup::Response(response) if is_only_cnms => return Reply::Response(response),
            Lookup::Response(response) => match self.docker.has_other_networks(socket, networks) {
                Some(true) => Some(response),
                Some(false) => return Reply::Response(response),
                None => return Reply::Response(query.response(Rcode::SERVFAIL, &[])),
            },
            Lookup::OtherRecords | Lookup::NoName | Lookup::Unknown | Lookup::Pending => None,
        };

        let Some(permit) = self.passed.acquire(None) else {
            return Reply::Response(query.response(Rcode::SERVFAIL, &[]));
        };
        let query = Rc::new(query);
        let attempts = vec![self.docker.attempt(&query, socket)];
        Reply::Forward(Forwarding { name_exists, own_response, ..Forwarding::new(query, attempts, Some(permit)) })
    }

    /// Handles a query that this resolver has forwarded to itself.
    ///
    /// Many networks configure their own gateway as the upstream server. If no other DNS server listens at the gateway,
    /// the forwarded query arrives at this resolver again. The query is then passed on to the servers in the host's
    /// `resolv.conf`.
    ///
    /// The response is SERVFAIL instead if the network is internal, or if its upstream servers are not just its own
    /// gateways. The same goes for a query that has arrived inside a container's namespace.
    fn reply_to_own_query(&self, query: Query, networks: &[Rc<NetworkIndex>]) -> Reply {
        let forwarding = Permission::read(&query, networks, &self.upstream.allow_lists).unwrap_or_default().forwarding;
        if self.location.is_sandbox() || !forwarding.iter().any(|network| network.forwards_only_to_gateways()) {
            return Reply::Response(query.response(Rcode::SERVFAIL, &[]));
        }

        let mut servers = self.upstream.host_servers();
        // Skip servers at the host's own non-loopback addresses, because they could lead back to this resolver.
        servers.retain(|server| server.ip().is_loopback() || linux::is_own_address(server.ip()) == Ok(false));
        let query = Rc::new(query);
        let attempts = servers.into_iter().enumerate().map(|(rank, server)| Attempt {
            rank,
            exchange: self.upstream.exchange(&query, server, Origin::Host),
            health: self.upstream.health.get(server),
        });
        // Do not count this query against `MAX_FORWARDED`: the container's original query is already counted.
        Reply::Forward(Forwarding::new(Rc::clone(&query), attempts.collect(), None))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use cnm_tests::Host;
    use resolver_client::Directory;
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::testing::while_unreadable;

    /// A query for the address of `db`.
    const QUERY: &[u8] = b"id\x01\0\0\x01\0\0\0\0\0\0\x02db\0\0\x01\0\x01";

    #[test]
    #[ignore = "needs namespaces: make test"]
    fn as_root_a_query_is_not_forwarded_while_one_of_the_containers_networks_is_unknown() {
        const INTERNAL_FILE: &str = "/run/cnm-dns/networks/vault%int";
        let host = Host::new();
        host.write_file("/run/cnm-dns/networks/web", "10.1.0.1\n");
        host.write_file(INTERNAL_FILE, "10.2.0.1\nc0ffee 10.2.0.2  db,tag\n");
        host.write_file("/run/resolv.conf", "nameserver 192.0.2.53\n");
        host.enter(|| {
            let networks = Rc::new(Networks::new(Directory::unlocked()));
            let upstream = Rc::new(Upstream::new("/run/resolv.conf".into()));
            let names = vec!["vault".to_owned(), "web".to_owned()];
            let location = SocketLocation::Sandbox(SandboxServices::new(&networks, unbounded_channel().0));
            let handler = Handler::new(location, names, &networks, &upstream);
            let peer = SocketAddr::from(([127, 0, 0, 1], 4000));
            let arrival = Arrival { peer, transport: Transport::Udp, socket: Weak::new(), is_intercepted: false };
            let rcode = || match handler.reply(QUERY, &arrival) {
                Reply::Response(response) => Some(Rcode::of(&response)),
                _ => None,
            };

            while_unreadable(Path::new(INTERNAL_FILE), || assert_eq!(rcode(), Some(Rcode::SERVFAIL)));
            networks.expire();
            assert_eq!(rcode(), Some(Rcode::NOERROR));
        });
    }
}
