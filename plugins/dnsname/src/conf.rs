//! Parses the configuration of `dnsname`.

use cni::json::{Json, Node};
use cni::{Command, Error, Request};
use model::configuration::{container_name, is_deleting};
use model::is_domain_name;

/// The length of the short container ids that podman and Docker print.
const SHORT_ID: usize = 12;
/// The most aliases of a container. In an overlay, all hosts receive them.
const MAX_ALIASES: usize = 5_000;
/// Why a name is left out.
const VALID_NAMES: &str =
    "a DNS name has 1 to 63 letters, digits, - and _ between its dots, and at most 253 characters";

/// The driver of the plugin `dnsname`: a valid configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DnsName {
    /// All names of the container, first without the domain, then with it.
    pub(crate) names: Vec<String>,
    /// `domainName`.
    pub(crate) domain: Option<String>,
    /// `internal`, if it is set.
    pub(crate) internal: Option<bool>,
    /// `runtimeConfig.gatewayOnly`.
    pub(crate) gateway_only: bool,
    /// Whether prevResult is that of the plugins before this one. Later commands get the result of the whole ADD.
    pub(crate) is_add: bool,
}

pub(crate) fn parse(request: &Request) -> Result<DnsName, Error> {
    if is_deleting(request.command) {
        // DEL does not need the names. An invalid configuration must not prevent it.
        return Ok(DnsName::default());
    }
    let conf = request.conf();
    let domain = conf.text("domainName")?.map(|name| name.trim_matches('.').to_ascii_lowercase());
    if domain.as_deref().is_some_and(|name| !is_domain_name(name)) {
        return Err(conf.invalid_value("domainName", "expected a domain name, for example dns.podman"));
    }
    // A container with a name that DNS cannot have is found by its other names.
    let mut given: Vec<String> = container_name(request)?.into_iter().collect();
    let aliases = aliases(request)?;
    if aliases.len() > MAX_ALIASES && request.command == Command::Add {
        let what = format!("{} aliases, but a container can have at most {MAX_ALIASES} in a network", aliases.len());
        return Err(Error::config(format!("runtimeConfig.aliases: {what}")));
    }
    for alias in aliases {
        given.push(alias.as_str()?.to_owned());
    }
    let mut names = Vec::new();
    for name in given {
        match host_name(&name) {
            Some(name) => names.push(name),
            None if request.command == Command::Add => eprintln!("warning: {name:?} is not resolved: {VALID_NAMES}"),
            None => {}
        }
    }
    let id = request.container_id.get(..SHORT_ID).unwrap_or(&request.container_id);
    names.extend(host_name(id));
    if let Some(domain) = &domain {
        let full = names.iter().map(|name| format!("{name}.{domain}"));
        names.extend(full.filter(|name| is_domain_name(name)).collect::<Vec<_>>());
    }
    let mut unique = Vec::with_capacity(names.len());
    names.into_iter().for_each(|name| {
        if !unique.contains(&name) {
            unique.push(name);
        }
    });
    let gateway_only = request.runtime_config()?.map_or(Ok(false), |node| node.flag("gatewayOnly"))?;
    let internal = conf.get("internal")?.map(|_| conf.flag("internal")).transpose()?;
    Ok(DnsName { names: unique, domain, internal, gateway_only, is_add: request.command == Command::Add })
}

/// The name in lower case, without a final dot. `None` if it cannot be a host name.
fn host_name(name: &str) -> Option<String> {
    let name = name.strip_suffix('.').unwrap_or(name);
    is_domain_name(name).then(|| name.to_ascii_lowercase())
}

/// `runtimeConfig.aliases`: a list, or an object with a list for each network, as podman and CRI-O pass it.
fn aliases(request: &Request) -> Result<Vec<Node<'_>>, Error> {
    let aliases = request.runtime_config()?.map(|node| node.get("aliases")).transpose()?.flatten();
    match aliases {
        None => Ok(Vec::new()),
        Some(node) if matches!(node.value(), Json::Object(_)) => {
            let own = node.entries()?.into_iter().find(|(network, _)| *network == request.network);
            own.map_or(Ok(Vec::new()), |(_, list)| list.as_list())
        }
        Some(list) => list.as_list(),
    }
}
