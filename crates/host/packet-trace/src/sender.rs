//! Sends a probe through a raw socket, or injects it so that it seems to have been received on a link.
//!
//! Firewall rules can match the input link and the MAC addresses. So an injected probe must get the same link and MAC
//! addresses as a real packet would.

use std::io;
use std::net::{IpAddr, SocketAddr};

use cni_protocol::Error;
use linux::neighbour::{Entry, ListedEntry};
use linux::{Injector, Linux};
use model::{Kernel, Link, LinkKind, Mac, Vxlan, is_endpoint_group, is_shared_group};
use nix::libc::IPPROTO_RAW;
use socket2::{Domain, Socket, Type};

use crate::namespace::{Container, Namespace, find_neighbour};
use crate::probe::{Role, Signature, random_port, udp_packet};
use crate::tracer::Stop;

/// The sender of the probe of `cnm trace`.
#[derive(Debug, Clone)]
pub enum Source {
    /// This host, optionally with one of its addresses.
    Host(Option<IpAddr>),
    /// A container on this host, optionally with one of its addresses.
    Container(Container, Option<IpAddr>),
    /// Another machine, which is only imitated. The probe is injected on this host with the machine's source
    /// address, and the reply is dropped before it leaves.
    Elsewhere {
        /// The address of the imitated machine, which becomes the source address of the test packet.
        address: IpAddr,
        /// The host's interface at which the test packet should arrive, if the user has named one with `--interface`.
        interface: Option<String>,
    },
}

/// Sends a complete IP packet from a network namespace. The inner error is the kernel's reason for refusing it.
pub(crate) fn send_raw(
    namespace: &Namespace,
    source: IpAddr,
    destination: IpAddr,
    packet: &[u8],
) -> Result<io::Result<()>, Error> {
    let destination = SocketAddr::new(destination, 0);
    let socket =
        namespace.run(|| Socket::new(Domain::for_address(destination), Type::RAW, Some(IPPROTO_RAW.into())))?;
    let socket = socket.map_err(|error| {
        Error::internal(format!("cannot open a raw socket: {error}")).with_details("tracing needs CAP_NET_RAW")
    })?;
    // Bind the socket to `source`: policy routing rules see the socket's address, not the address in the packet.
    let bound = socket.bind(&SocketAddr::new(source, 0).into());
    Ok(bound.and_then(|()| socket.send_to(packet, &destination.into())).map(drop))
}

/// Injects probes at the link where another machine's real packets would arrive.
pub(crate) struct Arrival<'a> {
    /// The network namespace in which the probes are injected: the host's, or the target container's.
    pub(crate) namespace: &'a Namespace,
    pub(crate) link: &'a Link,
    pub(crate) entrance: Entrance<'a>,
    tunnel: Option<Tunnel>,
    injector: Injector,
}

/// The VXLAN tunnel through which another host sends a packet.
struct Tunnel {
    /// The settings of the VXLAN device at this host's end of the tunnel.
    device: Vxlan,
    /// The source address and port of the outer UDP packet.
    peer: SocketAddr,
    /// The source of the Ethernet frame inside the VXLAN packet.
    source_mac: Mac,
    /// The destination of the Ethernet frame inside the VXLAN packet.
    destination_mac: Mac,
}

impl<'a> Arrival<'a> {
    /// Prepares to inject probes at the link where a real packet from `source` to `destination` would arrive.
    ///
    /// `target` is the container that has the address `destination`. `interface` names the link, if the user has chosen
    /// one.
    pub(crate) fn open(
        host: &'a Namespace,
        target: Option<&'a Namespace>,
        source: IpAddr,
        destination: IpAddr,
        interface: Option<&str>,
    ) -> Result<Self, Error> {
        let open_at = |namespace: &'a Namespace, link, tunnel: Option<Tunnel>| {
            // With a tunnel, the injected packet is the outer VXLAN packet, which comes from the tunnel's remote end.
            let machine = tunnel.as_ref().map_or(source, |tunnel| tunnel.peer.ip());
            let entrance = Entrance::of_machine(namespace, &namespace.neighbour_tables()?, link, machine)?;
            Ok(Self { namespace, link, entrance, tunnel, injector: namespace.run(Injector::open)?? })
        };
        if let Some(name) = interface {
            let link = host.routing_device(name);
            let missing = Error::config(format!("--interface: the host has no interface {name}"));
            return open_at(host, link.ok_or(missing.with_details("`ip link` lists the interfaces"))?, None);
        }
        if let Some(tunnel) = find_tunnel(host, target, source, destination)? {
            return open_at(host, find_uplink(host, tunnel.peer.ip(), tunnel.device.local)?, Some(tunnel));
        }

        // The target container may be directly on the LAN, as with macvlan. Real packets then reach it without being
        // routed by the host, so inject the probe at the container's own interface.
        if let Some(target) = target
            && let Some(link) = target.link_with(destination)
            && let Some(route) = target.route_to(source)?
            && (host.peer_of(link).is_none() || is_bridged_to(host, link, route.gateway))
        {
            return open_at(target, link, None);
        }
        open_at(host, find_uplink(host, source, destination)?, None)
    }

    /// Injects an IP packet. If the packet would arrive through a tunnel, wraps it in VXLAN first.
    pub(crate) fn inject(&mut self, packet: &[u8]) -> Result<(), Error> {
        const VALID_VNI: u32 = 0x0800_0000;
        let Some(Tunnel { device, peer, source_mac, destination_mac }) = &self.tunnel else {
            return self.entrance.inject(&mut self.injector, packet);
        };
        // The VXLAN header: a word of flags, then the VNI in the upper 24 bits of the second word.
        let mut data = [VALID_VNI, device.vni << 8].map(u32::to_be_bytes).concat();
        data.extend(Injector::frame(*source_mac, *destination_mac, packet));
        self.entrance.inject(&mut self.injector, &udp_packet(*peer, (device.local, device.port).into(), &data))
    }

    /// Decides whether `cnm trace` drops the packets that match `signature`, or lets them pass.
    ///
    /// The probe only pretends to come from another machine, so that machine must not get a response. Replies and ICMP
    /// errors are therefore dropped before they leave this host.
    pub(crate) fn stop_for(&self, signature: &Signature) -> Stop {
        let is_response = matches!(signature.role, Role::Reply | Role::IcmpError);
        // If the probe has arrived through a tunnel, the trace sees the response twice: first as a plain packet, then
        // wrapped in VXLAN. In that case, let the plain packet pass, and drop the wrapped packet.
        if is_response && signature.is_tunnelled == self.tunnel.is_some() { Stop::BeforeLeaving } else { Stop::Never }
    }
}

/// Whether a container's packets cross the host on a bridge, without being routed by the host. That is the case if the
/// host's end of the container's `veth` is a bridge port, and the next hop is not the host itself.
///
/// `gateway` is the container's next hop, or `None` for a destination on the same link.
fn is_bridged_to(host: &Namespace, veth: &Link, gateway: Option<IpAddr>) -> bool {
    host.peer_of(veth).is_some_and(|peer| peer.master != 0)
        && gateway.is_none_or(|gateway| host.link_with(gateway).is_none())
}

/// Returns the host's link at which a packet from `source` to `destination` would arrive. Tries, in this order:
///
/// 1. the link whose subnet contains `source`;
/// 2. the link that has the address `destination`, unless it is `lo`, a dummy link or one of cnm's own links;
/// 3. the outgoing link of the route to `source`.
pub(crate) fn find_uplink(host: &Namespace, source: IpAddr, destination: IpAddr) -> Result<&Link, Error> {
    let is_uplink = |link: &&Link| {
        link.name != "lo"
            && link.kind != LinkKind::Dummy
            // Exclude cnm's own links, such as bridges and veths. They are recognised by their interface group
            // (`ip link set … group`).
            && !is_shared_group(link.group)
            && !is_endpoint_group(link.group)
    };
    let by_route = host.link_towards(source)?;
    host.link_to_neighbour(source).or(host.link_with(destination).filter(is_uplink)).or(by_route).ok_or_else(|| {
        Error::config(format!(
            "the host has no route to {source}, so cnm cannot tell which interface receives packets from that address"
        ))
        .with_details("specify the incoming interface with --interface")
    })
}

/// Finds the VXLAN tunnel through which packets from `source` would arrive. The host's neighbour table gives the
/// sender's MAC address, and a VXLAN device's FDB maps that MAC address to the remote end of the tunnel.
fn find_tunnel(
    host: &Namespace,
    target: Option<&Namespace>,
    source: IpAddr,
    destination: IpAddr,
) -> Result<Option<Tunnel>, Error> {
    let entries = host.neighbour_tables()?;
    let gateway = host.route_to(source)?.and_then(|route| route.gateway);
    // The frame comes from `source` itself if that is a neighbour, or else from the next hop towards it.
    let Some(source_mac) = find_neighbour(&entries, source).or_else(|| find_neighbour(&entries, gateway?)) else {
        return Ok(None);
    };

    Ok(entries.iter().find_map(|listed| {
        let Entry::Tunnel { mac, vtep } = listed.entry else { return None };
        let link = host.links.get(&listed.link)?;
        let LinkKind::Vxlan(device) = &link.kind else { return None };
        if mac != source_mac || device.local.is_unspecified() {
            return None;
        }

        // Choose the link whose MAC address is the destination of the frame inside the VXLAN packet:
        // - the target container's interface, if it is on the VXLAN device's bridge;
        // - otherwise that bridge;
        // - without a bridge, the VXLAN device itself.
        let bridge = host.links.get(&link.master);
        let is_on_bridge = |veth: &&Link| host.peer_of(veth).is_some_and(|peer| peer.master == link.master);
        let container = target.and_then(|target| target.link_with(destination)).filter(is_on_bridge);
        let receiver = bridge.map_or(link, |bridge| container.unwrap_or(bridge));
        let peer = SocketAddr::new(vtep, random_port());
        Some(Tunnel { device: *device, peer, source_mac, destination_mac: receiver.mac? })
    }))
}

/// The point at which an injected packet enters a network namespace.
#[derive(Debug, Clone, Copy)]
pub struct Entrance<'a> {
    /// The input interface as the IP layer sees it. For a packet that arrives at a bridge port, this is the bridge.
    pub device: &'a Link,
    /// The port at which the frame arrives, if `device` is a bridge.
    pub port: Option<&'a Link>,
    /// The sender's MAC address, if it is known.
    pub sender: Option<Mac>,
}

impl<'a> Entrance<'a> {
    /// Returns where to inject a packet so that it seems to arrive at `device` from the remote address `machine`.
    ///
    /// Such a packet comes from the next hop towards `machine`. That hop's MAC address and bridge port are looked up in
    /// `entries`, the kernel's neighbour and FDB entries.
    pub(crate) fn of_machine(
        namespace: &'a Namespace,
        entries: &[ListedEntry],
        device: &'a Link,
        machine: IpAddr,
    ) -> Result<Self, Error> {
        let next_hop = namespace.route_to(machine)?.and_then(|route| route.gateway).unwrap_or(machine);
        let of_device = Vec::from_iter(entries.iter().filter(|listed| listed.link == device.index).copied());
        let sender = find_neighbour(&of_device, next_hop);

        // With VLAN filtering, a port may expect tagged frames, so choose no port and inject at the bridge itself.
        let mut port = None;
        if let (Some(mac), LinkKind::Bridge { vlan_filtering: false }) = (sender, &device.kind) {
            let learned = entries.iter().filter(|listed| listed.entry == Entry::Port { mac });
            port =
                learned.filter_map(|listed| namespace.links.get(&listed.link)).find(|link| link.master == device.index);
        }
        Ok(Self { device, port, sender })
    }

    pub(crate) fn link(&self) -> &'a Link {
        // Injecting at a bridge port takes a complete Ethernet frame, which needs the sender's MAC address.
        match self.port {
            Some(port) if self.sender.is_some() => port,
            _ => self.device,
        }
    }

    /// Injects an IP packet: as an Ethernet frame at the bridge port if the port and both MAC addresses are known, and
    /// otherwise at `device`.
    pub(crate) fn inject(&self, injector: &mut Injector, packet: &[u8]) -> Result<(), Error> {
        match (self.port, self.sender, self.device.mac) {
            (Some(port), Some(from), Some(to)) => injector.inject_frame(port, &Injector::frame(from, to, packet))?,
            _ => injector.inject(self.device, self.sender, packet)?,
        }
        Ok(())
    }

    /// Moves the entrance so that no rate limit can delay the test packet:
    ///
    /// - If the bridge port has a rate limit, returns the bridge itself as the entrance.
    /// - If `device` has a rate limit, returns `None`, because the packet cannot bypass `device`.
    ///
    /// A delayed test packet could reach a real server, because the firewall rules that drop it exist only during the
    /// trace.
    pub(crate) fn avoid_queues(mut self, host: &Namespace) -> Result<Option<Self>, Error> {
        // A rate limit uses an ingress qdisc to queue a link's incoming packets on an ifb device. So a host without ifb
        // devices has no such limit.
        if host.links.values().all(|link| link.kind != LinkKind::Ifb) {
            return Ok(Some(self));
        }
        let mut kernel = Linux::open(None)?;
        if let Some(port) = self.port
            && kernel.qdiscs(port.index)?.ingress.is_some()
        {
            self.port = None;
        }
        Ok(kernel.qdiscs(self.device.index)?.ingress.is_none().then_some(self))
    }
}
