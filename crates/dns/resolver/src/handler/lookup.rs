//! Answers a container's DNS query from the names and addresses of the containers in its networks, or decides that the
//! query must be forwarded to an upstream server.

use std::net::IpAddr;
use std::rc::Rc;

use model::{EndpointMode, VIRTUAL_DOMAIN, VIRTUAL_PREFIX, is_domain_name, service_of_virtual_name};
use rand::seq::SliceRandom;
use resolver_client::{Directory, ServiceRole};

use crate::message::{A, AAAA, ANY, PTR, Query, Rcode, Record, reverse_address};
use crate::network::{Address, NetworkIndex, most_ready};
use crate::services::{Resolution, SandboxServices, WantedService};

/// The result of looking up a query among the names of containers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// The complete response for the client. No upstream server is needed.
    Response(Vec<u8>),
    /// The name exists in a container network, but has no records of the requested type there. The query is forwarded,
    /// because an upstream server may have such records, for example MX.
    OtherRecords,
    /// The name is in a network's domain, so no upstream server can know it.
    NoName,
    /// Only an upstream server can know the name.
    Unknown,
    /// The response needs a virtual address whose rules are not written yet. Look the query up again after that.
    Pending,
}

/// Who has sent a query.
#[derive(Clone, Copy)]
pub(crate) enum Sender<'a> {
    /// A container that has asked a socket in its own network namespace.
    Sandbox(&'a Rc<SandboxServices>),
    /// The client with this address, such as the host, has asked at a gateway. It gets the replicas' addresses in place
    /// of a virtual address.
    AtGateway(IpAddr),
}

impl Sender<'_> {
    /// Returns the tags of the sender's attachments. They are unknown at a gateway.
    pub(super) fn tags(self) -> Vec<String> {
        match self {
            Self::Sandbox(services) => services.tags(),
            Self::AtGateway(_) => Vec::new(),
        }
    }

    /// Whether the sender was connected to `network` with the option `preferLocal`. The option belongs to the
    /// attachment, because Docker and podman may share an overlay and differ in it.
    fn prefers_local(self, network: &NetworkIndex) -> bool {
        let preferring = &network.preferring_local;
        match self {
            _ if preferring.is_empty() => false,
            Self::Sandbox(services) => services.endpoints_in(network).iter().any(|hash| preferring.contains_key(hash)),
            Self::AtGateway(address) => preferring.values().any(|addresses| addresses.contains(&address)),
        }
    }
}

/// Looks up a query in the networks of a container. The first network that has the name decides.
pub(crate) fn look_up(query: &Query, networks: &[Rc<NetworkIndex>], sender: Sender<'_>) -> Lookup {
    let name = query.name.as_str();
    // No upstream server gets a query for a virtual address, even if the resolver cannot answer it.
    if is_in_virtual_domain(name) && (!query.is_standard() || networks.is_empty()) {
        return Lookup::Response(query.response(Rcode::SERVFAIL, &[]));
    }
    if !query.is_standard() {
        return Lookup::Unknown;
    }
    let respond = |records: &[Record<'_>]| Lookup::Response(query.response(Rcode::NOERROR, records));
    let asks_for_address = matches!(query.kind, A | AAAA | ANY);
    let services = if let Sender::Sandbox(services) = sender { Some(services) } else { None };

    if let Some((network, addresses)) = networks.iter().find_map(|network| Some((network, network.resolve(name)?))) {
        if !asks_for_address {
            // If the container has a network alias like `example.com`, the public DNS may have records such as MX for
            // that name, so ask the upstream server.
            let is_public = network.is_public_alias(name) && !is_in_virtual_domain(name);
            return if is_public { Lookup::OtherRecords } else { respond(&[]) };
        }
        // The local container may be in another of the sender's overlays.
        let mut preferring = networks.iter().filter(|network| sender.prefers_local(network));
        if sender.prefers_local(network)
            && let Some(local) = preferring.find_map(|network| network.resolve_locally(name))
        {
            return respond(&address_records(query, &local));
        }
        // If an alias cannot get its virtual address, the replicas' addresses are better than none.
        let alias = network.service_names(name).find(|service| !network.replicas(service).is_empty());
        if network.endpoint_mode == EndpointMode::VirtualAddress
            && let Some(alias) = alias.filter(|alias| network.is_alias(alias))
            && let Some(services) = services
        {
            match services.resolve(networks, WantedService { name: alias, network, role: ServiceRole::Named }) {
                Resolution::Addresses(addresses) => return respond(&virtual_records(query, addresses)),
                Resolution::Pending => return Lookup::Pending,
                Resolution::Failed => {}
            }
        }
        return respond(&address_records(query, &addresses));
    }

    let service = match service_of_virtual_name(name) {
        Some(service) if !is_domain_name(service) => return Lookup::Response(query.response(Rcode::NXDOMAIN, &[])),
        Some(service) => choose_service(service, networks, services),
        None => find_known_service(name, networks, services),
    };
    if let Some(service) = service {
        return match services {
            _ if !asks_for_address => respond(&[]),
            None => respond(&address_records(query, most_ready(service.network.replicas(service.name)))),
            Some(services) => match services.resolve(networks, service) {
                Resolution::Addresses(addresses) => respond(&virtual_records(query, addresses)),
                Resolution::Pending => Lookup::Pending,
                Resolution::Failed => Lookup::Response(query.response(Rcode::SERVFAIL, &[])),
            },
        };
    }
    if name == VIRTUAL_DOMAIN {
        return respond(&[]);
    }

    if let Some(ip) = reverse_address(name) {
        let service = services.and_then(|services| services.registry().name_of(ip)).filter(|name| is_domain_name(name));
        if let Some(container) = networks.iter().find_map(|network| network.name_of(ip)).or(service.as_deref()) {
            return match query.kind {
                PTR | ANY => respond(&[Record::Name(container)]),
                _ => respond(&[]),
            };
        }
    }

    // No container has the name. What happens depends on whether the name is in a network's domain, like `dns.podman`:
    // - The domain itself exists, because the containers' names are below it. `OtherRecords` forwards the query, but
    //   makes sure that the client does not get NXDOMAIN.
    // - Any other name in the domain gets NXDOMAIN without being forwarded, because the domain has only containers.
    // - A name outside of these domains is forwarded.
    if networks.iter().any(|network| network.domain.as_deref() == Some(name)) {
        Lookup::OtherRecords
    } else if networks.iter().any(|network| network.is_in_domain(name)) {
        Lookup::NoName
    } else {
        Lookup::Unknown
    }
}

/// Whether `name` is `vip.internal` or a name below it.
pub(crate) fn is_in_virtual_domain(name: &str) -> bool {
    name == VIRTUAL_DOMAIN || service_of_virtual_name(name).is_some()
}

/// Returns the service that `NAME.vip.internal` stands for. `None` only if there are no `networks`.
fn choose_service<'a>(
    name: &'a str,
    networks: &'a [Rc<NetworkIndex>],
    services: Option<&Rc<SandboxServices>>,
) -> Option<WantedService<'a>> {
    let mut candidates = Vec::new();
    for network in networks.iter().map(Rc::as_ref) {
        for service in network.service_names(name) {
            let names_network = network.without_network_name(name) == Some(service);
            let role = if names_network { ServiceRole::Named } else { ServiceRole::Default };
            candidates.push(WantedService { name: service, network, role });
        }
    }

    let is_default = |service: &&WantedService<'_>| {
        let saved_role = || services?.registry().role_of(service.network, service.name);
        service.role == ServiceRole::Default && saved_role() == Some(ServiceRole::Default)
    };
    let chosen = candidates.iter().find(is_default);
    let chosen =
        chosen.or_else(|| candidates.iter().find(|service| !service.network.replicas(service.name).is_empty()));
    let chosen = chosen.or_else(|| candidates.iter().find(|service| service.role == ServiceRole::Named));
    chosen.copied().or_else(|| {
        let name = candidates.iter().map(|service| service.name).min_by_key(|name| name.len())?;
        Some(WantedService { name, network: networks.first()?, role: ServiceRole::AnyNetwork })
    })
}

/// Finds the service whose virtual address `name` stands for, given that no container has that name. `name` is
/// `vip.NAME`, or an alias in a network with `endpoint_mode=vip`.
///
/// A service without replicas exists only if the container has asked for it before, or if the name has the prefix and
/// the network has had a replica. Otherwise a name like `vip.example` may be a public one.
fn find_known_service<'a>(
    name: &'a str,
    networks: &'a [Rc<NetworkIndex>],
    services: Option<&Rc<SandboxServices>>,
) -> Option<WantedService<'a>> {
    let unprefixed = name.strip_prefix(VIRTUAL_PREFIX);
    let mut without_replicas = None;
    for network in networks.iter().map(Rc::as_ref) {
        // As with `tasks.`, the prefix does not apply to an alias like `example.com`.
        let prefixed = unprefixed.into_iter().flat_map(|rest| {
            network.service_names(rest).filter(move |service| *service != rest || !network.is_public_alias(rest))
        });
        let plain = (network.endpoint_mode == EndpointMode::VirtualAddress).then(|| network.service_names(name));
        let plain = plain.into_iter().flatten().map(|service| (service, false));
        for (service, has_prefix) in prefixed.map(|service| (service, true)).chain(plain) {
            let wanted = WantedService { name: service, network, role: ServiceRole::Named };
            if !network.replicas(service).is_empty() {
                return Some(wanted);
            }
            let was_asked_for =
                services.is_some_and(|services| services.registry().role_of(network, service).is_some());
            if was_asked_for || (has_prefix && has_had_replica(network, service)) {
                without_replicas = without_replicas.or(Some(wanted));
            }
        }
    }
    without_replicas
}

/// Whether a container named `service` has left the network. If that is unknown, the name must not be forwarded either.
fn has_had_replica(network: &NetworkIndex, service: &str) -> bool {
    !service.contains('.') && Directory::unlocked().has_former_name(&network.file_name, service).unwrap_or(true)
}

fn is_asked_for(query: &Query, ip: IpAddr) -> bool {
    query.kind == ANY || ip.is_ipv4() == (query.kind == A)
}

fn virtual_records(query: &Query, addresses: Vec<IpAddr>) -> Vec<Record<'static>> {
    addresses.into_iter().filter(|ip| is_asked_for(query, *ip)).map(Record::Address).collect()
}

/// Returns the A or AAAA records that the query asks for.
///
/// Clients use the first address, so the order of `addresses` is kept: local containers first, then remote containers
/// by the round-trip time to their host. Equally near containers are shuffled, to balance the load.
fn address_records(query: &Query, addresses: &[Address]) -> Vec<Record<'static>> {
    let mut addresses = addresses.iter().filter(|address| is_asked_for(query, address.ip)).peekable();
    let mut records = Vec::new();
    while records.len() < query.address_limit()
        && let Some(nearest) = addresses.next()
    {
        let mut ips = vec![nearest.ip];
        while let Some(address) = addresses.next_if(|address| nearest.location.is_as_near_as(address.location)) {
            ips.push(address.ip);
        }
        ips.sort_unstable();
        ips.dedup();

        let (chosen, _) = ips.partial_shuffle(&mut rand::rng(), query.address_limit());
        records.extend(chosen.iter().copied().map(Record::Address));
    }
    records
}

#[cfg(test)]
mod tests;
