//! The CNI plugin `portmap`: publishes ports of a container on the host, like `docker run -p`.

#![forbid(unsafe_code)]

mod conf;
mod mappings;

use std::net::{IpAddr, Ipv6Addr};

use cni_protocol::{AddResult, Error, Ip, Request};
pub use conf::Portmap;
use ipnet::IpNet;
use model::interface::{addresses_of, is_default_route};
use model::{
    Adjustment, AttachmentId, Backend, Chained, Cleanup, Context, Family, Hairpin, Host, IngressTarget, Intent,
    KeptRoutes, Need, Netns, PluginRules, Publication, PublishedPort, Resource, SharedResource, Source, SourceRouting,
    Sysctl, host_device,
};

use crate::mappings::Mapping;

impl Chained for Portmap {
    const TYPE: &'static str = "portmap";
    const HELP: &'static str = "\
portmap: publishes ports of a container on the host. List it after the plugin that attaches the
container, with \"capabilities\": {\"portMappings\": true}. The container runtime gives the ports in
runtimeConfig.portMappings: [{hostPort, containerPort, protocol (tcp, udp, sctp), hostIP}].";
    const UNCHAINED: &'static str = "must be called as chained plugin";

    fn parse(request: &Request, context: &Context<'_>) -> Result<Self, Error> {
        Self::of_request(request, context)
    }

    fn adjust(&self, attachment: &AttachmentId, previous: AddResult, host: &dyn Host) -> Result<Adjustment, Error> {
        if self.mappings.is_empty() {
            return Ok(Adjustment { result: previous, ..Adjustment::default() });
        }
        let targets = targets(attachment, &previous)?;
        if targets.is_empty() {
            let msg =
                format!("prevResult.ips: {} has no IP address, so its ports cannot be published", attachment.ifname);
            let advice = "the plugin before portmap must give the container an address: see its \"ipam\"";
            self.on_unusable_port.report(Error::config(msg).with_details(advice))?;
            return Ok(Adjustment { result: previous, ..Adjustment::default() });
        }

        let ports = mappings::select(&self.mappings, &targets, self.on_unusable_port)?;
        let device = host_device(&previous, attachment, host).map_err(|error| Error::internal(error.to_string()))?;

        let mut network = Vec::new();
        let mut endpoint = Vec::new();
        for target in targets {
            let family = Family::of(target.addr());
            if !ports.iter().any(|port| port.is_of(family)) {
                continue;
            }
            let publication = Publication {
                target,
                device: device.clone(),
                has_default_route: previous.routes.iter().any(|route| is_default_route(route, family)),
                ports: ports.clone(),
                confined_ports: mappings::confined_ports(&self.mappings),
                masquerade: self.masquerade,
                backend: self.backend.unwrap_or(Backend::Nftables),
                conditions: self.conditions[family as usize].clone(),
                mark: self.mark.clone(),
                ingress: self.ingress,
                may_wait: self.may_wait,
                has_forwarder: self.has_forwarder,
                gives_way: self.gives_way,
            };
            network.extend(route_localnet(&publication));
            if self.copies_to_iptables {
                let copy = Publication { backend: Backend::Iptables, ..publication.clone() };
                endpoint.push(Resource::Firewall(Intent::Publish(publication)));
                endpoint.push(Resource::Firewall(Intent::Publish(copy)));
            } else {
                endpoint.push(Resource::Firewall(Intent::Publish(publication)));
            }
        }

        endpoint.extend(close_loopback(&self.mappings, &endpoint));
        if self.ingress {
            endpoint.extend(ingress_resources(attachment, &previous));
        }
        Ok(Adjustment { network, endpoint, result: previous })
    }

    fn cleanups(&self, _attachment: &AttachmentId) -> Vec<Cleanup> {
        let mut cleanups = vec![Cleanup::Firewall(PluginRules::Portmap)];
        if self.ingress {
            cleanups.extend([Cleanup::IngressTarget, Cleanup::SourceRouting]);
        }
        cleanups
    }

    fn needs(&self) -> Vec<Need> {
        self.backend.map(Need::Firewall).into_iter().collect()
    }
}

/// Describes how the host refuses connections to `::1`, so that a client of `localhost` goes on to 127.0.0.1. They are
/// redirected to port 0, at which nothing can listen.
fn close_loopback(mappings: &[Mapping], published: &[Resource]) -> Option<Resource> {
    let Resource::Firewall(Intent::Publish(publication)) = published.first()? else { return None };
    let loopback = IpAddr::from(Ipv6Addr::LOCALHOST);
    let close = |mapping: &Mapping| PublishedPort { host: Some(loopback), target_port: 0, ..mapping.port };
    let ports = Vec::from_iter(mappings.iter().filter(|mapping| mapping.closes_loopback).map(close));
    if ports.is_empty() || publication.backend != Backend::Nftables {
        return None;
    }
    Some(Resource::Firewall(Intent::Publish(Publication {
        target: loopback.into(),
        ports,
        confined_ports: Vec::new(),
        masquerade: Hairpin::Off,
        conditions: Vec::new(),
        ingress: false,
        ..publication.clone()
    })))
}

/// Describes the setup inside a container whose ports are published on all hosts (`ingress`).
///
/// When another host forwards a connection to this container, it DNATs the connection to an ingress address. So the
/// container needs NAT rules that redirect such connections to its real address. It also needs routes for the replies.
fn ingress_resources(attachment: &AttachmentId, previous: &AddResult) -> [Resource; 2] {
    let ips = addresses_of(previous, &attachment.ifname);
    let sources = ips.iter().map(|ip| Source { address: ip.address, gateway: ip.gateway }).collect();
    // The container's replies to the clients must leave through the overlay's interface, even if the default route
    // leads to another network. Source-based routing ensures that.
    let routing = SourceRouting {
        link: attachment.ifname.clone(),
        sources,
        table: None,
        kept: KeptRoutes::All,
        routes_bound_sockets: false,
    };

    let first = |family: Family| ips.iter().map(|ip| ip.address.addr()).find(|address| Family::of(*address) == family);
    let addresses = Family::BOTH.into_iter().filter_map(first).collect();
    let target = IngressTarget { link: attachment.ifname.clone(), addresses };
    [Resource::SourceRouting(routing), Resource::IngressTarget(target)]
}

/// Returns the container's first address of each address family.
///
/// Like the reference plugin, this ignores an address that `prevResult` assigns to another interface. An address that
/// `prevResult` assigns to no interface counts as the container's.
fn targets(attachment: &AttachmentId, previous: &AddResult) -> Result<Vec<IpNet>, Error> {
    let mut targets: Vec<IpNet> = Vec::with_capacity(2);
    for (position, ip) in previous.ips.iter().enumerate() {
        let family = Family::of(ip.address.addr());
        let family_is_new = !targets.iter().any(|target| Family::of(target.addr()) == family);
        if belongs_to(attachment, previous, position, ip)? && family_is_new {
            targets.push(ip.address);
        }
    }

    targets.sort_by_key(|target| target.addr().is_ipv6());
    Ok(targets)
}

/// Returns whether `ip` belongs to the container's interface. `position` is the address's index in `prevResult.ips`,
/// for the error message.
fn belongs_to(attachment: &AttachmentId, previous: &AddResult, position: usize, ip: &Ip) -> Result<bool, Error> {
    let Some(index) = ip.interface else { return Ok(true) };
    match previous.interface_of(ip) {
        Some(interface) => Ok(interface.name == attachment.ifname && !interface.sandbox.is_empty()),
        None => Err(Error::config(format!(
            "prevResult.ips[{position}].interface: there is no interface with index {index}; \
             prevResult.interfaces has length {}",
            previous.interfaces.len()
        ))),
    }
}

/// Returns the sysctl that lets the host's processes reach the published ports at 127.0.0.1.
///
/// The replies arrive at the bridge with the destination 127.0.0.1. The kernel drops them unless `route_localnet` is 1.
fn route_localnet(publication: &Publication) -> Option<SharedResource> {
    let device = publication.device.as_ref()?;
    let is_needed = publication.masquerade != Hairpin::Off && publication.target.addr().is_ipv4();
    is_needed.then(|| {
        let key = format!("net/ipv4/conf/{device}/route_localnet");
        SharedResource::Sysctl(Sysctl { netns: Netns::Host, key, value: "1".into(), optional: false })
    })
}
