//! The CNI plugin `vxlan-overlay`, Docker's network driver "overlay": one layer 2 network for containers on several
//! hosts.
//!
//! Each host has a Linux bridge for its containers, like a network of the plugin `bridge`. A VXLAN device is one more
//! port of this bridge. It sends frames for containers on other hosts through any IP network.
//!
//! The kernel must know on which host each remote container runs. There are three ways to provide that information:
//!
//! - A control plane writes FDB and neighbour entries for the remote containers.
//! - With the key `peers` or `group`, frames are flooded to all hosts, and the kernel learns from the traffic.
//! - The keys `fdb` and `neighbours` list all containers.

#![forbid(unsafe_code)]

mod agent;
mod conf;
mod errors;
mod late_underlay;
mod peer_routes;
mod peers;
mod port;
mod subnet;
mod underlay;

use cni_protocol::json::Json;
use cni_protocol::{AddResult, Error, Request};
pub use conf::Overlay;
use model::interface::has_family;
use model::{
    AttachmentId, Backend, BridgeEntries, Context, ControlPlane, Driver, Endpoint, Family, FdbEntry, Intent, Join,
    KernelNames, LinkKind, LinkLifetime, LinkSpec, Mac, Need, Network, PortFlags, Resource, SharedResource, Vxlan,
    VxlanSenders,
};

impl Driver for Overlay {
    const TYPE: &'static str = "vxlan-overlay";
    const HELP: &'static str = "\
vxlan-overlay: connects containers on different hosts to one layer 2 network. Each host gets a
bridge and a VXLAN device. With isGateway, each host is the gateway for its own containers, and
takes the first address of its host subnet.
It also reads the bridge plugin's keys, except vlan, vlanTrunk and promiscMode.";

    fn parse(request: &Request, context: &Context<'_>) -> Result<Self, Error> {
        Self::of_request(request, context)
    }

    fn ipam(&self) -> Option<&str> {
        self.bridge.ipam()
    }

    fn ipam_conf(&self) -> Option<&Json> {
        self.subnets.as_ref().map(|subnets| &subnets.ipam)
    }

    fn can_get_new_ranges(&self) -> bool {
        self.has_agent_answered
    }

    fn network(&self) -> Network {
        let vxlan_name = self.device();
        let mut network = self.bridge.network();
        for resource in &mut network.resources {
            if let SharedResource::Link(bridge) = resource {
                // Answer ARP requests on this bridge only for the bridge's own addresses. By default, Linux answers for
                // every address of the host. That includes the address of another network's bridge, which may be in the
                // same subnet.
                bridge.initial_sysctls.push((format!("net/ipv4/conf/{}/arp_ignore", bridge.name), "1".to_owned()));
                // Bridged frames between pods must pass netfilter, so that replies from a Kubernetes service get their
                // DNAT reversed.
                bridge.nf_call_iptables = self.pod_network;
                if self.bridge.is_gateway() {
                    bridge.mac = Some(self.gateway_mac());
                }
            }
        }

        let vxlan = LinkSpec {
            mtu: self.bridge.mtu(),
            master: Some(self.bridge.device().to_owned()),
            // Disable IPv6 on the VXLAN device. It only forwards the containers' frames, and must not send its own
            // neighbour discovery packets into the overlay.
            initial_sysctls: vec![(format!("net/ipv6/conf/{vxlan_name}/disable_ipv6"), "1".to_owned())],
            ..LinkSpec::new(&vxlan_name, LinkKind::Vxlan(self.vxlan))
        };
        // With a control plane or static lists, the bridge has FDB and neighbour entries for the remote containers. So
        // it needs no learning, and can answer ARP and ND requests itself (`suppress`).
        let flags = PortFlags {
            isolated: self.bridge.isolates_ports(),
            suppress: !self.peers.learns(),
            no_learning: !self.peers.learns(),
            flood: self.peers.flood(),
            ..PortFlags::default()
        };
        network
            .resources
            .extend([SharedResource::Link(vxlan), SharedResource::Port { link: vxlan_name.clone(), flags }]);

        // With a control plane, this plugin writes FDB and neighbour entries only for the local containers, on the
        // bridge. The control plane advertises these entries to the other hosts, and writes the entries for the remote
        // containers.
        //
        // Without a control plane, this plugin writes the entries for the remote hosts and containers that its
        // configuration lists.
        if self.peers.control_plane().is_some() {
            network.bridge_entries = Some(self.bridge.device().to_owned());
        } else {
            // A VXLAN device floods frames to each destination that has an FDB entry with the all-zero MAC address.
            // `floods_only_to_listed` makes ADD delete such an entry if the configuration does not list its
            // destination. An overlay with a multicast group keeps all of these entries.
            let floods_only_to_listed = self.peers.group().is_none();
            network.resources.extend([
                SharedResource::Fdb { link: vxlan_name.clone(), entries: self.fdb(), floods_only_to_listed },
                SharedResource::Neighbours { link: self.bridge.device().to_owned(), entries: self.peers.neighbours() },
            ]);
        }

        network.resources.extend(self.vpn_unreachable_routes.iter().cloned().map(SharedResource::Unreachable));
        // Bring the VXLAN device up last. A concurrent ADD that finds the device up can then rely on it being
        // configured.
        network.resources.push(SharedResource::Up { link: vxlan_name });
        // With the routing mesh (`ingress`) or Kubernetes pods, keep the network's links after the last local container
        // is gone: the host still forwards connections to containers on other hosts.
        Network {
            lifetime: LinkLifetime::UntilLastEndpoint,
            outlives_endpoints: self.ingress || self.pod_network,
            ..network
        }
    }

    fn endpoint(&self, attachment: &AttachmentId, mac: Mac) -> Endpoint {
        let mut endpoint = self.bridge.endpoint(attachment, mac);
        if self.peers.control_plane() == Some(ControlPlane::OverlayAgent) {
            disable_learning(&mut endpoint.resources, &attachment.host_link());
        }

        let device = self.bridge.device().to_owned();
        // Without this rule the host would route packets from one overlay to another.
        endpoint.resources.push(Resource::Firewall(Intent::SeparateOverlays { device }));

        let Vxlan { port, vni, group, .. } = self.vxlan;
        // With a multicast group the hosts are unknown, so any sender on the underlay interface is accepted.
        let from = match (&self.underlay, self.peers.control_plane()) {
            (Some(device), _) if group.is_some() => VxlanSenders::Device(device.clone()),
            (_, Some(control_plane)) => VxlanSenders::Dynamic { control_plane, devices: self.sender_devices.clone() },
            _ => VxlanSenders::Hosts { hosts: self.peers.hosts(), device: self.local_device.clone() },
        };
        endpoint.resources.push(Resource::Firewall(Intent::Vxlan { port, vni, from }));
        endpoint
    }

    fn join(&self, attachment: &AttachmentId, sandbox: &str, ipam_result: AddResult) -> Result<Join, Error> {
        let mut join = self.join_bridge(attachment, sandbox, ipam_result)?;
        if self.skip_ip_forward {
            join.network.retain(|resource| !matches!(resource, SharedResource::IpForwarding { family: Family::V4 }));
        }

        if self.peers.control_plane().is_some() {
            join.name.clone_from(&self.container_name);
            join.endpoint.push(Resource::BridgeEntries(BridgeEntries {
                bridge: self.bridge.device().to_owned(),
                port: attachment.host_link(),
                link: attachment.ifname.clone(),
                addresses: join.result.ips.iter().map(|ip| ip.address.addr()).collect(),
            }));
        }

        if self.ingress {
            for family in Family::BOTH {
                if has_family(&join.result.ips, family) {
                    let device = self.bridge.device().to_owned();
                    join.endpoint.push(Resource::Firewall(Intent::Ingress { device, family }));
                }
            }
        }
        Ok(join)
    }

    fn needs(&self) -> Vec<Need> {
        let mut needs = Vec::new();
        if let Some(underlay) = &self.underlay {
            needs.push(Need::Parent(underlay.clone()));
        }
        needs.push(Need::NotDown(self.device()));
        needs.push(Need::Firewall(Backend::Nftables));
        needs.extend(self.bridge.needs());
        if self.pod_network {
            needs.push(Need::BridgeNetfilter);
        }
        needs
    }
}

impl Overlay {
    /// Returns the addresses, routes and rules that the host and the container need for the IPAM plugin's result.
    ///
    /// With `ipv4Only`, the container gets no IPv6 addresses and routes. The bridge still gets its IPv6 gateway
    /// address, because the bridges of all hosts must have the same subnets.
    fn join_bridge(&self, attachment: &AttachmentId, sandbox: &str, mut ipam_result: AddResult) -> Result<Join, Error> {
        if !self.ipv4_only {
            return self.bridge.join(attachment, sandbox, ipam_result);
        }

        let network = self.bridge.join(attachment, sandbox, ipam_result.clone())?.network;
        ipam_result.ips.retain(|ip| ip.address.addr().is_ipv4());
        ipam_result.routes.retain(|route| route.dst.addr().is_ipv4());
        Ok(Join { network, ..self.bridge.join(attachment, sandbox, ipam_result)? })
    }

    /// Returns the static FDB entries of the VXLAN device.
    ///
    /// If all hosts share one gateway address and MAC address, every host answers a container's ARP request for the
    /// gateway. The container should get only the local host's answer.
    ///
    /// To drop the other answers, an extra entry maps the gateway's MAC address to this host's own tunnel address. With
    /// learning enabled, the VXLAN device drops a received frame if a static entry says that the frame's source MAC
    /// address belongs to a host other than the sender. So it drops the frames of the other hosts' gateways.
    fn fdb(&self) -> Vec<FdbEntry> {
        let mut entries = self.peers.fdb();
        if self.bridge.is_gateway() && self.vxlan.learning && !self.has_gateway_per_host() {
            entries.push(FdbEntry { mac: self.gateway_mac(), vtep: Some(self.vxlan.local) });
        }
        entries
    }
}

/// Disables MAC learning on an endpoint's bridge port. ADD creates a static FDB entry for the port, so learning is not
/// needed.
///
/// With learning, a container could steal another container's traffic by sending a frame with the victim's MAC address.
/// The bridge would learn that address on the attacker's port, and the control plane would advertise the wrong location
/// to all hosts.
fn disable_learning(resources: &mut Vec<Resource>, port: &str) {
    for resource in &mut *resources {
        if let Resource::Port { flags, .. } = resource {
            flags.no_learning = true;
            return;
        }
    }
    resources
        .push(Resource::Port { link: port.to_owned(), flags: PortFlags { no_learning: true, ..PortFlags::default() } });
}
