//! Parses the configuration of the plugin `dnsname`, and collects the container's DNS names.

use cni_protocol::json::{Json, Node};
use cni_protocol::{Command, Error, Request, print_to_stderr};
use itertools::Itertools;
use model::configuration::{NOMAD_SHORT_ID, container_name, is_deleting};
use model::keys::dnsname as keys;
use model::{EndpointMode, Readiness, RuntimeResolver, SHORT_ID_LENGTH, is_domain_name};

/// The maximum number of aliases of a container. There is a limit because an overlay sends the aliases to all hosts.
const MAX_ALIASES: usize = 5_000;
/// The explanation in the warning about a name that is not valid in DNS.
const VALID_NAMES: &str = "a DNS name may contain only letters, digits, '-', '_' and dots. Its length is limited \
    to 253 characters, and each part between dots must have 1 to 63 characters";

/// The plugin `dnsname`, with its parsed and validated configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DnsName {
    /// All names of the container, without the domain and with it.
    pub(crate) names: Vec<String>,
    /// The key `domainName`: the DNS domain of the containers.
    pub(crate) domain: Option<String>,
    /// The key `internal`, if it is set: whether queries must not be forwarded to upstream servers.
    pub(crate) internal: Option<bool>,
    /// The key `endpointMode`.
    pub(crate) endpoint_mode: EndpointMode,
    /// The key `preferLocal`.
    pub(crate) prefers_local: bool,
    /// `Starting` if an ADD has `runtimeConfig.starting`.
    pub(crate) first_health: Readiness,
    /// What `runtimeConfig.gatewayOnly` and `runtimeConfig.interceptDns` say.
    pub(crate) runtime_resolver: RuntimeResolver,
    /// Whether the command is ADD, the only one whose prevResult lists the upstream DNS servers.
    pub(crate) is_add: bool,
}

pub(crate) fn parse(request: &Request) -> Result<DnsName, Error> {
    if is_deleting(request.command) {
        // DEL and GC do not need the names, and an invalid configuration must not make them fail.
        return Ok(DnsName::default());
    }
    let conf = request.conf();
    let domain = keys::DOMAIN_NAME.get(&conf)?.map(|name| name.trim_matches('.').to_ascii_lowercase());
    if domain.as_deref().is_some_and(|name| !is_domain_name(name)) {
        return Err(conf.invalid_value(keys::DOMAIN_NAME.name, "expected a domain name, for example dns.podman"));
    }

    let names = collect_names(request, domain.as_deref())?;
    let internal = keys::INTERNAL.get(&conf)?;
    let endpoint_mode = match keys::ENDPOINT_MODE.read(&conf)?.to_ascii_lowercase().as_str() {
        "dnsrr" => EndpointMode::RoundRobin,
        "vip" => EndpointMode::VirtualAddress,
        _ => return Err(conf.invalid_value(keys::ENDPOINT_MODE.name, "expected dnsrr or vip")),
    };
    let prefers_local = keys::PREFER_LOCAL.read(&conf)?;

    let is_add = request.command == Command::Add;
    let first_health = if is_add && request.runtime_flag("starting")? { Readiness::Starting } else { Readiness::Ready };
    let runtime_resolver = if request.runtime_flag("interceptDns")? {
        RuntimeResolver::Second
    } else if request.runtime_flag("gatewayOnly")? {
        RuntimeResolver::First
    } else {
        RuntimeResolver::Absent
    };
    Ok(DnsName { names, domain, internal, endpoint_mode, prefers_local, first_health, runtime_resolver, is_add })
}

/// Returns all DNS names of the container, without duplicates: its name, its aliases and its short id, each also
/// with `domain` appended.
fn collect_names(request: &Request, domain: Option<&str>) -> Result<Vec<String>, Error> {
    let mut requested_names: Vec<String> = container_name(request)?.into_iter().collect();
    let aliases = aliases(request)?;
    if aliases.len() > MAX_ALIASES && request.command == Command::Add {
        let what = format!("{} aliases, but a container can have at most {MAX_ALIASES} in a network", aliases.len());
        return Err(Error::config(format!("runtimeConfig.aliases: {what}")));
    }
    for alias in aliases {
        requested_names.push(alias.as_str()?.to_owned());
    }

    // Skip names that are not valid in DNS instead of failing: the container can still be found by its other names.
    let mut names = Vec::new();
    for name in requested_names {
        match normalize_name(&name) {
            Some(name) => names.push(name),
            None if request.command == Command::Add => {
                print_to_stderr(format!("warning: {name:?} is not resolved: {VALID_NAMES}"))
            }
            None => {}
        }
    }
    let id = request.container_id.get(..SHORT_ID_LENGTH).unwrap_or(&request.container_id);
    names.extend(normalize_name(id));
    let mut names = with_domain(names, domain);

    let allocation_names = nomad_names(request)?.iter().filter_map(|name| normalize_name(name)).collect();
    names.extend(with_domain(allocation_names, domain));

    Ok(names.into_iter().unique().collect())
}

/// Returns `names`, followed by each name with `domain` appended.
fn with_domain(mut names: Vec<String>, domain: Option<&str>) -> Vec<String> {
    let qualified_names = names.iter().filter_map(|name| Some(format!("{name}.{}", domain?)));
    names.extend(qualified_names.filter(|name| is_domain_name(name)).collect::<Vec<_>>());
    names
}

/// Returns the additional DNS names of a Nomad allocation:
///
/// - the job's name;
/// - `JOB-GROUP`, which is also how Nomad names its services;
/// - the short allocation id.
fn nomad_names(request: &Request) -> Result<Vec<String>, Error> {
    // `cni_args` returns all keys of `CNI_ARGS`, including `NOMAD_*`. The keys that are passed here only affect
    // validation: any other key is an error, unless `CNI_ARGS` also contains `IgnoreUnknown=1`.
    let arguments = request.cni_args(&["IP", "MAC", "K8S_POD_NAME"])?;
    let [Some(job), Some(group), Some(id)] =
        ["NOMAD_JOB_ID", "NOMAD_GROUP_NAME", "NOMAD_ALLOC_ID"].map(|key| arguments.get(key))
    else {
        return Ok(Vec::new());
    };
    let id = id.get(..NOMAD_SHORT_ID).unwrap_or(id).to_owned();
    // A Nomad job can choose the container's DNS name by setting `K8S_POD_NAME` in `cni.args`. The chosen name, which
    // `collect_names` has already added, replaces the names `JOB` and `JOB-GROUP`.
    Ok(if arguments.get("K8S_POD_NAME").is_some() { vec![id] } else { vec![job.into(), format!("{job}-{group}"), id] })
}

/// Returns the name in lower case, without a final dot. `None` if it cannot be a host name.
fn normalize_name(name: &str) -> Option<String> {
    let name = name.trim_suffix('.');
    is_domain_name(name).then(|| name.to_ascii_lowercase())
}

/// Returns the container's aliases in this network. `runtimeConfig.aliases` has one of two forms:
///
/// - A list: `["db"]`.
/// - An object with a list for each network: `{"mynet": ["db"]}`. podman and CRI-O pass this form.
fn aliases(request: &Request) -> Result<Vec<Node<'_>>, Error> {
    let aliases = request.runtime_config()?.map(|node| node.get("aliases")).transpose()?.flatten();
    match aliases {
        None => Ok(Vec::new()),
        Some(node) if matches!(node.value(), Json::Object(_)) => {
            let network_entry = node.entries()?.into_iter().find(|(network, _)| *network == request.network);
            network_entry.map_or(Ok(Vec::new()), |(_, list)| list.as_list())
        }
        Some(list) => list.as_list(),
    }
}
