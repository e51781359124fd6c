//! Docker's own DNS server in a container whose queries the resolver takes first.
//!
//! Docker gets the queries for all names that cnm does not know. It also keeps the names of the container's other
//! networks: `db` in a bridge network of Docker must not turn into some `db` on another host of the overlay.
//!
//! Docker responds at once if it has a name, and otherwise asks upstream servers, which may never respond. So silence
//! alone says nothing. A *control query*, which Docker answers itself, shows whether it is late.

mod files;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use ipnet::{IpNet, Ipv4Net};
use linux::Linux;
use model::{DOCKER_GATEWAY_BRIDGE, Kernel, KernelError, Netns};
use resolver_client::RESOLVER_ADDRESS;
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

use self::files::SavedNetworks;
use crate::forward::{Attempt, Exchange, forward};
use crate::message::{A, Query, first_address};
use crate::network::NetworkIndex;
use crate::networks::foreign_addresses::list_on_bridge;
use crate::upstream::{DNS_PORT, Origin, Upstream};

/// How long the list of a container's other networks is used before it is read again.
const SUBNETS_LIFETIME: Duration = Duration::from_millis(100);
/// How long Docker may still take to say that it has a name, after it has answered the control query.
const FIRST_DELAY: Duration = Duration::from_millis(250);
/// Replaces `FIRST_DELAY` for a name that Docker did not have last time, if the control query was faster than this.
const REPEATED_DELAY: Duration = Duration::from_millis(10);
/// How long a query waits for a late Docker. Clients wait five seconds.
const LATE_TIMEOUT: Duration = Duration::from_secs(3);
/// Replaces `LATE_TIMEOUT` after Docker has missed that timeout, until it responds again.
const SILENT_TIMEOUT: Duration = Duration::from_millis(300);
/// The maximum number of names for which Docker's last response is remembered.
const MAX_REMEMBERED: usize = 4096;

/// How long the content of Docker's files is used before they are read again.
const FILES_LIFETIME: Duration = Duration::from_secs(2);

thread_local! {
    /// The last read of Docker's files, which all containers share.
    static SAVED_NETWORKS: RefCell<Option<(Option<SavedNetworks>, Instant)>> = const { RefCell::new(None) };
}

/// Docker's DNS server in one container.
#[derive(Debug)]
pub(crate) struct DockerServer {
    upstream: Rc<Upstream>,
    /// The container's addresses, and when they were read. `None` until a read has succeeded.
    addresses: RefCell<Option<(Addresses, Instant)>>,
    /// For each name, whether Docker has last said that it is in another network.
    had_name: RefCell<HashMap<String, bool>>,
    /// Whether Docker has not responded to the last query of [`Self::has_name`].
    is_silent: Cell<bool>,
}

/// The IPv4 addresses of a container.
#[derive(Debug, Clone, Default)]
struct Addresses {
    /// The addresses in cnm's networks.
    in_cnms: Vec<Ipv4Addr>,
    /// The addresses in other networks, except Docker's gateway network, with their prefix lengths.
    in_others: Vec<Ipv4Net>,
}

impl DockerServer {
    pub(crate) fn new(upstream: &Rc<Upstream>) -> Self {
        let upstream = Rc::clone(upstream);
        Self { upstream, addresses: RefCell::default(), had_name: RefCell::default(), is_silent: Cell::new(false) }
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
    /// stays. `None` if there is none.
    pub(crate) fn has_other_networks(&self, socket: &Weak<UdpSocket>, networks: &[Rc<NetworkIndex>]) -> Option<bool> {
        let mut addresses = self.addresses.borrow_mut();
        if addresses.as_ref().is_none_or(|(_, read_at)| read_at.elapsed() > SUBNETS_LIFETIME)
            && let Some(socket) = socket.upgrade()
            && let Ok(current) = read_addresses(&socket, networks)
        {
            *addresses = Some((current, Instant::now()));
        }
        addresses.as_ref().map(|(addresses, _)| !addresses.in_others.is_empty())
    }

    /// Asks Docker whether a container in one of the other networks has the queried name. `None` if that is unknown.
    ///
    /// While dockerd does not answer, its earlier response or its files can still show that it lacks the name.
    pub(crate) async fn has_name(&self, query: &Query, socket: &Weak<UdpSocket>) -> Option<bool> {
        let had_name = self.had_name.borrow().get(&query.name).copied();
        let wait =
            if self.is_silent.get() && self.is_known_to_lack(&query.name) { SILENT_TIMEOUT } else { LATE_TIMEOUT };
        let has_name = timeout(wait, self.ask(query, socket, had_name)).await.ok().flatten();
        self.is_silent.set(has_name.is_none());
        let Some(has_name) = has_name else { return self.is_known_to_lack(&query.name).then_some(false) };

        let mut remembered = self.had_name.borrow_mut();
        if remembered.len() >= MAX_REMEMBERED {
            remembered.clear();
        }
        remembered.insert(query.name.clone(), has_name);
        Some(has_name)
    }

    fn is_known_to_lack(&self, name: &str) -> bool {
        let Some((addresses, _)) = &*self.addresses.borrow() else { return false };
        let addresses = Vec::from_iter(addresses.in_others.iter().map(|address| IpAddr::V4(address.addr())));
        let in_files = SAVED_NETWORKS.with_borrow_mut(|cache| {
            cache.take_if(|(_, read_at)| read_at.elapsed() > FILES_LIFETIME);
            let (networks, _) = cache.get_or_insert_with(|| (SavedNetworks::read(), Instant::now()));
            networks.as_ref()?.has_name(&addresses, name)
        });
        in_files.or_else(|| self.had_name.borrow().get(name).copied()) == Some(false)
    }

    /// Waits until Docker has responded to the query, or has evidently passed it on. `None` if nothing listens.
    async fn ask(&self, query: &Query, socket: &Weak<UdpSocket>, had_name: Option<bool>) -> Option<bool> {
        let (addresses, _) = self.addresses.borrow().clone()?;
        // Ask for an IPv4 address: an empty response to another type does not say whose name it is.
        let response = self.exchange(&Rc::new(query.with_kind(A)), socket);

        // Docker has a reverse name for each address that it has given the container, except in its default network.
        let others = addresses.in_others.iter().map(Ipv4Net::addr);
        let own_addresses = addresses.in_cnms.iter().copied().chain(others);
        let controls = own_addresses.map(|address| self.attempt(&Rc::new(query.reverse(address)), socket)).collect();
        let passed_on = async {
            let start = Instant::now();
            forward(controls).await?;
            let is_prompt = start.elapsed() < REPEATED_DELAY;
            sleep(if had_name == Some(false) && is_prompt { REPEATED_DELAY } else { FIRST_DELAY }).await;
            Some(false)
        };

        tokio::select! {
            biased;
            response = response => {
                let address = first_address(&response.ok()?);
                Some(address.is_some_and(|address| addresses.in_others.iter().any(|subnet| subnet.contains(&address))))
            }
            has_name = passed_on => has_name,
        }
    }
}

/// Reads the addresses of the container in which `socket` is. `networks` are its networks of cnm.
fn read_addresses(socket: &UdpSocket, networks: &[Rc<NetworkIndex>]) -> Result<Addresses, KernelError> {
    let gateways = list_on_bridge(DOCKER_GATEWAY_BRIDGE)?;
    let addresses = linux::run_in_netns_of(socket.as_fd(), || Linux::open(None)?.all_addresses(Netns::Host));
    let addresses = addresses.map_err(|error| KernelError::io("enter the container", &error))??;

    let mut sorted = Addresses::default();
    for (_, address) in addresses {
        let ip = address.addr();
        let IpNet::V4(address) = address else { continue };
        if ip.is_loopback() {
            continue;
        }
        if networks.iter().any(|network| network.has_container_at(ip)) {
            sorted.in_cnms.push(address.addr());
        } else if !gateways.iter().any(|gateway| gateway.contains(&ip)) {
            sorted.in_others.push(address);
        }
    }
    Ok(sorted)
}
