//! The configuration keys that drivers have in common.

use std::net::IpAddr;

use cni_protocol::Error;
use cni_protocol::json::Node;
use linux::Linux;
use model::keys::{bridge, vxlan_overlay};
use model::{Family, Kernel, LinkName, Netns};
use strum::EnumString;

use crate::configuration::{NetworkConfig, Plugin};
use crate::plugin_kind::PluginKind;

/// The configuration of a network's driver.
#[derive(Debug)]
pub struct DriverConf<'a>(Node<'a>);

/// A value of `gatewayModeIPv4` or `gatewayModeIPv6`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumString)]
#[strum(serialize_all = "kebab-case")]
pub enum GatewayMode {
    /// `nat`: other machines reach only published ports.
    Nat,
    /// `nat-unprotected`: other machines reach all ports.
    NatUnprotected,
    /// `routed`: other machines reach all ports, and nothing is masqueraded.
    Routed,
    /// `isolated`: the host has no address in the network.
    Isolated,
}

impl Plugin {
    /// Returns a view of the configuration keys that main plugins like `bridge` have in common.
    pub fn driver_conf(&self) -> DriverConf<'_> {
        DriverConf(Node::root(&self.conf))
    }
}

impl NetworkConfig {
    /// Whether two configurations describe one network. Networks of two runtimes may have the same name.
    pub fn is_same_network(&self, other: &Self) -> bool {
        self.name == other.name && self.driver_conf().bridge() == other.driver_conf().bridge()
    }

    /// Returns the configuration of the network's driver.
    pub fn driver_conf(&self) -> DriverConf<'_> {
        self.main_plugin().driver_conf()
    }

    /// Returns the configured or default bridge of a bridge or overlay network, and `None` for other networks.
    pub fn bridge_name(&self) -> Option<String> {
        let conf = self.driver_conf();
        let default = match self.main_plugin().kind() {
            PluginKind::Bridge => bridge::BRIDGE.default().to_owned(),
            PluginKind::Overlay => format!("ov{}", vxlan_overlay::VNI.get(&conf.0).ok().flatten().unwrap_or_default()),
            _ => return None,
        };
        Some(conf.bridge().map_or(default, str::to_owned))
    }

    /// Returns the name that the network's bridge has in firewall rules and their state files. It differs from
    /// [`Self::bridge_name`] if that is an alternative name, and the bridge can be looked up.
    pub fn primary_bridge_name(&self) -> Option<String> {
        let name = self.bridge_name()?;
        let link = Linux::open(None).and_then(|mut host| host.link(Netns::Host, &LinkName::Name(name.clone())));
        Some(link.ok().flatten().map_or(name, |link| link.name))
    }
}

impl<'a> DriverConf<'a> {
    /// The value of the key `bridge`, if it is set. [`NetworkConfig::bridge_name`] falls back to the default name.
    pub fn bridge(&self) -> Option<&'a str> {
        bridge::BRIDGE.get(&self.0).ok()?
    }

    /// The MTU of the containers' interfaces. `None` if the plugin chooses the MTU.
    pub fn mtu(&self) -> Option<u32> {
        bridge::MTU.get_in(&self.0, 1..=u32::MAX).ok()?
    }

    /// The bridge's VLAN that has the containers. `None` if the key `vlan` is missing or 0.
    pub fn vlan(&self) -> Option<u16> {
        bridge::VLAN.get_in(&self.0, 1..=u16::MAX).ok()?
    }

    /// Whether the network uses an existing bridge that cnm does not manage. Fails if `unmanaged` is not a boolean.
    pub fn is_unmanaged(&self) -> Result<bool, Error> {
        bridge::UNMANAGED.read(&self.0)
    }

    /// Whether the network is cut off from all other networks.
    pub fn is_internal(&self) -> bool {
        bridge::INTERNAL.read(&self.0).unwrap_or_default()
    }

    /// Whether the network's containers must not reach each other (`"icc": false`).
    pub fn forbids_icc(&self) -> bool {
        bridge::ICC.read(&self.0) == Ok(false)
    }

    /// Whether the host acts as the containers' gateway, because `isGateway` or `isDefaultGateway` is true.
    pub fn is_gateway(&self) -> bool {
        bridge::IS_GATEWAY.read(&self.0).unwrap_or_default()
            || bridge::IS_DEFAULT_GATEWAY.read(&self.0).unwrap_or_default()
    }

    /// Whether outgoing packets are masqueraded. Fails if `ipMasq` is not a boolean.
    pub fn masquerades(&self) -> Result<bool, Error> {
        bridge::IP_MASQ.read(&self.0)
    }

    /// The gateway mode of an address family, or `None` if the configuration sets none.
    pub fn gateway_mode(&self, family: Family) -> Option<GatewayMode> {
        let key = if family.is_v6() { bridge::GATEWAY_MODE_IPV6 } else { bridge::GATEWAY_MODE_IPV4 };
        Some(key.get(&self.0).ok()??.parse().unwrap_or(GatewayMode::Routed))
    }

    /// The source address that outgoing packets of an address family get.
    pub fn outbound_address(&self, family: Family) -> Option<IpAddr> {
        let key = if family.is_v6() { bridge::OUTBOUND_ADDRESS_IPV6 } else { bridge::OUTBOUND_ADDRESS_IPV4 };
        key.get(&self.0).ok()?
    }

    /// The DNS servers in `dns`. Empty if one of them is invalid.
    pub fn nameservers(&self) -> Vec<IpAddr> {
        let Ok(Some(dns)) = self.0.object("dns") else { return Vec::new() };
        let servers = dns.list("nameservers").unwrap_or_default();
        servers.iter().map(Node::as_ip).collect::<Result<_, _>>().unwrap_or_default()
    }
}
