//! Docker's own DNS server in a container whose queries the resolver takes first.
//!
//! Docker gets the queries for all names that cnm does not know. It also keeps the names of the container's other
//! networks: `db` in a bridge network of Docker must not turn into some `db` on another host of the overlay.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use linux::Linux;
use model::{Kernel, KernelError, LinkName, Netns};
use resolver_client::RESOLVER_ADDRESS;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::forward::{Attempt, Exchange};
use crate::message::{A, Query, first_address};
use crate::network::NetworkIndex;
use crate::upstream::{DNS_PORT, Origin, Upstream};

/// The bridge of the interface that Docker adds for the default route. That network has no names.
const GATEWAY_BRIDGE: &str = "docker_gwbridge";
/// How long the list of a container's other networks is used before it is read again.
const SUBNETS_LIFETIME: Duration = Duration::from_millis(100);
/// How long Docker may take to say that it has a name. It responds at once if so, and otherwise asks upstream servers.
const FIRST_TIMEOUT: Duration = Duration::from_millis(250);
/// The timeout for a name that Docker did not have last time.
const REPEATED_TIMEOUT: Duration = Duration::from_millis(10);
/// The maximum number of names for which Docker's last response is remembered.
const MAX_REMEMBERED: usize = 4096;

/// Docker's DNS server in one container.
#[derive(Debug)]
pub(crate) struct DockerServer {
    upstream: Rc<Upstream>,
    /// The subnets of the container's other networks, and when they were read.
    other_subnets: RefCell<(Vec<IpNet>, Option<Instant>)>,
    /// For each name, whether Docker last had it in another network. This decides while dockerd hangs.
    had_name: RefCell<HashMap<String, bool>>,
}

impl DockerServer {
    pub(crate) fn new(upstream: &Rc<Upstream>) -> Rc<Self> {
        let upstream = Rc::clone(upstream);
        Rc::new(Self { upstream, other_subnets: RefCell::default(), had_name: RefCell::default() })
    }

    /// Returns the attempt that passes a query on to Docker. `socket` is a socket in the container.
    pub(crate) fn attempt(&self, query: &Rc<Query>, socket: &Weak<UdpSocket>) -> Attempt {
        Attempt { rank: 0, exchange: self.exchange(query, socket), health: Rc::default() }
    }

    fn exchange(&self, query: &Rc<Query>, socket: &Weak<UdpSocket>) -> Exchange {
        let server = SocketAddr::from((RESOLVER_ADDRESS, DNS_PORT));
        self.upstream.exchange(query, server, Origin::BehindRedirection(socket.clone()))
    }

    /// Whether the container is in a network that is not one of cnm's `networks`. After a failed read, the last result
    /// stays.
    pub(crate) fn has_other_networks(&self, socket: &Weak<UdpSocket>, networks: &[Rc<NetworkIndex>]) -> bool {
        let (subnets, read_at) = &mut *self.other_subnets.borrow_mut();
        if read_at.is_none_or(|time| time.elapsed() > SUBNETS_LIFETIME)
            && let Some(socket) = socket.upgrade()
            && let Ok(current) = read_other_subnets(&socket, networks)
        {
            *subnets = current;
            *read_at = Some(Instant::now());
        }
        !subnets.is_empty()
    }

    /// Asks Docker whether a container in one of the other networks has the queried name.
    pub(crate) async fn has_name(&self, query: &Query, socket: &Weak<UdpSocket>) -> bool {
        let had_name = self.had_name.borrow().get(&query.name).copied();
        let wait = if had_name == Some(false) { REPEATED_TIMEOUT } else { FIRST_TIMEOUT };
        // Ask for an IPv4 address: an empty response to another type does not say whose name it is.
        let has_name = match timeout(wait, self.exchange(&Rc::new(query.with_kind(A)), socket)).await {
            Ok(Ok(response)) => {
                let (subnets, _) = &*self.other_subnets.borrow();
                first_address(&response).is_some_and(|address| subnets.iter().any(|subnet| subnet.contains(&address)))
            }
            Ok(Err(_)) | Err(_) => had_name.unwrap_or(false),
        };

        let mut remembered = self.had_name.borrow_mut();
        if remembered.len() >= MAX_REMEMBERED {
            remembered.clear();
        }
        remembered.insert(query.name.clone(), has_name);
        has_name
    }
}

/// Returns the IPv4 subnets of a container's interfaces, except those in cnm's `networks` and in Docker's gateway
/// network.
fn read_other_subnets(socket: &UdpSocket, networks: &[Rc<NetworkIndex>]) -> Result<Vec<IpNet>, KernelError> {
    let mut host = Linux::open(None)?;
    let gateways = match host.link(Netns::Host, &LinkName::Name(GATEWAY_BRIDGE.into()))? {
        Some(bridge) => host.addresses(Netns::Host, bridge.index)?,
        None => Vec::new(),
    };
    let addresses = linux::run_in_netns_of(socket.as_fd(), || Linux::open(None)?.all_addresses(Netns::Host));
    let addresses = addresses.map_err(|error| KernelError::io("enter the container", &error))??;

    let is_other = |address: &IpNet| {
        let ip = address.addr();
        let is_cnms = networks.iter().any(|network| network.has_container_at(ip));
        ip.is_ipv4() && !ip.is_loopback() && !is_cnms && !gateways.iter().any(|gateway| gateway.contains(&ip))
    };
    Ok(addresses.into_iter().map(|(_, address)| address).filter(is_other).collect())
}
