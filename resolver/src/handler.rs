//! Answers or forwards the queries of one sandbox, or of one gateway.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};

use tokio::net::UdpSocket;

use crate::forward::{Attempt, forward};
use crate::limit::{Client, Limit, Permit};
use crate::lookup::{Lookup, look_up};
use crate::message::{Invalid, Query, Rcode, Transport};
use crate::network::Network;
use crate::networks::Networks;
use crate::upstream::{HealthByServer, Origin, PORT, Upstream};

/// The queries of one container that may be forwarded at the same time. More get SERVFAIL. Docker has the same number.
const MAX_FORWARDED: usize = 1024;
/// The TCP connections of one container at the same time.
const MAX_CONNECTIONS: usize = 100;

/// Where the sockets of a handler are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// In the network namespace of one container.
    Sandbox,
    /// On the host, where each address is another container.
    Gateway,
}

/// Handles the queries that arrive at some sockets.
#[derive(Debug)]
pub(crate) struct Handler {
    place: Place,
    /// The file names of the networks whose containers are known here.
    network_names: RefCell<Vec<String>>,
    networks: Rc<Networks>,
    upstream: Rc<Upstream>,
    /// The health of the servers that are asked from the sandbox.
    health: HealthByServer,
    forwarded: Limit,
    connections: Limit,
}

/// What to do with a message.
pub(crate) enum Reply {
    /// Send this response.
    Response(Vec<u8>),
    /// Wait for the upstream servers.
    Forward(Forwarding),
    /// It is no query.
    Nothing,
}

/// A query for the upstream servers.
pub(crate) struct Forwarding {
    query: Rc<Query>,
    attempts: Vec<Attempt>,
    /// The name exists, whatever they say.
    name_exists: bool,
    _permit: Option<Permit>,
}

impl Handler {
    pub(crate) fn new(place: Place, names: Vec<String>, networks: &Rc<Networks>, upstream: &Rc<Upstream>) -> Rc<Self> {
        Rc::new(Self {
            place,
            network_names: RefCell::new(names),
            networks: Rc::clone(networks),
            upstream: Rc::clone(upstream),
            health: HealthByServer::default(),
            forwarded: Limit::new(MAX_FORWARDED),
            connections: Limit::new(MAX_CONNECTIONS),
        })
    }

    /// Changes the networks whose containers are known here.
    pub(crate) fn set_networks(&self, names: Vec<String>) {
        *self.network_names.borrow_mut() = names;
    }

    /// Counts a new TCP connection. `None` if its container has too many, or if it gets no responses here.
    pub(crate) fn admit_connection(&self, peer: SocketAddr) -> Option<Permit> {
        self.networks_of(peer)?;
        self.connections.acquire(self.client(peer))
    }

    /// The networks whose names a client may ask for. `None` if it gets no responses: a gateway answers only the
    /// containers of its networks, and the host.
    fn networks_of(&self, peer: SocketAddr) -> Option<Vec<Rc<Network>>> {
        let mut networks = self.networks.get_all(&self.network_names.borrow());
        if self.place == Place::Sandbox {
            return Some(networks);
        }
        let is_member = |network: &Rc<Network>| network.has_container_at(peer.ip());
        if networks.iter().any(is_member) {
            networks.retain(is_member);
            return Some(networks);
        }
        let is_gateway = networks.iter().any(|network| network.servers.contains(&peer.ip()));
        (is_gateway || linux::is_own_address(peer.ip()) == Ok(true)).then_some(networks)
    }

    fn client(&self, peer: SocketAddr) -> Client {
        (self.place == Place::Gateway).then(|| peer.ip())
    }

    /// Handles a message. `listening` is a socket of the network namespace in which it has arrived.
    pub(crate) fn reply(
        &self,
        message: &[u8],
        transport: Transport,
        peer: SocketAddr,
        listening: &Weak<UdpSocket>,
    ) -> Reply {
        let Some(networks) = self.networks_of(peer) else { return Reply::Nothing };
        let query = match Query::parse(message, transport) {
            Ok(query) => query,
            Err(Invalid::NoQuery) => return Reply::Nothing,
            Err(Invalid::Rejected(response)) => return Reply::Response(response),
        };
        // A forwarded query that has come back must not go round, and must not find the names of another network.
        if self.upstream.has_sent(&query, peer) {
            return self.reply_to_own_query(query, &networks);
        }

        let name_exists = match look_up(&query, &networks) {
            Lookup::Response(response) => return Reply::Response(response),
            Lookup::OtherRecords => true,
            Lookup::Unknown => false,
        };

        let query = Rc::new(query);
        let attempts = self.attempts(&query, &networks, listening);
        if attempts.is_empty() {
            return Reply::Response(query.response(if name_exists { Rcode::NOERROR } else { Rcode::SERVFAIL }, &[]));
        }
        match self.forwarded.acquire(self.client(peer)) {
            Some(permit) => Reply::Forward(Forwarding { query, attempts, name_exists, _permit: Some(permit) }),
            None => Reply::Response(query.response(Rcode::SERVFAIL, &[])),
        }
    }

    /// Handles a query that this process has forwarded to itself.
    ///
    /// Many configurations name the gateway as their DNS server, although no server of the host listens there. Then the
    /// host's upstream servers are asked, except those that may be a gateway again.
    fn reply_to_own_query(&self, query: Query, networks: &[Rc<Network>]) -> Reply {
        let uses_gateway_as_upstream = |network: &Rc<Network>| !network.internal && network.forwards_only_to_gateways();
        if self.place == Place::Sandbox || !networks.iter().any(uses_gateway_as_upstream) {
            return Reply::Response(query.response(Rcode::SERVFAIL, &[]));
        }

        let mut servers = self.upstream.host_servers();
        servers.retain(|server| server.ip().is_loopback() || linux::is_own_address(server.ip()) != Ok(true));
        let query = Rc::new(query);
        let attempts = servers.into_iter().enumerate().map(|(rank, server)| Attempt {
            rank,
            exchange: self.upstream.exchange(&query, server, Origin::Host),
            health: self.upstream.health.get(server),
        });
        // The first query is counted for its container.
        Reply::Forward(Forwarding { attempts: attempts.collect(), query, name_exists: false, _permit: None })
    }

    /// Chooses the upstream servers: those of the first network that has some, or those of the host.
    ///
    /// The host asks nothing for a container that is only in internal networks. Their own servers are asked from the
    /// sandbox, which reaches no more than the container does. The exception is a server at the network's gateway.
    fn attempts(&self, query: &Rc<Query>, networks: &[Rc<Network>], listening: &Weak<UdpSocket>) -> Vec<Attempt> {
        let is_confined = networks.iter().all(|network| network.internal);
        let with_servers =
            networks.iter().find(|network| network.internal == is_confined && !network.forward.is_empty());
        let servers = match with_servers {
            Some(network) => network.forward.iter().map(|ip| SocketAddr::new(*ip, PORT)).collect(),
            None => self.upstream.host_servers(),
        };

        let mut attempts = Vec::new();
        let mut fallbacks = Vec::new();
        for (rank, server) in servers.into_iter().enumerate() {
            let attempt =
                |origin, health| Attempt { rank, exchange: self.upstream.exchange(query, server, origin), health };
            // A macvlan container cannot reach its host, and queries to a gateway are redirected in the sandbox.
            let is_gateway = with_servers.is_some_and(|network| network.servers.contains(&server.ip()));
            let is_host = || is_gateway || !is_confined && linux::is_own_address(server.ip()) == Ok(true);
            if with_servers.is_some() && self.place == Place::Sandbox && !is_host() {
                let health = self.health.get(server);
                attempts.push(attempt(Origin::Sandbox(listening.clone()), Rc::clone(&health)));
                // Only the host may reach the server, for example if the network has no masquerading.
                if !is_confined && !health.is_reachable.get() {
                    fallbacks.push(attempt(Origin::HostInstead(health), self.upstream.health.get(server)));
                }
            } else if !is_confined || is_gateway {
                attempts.push(attempt(Origin::Host, self.upstream.health.get(server)));
            }
        }
        attempts.extend(fallbacks);
        attempts
    }
}

impl Forwarding {
    /// Asks the upstream servers, and returns the response for the client.
    pub(crate) async fn response(self) -> Vec<u8> {
        match forward(self.attempts).await {
            // A client would conclude that the name has no addresses either (RFC 8020).
            Some(response) if self.name_exists && Rcode::of(&response) == Rcode::NXDOMAIN => {
                self.query.response(Rcode::NOERROR, &[])
            }
            Some(response) => response,
            None => self.query.response(Rcode::SERVFAIL, &[]),
        }
    }
}
