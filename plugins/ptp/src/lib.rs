//! The network driver `ptp`: a veth pair connects each container to the host, without a bridge. The host has a route to
//! each container, and is the containers' gateway.

#![forbid(unsafe_code)]

use std::net::IpAddr;

use cni_protocol::{AddResult, Command, Dns, Error, Interface, Ip, Request};
use ipnet::IpNet;
use model::configuration::{ignore_error_on_delete, is_deleting, is_own_network, masquerade_backend, mtu};
use model::interface::{Dad, assign_interface, first_address, has_family, link_resources};
use model::keys::ptp as keys;
use model::{
    Address, AttachmentId, Backend, Context, Driver, Endpoint, EndpointLinks, Family, Intent, Join, KernelNames,
    LinkSpec, Mac, Need, Netns, Network, Peer, Resource, Route, SharedResource, Sysctl, network_group,
};

/// The wildcard with which firewall rules match all host-side veths. [`KernelNames::host_link`] generates their names.
const HOST_LINK_PATTERN: &str = "veth*";
/// `RT_SCOPE_HOST`, which the reference plugin gives the host's routes to containers.
const SCOPE_HOST: u8 = 254;

/// The parsed configuration of a `ptp` network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ptp {
    mtu: Option<u32>,
    /// The firewall backend that masquerades the containers' packets. `None` without `ipMasq`.
    masquerade: Option<Backend>,
    ipam: Option<String>,
    /// The key `dns`, which replaces the DNS settings of the IPAM plugin.
    dns: Option<Dns>,
    /// The subnets in `unreachableSubnetsFile`, such as a Kubernetes cluster's pod subnets.
    ///
    /// For each subnet, ADD creates a [`Route::unreachable`] on the host.
    unreachable_subnets: Vec<IpNet>,
    /// Whether cnm has created the network.
    is_own: bool,
}

impl Driver for Ptp {
    const TYPE: &'static str = "ptp";
    const HELP: &'static str = "\
ptp: connects each container to the host by a veth pair, without a bridge. The host routes between
the containers. It also reads the common keys ipam (required) and dns.";

    fn parse(request: &Request, context: &Context<'_>) -> Result<Self, Error> {
        let conf = request.conf();
        let command = request.command;
        let ip_masq = keys::IP_MASQ.read(&conf)?;
        let network = Self {
            mtu: ignore_error_on_delete(command, mtu(&conf, &keys::MTU))?,
            masquerade: ignore_error_on_delete(command, masquerade_backend(&conf, context, ip_masq))?,
            ipam: request.ipam_type()?.map(str::to_owned),
            dns: request.dns_override()?,
            unreachable_subnets: parse_unreachable_subnets(request)?,
            is_own: is_own_network(&conf),
        };

        if !is_deleting(command) && network.ipam.is_none() {
            return Err(Error::config("ipam: a ptp interface needs an IP address").with_details(
                "add an IPAM plugin, for example: \"ipam\": {\"type\": \"host-local\", \"subnet\": \"10.1.0.0/24\"}",
            ));
        }
        Ok(network)
    }

    fn ipam(&self) -> Option<&str> {
        self.ipam.as_deref()
    }

    fn network(&self) -> Network {
        Network { endpoint_links: EndpointLinks::OnHost { bridge: None }, ..Network::default() }
    }

    fn endpoint(&self, attachment: &AttachmentId, mac: Mac) -> Endpoint {
        let host_end = attachment.host_link();
        let peer = Peer { name: attachment.ifname.clone(), netns: Netns::Sandbox, mac: Some(mac) };
        // Set `accept_ra` to 0 before the link is up, so that a container's router advertisements cannot configure the
        // host.
        let initial_sysctls = vec![(format!("net/ipv6/conf/{host_end}/accept_ra"), "0".to_owned())];
        let group = network_group(&attachment.network);
        let link = LinkSpec { mtu: self.mtu, group, initial_sysctls, ..LinkSpec::veth(&host_end, peer) };
        Endpoint { link: Some(link), resources: vec![Resource::Up { netns: Netns::Host, link: host_end }] }
    }

    fn join(&self, attachment: &AttachmentId, sandbox: &str, ipam_result: AddResult) -> Result<Join, Error> {
        let host_end = attachment.host_link();
        let interfaces = vec![Interface::on_host(&host_end), Interface::in_sandbox(&attachment.ifname, sandbox)];
        let mut result = AddResult { interfaces, ..ipam_result };
        assign_interface(&mut result, self.ipam.as_deref(), 1)?;
        if let Some(dns) = &self.dns {
            result.dns.clone_from(dns);
        }
        for ip in &mut result.ips {
            ip.gateway = ip.gateway.or_else(|| first_address(ip.address));
        }

        let mut network = Vec::new();
        for family in Family::BOTH.into_iter().filter(|family| has_family(&result.ips, *family)) {
            if self.is_own {
                network.push(SharedResource::RoutingBlock { family });
            }
            network.push(SharedResource::IpForwarding { family });
        }
        for subnet in &self.unreachable_subnets {
            network.push(SharedResource::Unreachable(Route::unreachable(&attachment.network, *subnet)));
        }

        let mut endpoint = Vec::new();
        if has_family(&result.ips, Family::V6) {
            // Disable duplicate address detection on the host's end. The host needs that end's link-local address for
            // neighbour discovery, and cannot use it while the detection runs. That would delay the first connections.
            let key = format!("net/ipv6/conf/{host_end}/accept_dad");
            endpoint.push(Resource::Sysctl(Sysctl::optional(Netns::Host, &key, "0")));
        }
        endpoint.extend(sandbox_resources(&attachment.ifname, &result));
        endpoint.extend(result.ips.iter().flat_map(|ip| host_resources(&host_end, ip)));
        if let Some(backend) = self.masquerade {
            endpoint.extend(result.ips.iter().map(|ip| {
                let device = HOST_LINK_PATTERN.into();
                let address = ip.address;
                Resource::Firewall(Intent::Masquerade { device, address, outbound: None, backend })
            }));
        }
        Ok(Join { network, endpoint, port: Some(host_end), result, ..Join::default() })
    }

    fn needs(&self) -> Vec<Need> {
        self.masquerade.map(Need::Firewall).into_iter().collect()
    }
}

/// Reads the subnets in the file that the key `unreachableSubnetsFile` names. Only ADD reads the file, so that the
/// other commands work without it.
fn parse_unreachable_subnets(request: &Request) -> Result<Vec<IpNet>, Error> {
    if request.command != Command::Add {
        return Ok(Vec::new());
    }
    let conf = request.conf();
    let Some(key) = keys::UNREACHABLE_SUBNETS_FILE.node(&conf)? else { return Ok(Vec::new()) };
    let path = key.as_str()?;
    let text = std::fs::read_to_string(path).map_err(|error| Error::io("read", path, error))?;
    let parse = |word: &str| {
        model::parse_padded_subnet(word).ok_or_else(|| Error::config(format!("{path}: {word:?} is not a subnet")))
    };
    text.split_whitespace().map(parse).collect()
}

/// Returns the resources of the container's end of the veth pair. Only the gateway is on-link; the rest of the subnet
/// is routed through the gateway.
fn sandbox_resources(link: &str, ipam_result: &AddResult) -> Vec<Resource> {
    let mut resources = Vec::new();
    for mut resource in link_resources(link, ipam_result, Dad::Disabled) {
        match &mut resource {
            // Keep the kernel from adding an on-link route to the whole subnet.
            Resource::Address { address, .. } => address.noprefixroute = true,
            Resource::Route { route, .. } => {
                route.onlink = route.gateway.is_some_and(|hop| needs_onlink(hop, ipam_result))
            }
            _ => {}
        }
        let is_up = matches!(resource, Resource::Up { .. });
        resources.push(resource);

        // ADD creates the resources in the order of this list. So insert the routes to the gateway and the subnet
        // directly after `Resource::Up`: the IPAM plugin's routes, which come later, depend on them.
        if is_up {
            let routes = ipam_result.ips.iter().filter_map(routes_of_address).flatten();
            resources.extend(routes.map(|route| Resource::Route { netns: Netns::Sandbox, link: link.into(), route }));
        }
    }
    resources
}

/// Returns the container's two routes for an address: on-link to the gateway, and through the gateway to the subnet.
fn routes_of_address(ip: &Ip) -> Option<[Route; 2]> {
    let gateway = ip.gateway?;
    let source = Some(ip.address.addr());
    // The kernel stores a route via 0.0.0.0 without a gateway.
    let next_hop = Some(gateway).filter(|gateway| !gateway.is_unspecified());
    Some([
        Route { source, scope: Some(Route::SCOPE_LINK), ..Route::new(IpNet::from(gateway), None) },
        Route { source, ..Route::new(ip.address.trunc(), next_hop) },
    ])
}

/// Returns whether a next hop is in one of the container's subnets, but is neither a gateway nor the container itself.
/// The kernel accepts a route via such a hop only with the flag `onlink`.
fn needs_onlink(hop: IpAddr, ipam_result: &AddResult) -> bool {
    ipam_result.ips.iter().any(|ip| ip.address.contains(&hop))
        && ipam_result.ips.iter().all(|ip| ip.gateway != Some(hop) && ip.address.addr() != hop)
}

/// Returns the resources of the host's end of the veth pair: the gateway address, and a route to the container.
fn host_resources(link: &str, ip: &Ip) -> Vec<Resource> {
    let netns = Netns::Host;
    let mut resources = Vec::new();
    if let Some(gateway) = ip.gateway {
        let address = Address::without_dad(IpNet::from(gateway));
        resources.push(Resource::Address { netns, link: link.to_owned(), address });
    }

    let route = Route { scope: Some(SCOPE_HOST), ..Route::new(IpNet::from(ip.address.addr()), None) };
    resources.push(Resource::Route { netns, link: link.to_owned(), route });
    resources
}
