//! Parses and checks the configuration of a bridge network.
//!
//! The driver `vxlan-overlay` builds on a bridge network, and uses this parser, too.

use std::net::IpAddr;

use cni_protocol::json::Node;
use cni_protocol::{Code, Dns, Error, Request};
use model::configuration::{
    MAX_LINK_NAME, MacSource, any_link_name, is_deleting, is_own_network, masquerade_backend, mtu, wanted_mac,
};
use model::interface::Dad;
use model::keys::types::{Address, Text};
use model::keys::{Key, bridge as keys};
use model::{Backend, Context, Family, Host, Inbound, LinkName, Mac, VlanRange};
use strum::EnumString;

/// Where a request can specify the container's MAC address. Later sources override earlier ones.
const MAC_SOURCES: &[MacSource] = &[MacSource::Arguments, MacSource::ArgsCni, MacSource::RuntimeConfig];
/// VLAN ids that a bridge port can have. 0 and 4095 are reserved (IEEE 802.1Q).
const VLAN_IDS: std::ops::RangeInclusive<i64> = 1..=4094;
/// The VLAN that the kernel gives to a new bridge port.
const DEFAULT_VLAN: u16 = 1;

/// The gateway modes of Docker (`com.docker.network.bridge.gateway_mode_ipv4`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumString)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum GatewayMode {
    /// `nat`: clients outside of the network reach only published ports, at the host's address.
    Nat,
    /// `nat-unprotected`: clients that have a route to the subnet reach all ports.
    NatUnprotected,
    /// `routed`: no masquerading. Clients reach published ports at the endpoint's own address.
    Routed,
    /// `isolated`: the host has no address in the network.
    Isolated,
}

/// How the other hosts of an overlay network learn a container's MAC address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OtherHosts {
    /// The network is only on this host.
    None,
    /// Other hosts learn the MAC address from the container's frames, so ADD sends gratuitous ARP.
    Learn,
    /// A control plane advertises a container's MAC address to the other hosts.
    ///
    /// Each host's bridge answers ARP requests for remote containers itself, and does not forward gratuitous ARP. The
    /// ARP caches on other hosts would therefore miss a change of a MAC address. So in this mode, an IP address must
    /// always keep the same MAC address.
    ControlPlane,
}

/// A bridge network: a checked configuration, with defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the configuration has these independent switches")]
pub struct Bridge {
    pub(crate) bridge: String,
    /// Whether the bridge must already exist. ADD then fails instead of creating it.
    pub(crate) unmanaged: bool,
    /// Whether the host is the containers' gateway (`isGateway`, implied by `isDefaultGateway`).
    pub(crate) is_gateway: bool,
    /// Whether the container gets a default route through the host (`isDefaultGateway`).
    pub(crate) default_route: bool,
    /// Whether the gateway address replaces a different address that the bridge already has (`forceAddress`).
    pub(crate) force_address: bool,
    /// The firewall backend that masquerades IPv4 packets, and the one for IPv6; `None` if they are not masqueraded.
    pub(crate) masquerade: [Option<Backend>; 2],
    /// The gateway modes for IPv4 and IPv6. With `None`, inbound connections are not filtered and `ipMasq` controls
    /// masquerading, as in the reference plugin.
    pub(crate) gateway_modes: [Option<GatewayMode>; 2],
    /// The source addresses of masqueraded IPv4 and IPv6 packets. `None` means the address of the outgoing interface.
    pub(crate) outbound: [Option<IpAddr>; 2],
    /// Trusted host interfaces. Clients behind them may connect to a published port directly at the container's
    /// address, which the gateway mode `nat` otherwise blocks.
    pub(crate) trusted: Vec<String>,
    /// The name of the VRF on the host to which the bridge is attached.
    pub(crate) vrf: Option<String>,
    pub(crate) mtu: Option<u32>,
    pub(crate) hairpin: bool,
    pub(crate) promisc: bool,
    /// Whether the container's bridge port is isolated.
    pub(crate) isolated_port: bool,
    /// Whether the container's frames are dropped if their source is not its own MAC address (`macspoofchk`).
    pub(crate) spoof_check: bool,
    /// Whether IPv6 duplicate address detection runs (`enabledad`).
    pub(crate) dad: Dad,
    /// Whether the container's interface stays down (`disableContainerInterface`).
    pub(crate) stay_down: bool,
    /// The requested MAC address of the container's interface.
    pub(crate) mac: Option<Mac>,
    /// The VLAN of untagged frames; 0 if the configuration names none.
    pub(crate) vlan: u16,
    /// All VLANs of the container's bridge port, including the native VLAN.
    pub(crate) vlans: Vec<VlanRange>,
    /// Whether the bridge needs VLAN filtering, because the configuration sets `vlan` or `vlanTrunk`.
    pub(crate) vlan_filtering: bool,
    /// Whether the container's bridge port also stays in the default VLAN, 1 (`preserveDefaultVlan`).
    pub(crate) keep_default_vlan: bool,
    /// Whether the network is internal. The reference plugin does not have this key.
    pub(crate) internal: bool,
    /// Whether endpoints can reach each other (inter-container communication). The reference plugin does not have this
    /// key.
    pub(crate) icc: bool,
    /// Whether the network is cnm's own, and not a file for the reference plugin: cnm has created it, or it has a
    /// gateway mode.
    pub(crate) is_own: bool,
    pub(crate) other_hosts: OtherHosts,
    pub(crate) ipam: Option<String>,
    /// The key `dns`, which replaces the DNS settings of the IPAM plugin.
    pub(crate) dns: Option<Dns>,
}

impl Bridge {
    /// Parses and checks a configuration. `default_bridge` is the bridge's name if the key `bridge` is not set.
    ///
    /// # Errors
    /// As [`Driver::parse`](model::Driver::parse).
    pub fn of_request(request: &Request, context: &Context<'_>, default_bridge: &str) -> Result<Self, Error> {
        let conf = request.conf();
        let default_route = keys::IS_DEFAULT_GATEWAY.read(&conf)?;
        let vlan = keys::VLAN.get(&conf)?.unwrap_or(0);
        let Ok(vlan @ 0..=4094) = u16::try_from(vlan) else {
            return Err(conf.key_error(keys::VLAN.name, format!("invalid VLAN ID {vlan} (must be between 0 and 4094)")));
        };

        let trunk = keys::VLAN_TRUNK.node(&conf)?;
        let internal = keys::INTERNAL.read(&conf)?;
        let gateway_modes = [
            parse_gateway_mode(&conf, &keys::GATEWAY_MODE_IPV4)?,
            parse_gateway_mode(&conf, &keys::GATEWAY_MODE_IPV6)?,
        ];
        let mac = match wanted_mac(request, MAC_SOURCES) {
            // DEL and GC ignore an invalid MAC address. But `wanted_mac` also parses `CNI_ARGS`, and returns
            // `InvalidEnvironment` if that variable is malformed or has an unknown key. That error is not ignored,
            // because the reference plugin's DEL fails in this case, too.
            Err(error) if is_deleting(request.command) && error.code != Code::InvalidEnvironment => None,
            mac => mac?,
        };

        let bridge = any_link_name(&conf, &keys::BRIDGE)?.unwrap_or(default_bridge);
        let network = Self {
            bridge: resolve_long_name(context.host, bridge)?,
            unmanaged: keys::UNMANAGED.read(&conf)?,
            is_gateway: default_route || keys::IS_GATEWAY.read(&conf)?,
            default_route,
            force_address: keys::FORCE_ADDRESS.read(&conf)?,
            masquerade: masquerade_backends(&conf, context, internal, gateway_modes)?,
            gateway_modes,
            outbound: [
                parse_outbound_address(&conf, &keys::OUTBOUND_ADDRESS_IPV4, Family::V4)?,
                parse_outbound_address(&conf, &keys::OUTBOUND_ADDRESS_IPV6, Family::V6)?,
            ],
            trusted: keys::TRUSTED_INTERFACES.read_strings(&conf)?,
            vrf: any_link_name(&conf, &keys::VRF)?.map(str::to_owned),
            mtu: mtu(&conf, &keys::MTU)?,
            hairpin: keys::HAIRPIN_MODE.read(&conf)?,
            promisc: keys::PROMISC_MODE.read(&conf)?,
            isolated_port: keys::PORT_ISOLATION.read(&conf)?,
            spoof_check: keys::MAC_SPOOF_CHECK.read(&conf)?,
            dad: if keys::ENABLE_DAD.read(&conf)? { Dad::Enabled } else { Dad::Disabled },
            stay_down: keys::DISABLE_CONTAINER_INTERFACE.read(&conf)?,
            mac,
            vlan,
            vlans: parse_vlans(&conf, vlan)?,
            vlan_filtering: vlan != 0 || trunk.is_some(),
            keep_default_vlan: keys::PRESERVE_DEFAULT_VLAN.read(&conf)?,
            internal,
            icc: keys::ICC.read(&conf)?,
            is_own: is_own_network(&conf) || gateway_modes.iter().any(Option::is_some),
            other_hosts: OtherHosts::None,
            ipam: request.ipam_type()?.map(str::to_owned),
            dns: request.dns_override()?,
        };

        // DEL and GC must also work if the configuration has become invalid since ADD.
        if !is_deleting(request.command) {
            network.check(&conf)?;
        }
        Ok(network)
    }

    /// Checks keys that depend on each other.
    fn check(&self, conf: &Node<'_>) -> Result<(), Error> {
        if self.hairpin && self.promisc {
            return Err(Error::config("cannot set hairpin mode and promiscuous mode at the same time")
                .with_details("leave out hairpinMode or promiscMode"));
        }
        if self.stay_down && self.ipam.is_some() {
            return Err(Error::config("cannot use IPAM when DisableContainerInterface flag is set")
                .with_details("leave out ipam or disableContainerInterface"));
        }

        let mut modes =
            [keys::GATEWAY_MODE_IPV4.name, keys::GATEWAY_MODE_IPV6.name].into_iter().zip(self.gateway_modes);
        if !self.internal
            && let Some((key, _)) = modes.find(|(_, mode)| *mode == Some(GatewayMode::Isolated))
        {
            return Err(conf
                .key_error(key, "the gateway mode `isolated` needs an internal network")
                .with_details("add \"internal\": true"));
        }

        let outbound_keys = [keys::OUTBOUND_ADDRESS_IPV4.name, keys::OUTBOUND_ADDRESS_IPV6.name];
        for (key, address) in outbound_keys.into_iter().zip(self.outbound) {
            let Some(address) = address else { continue };
            if address.is_unspecified() || address.is_loopback() || address.is_multicast() {
                return Err(conf
                    .key_error(key, format!("other machines cannot reply to {address}"))
                    .with_details("use a host address that other machines can reach, or omit the key"));
            }
            if self.masquerade[Family::of(address) as usize].is_none() {
                return Err(conf
                    .key_error(key, "an outbound address needs masquerading, but this network is not masqueraded")
                    .with_details(
                        "leave out the outbound address: it works only with ipMasq, in a network that is neither \
                         internal nor routed",
                    ));
            }
        }

        if let Some(name) = self.trusted.iter().find(|name| cni_protocol::validate_ifname(name).is_err()) {
            return Err(conf
                .key_error(keys::TRUSTED_INTERFACES.name, format!("no interface can have the name {name:?}"))
                .with_details(
                    "a name has 1 to 15 bytes, without / : % and white space; use the interface's primary name, which \
                     `ip link show` prints first",
                ));
        }
        if self.bridge.len() > MAX_LINK_NAME {
            let expected = "expected an interface name of at most 15 bytes, or an existing bridge's alternative name";
            return Err(conf.invalid_value(keys::BRIDGE.name, expected));
        }
        if self.gateway_device().len() > MAX_LINK_NAME {
            let what = format!(
                "vlan {} needs a gateway interface named {}, but that name is longer than 15 bytes; choose a shorter \
                 bridge name",
                self.vlan,
                self.gateway_device()
            );
            return Err(conf.key_error(keys::BRIDGE.name, what));
        }
        Ok(())
    }

    /// Returns whether the host has a gateway address of `family` in the network.
    pub(crate) fn has_gateway(&self, family: Family) -> bool {
        self.is_gateway && self.gateway_modes[family as usize] != Some(GatewayMode::Isolated)
    }

    /// Returns whether an address family has the gateway mode `isolated`.
    pub(crate) fn has_isolated_mode(&self) -> bool {
        self.gateway_modes.contains(&Some(GatewayMode::Isolated))
    }

    /// Returns the filter for connections from outside of the network. The filter depends on the gateway mode of
    /// `family`. Without a mode, there is none.
    pub(crate) fn inbound(&self, family: Family) -> Option<Inbound> {
        match self.gateway_modes[family as usize]? {
            // An internal network needs no rule for inbound connections: another rule drops all its forwarded packets.
            _ if self.internal => None,
            GatewayMode::Isolated => None,
            GatewayMode::Nat => Some(Inbound::HostPorts),
            GatewayMode::NatUnprotected => Some(Inbound::Everything),
            GatewayMode::Routed => Some(Inbound::PublishedPorts),
        }
    }

    /// Returns the name of the link that has the gateway address: the bridge, or `<bridge>.<vlan>` if the network is in
    /// a VLAN.
    pub(crate) fn gateway_device(&self) -> String {
        if self.vlan == 0 { self.bridge.clone() } else { format!("{}.{}", self.bridge, self.vlan) }
    }
}

/// Replaces an alternative name of more than 15 bytes with the host link's primary name, because sysctls, routing rules
/// and firewall rules cannot hold a long name. Returns `name` unchanged if it is short, or if no link has it.
fn resolve_long_name(host: &dyn Host, name: &str) -> Result<String, Error> {
    let link = if name.len() > MAX_LINK_NAME { host.link(&LinkName::Name(name.to_owned()))? } else { None };
    Ok(link.map_or_else(|| name.to_owned(), |link| link.name))
}

fn parse_gateway_mode(conf: &Node<'_>, key: &Key<Text>) -> Result<Option<GatewayMode>, Error> {
    let Some(name) = key.get(conf)? else { return Ok(None) };
    name.parse().map(Some).map_err(|_| {
        let what = format!("unknown gateway mode {name:?}; expected nat, nat-unprotected, routed or isolated");
        conf.key_error(key.name, what)
    })
}

/// Parses the source address for masqueraded packets from `key`. The address must belong to `family`.
fn parse_outbound_address(conf: &Node<'_>, key: &Key<Address>, family: Family) -> Result<Option<IpAddr>, Error> {
    match key.get(conf)? {
        Some(address) if Family::of(address) != family => {
            let expected = if family.is_v6() { "expected an IPv6 address" } else { "expected an IPv4 address" };
            Err(conf.invalid_value(key.name, expected))
        }
        address => Ok(address),
    }
}

/// Returns the firewall backend that masquerades IPv4 packets, and the one for IPv6; `None` for a family that is not
/// masqueraded. An unknown value of `ipMasqBackend` is an error even if nothing is masqueraded.
fn masquerade_backends(
    conf: &Node<'_>,
    context: &Context<'_>,
    internal: bool,
    modes: [Option<GatewayMode>; 2],
) -> Result<[Option<Backend>; 2], Error> {
    let ip_masq = keys::IP_MASQ.get(conf)?;
    let masquerades = modes.map(|mode| match mode {
        _ if internal => false,
        None => ip_masq == Some(true),
        Some(GatewayMode::Nat | GatewayMode::NatUnprotected) => ip_masq != Some(false),
        Some(GatewayMode::Routed | GatewayMode::Isolated) => false,
    });

    let backend = masquerade_backend(conf, context, masquerades.contains(&true))?;
    Ok(masquerades.map(|masquerades| if masquerades { backend } else { None }))
}

/// Parses the VLAN id at `key` in an entry of `vlanTrunk`.
fn parse_trunk_id(entry: &Node<'_>, key: &str) -> Result<Option<u16>, Error> {
    match entry.integer(key)? {
        Some(id) if !VLAN_IDS.contains(&id) => {
            Err(entry.invalid_value(key, format!("incorrect trunk {key} parameter: expected 1 to 4094")))
        }
        id => Ok(id.and_then(|id| u16::try_from(id).ok())),
    }
}

/// Returns the VLANs of a container's bridge port: the entries of `vlanTrunk`, and the native VLAN (`vlan`, or 1 if
/// only a trunk is configured).
fn parse_vlans(conf: &Node<'_>, vlan: u16) -> Result<Vec<VlanRange>, Error> {
    let mut vlans = Vec::new();
    for entry in keys::VLAN_TRUNK.read(conf)? {
        match (parse_trunk_id(&entry, "minID")?, parse_trunk_id(&entry, "maxID")?) {
            (Some(first), Some(last)) if first > last => {
                return Err(entry.invalid_value("minID", "minID is greater than maxID in trunk parameter"));
            }
            (Some(first), Some(last)) => vlans.push(VlanRange { first, last, native: false }),
            (None, None) => {}
            (first, _) => {
                let missing = if first.is_none() { "minID" } else { "maxID" };
                let what = format!("minID and maxID should be configured simultaneously, {missing} is missing");
                return Err(entry.invalid(what));
            }
        }
        vlans.extend(parse_trunk_id(&entry, "id")?.map(|id| VlanRange { first: id, last: id, native: false }));
    }

    if vlan != 0 || !vlans.is_empty() {
        let untagged = if vlan == 0 { DEFAULT_VLAN } else { vlan };
        vlans.push(VlanRange { first: untagged, last: untagged, native: true });
    }
    Ok(vlans)
}
