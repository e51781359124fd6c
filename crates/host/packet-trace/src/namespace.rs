//! Reads the links, addresses, routes, neighbours and sockets of the host or a container, to explain the path of a
//! traced packet.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::{fs, io};

use cni_protocol::{Code, Error};
use ipnet::IpNet;
use itertools::Itertools;
use linux::neighbour::{self, Entry, ListedEntry};
use linux::routing_table::{ChosenRoute, Packet, RoutingTable};
use linux::{Linux, Sandbox};
use model::{ALL_LINKS, Kernel, Link, LinkKind, Mac, Netns};
use netlink::Netlink;
use system::message::quote;
use system::running::{self, RunningProcess};

use crate::probe::Protocol;
use crate::tracer::{MatchedRule, RulePrinter};

/// A container, pod or sandbox on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Container {
    /// The name by which the user knows the container.
    pub name: String,
    /// The path of the container's network namespace.
    pub netns: String,
    /// The container's addresses in all its networks.
    pub addresses: Vec<IpAddr>,
    /// The name of the network of each address, as far as it is known.
    pub networks: BTreeMap<IpAddr, String>,
    /// Set if the container has no outside access, because all its networks have the option `internal`. The value is
    /// the name of one of those networks, for the message that explains a missing route.
    pub internal_network: Option<String>,
}

/// An opened network namespace. Its links and addresses are read once.
#[derive(Debug, Default)]
pub struct Namespace {
    /// The name for messages: `the host`, or the name of the container.
    pub(crate) name: String,
    /// The path of a container's network namespace. `None` for the host.
    pub(crate) netns: Option<String>,
    /// The handle for entering a container's network namespace. `None` for the host.
    sandbox: Option<Sandbox>,
    /// A copy of [`Container::internal_network`]. `None` for the host.
    pub(crate) internal_network: Option<String>,
    /// The links, by index.
    pub links: BTreeMap<u32, Link>,
    /// Each address with the index of its link.
    pub addresses: Vec<(u32, IpNet)>,
    printer: RefCell<RulePrinter>,
}

impl Namespace {
    /// Opens the host's network namespace.
    pub fn host() -> Result<Self, Error> {
        let mut kernel = Linux::open(None)?;
        Ok(Self::new("the host", kernel.select_links(&|_| true)?, kernel.all_addresses(Netns::Host)?))
    }

    /// Opens a container's network namespace.
    pub fn of(container: &Container) -> Result<Self, Error> {
        let Container { name, netns, .. } = container;
        let open = || {
            Sandbox::open(netns).map_err(|error| {
                Error::new(Code::InvalidNetns, format!("cannot open the network namespace {netns} of {name}: {error}"))
            })
        };
        let mut kernel = Linux::open(Some(open()?))?;
        let namespace =
            Self::new(name, kernel.links(Netns::Sandbox, ALL_LINKS)?, kernel.all_addresses(Netns::Sandbox)?);
        let internal_network = container.internal_network.clone();
        Ok(Self { netns: Some(netns.clone()), sandbox: Some(open()?), internal_network, ..namespace })
    }

    fn new(name: &str, links: Vec<Link>, addresses: Vec<(u32, IpNet)>) -> Self {
        let links = links.into_iter().map(|link| (link.index, link)).collect();
        Self { name: name.into(), links, addresses, ..Self::default() }
    }

    pub(crate) const fn is_host(&self) -> bool {
        self.sandbox.is_none()
    }

    /// Returns `on the host` or `in NAME`, for a sentence.
    pub(crate) fn place(&self) -> String {
        format!("{} {}", if self.is_host() { "on" } else { "in" }, self.name)
    }

    /// Returns a shell command that runs a program in this namespace. The `words` are quoted, because a container
    /// chooses the names of its links.
    pub(crate) fn command(&self, words: &[&str]) -> String {
        let nsenter = self.netns.iter().flat_map(|netns| ["nsenter".into(), quote(&format!("--net={netns}"))]);
        nsenter.chain(words.iter().map(|word| quote(word))).join(" ")
    }

    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> Result<T, Error> {
        match &self.sandbox {
            Some(sandbox) => Ok(sandbox.run(work)?),
            None => Ok(work()),
        }
    }

    /// Returns the name of the link with this index, or `?`.
    pub fn link_name(&self, index: u32) -> &str {
        self.links.get(&index).map_or("?", |link| &link.name)
    }

    /// Returns the link with this name. For a bridge port, returns the bridge, which has the addresses and routes.
    #[must_use]
    pub fn routing_device(&self, name: &str) -> Option<&Link> {
        let link = self.links.values().find(|link| link.name == name)?;
        if link.port.is_some() { self.links.get(&link.master) } else { Some(link) }
    }

    /// Returns the link that has this address.
    #[must_use]
    pub fn link_with(&self, address: IpAddr) -> Option<&Link> {
        let (index, _) = self.addresses.iter().find(|(_, assigned)| assigned.addr() == address)?;
        self.links.get(index)
    }

    /// Returns one of this namespace's addresses with its prefix length.
    #[must_use]
    pub fn find_address(&self, address: IpAddr) -> Option<IpNet> {
        self.addresses.iter().map(|(_, assigned)| *assigned).find(|assigned| assigned.addr() == address)
    }

    /// Returns a link that has a gateway address, and is on the segment of the container with this `veth`.
    pub fn find_gateway_link(&self, veth: &Link, is_gateway: impl Fn(IpAddr) -> bool) -> Option<&Link> {
        let gateways = self.addresses.iter().filter(|(_, assigned)| is_gateway(assigned.addr()));
        gateways.filter_map(|(index, _)| self.links.get(index)).find(|link| self.is_on_same_segment(link, veth))
    }

    /// Returns the link whose subnet contains this address.
    #[must_use]
    pub fn link_to_neighbour(&self, address: IpAddr) -> Option<&Link> {
        let (index, _) = self.addresses.iter().find(|(_, assigned)| assigned.contains(&address))?;
        self.links.get(index)
    }

    /// Returns this namespace's end of a veth pair whose other end is `veth`.
    #[must_use]
    pub fn peer_of(&self, veth: &Link) -> Option<&Link> {
        // A veth's `parent` is its peer's index. An unrelated link in this namespace may have the same index, so also
        // check that the link's own `parent` points back to `veth`.
        self.links.get(&veth.parent).filter(|peer| veth.kind == LinkKind::Veth && peer.parent == veth.index)
    }

    /// Returns the addresses that other machines could use: all except loopback and IPv6 link-local addresses.
    #[must_use]
    pub fn global_addresses(&self) -> Vec<IpAddr> {
        let mut addresses = Vec::from_iter(self.addresses.iter().map(|(_, address)| address.addr()));
        addresses.retain(|address| !address.is_loopback());
        addresses.retain(|address| !matches!(address, IpAddr::V6(address) if address.is_unicast_link_local()));
        addresses
    }

    pub(crate) fn routing_table(&self) -> Result<RoutingTable, Error> {
        Ok(self.run(RoutingTable::open)??)
    }

    /// Looks up the route that this namespace uses for its own packets to `destination`.
    pub fn route_to(&self, destination: IpAddr) -> Result<Option<ChosenRoute>, Error> {
        Ok(self.routing_table()?.route(Packet::to(destination))?)
    }

    /// Returns the link through which this namespace's own packets to `destination` leave.
    pub fn link_towards(&self, destination: IpAddr) -> Result<Option<&Link>, Error> {
        Ok(self.route_to(destination)?.and_then(|route| self.links.get(route.links.first()?)))
    }

    /// Returns the source address that the kernel chooses for `destination`. `None` if there is no route.
    #[must_use]
    pub fn source_towards(&self, destination: IpAddr) -> Option<IpAddr> {
        // The port is arbitrary, because no packet is sent.
        const DISCARD_PORT: u16 = 9;
        Some(self.connect_udp(destination, DISCARD_PORT).and_then(|socket| socket.local_addr()).ok()?.ip())
    }

    /// Returns the address at which `client` should reach this namespace. Unlike [`Self::source_towards`], it avoids
    /// temporary IPv6 addresses.
    pub fn address_for(&self, client: IpAddr) -> Option<IpAddr> {
        self.run(|| linux::stable_source(client)).ok()?.ok()
    }

    /// Opens a UDP socket in this namespace, and connects it to `address` and `port`. Connecting sends no packet.
    pub(crate) fn connect_udp(&self, address: IpAddr, port: u16) -> io::Result<UdpSocket> {
        let any = if address.is_ipv6() { IpAddr::from([0u8; 16]) } else { IpAddr::from([0u8; 4]) };
        let socket = self.run(|| UdpSocket::bind((any, 0))).map_err(io::Error::other)??;
        socket.connect((address, port))?;
        Ok(socket)
    }

    /// Reads a file below `/proc` as this namespace sees it. Returns an empty string if that fails.
    pub(crate) fn read_proc(&self, path: &str) -> String {
        let text = self.run(|| fs::read_to_string(format!("/proc/{path}")).unwrap_or_default());
        text.unwrap_or_default().trim().to_owned()
    }

    /// Whether a table of the legacy iptables is loaded for the family of `address`.
    pub(crate) fn has_legacy_iptables(&self, address: IpAddr) -> bool {
        let file = if address.is_ipv6() { "ip6_tables_names" } else { "ip_tables_names" };
        !self.read_proc(&format!("thread-self/net/{file}")).is_empty()
    }

    /// Lists the resolved neighbours, and the forwarding entries of bridges and VXLAN devices.
    pub(crate) fn neighbour_tables(&self) -> Result<Vec<ListedEntry>, Error> {
        let listed = self.run(|| neighbour::list_all(&mut Netlink::open(netlink::ROUTE)?))?;
        listed.map_err(|refusal| netlink::refused("list neighbours", refusal).into())
    }

    /// Lists the hosts to which the forwarding entries of a VXLAN device lead.
    pub fn tunnel_peers(&self, device: &Link) -> Result<Vec<IpAddr>, Error> {
        let peers = self.neighbour_tables()?.into_iter().filter_map(|listed| match listed.entry {
            Entry::Tunnel { vtep, .. } if listed.link == device.index && !vtep.is_multicast() => Some(vtep),
            _ => None,
        });
        Ok(peers.collect())
    }

    /// Lists the addresses that have answered ARP or neighbour discovery, each with the index of its link.
    pub fn neighbours(&self) -> Result<Vec<(u32, IpAddr)>, Error> {
        let neighbours = self.neighbour_tables()?.into_iter().filter_map(|listed| match listed.entry {
            Entry::Neighbour { ip, .. } => Some((listed.link, ip)),
            _ => None,
        });
        Ok(neighbours.collect())
    }

    /// Whether `link` is on the same Ethernet segment as a container. `veth` is this namespace's end of the container's
    /// veth pair. Besides `veth` itself and the bridge, that includes one end of a second veth pair, whose other end is
    /// a port of the container's bridge. An example is `<bridge>.<vlan>`, the link that has the gateway address in a
    /// network with a VLAN.
    #[must_use]
    pub fn is_on_same_segment(&self, link: &Link, veth: &Link) -> bool {
        if link.index == veth.index || link.index == veth.master {
            return true;
        }
        veth.master != 0
            && link.parent_netns.is_none()
            && self.links.get(&link.parent).is_some_and(|peer| peer.master == veth.master)
    }

    /// Lists the listeners of both address families. ICMP has none.
    #[must_use]
    pub fn listeners(&self, protocol: Protocol) -> Vec<Listener> {
        if protocol == Protocol::Icmp {
            return Vec::new();
        }
        let sockets = self.run(|| linux::list_sockets(&protocol.to_string()).unwrap_or_default()).unwrap_or_default();
        let without_peer = sockets.into_iter().filter(|socket| !socket.has_peer());
        without_peer
            .map(|socket| Listener { address: socket.local, waiting: socket.waiting, inode: socket.inode })
            .collect()
    }

    /// Returns a firewall rule as iptables or nft prints it.
    pub(crate) fn print_rule(&self, rule: &MatchedRule) -> Result<String, Error> {
        self.run(|| self.printer.borrow_mut().print(rule))
    }
}

/// Returns the MAC address that the neighbour `entries` have for `address`.
pub(crate) fn find_neighbour(entries: &[ListedEntry], address: IpAddr) -> Option<Mac> {
    entries.iter().find_map(|listed| match listed.entry {
        Entry::Neighbour { ip, mac } if ip == address => Some(mac),
        _ => None,
    })
}

/// A TCP socket that listens, or a UDP socket without a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listener {
    /// The address and port to which the socket is bound.
    pub address: SocketAddr,
    /// For TCP, the number of connections that the server has not accepted yet.
    pub(crate) waiting: u32,
    inode: u64,
}

impl Listener {
    /// Describes a socket of which only the address is known.
    #[must_use]
    pub const fn at(address: SocketAddr) -> Self {
        Self { address, waiting: 0, inode: 0 }
    }

    /// Whether the socket's address matches a packet's destination. A socket on `::` usually also gets IPv4 packets.
    #[must_use]
    pub fn accepts(&self, destination: SocketAddr) -> bool {
        let address = self.address.ip();
        let is_wildcard = address.is_unspecified() && (address.is_ipv6() || destination.is_ipv4());
        self.address.port() == destination.port() && (is_wildcard || address == destination.ip())
    }

    /// Finds a process that has the socket open. `None` if no such process is visible.
    #[must_use]
    pub fn find_process(&self) -> Option<RunningProcess> {
        let socket = format!("socket:[{}]", self.inode);
        running::list().ok()?.find(|process| {
            let mut descriptors = fs::read_dir(process.path("fd")).into_iter().flatten().flatten();
            descriptors.any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == Path::new(&socket)))
        })
    }
}
