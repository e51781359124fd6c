//! Parses the configuration of `vxlan-overlay`.

use std::net::Ipv4Addr;

use agent_protocol::{AdmitRequest, LinkSettings};
use bridge::{Bridge, OtherHosts};
use cni_protocol::json::Node;
use cni_protocol::{Code, Command, Error, Request};
use model::Link;
use model::configuration::{container_name, is_deleting};
use model::keys::bridge::{ICC, INTERNAL, PROMISC_MODE, VLAN, VLAN_TRUNK};
use model::keys::vxlan_overlay as keys;
use model::{Context, ControlPlane, LinkKind, LinkName, Mac, Route, Vxlan, address_bits};

use crate::agent::{Response, ask_for_admission, tunnel_address};
use crate::errors::kernel_error;
use crate::late_underlay;
use crate::peers::Peers;
use crate::port::check_port;
use crate::subnet::{Division, Subnets};
use crate::underlay::{Underlay, UnderlayConf};

/// The largest VXLAN network identifier: it has 24 bits.
const MAX_VNI: u32 = 0x00ff_ffff;
/// The smallest MTU that the kernel accepts (`ETH_MIN_MTU`), in bytes.
const MIN_MTU: u32 = 68;

/// The plugin `vxlan-overlay`, with its parsed and validated configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct Overlay {
    /// The bridge to which the containers and the VXLAN device are connected.
    pub(crate) bridge: Bridge,
    pub(crate) vxlan: Vxlan,
    pub(crate) peers: Peers,
    /// The interface in the configuration key `underlay`, or the WireGuard device of an encrypted network. `None`
    /// otherwise.
    pub(crate) underlay: Option<String>,
    /// The interface that has this host's tunnel address. `None` if the address is on `lo` or on a dummy device,
    /// because other hosts' packets do not arrive there.
    pub(crate) local_device: Option<String>,
    /// The interfaces on which the firewall expects VXLAN packets:
    ///
    /// - In an encrypted network, the WireGuard device.
    /// - With EVPN, the underlay's interfaces.
    /// - In all other networks, none.
    ///
    /// At first, the firewall accepts any sender on these interfaces. Once `overlay-agent` has listed the overlay's
    /// hosts, the firewall accepts only those hosts.
    pub(crate) sender_devices: Vec<String>,
    /// `unreachable` routes to the subnets of a VPN underlay. They keep VXLAN packets from leaking through the default
    /// route while the VPN is down.
    pub(crate) vpn_unreachable_routes: Vec<Route>,
    /// The container's name, if the runtime has passed one.
    pub(crate) container_name: Option<String>,
    /// The overlay's subnets, and the address ranges in them that belong to this host. Also holds the `ipam` object for
    /// host-local, which is limited to these ranges. `None` if the IPAM plugin gets the configuration unchanged.
    pub(crate) subnets: Option<Subnets>,
    /// Whether `overlay-agent` has answered during this call.
    pub(crate) has_agent_answered: bool,
    /// The MAC address that `overlay-agent` has chosen for this host's gateway.
    claimed_gateway_mac: Option<Mac>,
    /// `ingress`: whether the ports of containers are published on every host.
    pub(crate) ingress: bool,
    /// `podNetwork`: the containers are pods of Kubernetes.
    pub(crate) pod_network: bool,
    /// `runtimeConfig.ipv4Only`: the container has switched IPv6 off.
    pub(crate) ipv4_only: bool,
    /// `runtimeConfig.skipIpForward`: the plugin does not set `net.ipv4.ip_forward`.
    ///
    /// cnm passes this flag when it sets up an overlay without a container, which may happen before Docker starts.
    /// Docker sets the FORWARD chain's policy to DROP only if it enables forwarding itself, so the plugin must not
    /// enable forwarding first.
    pub(crate) skip_ip_forward: bool,
}

/// Checks that no other key conflicts with `ingress`.
fn check_ingress(conf: &Node<'_>, peers: &Peers, bridge: &Bridge, subnets: Option<&Subnets>) -> Result<(), Error> {
    // `ingress` needs a separate address range for each host. That can be checked only for host-local. Any other IPAM
    // plugin (`subnets` is `None`) is trusted to give each host its own range.
    let is_divided = subnets.is_none_or(|subnets| !subnets.divided.is_empty());
    let (key, why) = if INTERNAL.read(conf)? {
        (INTERNAL.name, "other machines cannot reach an internal network")
    } else if !ICC.read(conf)? {
        ("icc: false", "`icc: false` would block the connections that `ingress` forwards between hosts")
    } else if peers.control_plane() != Some(ControlPlane::OverlayAgent) {
        (
            "peers, group, fdb or another control plane",
            "overlay-agent is needed to advertise the published ports to all hosts",
        )
    } else if !bridge.is_gateway() {
        ("isGateway: false (the default)", "each host needs an address in the network; set isGateway")
    } else if !is_divided {
        ("rangeStart and rangeEnd", "each host needs its own address range; use ipam.hostPrefix instead")
    } else {
        return Ok(());
    };
    Err(conf.key_error(keys::INGRESS.name, format!("cannot be used together with {key}")).with_details(why))
}

/// Keeps a container from getting an address that another host of an overlay with `peers` or `group` may assign, too.
fn refuse_shared_addresses(request: &Request, tunnel: &Tunnel) -> Result<(), Error> {
    let has_other_hosts = tunnel.peers.hosts().iter().any(|host| *host != tunnel.vxlan.local);
    if !tunnel.peers.learns() || !has_other_hosts {
        return Ok(());
    }
    // Leave an invalid request to the IPAM plugin, which may accept other arguments than `host-local`.
    let requested = request.requested_addresses().unwrap_or_default();
    keys::find_shared_addresses(&request.conf(), &requested)?.map_or(Ok(()), Err)
}

impl Overlay {
    /// Parses the configuration, and determines this host's underlay and the address ranges for its containers.
    pub(crate) fn of_request(request: &Request, context: &Context<'_>) -> Result<Self, Error> {
        let conf = request.conf();
        let vni = parse_vni(&conf)?;
        let bridge = parse_bridge(request, context, vni)?;
        if is_deleting(request.command) {
            return Ok(Self::for_removal(request, vni, bridge));
        }

        let tunnel = Tunnel::resolve(request, context, vni, bridge.mtu())?;
        if request.command == Command::Status {
            check_port(request, context, &tunnel.vxlan)?;
        }
        let has_control_plane = tunnel.peers.control_plane().is_some();
        let other_hosts = if has_control_plane { OtherHosts::ControlPlane } else { OtherHosts::Learn };
        let pod_network = keys::POD_NETWORK.read(&conf)?;
        // A Kubernetes node must stay a router.
        let bridge = bridge.with_mtu(Some(tunnel.mtu)).with_other_hosts(other_hosts).with_own(!pod_network);

        let division = Division {
            local: tunnel.vxlan.local,
            peers: &tunnel.peers.hosts(),
            has_control_plane,
            is_gateway: bridge.is_gateway(),
            pod_network,
            claimed: None,
        };
        let mut subnets = division.apply(request)?;
        let ingress = keys::INGRESS.read(&conf)?;
        if ingress {
            check_ingress(&conf, &tunnel.peers, &bridge, subnets.as_ref())?;
        }
        if request.command == Command::Add {
            refuse_shared_addresses(request, &tunnel)?;
        }

        // So far, `subnets` has been computed without asking `overlay-agent`, which may have reserved other address
        // ranges for this host.
        let response = tunnel.ask_agent(request, context, subnets.as_ref())?;
        let claimed = response.as_ref().and_then(|response| response.host_subnets.as_ref());
        if claimed.is_some() {
            subnets = Division { claimed, ..division }.apply(request)?;
        }

        let sender_devices = tunnel.sender_devices(&conf)?;
        let Underlay { named_device, local_device, vpn_subnets, .. } = tunnel.underlay;
        let unreachable_routes = vpn_subnets.iter().map(|subnet| Route::unreachable(&request.network, *subnet));
        Ok(Self {
            bridge,
            vxlan: tunnel.vxlan,
            peers: tunnel.peers,
            underlay: named_device,
            local_device,
            sender_devices,
            vpn_unreachable_routes: unreachable_routes.collect(),
            container_name: container_name(request)?,
            subnets,
            has_agent_answered: response.as_ref().is_some_and(|response| response.has_answered),
            claimed_gateway_mac: claimed.and_then(|claimed| claimed.gateway_mac),
            ingress,
            pod_network,
            ipv4_only: runtime_flag(request, "ipv4Only")?,
            skip_ip_forward: runtime_flag(request, "skipIpForward")?,
        })
    }

    /// Parses only what DEL and GC need, such as the devices' names and the kind of control plane.
    ///
    /// The other fields get dummy values, so that a missing underlay or an invalid key cannot prevent the cleanup.
    fn for_removal(request: &Request, vni: u32, bridge: Bridge) -> Self {
        let local = Ipv4Addr::UNSPECIFIED.into();
        let vxlan = Vxlan { vni, port: keys::PORT.default(), local, group: None, underlay: 0, learning: true };
        let peers = Peers::parse(request).unwrap_or(Peers::Flood(Vec::new()));
        Self {
            bridge,
            vxlan,
            peers,
            underlay: None,
            local_device: None,
            sender_devices: Vec::new(),
            vpn_unreachable_routes: Vec::new(),
            container_name: None,
            subnets: None,
            has_agent_answered: false,
            claimed_gateway_mac: None,
            ingress: keys::INGRESS.read(&request.conf()).unwrap_or_default(),
            pod_network: keys::POD_NETWORK.read(&request.conf()).unwrap_or_default(),
            ipv4_only: false,
            skip_ip_forward: false,
        }
    }

    /// Returns the name of the VXLAN device.
    pub(crate) fn device(&self) -> String {
        format!("vx{}", self.vxlan.vni)
    }

    /// Returns whether each host has its own gateway address.
    ///
    /// Otherwise all hosts share one address (anycast gateway), so a container keeps its gateway when it moves to
    /// another host. The drawback is that a host cannot reach containers on other hosts: their replies to the shared
    /// address go to the host on which they run.
    pub(crate) fn has_gateway_per_host(&self) -> bool {
        self.peers.control_plane().is_some() || self.subnets.is_some()
    }

    /// Returns the MAC address of the gateway. Hosts with the same gateway address also have the same MAC address.
    pub(crate) fn gateway_mac(&self) -> Mac {
        if self.has_gateway_per_host() {
            // Unless `overlay-agent` has chosen a MAC address, derive one from the last four bytes of this host's
            // tunnel address.
            let last_bytes = address_bits(self.vxlan.local) as u32;
            return self.claimed_gateway_mac.unwrap_or(Mac::of_gateway(last_bytes));
        }
        // All hosts share the gateway, so derive a locally administered (0x02) address from the VNI.
        let [_, high, middle, low] = self.vxlan.vni.to_be_bytes();
        Mac([0x02, b'v', b'x', high, middle, low])
    }
}

/// The VXLAN tunnel of an overlay on this host: its device, its underlay and the hosts that it leads to.
struct Tunnel {
    vxlan: Vxlan,
    peers: Peers,
    underlay_conf: UnderlayConf,
    underlay: Underlay,
    /// The MTU inside the overlay, in bytes.
    mtu: u32,
}

impl Tunnel {
    /// Parses the keys that describe the tunnel, and looks up the underlay on this host.
    fn resolve(request: &Request, context: &Context<'_>, vni: u32, requested_mtu: Option<u32>) -> Result<Self, Error> {
        let conf = request.conf();
        let port = keys::PORT.get_in(&conf, 1..=u16::MAX)?.unwrap_or(keys::PORT.default());
        refuse_bridge_only_keys(&conf)?;
        let underlay_conf = UnderlayConf::parse(&conf)?;
        let mut peers = Peers::parse(request)?;

        let (underlay, mtu) = if peers.control_plane() == Some(ControlPlane::OverlayAgent) {
            resolve_with_agent(request, context, vni, &underlay_conf, requested_mtu)?
        } else {
            let underlay = underlay_conf.resolve(request, context, &mut peers, None)?;
            let mtu = choose_mtu(request, requested_mtu, &underlay)?;
            (underlay, mtu)
        };

        let Underlay { local, bound_index, .. } = underlay;
        let vxlan = Vxlan { vni, port, local, group: peers.group(), underlay: bound_index, learning: peers.learns() };
        Ok(Self { vxlan, peers, underlay_conf, underlay, mtu })
    }

    /// Sends the network's settings to `overlay-agent`, which checks them for conflicts with the other hosts. The
    /// agent's response contains the address ranges for this host's containers.
    ///
    /// Returns `None` if the network does not use the agent.
    fn ask_agent(
        &self,
        request: &Request,
        context: &Context<'_>,
        subnets: Option<&Subnets>,
    ) -> Result<Option<Response>, Error> {
        if self.peers.control_plane() != Some(ControlPlane::OverlayAgent) {
            return Ok(None);
        }

        let conf = request.conf();
        let is_add = request.command == Command::Add;
        let internal = INTERNAL.read(&conf)?;
        let requested = if is_add { request.requested_addresses()? } else { Vec::new() };
        let divided = subnets.map_or(&[][..], |subnets| &subnets.divided);
        let settings = AdmitRequest {
            vni: self.vxlan.vni,
            definition: LinkSettings {
                name: request.network.clone(),
                port: self.vxlan.port,
                mtu: self.mtu,
                subnets: subnets.iter().flat_map(|subnets| subnets.network.iter().copied()).collect(),
                encrypted: self.underlay_conf.encrypted,
            },
            local: self.vxlan.local,
            local_source: Some(self.underlay.source),
            interface: self.underlay_conf.device.as_ref().or(self.underlay.local_device.as_ref()).cloned(),
            vpn_subnets: self.underlay.vpn_subnets.clone(),
            allows_clear_text: keys::ENCRYPTED.get(&conf)? == Some(false),
            host_subnets: subnets.map(|subnets| subnets.host.clone()).unwrap_or_default(),
            host_prefixes: divided.iter().copied().collect(),
            requested: requested.into_iter().collect(),
            claim: is_add,
            // The runtime calls CHECK only for a container that is already connected.
            connected: request.command == Command::Check,
            ingress: keys::INGRESS.read(&conf)?,
            internal: Some(internal),
        };
        ask_for_admission(request, context, settings, divided).map(Some)
    }

    /// Returns the value of [`Overlay::sender_devices`].
    fn sender_devices(&self, conf: &Node<'_>) -> Result<Vec<String>, Error> {
        let interfaces = &self.underlay.interfaces;
        match self.peers.control_plane() {
            // In an encrypted network, VXLAN packets always arrive on the WireGuard device. So the firewall can check
            // their incoming interface instead of doing the usual reverse path check. That is faster, because the
            // reverse path check looks up the route back to each packet's sender.
            Some(ControlPlane::OverlayAgent) if self.underlay_conf.encrypted => Ok(interfaces.clone()),
            Some(ControlPlane::Evpn) if interfaces.is_empty() => Err(conf.missing(
                keys::UNDERLAY.name,
                "expected the interface on which VXLAN packets from the other hosts arrive",
            )),
            Some(ControlPlane::Evpn) => Ok(interfaces.clone()),
            Some(ControlPlane::OverlayAgent) | None => Ok(Vec::new()),
        }
    }
}

fn parse_vni(conf: &Node<'_>) -> Result<u32, Error> {
    let vni = keys::VNI.get_in(conf, 1..=MAX_VNI)?;
    vni.ok_or_else(|| conf.missing(keys::VNI.name, "expected the VXLAN network identifier, the same on all hosts"))
}

/// Parses the keys that an overlay shares with the plugin `bridge`.
fn parse_bridge(request: &Request, context: &Context<'_>, vni: u32) -> Result<Bridge, Error> {
    let bridge = Bridge::of_request(request, context, &format!("ov{vni}"))?;
    if keys::HAIRPIN_MODE.read(&request.conf())? {
        return Ok(bridge.with_hairpin());
    }
    Ok(bridge)
}

/// Refuses the keys of the plugin `bridge` that an overlay does not support.
fn refuse_bridge_only_keys(conf: &Node<'_>) -> Result<(), Error> {
    const NO_VLANS: &str = "an overlay has no VLANs; use another vni instead";
    for (key, advice) in [(VLAN.name, NO_VLANS), (VLAN_TRUNK.name, NO_VLANS), (PROMISC_MODE.name, "remove the key")] {
        if conf.get(key)?.is_some() {
            let error = Error { code: Code::UnsupportedField, ..conf.key_error(key, "is for bridge networks only") };
            return Err(error.with_details(advice));
        }
    }
    Ok(())
}

fn runtime_flag(request: &Request, key: &str) -> Result<bool, Error> {
    request.runtime_config()?.map_or(Ok(false), |node| node.flag(key))
}

/// Returns the underlay and the MTU of a network that uses `overlay-agent`.
///
/// An existing VXLAN device keeps its address, so that running containers stay connected. Otherwise the agent chooses
/// the address, unless the configuration sets `underlay` or `local`.
fn resolve_with_agent(
    request: &Request,
    context: &Context<'_>,
    vni: u32,
    conf: &UnderlayConf,
    requested_mtu: Option<u32>,
) -> Result<(Underlay, u32), Error> {
    let device = context.host.link(&LinkName::Name(format!("vx{vni}"))).map_err(kernel_error)?;
    let existing = if let Some(Link { kind: LinkKind::Vxlan(vxlan), .. }) = device { Some(vxlan) } else { None };
    let preferred = match existing {
        Some(vxlan) => Some(vxlan.local),
        None if conf.is_default() => tunnel_address(request, context, vni)?,
        None => None,
    };

    let resolved = conf.resolve(request, context, &mut Peers::ControlPlane(ControlPlane::OverlayAgent), preferred);
    let has_preferred = resolved.as_ref().is_ok_and(|underlay| Some(underlay.local) == preferred);
    if !has_preferred && let Some(late) = late_underlay::find(request, context, vni, conf, device.as_ref())? {
        return Ok((late.underlay, requested_mtu.unwrap_or(late.mtu)));
    }

    let mut underlay = resolved?;
    // A device that was created before its underlay interface is not bound to it.
    if existing.is_some_and(|vxlan| vxlan.underlay == 0) {
        underlay.bound_index = 0;
    }
    let mtu = choose_mtu(request, requested_mtu, &underlay)?;
    Ok((underlay, mtu))
}

/// Returns the MTU of the overlay: `requested`, or the MTU of the underlay minus the VXLAN headers.
fn choose_mtu(request: &Request, requested: Option<u32>, underlay: &Underlay) -> Result<u32, Error> {
    let overhead = Vxlan::overhead(underlay.local);
    let conf = request.conf();
    let Some(underlay_mtu) = underlay.mtu else {
        return requested.ok_or_else(|| {
            conf.key_error(
                keys::MTU.name,
                "is not set, and cannot be derived from an interface: there are no peers, and the local address is on \
                 lo or a dummy device",
            )
            .with_details(format!("set mtu to the MTU between the hosts, minus {overhead} bytes for the VXLAN headers"))
        });
    };

    let max = underlay_mtu.saturating_sub(overhead);
    match requested {
        Some(requested) if requested > max => Err(conf.invalid_value(
            keys::MTU.name,
            format!(
                "must be at most {max} (the underlay has MTU {underlay_mtu}, the VXLAN headers need {overhead} bytes)"
            ),
        )),
        Some(requested) => Ok(requested),
        None if max < MIN_MTU => Err(conf.key_error(
            keys::MTU.name,
            format!(
                "the underlay interface's MTU ({underlay_mtu}) is too small: after {overhead} bytes of VXLAN headers, \
                 less than the minimum of {MIN_MTU} remains; raise the underlay's MTU"
            ),
        )),
        None => Ok(max),
    }
}
