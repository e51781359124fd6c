//! Finds this host's address and interface for the VXLAN packets, and the MTU between the hosts.
//!
//! The configuration key `local` sets the tunnel address. The key `underlay` names either an interface or the tunnel
//! address.
//!
//! If `underlay` names an interface, the VXLAN device is normally *bound* to it, and sends all packets through it. With
//! the key `encrypted`, the interface is the WireGuard device that the daemon `overlay-agent` creates.

use std::collections::BTreeSet;
use std::net::IpAddr;

use agent_protocol::{LocalSource, SavedTunnel};
use cni_protocol::json::Node;
use cni_protocol::{Code, Command, Error, Request};
use ipnet::IpNet;
use model::keys::vxlan_overlay::{CONTROL_PLANE, ENCRYPTED, FDB, GROUP, LOCAL, NEIGHBOURS, PEERS, UNDERLAY};
use model::{
    Context, ControlPlane, ENCRYPTED_UNDERLAY, Family, Host, KernelFeature, Link, LinkKind, LinkName, Netns, Route,
};

use crate::agent::add_agent_advice;
use crate::errors::{kernel_error, not_found, not_found_code};
use crate::peer_routes::{is_local, look_up_routes, path_mtu};
use crate::peers::{Peers, is_set};

/// How this host sends VXLAN packets to the other hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Underlay {
    /// Source address of the VXLAN packets.
    pub(crate) local: IpAddr,
    /// How the address `local` was chosen.
    pub(crate) source: LocalSource,
    /// The name of the interface that the configuration key `underlay` selects. If the key gives an alternative name
    /// (`altname`), this field has the interface's primary name.
    pub(crate) named_device: Option<String>,
    /// The interface that has the address `local`. `None` if it is `lo` or a dummy device.
    pub(crate) local_device: Option<String>,
    /// The interfaces on which VXLAN packets from other hosts arrive. The first case that applies decides:
    ///
    /// - The VXLAN device is bound to an interface: that interface.
    /// - The tunnel address is on an interface other than `lo` or a dummy device: that interface.
    /// - The host has no route to any peer, or there are no peers: the interfaces of the default routes.
    /// - Otherwise the list is empty, and the MTU comes from the routes to the peers alone.
    pub(crate) interfaces: Vec<String>,
    /// Index of the interface to which the VXLAN device is bound, and through which it sends all packets. 0 if the
    /// device is not bound, so that the routing table chooses the interface.
    pub(crate) bound_index: u32,
    /// The MTU between the hosts, in bytes. `None` if it is unknown.
    pub(crate) mtu: Option<u32>,
    /// The subnets that are reachable only through a VPN or a private network. While that is down, packets to them
    /// must not leak through the default route.
    pub(crate) vpn_subnets: BTreeSet<IpNet>,
}

/// The configuration keys `underlay`, `local` and `encrypted`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnderlayConf {
    /// The interface that the configuration key `underlay` names, or the WireGuard device of an encrypted network.
    pub(crate) device: Option<String>,
    /// The tunnel address, if the key `local` or `underlay` sets one.
    local: Option<IpAddr>,
    /// The configuration key `encrypted`: whether VXLAN packets go through the WireGuard device of `overlay-agent`.
    pub(crate) encrypted: bool,
}

impl UnderlayConf {
    pub(crate) fn parse(conf: &Node<'_>) -> Result<Self, Error> {
        if ENCRYPTED.read(conf)? {
            return Self::parse_encrypted(conf);
        }
        let text = UNDERLAY.get(conf)?;
        let address = text.and_then(|text| text.parse::<IpAddr>().ok());
        let device = if address.is_some() { None } else { model::configuration::any_link_name(conf, &UNDERLAY)? };
        let local = LOCAL.get(conf)?;
        if let (Some(address), Some(local)) = (address, local)
            && address != local
        {
            return Err(conf.invalid_value(LOCAL.name, format!("expected the address in `underlay` ({address})")));
        }

        let local = local.or(address);
        if local.is_some_and(|local| local.is_multicast() || local.is_unspecified()) {
            let key = if address.is_some() { UNDERLAY.name } else { LOCAL.name };
            return Err(conf.invalid_value(key, "expected an address of this host"));
        }
        Ok(Self { device: device.map(str::to_owned), local, encrypted: false })
    }

    /// Returns the underlay for `encrypted: true`, which is `overlay-agent`'s WireGuard device. Fails if another key
    /// also selects the underlay or the peers.
    fn parse_encrypted(conf: &Node<'_>) -> Result<Self, Error> {
        let other_keys = [UNDERLAY.name, LOCAL.name, PEERS.name, GROUP.name, FDB.name, NEIGHBOURS.name];
        let mut conflict = other_keys.into_iter().find(|key| is_set(conf, key));
        if conflict.is_none() && matches!(CONTROL_PLANE.get(conf), Ok(Some("evpn"))) {
            conflict = Some(CONTROL_PLANE.name);
        }
        match conflict {
            Some(key) => Err(conf
                .key_error(ENCRYPTED.name, format!("cannot be used together with {key}"))
                .with_details("overlay-agent connects the hosts by WireGuard; remove one of the keys")),
            None => Ok(Self { device: Some(ENCRYPTED_UNDERLAY.to_owned()), local: None, encrypted: true }),
        }
    }

    /// Returns whether the configuration names neither an interface nor an address.
    pub(crate) const fn is_default(&self) -> bool {
        self.device.is_none() && self.local.is_none()
    }

    /// Whether this configuration may have resulted in the `saved` tunnel.
    pub(crate) fn describes(&self, saved: &SavedTunnel) -> bool {
        self.is_default() == (saved.source == LocalSource::Default)
            && self.local.is_none_or(|local| local == saved.address)
            && (self.device.is_none() || self.device == saved.interface)
    }

    /// Finds this host's source address, interface and MTU for VXLAN packets. Removes this host from `peers`.
    ///
    /// `preferred` is the existing VXLAN device's address, or the address that `overlay-agent` has chosen. It becomes
    /// the source address if both conditions hold:
    /// - The configuration sets no address.
    /// - The host has the address. If the configuration names an interface, that interface must have it.
    pub(crate) fn resolve(
        &self,
        request: &Request,
        context: &Context<'_>,
        peers: &mut Peers,
        preferred: Option<IpAddr>,
    ) -> Result<Underlay, Error> {
        let command = request.command;
        let host = context.host;
        let device = self.find_device(request, context)?;
        let named_device = device.as_ref().map(|device| device.name.clone());
        let (local, local_device) = self.choose_address(command, host, device.as_ref(), peers, preferred)?;

        if let Some(peer) = peers.hosts().iter().find(|peer| peer.is_ipv4() != local.is_ipv4()) {
            let text = format!("peers: {peer} and the local address {local} have different address families");
            return Err(Error::config(text).with_details("use IPv4 addresses for all hosts, or IPv6 addresses for all"));
        }
        // `underlay` may name lo or a dummy device that holds the tunnel address. Do not bind the VXLAN device to such
        // an interface, because it cannot send packets to other hosts.
        let bound_device = device.filter(reaches_other_hosts);
        if peers.group().is_some() && bound_device.is_none() {
            return Err(request
                .conf()
                .key_error(GROUP.name, "for multicast, `underlay` must name an interface that leads to the other hosts")
                .with_details("set underlay to the interface on which this host joins the multicast group"));
        }

        let routes = look_up_routes(host, peers)?;
        peers.remove_this_host(|peer| peer == local || routes.get(&peer).is_some_and(is_local));
        let path_mtu = path_mtu(request, host, &routes)?;
        let local_device = Some(local_device).filter(reaches_other_hosts);

        let interfaces = match bound_device.as_ref().or(local_device.as_ref()) {
            Some(device) => vec![device.clone()],
            None if path_mtu.is_none() => default_route_links(host)?,
            None => Vec::new(),
        };
        // The MTU is normally `path_mtu`, the smallest MTU on the routes to the peers. Without such routes, use the
        // smallest MTU of `interfaces`. If the VXLAN device is bound, it sends only through the bound interface, so
        // that interface's MTU is a limit, too.
        let mtu = if bound_device.is_some() || path_mtu.is_none() {
            interfaces.iter().map(|link| link.mtu).chain(path_mtu).min()
        } else {
            path_mtu
        };

        let has_agent = matches!(peers, Peers::ControlPlane(ControlPlane::OverlayAgent));
        let vpn_subnets = match bound_device.as_ref().or(local_device.as_ref()) {
            Some(device) if device.is_vpn() => vpn_subnets(command, host, device, local)?,
            Some(device) if has_agent && command == Command::Add => private_subnets(host, device, local)?,
            _ => BTreeSet::new(),
        };
        let source = if self.is_default() {
            LocalSource::Default
        } else if self.local.is_none() && bound_device.is_some() {
            LocalSource::Interface
        } else {
            LocalSource::Fixed
        };
        let bound_index = bound_device.map_or(0, |device| device.index);
        let interfaces = interfaces.into_iter().map(|link| link.name).collect();
        let local_device = local_device.map(|link| link.name);
        Ok(Underlay { local, source, named_device, local_device, interfaces, bound_index, mtu, vpn_subnets })
    }

    /// Looks up the interface that the configuration selects by `underlay` or `encrypted`, if any.
    fn find_device(&self, request: &Request, context: &Context<'_>) -> Result<Option<Link>, Error> {
        let Some(name) = &self.device else { return Ok(None) };
        if self.encrypted {
            return find_encrypted_underlay(request, context).map(Some);
        }
        match context.host.link(&LinkName::Name(name.clone())).map_err(kernel_error)? {
            Some(link) => Ok(Some(link)),
            None => Err(not_found(request.command, &format!("underlay: this host has no device {name}"))),
        }
    }

    /// Chooses the tunnel address. Returns the address and the interface to which it is assigned.
    ///
    /// `device` is the interface that the configuration names, if any. The first case that applies decides:
    ///
    /// - The configuration sets an address: that address.
    /// - The address `preferred` is on `device`, or on any interface if `device` is `None`: that address.
    /// - There is a `device`: its first address.
    /// - Otherwise, [`default_address`] chooses.
    fn choose_address(
        &self,
        command: Command,
        host: &dyn Host,
        device: Option<&Link>,
        peers: &Peers,
        preferred: Option<IpAddr>,
    ) -> Result<(IpAddr, Link), Error> {
        if let Some(local) = self.local {
            return match device_with_address(host, local)? {
                Some(device) => Ok((local, device)),
                None => Err(not_found(command, &format!("local: no interface of this host has the address {local}"))),
            };
        }
        if let Some(address) = preferred
            && let Some(local_device) = device_with_address(host, address)?
            && device.is_none_or(|named| named.index == local_device.index)
        {
            return Ok((address, local_device));
        }
        if self.is_default() {
            return default_address(command, host, peers);
        }

        // Encrypted overlays always use the WireGuard device's IPv6 address.
        let family = if self.encrypted { Some(Family::V6) } else { peers.hosts().first().copied().map(Family::of) };
        let device = device.cloned().unwrap_or_default();
        if let Some(local) = first_address(host, &device, family)? {
            return Ok((local, device));
        }
        let family = match family {
            Some(Family::V4) => "IPv4",
            Some(Family::V6) => "IPv6",
            None => "IP",
        };
        Err(not_found(command, &format!("underlay: {} has no {family} address", device.name)))
    }
}

/// Returns the WireGuard device of `overlay-agent`.
///
/// # Errors
/// If the device does not exist. An encrypted overlay never falls back to an unencrypted interface.
fn find_encrypted_underlay(request: &Request, context: &Context<'_>) -> Result<Link, Error> {
    let host = context.host;
    let device = host.link(&LinkName::Name(ENCRYPTED_UNDERLAY.to_owned())).map_err(kernel_error)?;
    if let Some(device) = device.filter(|device| device.kind.name() == "wireguard") {
        return Ok(device);
    }
    if !host.has_feature(KernelFeature::Wireguard).map_err(kernel_error)? {
        let msg = format!("encrypted: the kernel lacks {}", KernelFeature::Wireguard);
        let code = if request.command == Command::Status { Code::NotAvailable } else { Code::InvalidConfig };
        return Err(Error::new(code, msg).with_details(
            "install the module, or create the network with `-o encrypted=false` on all hosts, which sends clear text",
        ));
    }
    // The kernel may lack WireGuard even though the check above has passed, because `has_feature` returns true when it
    // cannot list the kernel's modules. So the message mentions that possibility.
    let msg = format!(
        "encrypted: this host has no device {ENCRYPTED_UNDERLAY}; overlay-agent creates it if the kernel has {}",
        KernelFeature::Wireguard
    );
    Err(add_agent_advice(request, context, Error::new(not_found_code(request.command), msg)))
}

/// Chooses the tunnel address if the configuration sets neither `underlay` nor `local`. Also returns the interface that
/// has the address.
///
/// If the configuration has a list of `peers`, one entry must be an address of this host, and that entry is the result.
/// Without peers, the result is the first address of the default route's interface.
fn default_address(command: Command, host: &dyn Host, peers: &Peers) -> Result<(IpAddr, Link), Error> {
    let hosts = peers.hosts();
    for peer in hosts.iter().filter(|peer| !peer.is_multicast()) {
        if let Some(device) = device_with_address(host, *peer)? {
            return Ok((*peer, device));
        }
    }
    if peers.group().is_some() {
        return Err(not_found(command, "`underlay` is not set, but a multicast `group` needs it"));
    }
    if !hosts.is_empty() {
        let msg = "this host is not among the peers: no entry of `peers` is an address of this host";
        let advice = "add the address by which the other hosts reach this one; `ip address show` lists them";
        return Err(not_found(command, msg).with_details(advice));
    }

    if let Some(device) = host.default_link(Netns::Host).map_err(kernel_error)?
        && let Some(address) = first_address(host, &device, None)?
    {
        return Ok((address, device));
    }
    Err(not_found(command, "`underlay` is not set, and this host has no default route"))
}

fn default_route_links(host: &dyn Host) -> Result<Vec<Link>, Error> {
    let routes = host.default_routes().map_err(kernel_error)?;
    let indexes: BTreeSet<u32> = routes.iter().map(|route| route.link).collect();
    let links = indexes.into_iter().map(|index| host.link(&LinkName::Index(index)).map_err(kernel_error));
    links.filter_map(Result::transpose).collect()
}

pub(crate) fn device_with_address(host: &dyn Host, address: IpAddr) -> Result<Option<Link>, Error> {
    match host.route_to(address).map_err(kernel_error)? {
        Some(route) if route.local => {
            Ok(Some(host.link(&LinkName::Index(route.link)).map_err(kernel_error)?.unwrap_or_default()))
        }
        _ => Ok(None),
    }
}

/// Returns the first address of an interface. If `family` is `None`, IPv4 is preferred, so that all hosts choose the
/// same address family.
pub(crate) fn first_address(host: &dyn Host, device: &Link, family: Option<Family>) -> Result<Option<IpAddr>, Error> {
    let mut addresses = host.addresses(device.index).map_err(kernel_error)?;
    addresses.retain(|net| !net.addr().is_loopback() && family.is_none_or(|family| Family::of(net.addr()) == family));
    addresses.sort_by_key(|net| net.addr().is_ipv6());
    Ok(addresses.first().map(|net| net.addr()))
}

/// Returns the subnets that contain the other hosts, for an overlay that runs over the VPN interface `vpn`. Each subnet
/// gets an `unreachable` route, so that packets to it do not leak through the default route while the VPN is down.
///
/// If this host's tunnel address `local` is 10.8.0.2/24, for example, the result has:
///
/// - The subnet of that address, 10.8.0.0/24.
/// - Each single address that is routed through the VPN, such as 10.9.0.7/32.
/// - Each subnet that is routed through the VPN and contains `local`, such as 10.8.0.0/16.
///
/// The last two kinds come from the VPN's routes, and are included only for ADD. The VPN can gain routes after ADD. If
/// CHECK included them, it would expect `unreachable` routes that ADD never created, and would fail.
fn vpn_subnets(command: Command, host: &dyn Host, vpn: &Link, local: IpAddr) -> Result<BTreeSet<IpNet>, Error> {
    let addresses = host.addresses(vpn.index).map_err(kernel_error)?;
    let mut subnets: BTreeSet<IpNet> = addresses.iter().filter(|net| net.addr() == local).map(IpNet::trunc).collect();
    if command == Command::Add {
        // A route of another table counts only if the host's own packets take it, as with Tailscale.
        let is_taken = |route: &Route| {
            is_in_main_table(route) || matches!(host.route_to(route.dst.addr()), Ok(Some(way)) if way.link == vpn.index)
        };
        let routes = host.routes(vpn.index).map_err(kernel_error)?.into_iter().filter(is_taken).map(|route| route.dst);
        // Skip prefixes shorter than /8: VPNs use them to override the default route, and the host must still reach
        // those destinations while the VPN is down.
        for destination in routes {
            let is_single_address = destination.prefix_len() == destination.max_prefix_len();
            if is_single_address || (destination.contains(&local) && destination.prefix_len() >= 8) {
                subnets.insert(destination);
            }
        }
    }
    // Omit this host's own address, and the other address family.
    subnets.retain(|net| net.addr() != local && net.addr().is_ipv4() == local.is_ipv4());
    Ok(subnets)
}

/// Returns the subnets around the tunnel address `local`, if its `device` leads to a private network: the host reaches
/// the Internet by another interface, which would get the packets while `device` is down.
fn private_subnets(host: &dyn Host, device: &Link, local: IpAddr) -> Result<BTreeSet<IpNet>, Error> {
    let mut defaults = host.default_routes().map_err(kernel_error)?;
    defaults.retain(|route| route.family == Family::of(local));
    let best = defaults.iter().map(|route| route.priority).min();
    if best.is_none() || defaults.iter().any(|route| Some(route.priority) == best && route.link == device.index) {
        return Ok(BTreeSet::new());
    }

    // The `unreachable` routes go into the main table, so that table must have a better route for each of them.
    let routes = host.routes(device.index).map_err(kernel_error)?;
    let is_in_main = |net: &IpNet| routes.iter().any(|route| route.dst == *net && is_in_main_table(route));
    let mut subnets = vpn_subnets(Command::Add, host, device, local)?;
    subnets.retain(|net| net.contains(&local) && (is_in_main(net) || !device.up));
    Ok(subnets)
}

fn is_in_main_table(route: &Route) -> bool {
    const MAIN_TABLE: u32 = 254;
    route.table.is_none_or(|table| table == MAIN_TABLE)
}

/// Returns whether the interface can send packets to other hosts. `lo` and dummy devices cannot.
fn reaches_other_hosts(link: &Link) -> bool {
    link.kind != LinkKind::Dummy && link.name != "lo"
}
