//! `cnm trace FROM TO`, as in `cnm trace web db:5432`.
//!
//! This module resolves `FROM` to a client (a [`Source`]), and `TO` to one address of the server. The crate
//! `packet_trace` then sends a probe between them, and follows it through this host.

mod containers;
mod continuation;
mod target;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use cni_protocol::{Code, Error};
use cni_runtime::runtime::Runtime;
use model::Family;
use packet_trace::{Cause, Container, Namespace, Report, Request, Resolution, Source, Step, StepKind, resolve};

use self::containers::Containers;
pub use self::continuation::Continuation;
pub use self::target::Target;
use networks::store::engine_containers::{EngineContainer, engine_command};

/// The argument of `cnm trace` that names this host as the client or the server.
const HOST: &str = "host";
const MAX_LISTED_ADDRESSES: usize = 4;

/// The command line of `cnm trace`.
#[derive(Debug, Clone)]
pub struct TraceOptions {
    /// The client: `host`, an address or a container.
    pub from: String,
    /// The server.
    pub to: Target,
    /// The address family that the user has chosen with `-4` or `-6`. Without either option, IPv4 is preferred if the
    /// client and the server can use both families.
    pub family: Option<Family>,
    /// The host's interface at which a packet from another machine arrives.
    pub interface: Option<String>,
    /// The length of a UDP or ICMP test packet in bytes, including its IP header.
    pub size: Option<u16>,
    /// Whether the report lists each firewall rule that matches.
    pub lists_rules: bool,
}

/// Traces a connection from the client to the server that `options` names.
///
/// cnm finds most containers through their saved CNI results. Docker's containers may have no such result, so the
/// caller lists the running ones in `engine_containers`.
///
/// # Errors
/// If the client or the server does not exist, or the kernel cannot trace. A connection that fails is no error.
pub fn trace(
    runtime: &Runtime,
    options: &TraceOptions,
    engine_containers: Vec<EngineContainer>,
) -> Result<(Report, Option<Continuation>), Error> {
    let mut resolver = ArgumentResolver {
        host: Namespace::host()?,
        containers: Containers::list(runtime, engine_containers)?,
        options,
    };
    let source = resolver.find_source()?;
    let (addresses, resolution_text) = match resolver.find_server(&source)? {
        Server::At(addresses, resolution_text) => (addresses, resolution_text),
        Server::Unresolved(cause) => return Ok((Report { cause: Some(cause), ..Report::default() }, None)),
    };

    let request = Request {
        destination: (resolver.choose_address(&source, addresses)?, options.to.port).into(),
        source,
        protocol: options.to.protocol,
        size: options.size.unwrap_or_default(),
        lists_rules: options.lists_rules,
        containers: &resolver.containers.all,
    };
    let mut report = packet_trace::trace(&resolver.host, &request)?;
    if let Some(text) = resolution_text {
        report.steps.insert(0, Step { kind: StepKind::Name, text });
    }
    let continuation = continuation::find(&resolver.host, &request, &report);
    Ok((report, continuation))
}

/// The result of resolving the server, which is the argument `TO` of `cnm trace FROM TO`.
enum Server {
    /// The server's addresses and, if DNS was tried, a sentence that says how its name was resolved.
    At(Vec<IpAddr>, Option<String>),
    /// The reason why the server's name could not be resolved.
    Unresolved(Cause),
}

fn unknown_client_error(from: &str) -> Error {
    let Some(engine) = engine_command(from) else {
        return Error::new(Code::UnknownContainer, format!("there is no container {from} on this host"))
            .with_details("FROM is a container, the path of a network namespace, an IP address, or `host`");
    };
    Error::new(Code::UnknownContainer, format!("{from} is a {engine} container, but is in none of cnm's networks"))
        .with_details(format!(
            "if it is running, name its network namespace instead: /proc/PID/ns/net, with the PID from \
             `{engine} inspect --format '{{{{.State.Pid}}}}' {from}`"
        ))
}

struct ArgumentResolver<'a> {
    host: Namespace,
    containers: Containers,
    options: &'a TraceOptions,
}

impl ArgumentResolver<'_> {
    /// Resolves the argument `FROM` to the client: this host, one of its containers, or another machine.
    fn find_source(&mut self) -> Result<Source, Error> {
        let TraceOptions { from, interface, .. } = self.options;
        let source = match from.trim_matches(['[', ']']).parse::<IpAddr>().map(|address| address.to_canonical()) {
            Ok(address) if self.is_host_address(address) => Source::Host(Some(address)),
            Ok(address) => match self.containers.with_address(address) {
                Some(container) => Source::Container(container.clone(), Some(address)),
                None => {
                    return Ok(Source::Elsewhere { address: check_unicast(address)?, interface: interface.clone() });
                }
            },
            Err(_) if from.eq_ignore_ascii_case(HOST) => Source::Host(None),
            Err(_) => self.containers.find(from)?.ok_or_else(|| unknown_client_error(from))?,
        };
        if interface.is_some() {
            return Err(Error::config(format!(
                "--interface is only for packets from elsewhere (another machine), but {from} is on this host; \
                 leave the option out"
            )));
        }
        Ok(source)
    }

    fn is_host_address(&self, address: IpAddr) -> bool {
        self.host.link_with(address).is_some() || linux::is_own_address(address).unwrap_or(false)
    }

    /// Resolves the argument `TO` to the server's addresses, as the client `source` sees them.
    fn find_server(&mut self, source: &Source) -> Result<Server, Error> {
        let name = &self.options.to.name;
        if let Ok(address) = name.parse::<IpAddr>() {
            return Ok(Server::At(vec![address.to_canonical()], None));
        }
        if name.eq_ignore_ascii_case(HOST) {
            return Ok(Server::At(self.host_addresses_for(source), None));
        }

        // If the client is a container, first resolve the name through that container's DNS server, which may also know
        // aliases and the containers of other hosts.
        let client = if let Source::Container(client, _) = source { Some(client) } else { None };
        let mut dns_failure = None;
        // A name with a slash is a path or a pod's `NAMESPACE/NAME`, which DNS cannot resolve.
        if client.is_some() && !name.contains('/') {
            match resolve_name(client, name)? {
                Server::Unresolved(cause) => dns_failure = Some(cause),
                resolved => return Ok(resolved),
            }
        }

        let note =
            dns_failure.as_ref().map(|cause| format!("{}; using the address of the container {name}", cause.text));
        match (self.containers.find(name)?, dns_failure) {
            (Some(Source::Container(server, _)), _) => Ok(Server::At(server.addresses, note)),
            // The server is a container that uses the host's network namespace, so it has the host's addresses.
            (Some(_), _) => Ok(Server::At(self.host_addresses_for(source), note)),
            (None, Some(cause)) => Ok(Server::Unresolved(cause)),
            (None, None) if name.contains('/') => {
                Err(Error::new(Code::UnknownContainer, format!("there is no pod {name} on this host"))
                    .with_details("for a pod on another node, use its IP address"))
            }
            (None, None) => resolve_name(None, name),
        }
    }

    /// Returns this host's addresses that the client `source` could connect to. Addresses on the interface that faces
    /// the client come first.
    fn host_addresses_for(&self, source: &Source) -> Vec<IpAddr> {
        match source {
            Source::Host(None) => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
            Source::Elsewhere { interface: Some(name), .. } => {
                let mut addresses = self.host.global_addresses();
                addresses.sort_by_key(|address| self.host.link_with(*address) != self.host.routing_device(name));
                addresses
            }
            _ => {
                let nearest = addresses_of(source).into_iter().filter_map(|client| self.host.source_towards(client));
                nearest.chain(self.host.global_addresses()).collect()
            }
        }
    }

    /// Chooses one of the server's addresses. It prefers a family that the client has, then a subnet that the client is
    /// in, then IPv4.
    fn choose_address(&self, source: &Source, mut addresses: Vec<IpAddr>) -> Result<IpAddr, Error> {
        let TraceOptions { from, to: Target { name, .. }, family, .. } = self.options;
        if addresses.is_empty() {
            return Err(Error::config(format!("{name} has no address"))
                .with_details(format!("if it is a container, connect it first: cnm connect NETWORK {name}")));
        }

        let client_families = Vec::from_iter(addresses_of(source).into_iter().map(Family::of));
        let is_client_given_by_address = !matches!(source, Source::Host(None) | Source::Container(_, None));
        addresses.retain(|address| family.is_none_or(|family| family == Family::of(*address)));
        addresses.retain(|address| !is_client_given_by_address || client_families.contains(&Family::of(*address)));

        let client = if let Source::Container(client, _) = source { Some(Namespace::of(client)?) } else { None };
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
        let is_on_this_host = self.is_host_address(address) || self.containers.with_address(address).is_some();
        if matches!(source, Source::Elsewhere { .. }) && !is_on_this_host {
            return Err(Error::config(format!("neither {from} nor {address} is on this host")).with_details(
                "run the trace on the source's or the destination's host; if NAT forwards the destination address \
                 to this host, replace that address with the word `host`, as in `cnm trace CLIENT host:PORT`",
            ));
        }
        check_unicast(address)
    }
}

/// Resolves `name` as the container `client` would, or as the host would if `client` is `None`.
fn resolve_name(client: Option<&Container>, name: &str) -> Result<Server, Error> {
    Ok(match resolve(client, name)? {
        Resolution::Found { addresses, source } => {
            let list = system::message::short_list(&addresses, MAX_LISTED_ADDRESSES);
            Server::At(addresses, Some(format!("{source} resolves {name} to {list}")))
        }
        Resolution::Failed(cause) => Server::Unresolved(cause),
    })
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

/// Returns `address` if it can be traced: it must be a unicast address, and not an IPv6 link-local address.
fn check_unicast(address: IpAddr) -> Result<IpAddr, Error> {
    let is_special = match address {
        IpAddr::V4(address) => address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    if is_special || address.is_unspecified() || address.is_multicast() {
        return Err(Error::config(format!("cannot trace the address {address}"))
            .with_details("use a unicast address that is not an IPv6 link-local address"));
    }
    Ok(address)
}
