//! Resolves the argument `TO` of `cnm trace` to the server's addresses, as the client sees them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use cni_protocol::Error;
use cni_runtime::cache::PodDns;
use cni_runtime::id::is_prefix_of;
use model::Family;
use netfilter::HostFirewall;
use packet_trace::{Cause, CauseKind, Resolution, RootDirectory, Source, StubResolver};
use system::message::{quote, short_list};

use super::causes::explain_lost_netns;
use super::connection::Connection;
use super::continuation::refer_to_clients_node;
use super::follow_up::dns_servers::Lookup;
use super::follow_up::lookup;
use super::inventory::{Engine, KnownContainer, State, pods};
use super::prober::Prober;
use super::remedy::Correctable;
use super::target::{HOST, Target, check_unicast, connect_to};

const MAX_LISTED_ADDRESSES: usize = 4;
/// A lookup that takes this long is reported, because many programs give up or seem to hang.
const SLOW_LOOKUP: Duration = Duration::from_secs(2);

/// The server of a connection.
#[derive(Debug, Default)]
pub(super) struct Server {
    pub(super) addresses: Vec<IpAddr>,
    /// The IPv6 addresses that the client tries first, although the trace begins with IPv4.
    pub(super) preferred: Vec<IpAddr>,
    /// Where the client has found the server's name: `/etc/hosts` or a DNS server. `None` if no name was looked up.
    pub(super) name_source: Option<String>,
    pub(super) hints: Vec<String>,
    /// Why the client's programs would not use `addresses`.
    pub(super) caveat: Option<String>,
}

impl Server {
    fn at(addresses: Vec<IpAddr>) -> Self {
        Self { addresses, ..Self::default() }
    }

    /// Returns the sentence that says how the name was resolved.
    pub(super) fn describe_lookup(&self, name: &str) -> Option<String> {
        let list = short_list(&self.addresses, MAX_LISTED_ADDRESSES);
        Some(format!("{} resolves {name} to {list}", self.name_source.as_ref()?))
    }
}

/// The result of [`find`].
pub(super) enum Resolved {
    Server(Server),
    /// The client cannot resolve the server's name.
    NameFailure(Cause),
    /// The server is a container that cannot receive packets.
    Failure(Cause),
}

pub(super) fn find(prober: &Prober<'_>) -> Result<Resolved, Error> {
    let name = &prober.options.to.name;
    if let Ok(address) = name.parse::<IpAddr>() {
        // Linux takes a connection to 0.0.0.0 for one to localhost.
        let address = match address.to_canonical() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            address => address,
        };
        return Ok(Resolved::Server(Server::at(vec![address])));
    }
    if name.eq_ignore_ascii_case(HOST) {
        let mut server = Server::at(list_host_addresses(prober));
        if prober.inventory.containers.iter().any(|container| container.is_called(name)) {
            server.hints.push(format!("`{name}` means this host; for the container of that name, write its id"));
        }
        return Ok(Resolved::Server(server));
    }

    // A container's program would look the name up. But a path, `NAMESPACE/POD` or an id only selects a container.
    let is_id = |container: &KnownContainer| is_prefix_of(name, &container.id) && !container.is_called(name);
    let is_dns_name = !name.contains('/') && !prober.inventory.containers.iter().any(is_id);
    let root = prober.client.and_then(|client| find_root(client, &prober.options.from));
    if is_dns_name && let Some(root) = root {
        return look_up(prober, root);
    }

    // A pod gets the Service of that name, even if another pod has the name, too.
    let container = prober.inventory.find(name);
    if is_dns_name
        && !matches!(container, Ok(None))
        && let Some(service) = look_up_service(prober)?
    {
        return Ok(service);
    }

    // For other clients, only a running container's own name takes precedence over the host's DNS.
    let is_weak_match = match &container {
        Ok(Some(server)) => {
            server.state == State::Stopped || server.service.as_ref().is_some_and(|service| service.name == *name)
        }
        Ok(None) => false,
        Err(_) => true,
    };
    if is_dns_name && is_weak_match && prober.client.is_none() {
        let resolver = StubResolver::new(prober.host, RootDirectory::Host);
        if matches!(resolver.resolve(name, prober.options.family), Resolution::Found { .. }) {
            return look_up(prober, RootDirectory::Host);
        }
    }

    let container = container?;
    if let Some(cause) = container.and_then(explain_lost_netns) {
        return Ok(Resolved::Failure(cause));
    }
    let addresses = match container {
        Some(server) if server.state == State::Stopped => {
            let cause = Cause::new(CauseKind::Server, format!("{} {}", server.name, server.describe_stop()));
            return Ok(Resolved::Failure(cause.with_advice(Correctable::Stopped(server))));
        }
        Some(server) if server.uses_host_network => list_host_addresses(prober),
        Some(server) => server.addresses.clone(),
        None if name.contains('/') => pods::find_pod(name)?,
        None => {
            let addresses = prober.inventory.cluster.addresses_of(name);
            match prober.client {
                _ if !addresses.is_empty() => addresses,
                Some(client) => return look_up_by_saved_settings(prober, client),
                None => return look_up_for_other_client(prober),
            }
        }
    };

    let mut server = Server::at(addresses);
    if is_dns_name && prober.client.is_none_or(|client| client.engine != Engine::Kubernetes) {
        server.hints.push(format!(
            "the trace has used the address of the container {name}; only the containers of its networks can resolve \
             that name"
        ));
        if prober.client.is_none() {
            server.caveat = explain_name_outside(prober, container, &server.addresses);
        }
    }
    Ok(Resolved::Server(server))
}

/// Says what a program outside of containers must use in place of a container's name. `None` if the host resolves the
/// name to one of the container's `addresses`.
fn explain_name_outside(
    prober: &Prober<'_>,
    container: Option<&KnownContainer>,
    addresses: &[IpAddr],
) -> Option<String> {
    let Target { name, port, protocol } = &prober.options.to;
    let (problem, host_address) = if let Source::Elsewhere { address, .. } = prober.source {
        (format!("other machines do not know {name} by that name"), prober.host.address_for(address)?)
    } else {
        let problem = match StubResolver::new(prober.host, RootDirectory::Host).resolve(name, prober.options.family) {
            Resolution::Found { addresses: found, .. } if found.iter().any(|one| addresses.contains(one)) => {
                return None;
            }
            Resolution::Found { addresses: found, .. } => format!("the host resolves {name} to {}", found[0]),
            Resolution::Unknown(_) => format!("the host may not resolve {name}"),
            Resolution::Failed(..) | Resolution::Rejected { .. } => format!("the host cannot resolve {name}"),
        };
        (problem, Ipv4Addr::LOCALHOST.into())
    };

    let owner = container.and_then(|container| prober.inventory.in_netns(&container.netns));
    let owner = owner.filter(|owner| owner.networks().any(|network| network.can_publish_ports));
    let mut ports = owner.into_iter().flat_map(|owner| owner.ports_to(*port, *protocol));
    let advice = match ports.find(|published| host_address.is_loopback() || published.is_at(host_address)) {
        Some(published) => connect_to(published.host_address.unwrap_or(host_address), published.host_port),
        None => connect_to(addresses.first()?, *port),
    };
    Some(format!("{problem}; {advice}"))
}

/// Finds the server among this host's running containers, without a DNS lookup.
pub(super) fn find_by_container_name(prober: &Prober<'_>) -> Option<Server> {
    let Connection { inventory, options, .. } = &prober.connection;
    let name = &options.to.name;
    let by_name = inventory.find(name).ok().flatten();
    let by_alias = inventory.containers.iter().filter(|container| container.is_called(name));
    let is_apart = |server: &&KnownContainer| prober.client.is_some_and(|client| !client.shares_network_with(server));
    let running = by_name.into_iter().chain(by_alias).filter(|server| server.state != State::Stopped);
    // Several projects may have the name. Take the first container that shares a network with the client, if any does.
    let server = running.min_by_key(is_apart)?;
    Some(Server::at(if server.uses_host_network { list_host_addresses(prober) } else { server.addresses.clone() }))
}

/// Finds the root directory of a container's programs, or of the process that the `argument` `/proc/PID/ns/net` names.
/// `None` if they are not visible, as from cnm's Kubernetes pod.
fn find_root(container: &KnownContainer, argument: &str) -> Option<RootDirectory> {
    let named_pid = argument.strip_prefix("/proc/").and_then(|rest| rest.strip_suffix("/ns/net")?.parse().ok());
    match named_pid.or(container.pid) {
        Some(pid) => Some(RootDirectory::Process(pid)),
        None if container.uses_host_network => None,
        None => RootDirectory::of(&container.to_traced()),
    }
}

/// Resolves the server's name in the cluster's DNS. `None` if the client is no pod that uses it, or gets no address.
fn look_up_service(prober: &Prober<'_>) -> Result<Option<Resolved>, Error> {
    let dns = prober.client.and_then(|client| client.saved_results.iter().find_map(PodDns::of));
    let Some(dns) = dns.filter(|dns| dns.cluster_server().is_some()) else { return Ok(None) };
    let resolved = look_up(prober, RootDirectory::OnlyResolvConf(dns.to_resolv_conf()))?;
    Ok(Some(resolved).filter(|resolved| matches!(resolved, Resolved::Server(_))))
}

/// Resolves the server's name for a client whose files are not visible, by the DNS settings in its saved result.
fn look_up_by_saved_settings(prober: &Prober<'_>, client: &KnownContainer) -> Result<Resolved, Error> {
    if let Some(dns) = client.saved_results.iter().find_map(PodDns::of) {
        return look_up(prober, RootDirectory::OnlyResolvConf(dns.to_resolv_conf()));
    }
    let name = &prober.options.to.name;
    let text = format!("cnm cannot read /etc/resolv.conf of {}, so it cannot resolve {name}", client.name);
    Ok(Resolved::NameFailure(Cause::new(CauseKind::Unknown, text).with_advice("trace to the address instead")))
}

/// Resolves the server's name as this host does, for a client that is no container of this host.
fn look_up_for_other_client(prober: &Prober<'_>) -> Result<Resolved, Error> {
    let resolved = look_up(prober, RootDirectory::Host)?;
    // A pod has other DNS servers than the host, which know the names of Services.
    if matches!(resolved, Resolved::NameFailure(_))
        && let Some(elsewhere) = refer_to_clients_node(prober.options)
    {
        return Err(elsewhere);
    }
    Ok(resolved)
}

/// Resolves the server's name in the client's network namespace, with the files below `root`.
fn look_up(prober: &Prober<'_>, root: RootDirectory) -> Result<Resolved, Error> {
    let name = &prober.options.to.name;
    let namespace = prober.isolated_client().map(KnownContainer::open).transpose()?;
    let namespace = namespace.as_ref().unwrap_or(prober.host);
    let resolver = StubResolver::new(namespace, root);
    let lookup = Lookup { prober, namespace, resolver: &resolver, name };

    let start = Instant::now();
    let (addresses, dns_server) = match resolver.resolve(name, prober.options.family) {
        Resolution::Found { addresses, server } => (addresses, server),
        Resolution::Failed(server, answer) => {
            return lookup::explain(&lookup, server, &answer).map(Resolved::NameFailure);
        }
        Resolution::Rejected { reason, advice } => {
            return Ok(Resolved::NameFailure(lookup.failure(reason).with_advice(advice)));
        }
        Resolution::Unknown(reason) => {
            let cause =
                Cause::new(CauseKind::Unknown, format!("cnm cannot resolve {name} as the client would: {reason}"));
            return Ok(Resolved::NameFailure(cause.with_advice("trace to the address instead")));
        }
    };

    let name_source = dns_server.map_or("/etc/hosts".into(), |server| format!("the DNS server {server}"));
    let preferred = addresses.iter().copied().filter(|address| resolver.prefers(*address)).collect();
    let mut server = Server { name_source: Some(name_source), preferred, ..Server::at(addresses) };
    if start.elapsed() > SLOW_LOOKUP {
        let mut hint = format!("resolving {name} has taken {} seconds", start.elapsed().as_secs());
        if let Some(first) = resolver.servers().first().filter(|first| Some(**first) != dns_server) {
            hint += &format!("; the first DNS server, {first}, has not resolved it");
        }
        server.hints.push(hint);
    }
    Ok(Resolved::Server(server))
}

/// Returns this host's addresses that the client could connect to. Addresses on the interface that faces the client
/// come first.
fn list_host_addresses(Prober { host, connection, .. }: &Prober<'_>) -> Vec<IpAddr> {
    let source = &connection.source;
    match source {
        Source::Host(None) => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
        Source::Elsewhere { interface: Some(name), .. } => {
            let mut addresses = host.global_addresses();
            addresses.sort_by_key(|address| host.link_with(*address) != host.routing_device(name));
            addresses
        }
        _ => {
            let nearest = addresses_of(source).into_iter().filter_map(|client| host.address_for(client));
            nearest.chain(host.global_addresses()).collect()
        }
    }
}

/// Returns the server's addresses that the client can use, at least one. The first is the best: it has a family that
/// the client has, is in the client's subnet, and is IPv4, in this order of importance.
pub(super) fn rank_addresses(prober: &Prober<'_>, server: &Server) -> Result<Vec<IpAddr>, Error> {
    let Connection { source, options, .. } = &prober.connection;
    let from = &options.from;
    let name = &options.to.name;
    let mut addresses = server.addresses.clone();
    if addresses.is_empty() {
        return Err(Error::config(format!("{name} has no address"))
            .with_details(format!("if it is a container, connect it first: cnm connect NETWORK {}", quote(name))));
    }

    let client_families = Vec::from_iter(addresses_of(source).into_iter().map(Family::of));
    let is_client_given_by_address = !matches!(source, Source::Host(None) | Source::Container(_, None));
    addresses.retain(|address| options.family.is_none_or(|family| family == Family::of(*address)));
    addresses.retain(|address| !is_client_given_by_address || client_families.contains(&Family::of(*address)));

    let client = prober.isolated_client().map(KnownContainer::open).transpose()?;
    addresses.sort_by_key(|address| {
        let is_neighbour = client.as_ref().is_some_and(|client| client.link_to_neighbour(*address).is_some());
        (!client_families.contains(&Family::of(*address)), !is_neighbour, address.is_ipv6())
    });
    let Some(&address) = addresses.first() else {
        return Err(Error::config(format!("{name} has no address in an IP family that {from} can use"))
            .with_details("both ends need IPv4, or both need IPv6; with -4 or -6, both need that family"));
    };

    // Refuse the trace if neither the client nor the server is on this host. The probe has the client's source
    // address, so this host would send a packet with a forged source address to another machine.
    if let Source::Elsewhere { address: client, .. } = source {
        if address.is_loopback() {
            let msg = format!("for a program on {from}, {name} is {from} itself, and not this host");
            let advice = "let it connect to this host's address, and trace that with: cnm trace CLIENT host:PORT";
            return Err(Error::config(msg).with_details(advice));
        }
        if !prober.is_host_address(address) && prober.inventory.with_address(address).is_none() {
            if let Some(elsewhere) = refer_to_clients_node(options) {
                return Err(elsewhere);
            }
            check_routing_block(prober, *client, address)?;
            return Err(Error::config(format!("neither {from} nor {address} is on this host")).with_details(
                "run the trace on the source's or the destination's host; if NAT forwards the destination address \
                 to this host, replace that address with the word `host`, as in `cnm trace CLIENT host:PORT`",
            ));
        }
    }

    let origin = client.as_ref().unwrap_or(prober.host);
    check_unicast(address)?;
    addresses.dedup();
    addresses
        .retain(|other| *other == address || check_unicast(*other).is_ok() && origin.source_towards(*other).is_some());
    Ok(addresses)
}

/// Fails if the host would have to route between two other machines, and cnm keeps it from that.
fn check_routing_block(prober: &Prober<'_>, client: IpAddr, server: IpAddr) -> Result<(), Error> {
    let Some(blocked) = HostFirewall::blocked_interfaces(Family::of(server))? else { return Ok(()) };
    let (Some(input), Some(output)) = (prober.host.link_towards(client)?, prober.host.link_towards(server)?) else {
        return Ok(());
    };
    // Two machines behind one interface hardly need this host.
    if input.index == output.index || !blocked.inputs.contains(&input.name) || !blocked.outputs.contains(&output.name) {
        return Ok(());
    }
    let msg = format!(
        "this host does not route from {client} ({}) to {server} ({}): cnm has enabled IP forwarding only for \
         containers",
        input.name, output.name
    );
    Err(Error::config(msg).with_details(HostFirewall::advise_routing()))
}

/// Returns the addresses from which a client may send. Empty for the host, unless the user has named an address.
fn addresses_of(source: &Source) -> Vec<IpAddr> {
    match source {
        Source::Host(None) => Vec::new(),
        Source::Container(container, None) => container.addresses.clone(),
        Source::Host(Some(address)) | Source::Container(_, Some(address)) | Source::Elsewhere { address, .. } => {
            vec![*address]
        }
    }
}
