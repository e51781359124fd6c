//! The network driver `bridge`: a Linux bridge on the host, and a veth pair for each container.
//!
//! One end of the veth pair is a port of the bridge, and the other end is the container's interface.
//!
//! The driver `vxlan-overlay` builds on this driver, and extends the bridge to other hosts (see [`OtherHosts`]).

#![forbid(unsafe_code)]

mod conf;
mod gateways;
mod sysctls;

use cni_protocol::{AddResult, Error, Interface, Ip, Request};
pub use conf::{Bridge, OtherHosts};
use ipnet::IpNet;
use model::interface::{Dad, main_address, without_slaac};
use model::plugin_kind::PluginKind;
use model::{
    Address, AttachmentId, Context, Driver, Endpoint, EndpointLinks, Family, Intent, Join, KernelNames, LinkKind,
    LinkSpec, Mac, Need, Netns, Network, Peer, PortFlags, Resource, RoutingRule, SharedResource, VlanRange,
    network_group,
};

impl Driver for Bridge {
    const TYPE: &'static str = "bridge";
    const HELP: &'static str = "\
bridge: a network on a Linux bridge of this host; each container is connected by a veth pair.
It also reads the common keys ipam and dns.";

    fn parse(request: &Request, context: &Context<'_>) -> Result<Self, Error> {
        Self::of_request(request, context, model::keys::bridge::BRIDGE.default())
    }

    fn ipam(&self) -> Option<&str> {
        self.ipam.as_deref()
    }

    fn network(&self) -> Network {
        // No duplicate address detection in an overlay: several hosts may have the same gateway address.
        let dad = if self.other_hosts == OtherHosts::None { self.dad } else { Dad::Disabled };
        let bridge = LinkSpec {
            mtu: self.mtu,
            master: self.vrf.clone(),
            up: true,
            promisc: self.promisc,
            initial_sysctls: self.initial_sysctls(&self.bridge, dad),
            ..LinkSpec::new(&self.bridge, LinkKind::Bridge { vlan_filtering: self.vlan_filtering })
        };

        let mut resources = Vec::new();
        if self.unmanaged {
            resources.push(SharedResource::Unmanaged { name: self.bridge.clone(), kind: "bridge" });
        } else {
            if let Some(vrf) = &self.vrf {
                resources.push(SharedResource::Unmanaged { name: vrf.clone(), kind: "vrf" });
            }
            resources.push(SharedResource::Link(bridge));
        }

        let endpoint_links = EndpointLinks::OnHost { bridge: Some(self.bridge.clone()) };
        Network { resources, endpoint_links, ..Network::default() }
    }

    fn endpoint(&self, attachment: &AttachmentId, mac: Mac) -> Endpoint {
        let port = attachment.host_link();
        let mac = self.mac.unwrap_or(mac);
        let peer = Peer { name: attachment.ifname.clone(), netns: Netns::Sandbox, mac: Some(mac) };
        let link = LinkSpec {
            mtu: self.mtu,
            master: Some(self.bridge.clone()),
            group: network_group(&attachment.network),
            up: true,
            ..LinkSpec::veth(&port, peer)
        };

        let mut resources = vec![Resource::Firewall(Intent::DropRouterAdvertisements)];
        let flags = PortFlags { hairpin: self.hairpin, isolated: self.isolates_ports(), ..PortFlags::default() };
        if flags != PortFlags::default() {
            resources.push(Resource::Port { link: port.clone(), flags });
        }
        if !self.vlans.is_empty() {
            let vlans = self.vlans.clone();
            let keep_default = self.keep_default_vlan;
            resources.push(Resource::Vlans { link: port.clone(), vlans, keep_default });
        }
        if self.spoof_check {
            resources.push(Resource::Firewall(Intent::SpoofCheck { port, mac }));
        }
        if self.internal || !self.icc {
            let device = self.gateway_device();
            let isolated = !self.icc;
            resources.push(Resource::Firewall(Intent::Isolate { device, internal: self.internal, isolated }));
        }
        Endpoint { link: Some(link), resources }
    }

    fn join(&self, attachment: &AttachmentId, sandbox: &str, ipam_result: AddResult) -> Result<Join, Error> {
        let interfaces = vec![
            Interface::on_host(&self.bridge),
            Interface::on_host(attachment.host_link()),
            Interface::in_sandbox(&attachment.ifname, sandbox),
        ];
        let mut result = AddResult { interfaces, ..ipam_result };
        let mut join = Join { port: (!self.stay_down).then(|| attachment.host_link()), ..Join::default() };
        if let Some(dns) = &self.dns {
            result.dns.clone_from(dns);
        }

        // Another program's bridge may be connected to a LAN. Like podman, allow SLAAC there only with `unmanaged`.
        if self.is_own && self.is_gateway && !self.unmanaged {
            join.on_foreign_bridge.push(without_slaac(&attachment.ifname));
        }
        if self.ipam.is_some() {
            gateways::add_gateways_and_routes(self, &mut result)?;
            join.network = self.gateway_resources(&result);
            if self.vlan != 0 && self.is_gateway {
                result.interfaces.push(Interface::on_host(self.gateway_device()));
            }

            join.endpoint = self.endpoint_resources(attachment, &result);
            join.mac = self.mac_from_address(&result);
            if join.mac.is_some() {
                // The MAC address is derived from the IP address, so the neighbours' ARP entries are still valid, and
                // no gratuitous ARP is needed during ADD. It is needed only if the MAC address changes later. The
                // sysctl `arp_notify` makes the kernel send it then.
                //
                // Set the sysctl last, when the link is already up. Otherwise, bringing the link up would trigger
                // gratuitous ARP, too.
                join.endpoint.push(Resource::ArpNotify { link: attachment.ifname.clone() });
            } else {
                // The neighbours may have cached another MAC address for this IP address, so send gratuitous ARP.
                join.announce = Some(attachment.ifname.clone());
            }
        } else if !self.stay_down {
            join.endpoint = vec![Resource::Up { netns: Netns::Sandbox, link: attachment.ifname.clone() }];
        }

        if self.internal {
            // Add policy routing rules that forbid the host to forward the network's packets. They keep an internal
            // network isolated even if its firewall rules are deleted.
            //
            // If the host is the gateway and containers may reach each other (`icc`), the rules still allow forwarding
            // to the network's own `subnets`. A container needs that to reach another container's published port.
            let routed = self.is_gateway && self.icc;
            let subnets: Vec<IpNet> =
                if routed { result.ips.iter().map(|ip| ip.address).collect() } else { Vec::new() };
            let rules = RoutingRule::of_internal_network(&attachment.network, &self.gateway_device(), &subnets);
            join.network.extend(rules.into_iter().map(SharedResource::Rule));
        }
        Ok(Join { result, ..join })
    }

    fn needs(&self) -> Vec<Need> {
        let mut needs = Vec::new();
        if self.vlan_filtering {
            needs.push(Need::VlanFiltering(self.bridge.clone()));
        }
        if let Some(backend) = self.masquerade.into_iter().flatten().next() {
            needs.push(Need::Firewall(backend));
        }

        let filters_inbound = Family::BOTH.iter().any(|family| self.inbound(*family).is_some());
        if self.spoof_check || self.internal || !self.icc || filters_inbound {
            needs.push(Need::Firewall(model::Backend::Nftables));
        }
        needs
    }
}

/// Methods for other drivers that extend a bridge network, like `vxlan-overlay`.
impl Bridge {
    /// Sets the MTU, in bytes; `None` leaves it to the kernel.
    #[must_use]
    pub fn with_mtu(mut self, mtu: Option<u32>) -> Self {
        self.mtu = mtu;
        self
    }

    /// Sets whether the network extends to other hosts, and how these hosts learn a container's MAC address.
    #[must_use]
    pub const fn with_other_hosts(mut self, other_hosts: OtherHosts) -> Self {
        self.other_hosts = other_hosts;
        self
    }

    /// Sets whether the network is cnm's own. The host then gets the [`SharedResource::RoutingBlock`].
    #[must_use]
    pub const fn with_own(mut self, is_own: bool) -> Self {
        self.is_own = is_own;
        self
    }

    /// Enables hairpin mode, so that containers reach their own published ports.
    ///
    /// With `bridge-nf-call-iptables`, DNAT happens inside the bridge. When a container connects to its own published
    /// port, the frame must therefore leave through the bridge port by which it entered. Only hairpin mode allows that.
    #[must_use]
    pub const fn with_hairpin(mut self) -> Self {
        self.hairpin = true;
        self
    }

    /// Returns the MTU that the configuration asks for, in bytes.
    #[must_use]
    pub const fn mtu(&self) -> Option<u32> {
        self.mtu
    }

    /// Returns the name of the bridge.
    #[must_use]
    pub fn device(&self) -> &str {
        &self.bridge
    }

    /// Returns whether the host is the gateway of the network (`isGateway`).
    #[must_use]
    pub const fn is_gateway(&self) -> bool {
        self.is_gateway
    }

    /// Returns whether the endpoints' bridge ports are isolated, so that endpoints cannot reach each other.
    #[must_use]
    pub const fn isolates_ports(&self) -> bool {
        self.isolated_port || !self.icc
    }
}

impl Bridge {
    /// Derives the container's MAC address from its IP address. A reused IP address then has the same MAC address as
    /// before, so the neighbours' ARP entries stay valid, and ADD need not send gratuitous ARP to all bridge ports.
    ///
    /// Returns `None` if the user has configured a MAC address. Also returns `None` in networks where a derived MAC
    /// address could cause trouble, for example:
    ///
    /// - The host is not the gateway, so the bridge may be connected to a LAN. If a container on another host last used
    ///   the same MAC address, the LAN's switches would keep sending the frames to that host.
    /// - The IP address comes from DHCP. The server knows the container by the MAC address in its DHCP request, so the
    ///   container must keep that MAC address.
    fn mac_from_address(&self, ipam_result: &AddResult) -> Option<Mac> {
        let ipam = self.ipam.as_deref().map(PluginKind::from_name);
        match (self.other_hosts, &ipam_result.ips[..]) {
            _ if self.mac.is_some() => None,
            // A network on a single host, in which `host-local` has assigned exactly one address, an IPv4 address.
            (OtherHosts::None, [Ip { address: IpNet::V4(address), .. }])
                if self.is_gateway && ipam == Some(PluginKind::HostLocal) =>
            {
                Some(Mac::of_ip(address.addr().into()))
            }
            (OtherHosts::ControlPlane, ips) if ipam != Some(PluginKind::Dhcp) => main_address(ips).map(Mac::of_ip),
            _ => None,
        }
    }

    /// Returns the sysctls for a new host link of the network: the bridge, or the gateway interface of its VLAN.
    fn initial_sysctls(&self, link: &str, dad: Dad) -> Vec<(String, String)> {
        let mut initial = sysctls::gateway_sysctls(link, dad);
        // Containers would reach the host at its link-local address. An IPv6 gateway address enables IPv6 again.
        if self.has_isolated_mode() && link == self.gateway_device() {
            initial.push((sysctls::disable_ipv6_key(link), "1".to_owned()));
        }
        initial
    }

    /// Returns the resources that make the host the network's gateway: the gateway addresses, and IP forwarding.
    fn gateway_resources(&self, ipam_result: &AddResult) -> Vec<SharedResource> {
        if !self.is_gateway {
            return Vec::new();
        }

        let device = self.gateway_device();
        let mut resources = if self.vlan == 0 { Vec::new() } else { self.vlan_gateway_resources(&device) };
        for gateway in ipam_result.ips.iter().filter_map(gateways::gateway_address) {
            if self.has_isolated_mode() && gateway.addr().is_ipv6() {
                resources.push(sysctls::enable_ipv6(&device));
            }
            let address = Address::new(gateway, self.dad);
            let link = device.clone();
            let force = self.force_address;
            resources.push(SharedResource::Address { link, address, force });
            if !self.internal {
                let family = Family::of(gateway.addr());
                if self.is_own {
                    resources.push(SharedResource::RoutingBlock { family });
                }
                resources.push(SharedResource::IpForwarding { family });
            }
        }
        resources
    }

    /// Returns the resources that connect the host, as the gateway, to a network in a VLAN (configuration key `vlan`).
    ///
    /// As in the reference plugin, the connection is a veth pair with both ends on the host. One end is a bridge port
    /// in the network's VLAN. The other end gets the gateway address, and the parameter `device` is its name.
    fn vlan_gateway_resources(&self, device: &str) -> Vec<SharedResource> {
        // Every ADD must choose the same name for this bridge port. `KernelNames::host_link` generates such a stable
        // name for a container's veth, so reuse it, with "gateway" in place of the container id.
        let port = AttachmentId::new(&self.bridge, "gateway", device).host_link();
        let peer = Peer { name: device.to_owned(), netns: Netns::Host, mac: None };
        let pair = LinkSpec {
            mtu: self.mtu,
            master: Some(self.bridge.clone()),
            initial_sysctls: self.initial_sysctls(device, self.dad),
            ..LinkSpec::veth(&port, peer)
        };

        let vlans = vec![VlanRange { first: self.vlan, last: self.vlan, native: true }];
        vec![
            SharedResource::Link(pair),
            // Set the VLANs before the port is up: a concurrent ADD that finds the port up assumes that its VLANs are
            // complete.
            SharedResource::Vlans { link: port.clone(), vlans, keep_default: self.keep_default_vlan },
            SharedResource::Up { link: port },
            SharedResource::Up { link: device.to_owned() },
        ]
    }

    /// Returns what a container needs to use the IPAM plugin's result: addresses, routes and firewall rules.
    fn endpoint_resources(&self, attachment: &AttachmentId, ipam_result: &AddResult) -> Vec<Resource> {
        let link = &attachment.ifname;
        let mut resources = sysctls::sandbox_sysctls(link, self.dad);
        resources.extend(model::interface::link_resources(link, ipam_result, self.dad));

        for ip in &ipam_result.ips {
            let family = Family::of(ip.address.addr());
            let device = self.gateway_device();
            let address = ip.address;
            if let Some(backend) = self.masquerade[family as usize] {
                let device = device.clone();
                let outbound = self.outbound[family as usize];
                resources.push(Resource::Firewall(Intent::Masquerade { device, address, outbound, backend }));
            }
            if let Some(mode) = self.inbound(family) {
                let trusted = self.trusted.clone();
                resources.push(Resource::Firewall(Intent::Inbound { device, address, mode, trusted }));
            }
        }
        resources
    }
}
