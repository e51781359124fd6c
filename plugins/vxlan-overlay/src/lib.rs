//! The CNI plugin `vxlan-overlay`, Docker's network driver "overlay": one layer 2 network for containers on several
//! hosts.
//!
//! Each host has a Linux bridge for its containers, like a network of the plugin `bridge`. A VXLAN device is one more
//! port of this bridge. It sends frames for containers on other hosts through any IP network (the underlay).
//!
//! The kernel must know on which host each remote container runs. There are three ways to provide that information:
//!
//! - A *control plane*, `overlay-agent` or an EVPN daemon, writes FDB and neighbour entries for the remote containers.
//! - With the key `peers` or `group`, frames are flooded to all hosts, and the kernel learns from the traffic.
//! - The keys `fdb` and `neighbours` list all containers.
//!
//! This file only describes the kernel objects, by adding to the descriptions of the plugin `bridge`. `network` returns
//! the objects that all local containers share, `endpoint` returns one container's interface, and `join` returns the
//! objects that depend on the container's IP addresses. The crate `lifecycle` creates the objects.

#![forbid(unsafe_code)]

mod agent;
mod conf;
mod errors;
mod peer_routes;
mod peers;
mod port;
mod subnet;
mod underlay;
mod upgrade;

use bridge::Bridge;
use cni_protocol::json::Json;
use cni_protocol::{AddResult, Error, Request};
pub use conf::Overlay;
use model::interface::has_family;
use model::{
    AttachmentId, Backend, BridgeEntries, Context, ControlPlane, Driver, Endpoint, Family, FdbEntry, Intent, Join,
    KernelNames, LinkKind, LinkLifetime, LinkSpec, Mac, Need, Network, PortFlags, Resource, SharedResource, Vxlan,
    VxlanSenders,
};

/// The configuration keys that `vxlan-overlay` has in addition to the keys of the plugin `bridge`.
const OWN_KEYS: [&str; 13] = [
    "ipam.hostPrefix",
    "vni",
    "port",
    "encrypted",
    "underlay",
    "local",
    "controlPlane",
    "peers",
    "group",
    "fdb",
    "neighbours",
    "ingress",
    "podNetwork",
];

/// All configuration keys of the plugin: the keys of `bridge`, followed by [`OWN_KEYS`].
const KEYS: [&str; Bridge::KEYS.len() + OWN_KEYS.len()] = {
    let mut keys = [""; Bridge::KEYS.len() + OWN_KEYS.len()];
    let mut index = 0;
    while index < keys.len() {
        keys[index] =
            if index < Bridge::KEYS.len() { Bridge::KEYS[index] } else { OWN_KEYS[index - Bridge::KEYS.len()] };
        index += 1;
    }
    keys
};

impl Driver for Overlay {
    const TYPE: &'static str = "vxlan-overlay";
    const HELP: &'static str = "\
vxlan-overlay: connects containers on different hosts to one layer 2 network. Each host gets a bridge (ov<vni>, unless
the key bridge is set) and a VXLAN device (vx<vni>). Both are deleted with the host's last container.
It accepts the bridge plugin's keys (except vlan, vlanTrunk and promiscMode), and these:
  vni              VXLAN network identifier, 1 to 16777215, the same on all hosts
  port             UDP port, 4789 by default, the same on all hosts
  encrypted        true: WireGuard encrypts the packets between the hosts. Needs overlay-agent and UDP port 4795
  underlay, local  the interface (underlay) and IP address (local) at which other hosts reach this host. Default: the
                   address that overlay-agent uses or, without the agent, the interface of the default route
  controlPlane     how hosts learn where containers are: overlay-agent (default), or evpn for a BGP daemon like FRR
  peers            instead of controlPlane: IP addresses of all hosts, including this one
  group            instead of controlPlane: a multicast group address. Also set underlay to an interface name
  fdb, neighbours  instead of controlPlane: static lists of all containers. fdb maps MAC addresses to hosts:
                   [{\"mac\", \"vtep\"}]. neighbours maps IP to MAC addresses: [{\"ip\", \"mac\"}]. No broadcasts are sent
  ipam.hostPrefix  with host-local: prefix length of the address range that each host gets for its containers.
                   overlay-agent picks a free range; without the agent, the last bits of the host's IP determine it.
                   Default: 24 in a /16 subnet. With peers, group or fdb, the subnet is not divided by default
  ingress          true: published ports answer on every host of the network. Set it in the portmap plugin, too
  podNetwork       true for Kubernetes: the network outlives its pods, and kube-proxy's rules apply. Needs overlay-agent
  mtu              default: the MTU between the hosts minus 50 bytes, or minus 70 if the hosts use IPv6 or encryption
With isGateway, each host is the gateway for its own containers, and takes the first address of its range.";
    const KEYS: &'static [&'static str] = &KEYS;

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
        // Set the flags of the VXLAN device's bridge port. They depend on how the bridge finds remote containers:
        // - With `peers` or `group`, the bridge learns them from their traffic.
        // - With a control plane or static lists, the bridge has FDB and neighbour entries for them. So it needs no
        //   learning, and can answer ARP and ND requests itself (`suppress`).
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

        // With a control plane (`overlay-agent` or EVPN), this plugin writes FDB and neighbour entries only for the
        // local containers, on the bridge. The control plane advertises these entries to the other hosts, and writes
        // the entries for the remote containers.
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

        // If the underlay is a VPN and the VPN goes down, VXLAN packets would leak out through the default route.
        // `unreachable` routes to the VPN's subnets prevent that.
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
        // Choose the senders whose VXLAN packets the firewall accepts. With a multicast group the hosts are unknown, so
        // any sender on the underlay interface is accepted.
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
        // With `skipIpForward`, do not enable `net.ipv4.ip_forward`. cnm passes this flag when it creates an overlay's
        // links by connecting a temporary, empty sandbox. That can happen before Docker starts. If Docker found
        // forwarding already enabled, it would not protect the host by setting the FORWARD chain's policy to DROP.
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

        // The bridge needs its IPv6 gateway address, so compute the network's shared resources from the whole IPAM
        // result. Compute the container's resources from the IPAM result's IPv4 addresses and routes only.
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
