//! Finds this host's overlays in the kernel's tables, and reads their endpoints.
//!
//! An overlay consists of a bridge whose ports are a VXLAN device and the containers' veths. For each container, ADD
//! writes its name and addresses into the veth's alias, and adds static forwarding (FDB) and neighbour entries to the
//! bridge.
//!
//! Only overlays with a *control plane* are of interest. A control plane is a daemon (this agent, or a BGP daemon) that
//! writes the FDB and neighbour entries for the containers of other hosts.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use ipnet::IpNet;
use linux::neighbour::{BROADCAST, Entry, ListedEntry};
use model::{Flood, Link, LinkKind, Mac, OwnerTag, RoutingRule, Vxlan, network_group, network_of_alias};

use crate::host::is_wireguard_address;
use crate::networks::{EndpointDetails, LinkSettings, LocalNetwork};

/// A snapshot of the host's links, addresses, forwarding and neighbour entries, and routing rules.
#[derive(Debug)]
pub(super) struct Tables {
    pub(super) links: Vec<Link>,
    /// The addresses of links, with the index of the link.
    pub(super) addresses: Vec<(u32, IpNet)>,
    pub(super) entries: Vec<ListedEntry>,
    pub(super) rules: Vec<RoutingRule>,
}

/// The indexes of an overlay's VXLAN device and bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Devices {
    pub(super) vxlan: u32,
    pub(super) bridge: u32,
}

/// The host-side veth of a local container, which is a port of the overlay's bridge, and the container's addresses.
#[derive(Debug)]
pub(super) struct ContainerPort<'a> {
    pub(super) link: &'a Link,
    pub(super) addresses: Vec<IpNet>,
}

/// An overlay on this host: its links, and their forwarding and neighbour entries.
#[derive(Debug)]
pub(super) struct Overlay<'a> {
    pub(super) name: &'a str,
    pub(super) vxlan: Vxlan,
    pub(super) device: &'a Link,
    pub(super) bridge: &'a Link,
    /// The containers of this host, by the link index of their host-side veth.
    pub(super) ports: HashMap<u32, ContainerPort<'a>>,
    /// The forwarding and neighbour entries of the bridge and its ports.
    pub(super) entries: Vec<&'a ListedEntry>,
    /// The addresses of the bridge.
    gateways: Vec<IpNet>,
    is_internal: bool,
}

/// Returns `device` and its VXLAN settings, if it is the VXLAN device of a cnm overlay that has a control plane.
pub(super) fn control_plane_overlay(device: &Link) -> Option<(&Link, Vxlan)> {
    let LinkKind::Vxlan(vxlan) = device.kind else { return None };
    // Skip other programs' VXLAN devices: cnm's devices have the network's name in their alias.
    network_of_alias(&device.alias)?;
    // If a daemon writes the overlay's FDB entries, then `learning` is off, `local` is set, and the bridge floods
    // broadcasts and multicasts to the device. No other kind of overlay has this combination:
    // - With the configuration key `peers` or `group`, the kernel learns the entries from traffic, so `learning` is on.
    // - With static entries from the configuration key `fdb`, flooding is off.
    let floods = device.port.is_some_and(|flags| flags.flood == Flood::Multicast);
    (!vxlan.learning && floods && !vxlan.local.is_unspecified()).then_some((device, vxlan))
}

impl Tables {
    /// Returns this host's overlays that have a control plane.
    pub(super) fn overlays(&self) -> Vec<Overlay<'_>> {
        self.links.iter().filter_map(|device| self.overlay(device)).collect()
    }

    /// Returns the tunnel addresses to which any VXLAN device has a forwarding entry.
    pub(super) fn tunnel_destinations(&self) -> BTreeSet<IpAddr> {
        let destinations = self.entries.iter().filter_map(|listed| match listed.entry {
            Entry::Tunnel { vtep, .. } => Some(vtep),
            Entry::Port { .. } | Entry::Neighbour { .. } => None,
        });
        destinations.collect()
    }

    /// Returns the overlay whose VXLAN device is `device`. Returns `None` if `device` is not the VXLAN device of an
    /// overlay with a control plane, or is not attached to a bridge.
    fn overlay<'a>(&'a self, device: &'a Link) -> Option<Overlay<'a>> {
        let (_, vxlan) = control_plane_overlay(device)?;
        let name = network_of_alias(&device.alias)?;
        let bridge = self.links.iter().find(|link| link.index == device.master)?;

        let members = self.links.iter().filter(|link| link.master == bridge.index);
        let links: HashSet<u32> = members.clone().chain([bridge]).map(|link| link.index).collect();
        let entries = self.entries.iter().filter(|entry| links.contains(&entry.link)).collect();

        // Find the containers' veths by their link group (`IFLA_GROUP`), which ADD derives from the network's name.
        // This leaves out containers that are being deleted, because DEL begins by moving the veth to another group.
        let containers = members.filter(|port| port.group == network_group(name));
        let ports = containers
            .map(|link| (link.index, ContainerPort { link, addresses: OwnerTag::addresses(&link.alias) }))
            .collect();
        let gateways = self.addresses.iter().filter(|(link, _)| *link == bridge.index).map(|(_, net)| *net).collect();
        // cnm isolates an internal network with policy routing rules (`ip rule`), and creates no such rules for other
        // networks. So a network is internal if it has such a rule.
        let is_internal = self.rules.iter().any(|rule| rule.belongs_to(name));
        Some(Overlay { name, vxlan, device, bridge, ports, entries, gateways, is_internal })
    }
}

impl Overlay<'_> {
    pub(super) const fn devices(&self) -> Devices {
        Devices { vxlan: self.device.index, bridge: self.bridge.index }
    }

    /// Describes the network for the other hosts.
    pub(super) fn local_network(&self) -> LocalNetwork {
        let nets = self.gateways.iter().chain(self.ports.values().flat_map(|port| &port.addresses));
        LocalNetwork {
            definition: LinkSettings {
                name: self.name.to_owned(),
                port: self.vxlan.port,
                mtu: self.device.mtu,
                subnets: nets.map(IpNet::trunc).collect(),
                encrypted: is_wireguard_address(self.vxlan.local),
            },
            is_internal: self.is_internal,
            vtep: self.vxlan.local,
            endpoints: self.endpoints(),
        }
    }

    /// Returns the tunnel addresses of the hosts to which this host floods broadcasts.
    pub(super) fn broadcast_hosts(&self) -> Vec<IpAddr> {
        let hosts = self.entries.iter().filter_map(|listed| match listed.entry {
            Entry::Tunnel { mac: BROADCAST, vtep } => Some(vtep),
            _ => None,
        });
        hosts.collect()
    }

    /// Returns the MAC address and the bridge port of each local container, from the bridge's static FDB entries.
    pub(super) fn static_ports(&self) -> impl Iterator<Item = (Mac, &ContainerPort<'_>)> {
        self.entries.iter().filter_map(|listed| match listed.entry {
            Entry::Port { mac } if listed.is_static() && !listed.is_own_address() => {
                Some((mac, self.ports.get(&listed.link)?))
            }
            _ => None,
        })
    }

    /// Returns the overlay's endpoints on this host, by MAC address. These are the local containers, and the bridge if
    /// it has a gateway address.
    ///
    /// A container's IP addresses come from the static neighbour entries that ADD has written for its MAC address.
    fn endpoints(&self) -> BTreeMap<Mac, EndpointDetails> {
        let mut endpoints = BTreeMap::new();
        for (mac, port) in self.static_ports() {
            let names = parse_container_names(&port.link.alias);
            endpoints.insert(mac, EndpointDetails { names, ..EndpointDetails::default() });
        }
        for listed in &self.entries {
            if let Entry::Neighbour { ip, mac } = listed.entry
                && listed.is_static()
                && !listed.is_external()
                && let Some(endpoint) = endpoints.get_mut(&mac)
            {
                endpoint.addresses.insert(ip);
            }
        }

        if let Some(mac) = self.bridge.mac
            && !self.gateways.is_empty()
        {
            endpoints.entry(mac).or_default().addresses.extend(self.gateways.iter().map(IpNet::addr));
        }
        endpoints
    }
}

/// Returns the container id, and the container's name if the runtime has passed one, from an alias made by
/// [`model::KernelNames::alias`].
fn parse_container_names(alias: &str) -> Vec<String> {
    let values =
        ["id: ", "name: "].into_iter().filter_map(|key| alias.split(", ").find_map(|field| field.strip_prefix(key)));
    values.map(str::to_owned).collect()
}
