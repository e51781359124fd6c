//! The CNI plugin `dnsname`: containers of a network find each other by name. They query the daemon `cnm-resolver` at
//! 127.0.0.11. It forwards queries for other names to upstream servers.
//!
//! This crate only parses the configuration and describes a container's DNS entry. The crate `resolver-client` writes
//! the entry to the files that the resolver reads, and starts the resolver.

#![forbid(unsafe_code)]

mod conf;

use std::net::{IpAddr, Ipv4Addr};

use cni_protocol::{AddResult, Error, Request};
use ipnet::IpNet;
use model::interface::is_via_gateway;
use model::{
    Adjustment, AttachmentId, Chained, Cleanup, Context, DnsEntry, Host, LinkName, Need, Resource, host_device,
    internal_parent,
};

pub use conf::DnsName;

/// The address of the DNS server inside each container, as in Docker.
const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

impl Chained for DnsName {
    const TYPE: &'static str = "dnsname";
    const HELP: &'static str = "\
dnsname: lets the containers of a network find each other by name. List it after the plugin that
connects the container. The daemon cnm-resolver, which is installed with the plugins, answers DNS
queries at 127.0.0.11 in each container. A container has these DNS names:
  - the name that the runtime passes as K8S_POD_NAME in CNI_ARGS
  - the first 12 characters of its id
  - the aliases in runtimeConfig (needs the capability aliases)
Some runtimes, like Docker, have their own DNS server at 127.0.0.11. For them, gatewayOnly is set in
runtimeConfig, and cnm-resolver answers only at 169.254.53.53 and at the host's gateway address.
With interceptDns, it also answers at 127.0.0.11, and passes unknown names to the runtime's server.";
    const UNCHAINED: &'static str = "must be called as chained plugin";

    fn parse(request: &Request, _context: &Context<'_>) -> Result<Self, Error> {
        conf::parse(request)
    }

    fn adjust(&self, attachment: &AttachmentId, previous: AddResult, host: &dyn Host) -> Result<Adjustment, Error> {
        let gateways = gateways_on_host(&previous, attachment, host)?;
        let internal = match self.internal {
            Some(internal) => internal,
            None => is_internal(&previous, attachment, &gateways, host)?,
        };

        let mut result = previous;
        // `cnm-resolver` listens at 127.0.0.11 in the container, and at the network's gateway addresses on this host.
        // List both as name servers: a container in a VM (Kata Containers) has its own loopback device, so it can reach
        // only the gateway addresses.
        let nameservers: Vec<String> = std::iter::once(&RESOLVER).chain(&gateways).map(IpAddr::to_string).collect();
        let previous_nameservers = std::mem::replace(&mut result.dns.nameservers, nameservers);
        // prevResult lists the upstream servers only during the container's first ADD. In a later call, such as CHECK,
        // prevResult contains this plugin's own output: 127.0.0.11 and the gateways.
        let knows_upstream = self.is_add && !previous_nameservers.contains(&RESOLVER.to_string());
        let upstream = previous_nameservers.iter().filter_map(|server| server.parse().ok());

        let entry = DnsEntry {
            attachment: attachment.clone(),
            names: self.names.clone(),
            domain: self.domain.clone(),
            addresses: result.ips.iter().map(|ip| ip.address.addr()).collect(),
            forward: knows_upstream.then(|| upstream.collect()),
            servers: gateways,
            internal,
            endpoint_mode: self.endpoint_mode,
            prefers_local: self.prefers_local,
            first_health: self.first_health,
            runtime_resolver: self.runtime_resolver,
        };

        let dns = &mut result.dns;
        if let Some(domain) = &self.domain {
            if dns.domain.is_empty() {
                dns.domain.clone_from(domain);
            }
            // Put the network's domain first in the search list, so that container names are not sent to upstream
            // servers.
            dns.search.retain(|other| other != domain);
            dns.search.insert(0, domain.clone());
        }
        Ok(Adjustment { network: Vec::new(), endpoint: vec![Resource::Dns(entry)], result })
    }

    fn cleanups(&self, _attachment: &AttachmentId) -> Vec<Cleanup> {
        vec![Cleanup::Dns]
    }

    fn needs(&self) -> Vec<Need> {
        vec![Need::DnsServer]
    }
}

/// Infers from the routes and routing rules whether the network is internal. `gateways` are the network's gateway
/// addresses that this host has.
///
/// This is the default for `dnsname`'s key `internal`. It has to be inferred because `dnsname` cannot read the
/// configuration of the main plugin, where the user makes a network internal.
fn is_internal(
    previous: &AddResult,
    attachment: &AttachmentId,
    gateways: &[IpAddr],
    host: &dyn Host,
) -> Result<bool, Error> {
    if previous.routes.iter().any(|route| is_via_gateway(route, &previous.ips)) {
        return Ok(false);
    }
    // A default route that does not use the gateway proves nothing: in an internal network, it leads to a container.
    let has_default_route = previous.routes.iter().any(|route| route.dst.prefix_len() == 0);
    let has_host_link = previous.host_interfaces().next().is_some();
    if has_host_link && (has_default_route || !gateways.is_empty()) {
        // The main plugin creates policy routing rules only for an internal network.
        return Ok(host.rules()?.iter().any(|rule| rule.belongs_to(&attachment.network)));
    }
    if has_default_route {
        return Ok(host.link(&LinkName::Name(internal_parent(&attachment.network)))?.is_some());
    }
    // The container has no route out of the network, and the host is not its gateway, so treat the network as internal.
    Ok(true)
}

/// Returns the gateways in `previous` that are addresses of this host.
fn gateways_on_host(previous: &AddResult, attachment: &AttachmentId, host: &dyn Host) -> Result<Vec<IpAddr>, Error> {
    let Some(device) = host_device(previous, attachment, host)? else { return Ok(Vec::new()) };
    let Some(link) = host.link(&LinkName::Name(device))? else { return Ok(Vec::new()) };
    // List the link's addresses instead of looking up a local route: the kernel creates the route to a new IPv6 address
    // with a delay.
    let addresses: Vec<IpAddr> = host.addresses(link.index)?.iter().map(IpNet::addr).collect();
    let mut gateways = Vec::new();
    for gateway in previous.ips.iter().filter_map(|ip| ip.gateway) {
        if addresses.contains(&gateway) && !gateways.contains(&gateway) {
            gateways.push(gateway);
        }
    }
    Ok(gateways)
}
