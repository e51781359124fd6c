//! Follows a failed lookup to the DNS server that has caused it.
//!
//! A container usually queries an *embedded* server: cnm's resolver, Docker's server, or podman's aardvark-dns. That
//! server forwards unknown names to its upstream servers, and hides why they fail. So this module queries the upstream
//! servers itself, and traces the way to one that does not respond.

use std::net::IpAddr;
use std::time::Duration;

use cni_protocol::Error;
use cni_runtime::cache::SavedResult;
use model::KernelNames;
use packet_trace::{Answer, Cause, CauseKind, DNS_PORT, Namespace, Protocol, RootDirectory, Source, StubResolver, ask};
use resolver_client::{ALTERNATIVE_ADDRESS, OwnServers, RESOLVER_ADDRESS, ResolvConf};

use crate::trace::aardvark;
use crate::trace::causes::allow_lists;
use crate::trace::causes::names::is_embedded;
use crate::trace::connection::{Connection, TraceOptions};
use crate::trace::inventory::{Engine, KnownContainer, KnownNetwork};
use crate::trace::prober::Prober;
use crate::trace::remedy::{self, Correctable};
use crate::trace::target::Target;

/// How long to wait for a DNS server before the way to it is traced.
pub(super) const USUAL_WAIT: Duration = Duration::from_secs(1);
/// How long to wait for a DNS server if the way to it is open. This is the embedded DNS servers' own timeout.
const LONGEST_WAIT: Duration = Duration::from_secs(5);

/// The lookup of the server's name.
pub(crate) struct Lookup<'a> {
    pub(crate) prober: &'a Prober<'a>,
    /// The network namespace from which the queries were sent.
    pub(crate) namespace: &'a Namespace,
    pub(crate) resolver: &'a StubResolver<'a>,
    pub(crate) name: &'a str,
}

impl Lookup<'_> {
    pub(crate) fn failure(&self, reason: impl AsRef<str>) -> Cause {
        self.prober.name_failure(reason)
    }

    /// Whether a server that has failed for a name without a dot answers for it in all search domains. systemd-resolved
    /// forwards only names with a dot.
    pub(super) fn needs_dot(&self, asker: &Namespace, server: IpAddr) -> bool {
        let search = ResolvConf::parse(&self.resolver.resolv_conf).search;
        let mut domains = search.iter().map(String::as_str).filter(|domain| *domain != ".").chain(["invalid"]);
        !self.name.contains('.')
            && domains.all(|domain| ask(asker, server, &format!("{}.{domain}", self.name), USUAL_WAIT).is_final())
    }

    /// Returns the network namespace from which an upstream server is queried.
    const fn asker(&self, upstream: &Upstream) -> &Namespace {
        if upstream.is_queried_by_host { self.prober.host } else { self.namespace }
    }

    pub(super) fn host_resolver(&self) -> StubResolver<'_> {
        StubResolver::new(self.prober.host, RootDirectory::Host)
    }
}

/// A DNS server to which the queries of the client go in the end.
struct Upstream {
    address: IpAddr,
    /// Whether it is queried from the host's network namespace, instead of the client's.
    is_queried_by_host: bool,
    chosen_by: Setting,
}

/// The setting that names an upstream server.
enum Setting {
    /// The host's `/etc/resolv.conf`, of which the client may have an old copy.
    Host,
    /// The client's option `--dns`.
    Container,
    /// The option `--dns` of the network with this name.
    Network(String),
}

/// Explains a lookup that has ended with this `answer` of the DNS `server`.
pub(super) fn explain(lookup: &Lookup<'_>, server: IpAddr, answer: &Answer) -> Result<Cause, Error> {
    let plain = lookup.failure(format!("the DNS server {server} {answer}"));
    let Some(client) = lookup.prober.isolated_client() else {
        let upstream = Upstream { address: server, is_queried_by_host: true, chosen_by: Setting::Host };
        return Ok(explain_upstream(lookup, &upstream, &Outcome::of(lookup, &upstream, answer.clone())?));
    };
    if let Some(cause) = explain_host_entry(lookup, client) {
        return Ok(cause);
    }
    let is_embedded = is_embedded(lookup.prober, client, server);

    if client.addresses.is_empty() {
        let advice = Correctable::NoWayOut(lookup.prober.inventory, client);
        return Ok(lookup.failure(format!("{} is in no network", client.name)).with_advice(advice));
    }
    if is_embedded
        && matches!(ask(lookup.namespace, server, client.owner_name(), USUAL_WAIT), Answer::NoResponse(_))
        && let Some(cause) = explain_embedded_server(lookup, client, server)?
    {
        return Ok(cause);
    }
    if is_embedded
        && !answer.is_final()
        && !client.saved_results.is_empty()
        && let Some(problem) = aardvark::explain_silence(lookup.prober.host, lookup.namespace, &client.name)?
    {
        return Ok(lookup.failure(problem.msg).with_advice(problem.details));
    }
    // An internal network can have a DNS server among its own containers.
    let mut servers = client.dns_servers.iter().chain(client.networks().flat_map(|network| &network.dns_servers));
    let is_in_network = |address: &IpAddr| client.networks().any(|network| network.subnet_with(*address).is_some());
    let reaches_upstream =
        if is_embedded { servers.any(is_in_network) } else { is_in_network(&server) || answer.is_final() };
    if !reaches_upstream && let Some(network) = client.internal_network() {
        let reason = format!("the network {} is internal, so only its containers' names resolve", network.name);
        return Ok(lookup.failure(reason).with_advice(Correctable::NoWayOut(lookup.prober.inventory, client)));
    }
    let lists = Vec::from_iter(client.networks().filter_map(KnownNetwork::allow_to));
    if is_embedded
        && (!reaches_upstream || lists.iter().any(|list| !list.names().is_empty()))
        && let Some(cause) = allow_lists::explain_name(lookup.prober, client)
    {
        return Ok(cause);
    }
    if !is_embedded {
        let is_option = client.dns_servers.contains(&server);
        let chosen_by = if is_option { Setting::Container } else { Setting::Host };
        let upstream = Upstream { address: server, is_queried_by_host: false, chosen_by };
        return Ok(explain_upstream(lookup, &upstream, &Outcome::of(lookup, &upstream, answer.clone())?));
    }
    explain_forwarding(lookup, client, server, plain)
}

/// Explains why an embedded `server` that works has not resolved the name. `plain` says only what it has answered.
fn explain_forwarding(
    lookup: &Lookup<'_>,
    client: &KnownContainer,
    server: IpAddr,
    plain: Cause,
) -> Result<Cause, Error> {
    let mut first_failure = None;
    let name = lookup.name.trim_end_matches('.').to_ascii_lowercase();
    let is_listed = client.networks().filter_map(KnownNetwork::allow_to).any(|list| list.has_name(&name));
    for mut upstream in list_upstreams(lookup, client, server) {
        upstream.is_queried_by_host |= is_listed;
        let outcome = ask_upstream(lookup, &upstream)?;
        // The embedded server passes on the first final answer.
        match outcome.answer {
            Answer::Addresses(_) => {
                let text = format!("{}, although its upstream server {} knows the name", plain.text, upstream.address);
                return Ok(Cause { text, ..plain });
            }
            Answer::NoAddress | Answer::NoName => return Ok(explain_upstream(lookup, &upstream, &outcome)),
            _ => first_failure.get_or_insert((upstream, outcome)),
        };
    }
    if let Some((upstream, outcome)) = first_failure {
        return Ok(explain_upstream(lookup, &upstream, &outcome));
    }
    let advice = match client.engine {
        Engine::Cnm => "try again".to_owned(),
        _ => Correctable::OutdatedStart(client).into(),
    };
    let cause = lookup.failure("its DNS server has no upstream server");
    Ok(cause.with_advice(format!("put a `nameserver` into the host's /etc/resolv.conf, then: {advice}")))
}

/// Explains a name that is in the host's `/etc/hosts`.
fn explain_host_entry(lookup: &Lookup<'_>, client: &KnownContainer) -> Option<Cause> {
    let mut address = *lookup.host_resolver().find_in_hosts(lookup.name).first()?;
    if address.is_loopback() {
        address = lookup.prober.gateway_of(client)?;
    }
    let advice = match client.engine {
        Engine::Cnm | Engine::Kubernetes => format!("add `{address} {}` to /etc/hosts of {}", lookup.name, client.name),
        _ => remedy::with_option(client, &format!("--add-host {}:{address}", lookup.name)),
    };
    Some(lookup.failure("the name is in the host's /etc/hosts, but not in the container's").with_advice(advice))
}

/// Explains why an embedded server does not respond. `None` if queries reach it.
fn explain_embedded_server(
    lookup: &Lookup<'_>,
    client: &KnownContainer,
    server: IpAddr,
) -> Result<Option<Cause>, Error> {
    let Some(loss) = trace_query(lookup, &lookup.prober.source, server)? else { return Ok(None) };
    if loss.kind != CauseKind::Server {
        return Ok(Some(wrap(lookup, &format!("queries to its DNS server {server} are lost"), loss)));
    }
    let cause = lookup.failure(format!("its DNS server {server} is not running"));
    let repair = lookup.prober.find_difference(client).map(|difference| difference.remedy);
    Ok(Some(cause.with_advice(repair.unwrap_or_else(|| Correctable::OutdatedStart(client).into()))))
}

/// Lists the upstream servers that the embedded `server` uses for a container.
fn list_upstreams(lookup: &Lookup<'_>, client: &KnownContainer, server: IpAddr) -> Vec<Upstream> {
    let upstream = |address, is_queried_by_host, chosen_by| Upstream { address, is_queried_by_host, chosen_by };
    let is_docker = client.engine == Engine::Docker && server == RESOLVER_ADDRESS;
    // Docker queries cnm's resolver if the container has the option for it.
    let uses_cnm =
        !client.saved_results.is_empty() && (!is_docker || client.dns_servers.contains(&ALTERNATIVE_ADDRESS.into()));
    let read_own_servers = |saved: &SavedResult| OwnServers::read(&saved.id.tag().to_string()).ok().flatten();
    if let Some(OwnServers::Known(servers) | OwnServers::Pending(servers)) =
        client.saved_results.iter().find_map(read_own_servers)
        && !servers.is_empty()
    {
        let own = |address| upstream(address, lookup.prober.is_host_address(address), Setting::Container);
        return servers.into_iter().map(own).collect();
    }
    if !uses_cnm && !client.dns_servers.is_empty() {
        return client.dns_servers.iter().map(|address| upstream(*address, !is_docker, Setting::Container)).collect();
    }
    if is_docker
        && !uses_cnm
        && let Some(servers) = parse_docker_servers(&lookup.resolver.resolv_conf)
    {
        return servers;
    }

    let is_internal = client.internal_network().is_some();
    let mut networks = client.networks().filter(|network| network.is_internal == is_internal);
    if let Some(network) = networks.find(|network| !network.dns_servers.is_empty()) {
        let of_network = |address: &IpAddr| {
            let is_queried_by_host = !uses_cnm || lookup.prober.is_host_address(*address);
            upstream(*address, is_queried_by_host, Setting::Network(network.name.clone()))
        };
        return network.dns_servers.iter().map(of_network).collect();
    }
    let servers = lookup.host_resolver().servers().into_iter();
    let is_queried_by_host = |address: IpAddr| uses_cnm || !is_docker || address.is_loopback();
    servers.map(|address| upstream(address, is_queried_by_host(address), Setting::Host)).collect()
}

/// Parses the comment in which Docker 26 and later list their upstream servers, like
/// `# ExtServers: [host(127.0.0.53) 192.0.2.53]`. `host(…)` marks a server that the host queries.
fn parse_docker_servers(resolv_conf: &str) -> Option<Vec<Upstream>> {
    if resolv_conf.contains("# NO EXTERNAL NAMESERVERS DEFINED") {
        return Some(Vec::new());
    }
    let list = resolv_conf.lines().find_map(|line| line.strip_circumfix("# ExtServers: [", ']'))?;
    let parse = |word: &str| {
        let address = word.trim_start_matches("host(").trim_end_matches(')').parse().ok()?;
        Some(Upstream { address, is_queried_by_host: word.starts_with("host("), chosen_by: Setting::Host })
    };
    list.split_whitespace().map(parse).collect()
}

/// What has become of a query to an upstream server.
struct Outcome {
    answer: Answer,
    /// If the server has not responded: where the trace of a query has ended.
    loss: Option<Cause>,
}

impl Outcome {
    /// Traces the way to the server if the `answer` is missing.
    fn of(lookup: &Lookup<'_>, upstream: &Upstream, answer: Answer) -> Result<Self, Error> {
        let source = if upstream.is_queried_by_host { &Source::Host(None) } else { &lookup.prober.source };
        let is_missing = matches!(answer, Answer::NoResponse(_));
        let loss = if is_missing { trace_query(lookup, source, upstream.address)? } else { None };
        Ok(Self { answer, loss })
    }
}

fn ask_upstream(lookup: &Lookup<'_>, upstream: &Upstream) -> Result<Outcome, Error> {
    let namespace = lookup.asker(upstream);
    let mut outcome = Outcome::of(lookup, upstream, ask(namespace, upstream.address, lookup.name, USUAL_WAIT))?;
    let may_be_slow = outcome.loss.as_ref().is_none_or(|loss| loss.kind == CauseKind::Unknown);
    if outcome.answer == Answer::timeout() && may_be_slow {
        outcome.answer = ask(namespace, upstream.address, lookup.name, LONGEST_WAIT);
        if outcome.answer != Answer::timeout() {
            outcome.loss = None;
        }
    }
    Ok(outcome)
}

/// Explains the outcome at the server that has decided the lookup.
fn explain_upstream(lookup: &Lookup<'_>, upstream: &Upstream, Outcome { answer, loss }: &Outcome) -> Cause {
    let address = upstream.address;
    let subject = match &upstream.chosen_by {
        Setting::Network(network) => format!("the DNS server {address} of the network {network}"),
        _ => format!("the DNS server {address}"),
    };
    let reason = match loss {
        Some(loss) if loss.kind == CauseKind::Server && address.is_loopback() && !upstream.is_queried_by_host => {
            format!("its DNS server {address} is the container itself, where no such server runs")
        }
        Some(loss) if matches!(loss.kind, CauseKind::Neighbour | CauseKind::Server) && loss.detail.is_none() => {
            format!("{subject} does not respond: {}", loss.text)
        }
        Some(loss) if !matches!(loss.kind, CauseKind::Unknown | CauseKind::Refused) => {
            return wrap(lookup, &format!("queries to {subject} are lost"), loss.clone());
        }
        _ if !answer.is_final() && lookup.needs_dot(lookup.asker(upstream), address) => {
            return lookup
                .failure(format!("it is no container's name here, and {subject} resolves only names with a dot"));
        }
        _ => format!("{subject} {answer}"),
    };

    let mut servers = lookup.resolver.servers().into_iter().skip_while(|server| *server != address).skip(1);
    let knows_name =
        |namespace, server| matches!(ask(namespace, server, lookup.name, LONGEST_WAIT), Answer::Addresses(_));
    if let Some(later) = servers.find(|server| answer.is_final() && knows_name(lookup.namespace, *server)) {
        let reason = format!("{reason}; the next server, {later}, knows it, but is asked only if the first one fails");
        return lookup.failure(reason).with_advice(format!("make {later} the first DNS server"));
    }
    let Some(client) = lookup.prober.isolated_client() else { return lookup.failure(reason) };
    // If the server works, the fault is on the container's way to it.
    let is_shared = !upstream.is_queried_by_host && !address.is_loopback();
    if is_shared && !answer.is_final() && ask(lookup.prober.host, address, lookup.name, USUAL_WAIT).is_final() {
        let way = loss.as_ref().map(|loss| format!(": {}", loss.text)).unwrap_or_default();
        return lookup.failure(format!("{subject} answers the host, but not {}{way}", client.name));
    }
    let mut host_servers = lookup.host_resolver().servers();
    host_servers.retain(|server| *server != address || !upstream.is_queried_by_host);
    match host_servers.into_iter().find(|server| knows_name(lookup.prober.host, *server)) {
        Some(working) => lookup
            .failure(format!("{reason}; the host resolves the name with {working}"))
            .with_advice(advise_host_servers(client, upstream, working)),
        None => lookup.failure(reason),
    }
}

/// Advises how a container gets to use the host's DNS server `working` instead of `upstream`.
fn advise_host_servers(client: &KnownContainer, upstream: &Upstream, working: IpAddr) -> String {
    match &upstream.chosen_by {
        Setting::Network(network) => remedy::recreate_network(network, "without `--dns`"),
        Setting::Container => format!("create {} again without `--dns`", client.name),
        // Without an embedded server, nothing passes queries on to the host's loopback address.
        Setting::Host if working.is_loopback() => {
            format!("connect {} to a network with DNS, which forwards queries to {working}", client.name)
        }
        Setting::Host if client.engine == Engine::Cnm => {
            format!("put `nameserver {working}` into its /etc/resolv.conf")
        }
        // The container has a copy of the host's earlier settings.
        Setting::Host => Correctable::OutdatedStart(client).into(),
    }
}

/// Traces a query to a DNS server, and returns why it is lost.
fn trace_query(lookup: &Lookup<'_>, source: &Source, server: IpAddr) -> Result<Option<Cause>, Error> {
    let client = if matches!(source, Source::Container(..)) { lookup.prober.client } else { None };
    let to = Target { name: server.to_string(), port: DNS_PORT, protocol: Protocol::Udp };
    let options = TraceOptions { to, size: None, ..lookup.prober.options.clone() };
    let connection = Connection { source: source.clone(), client, options: &options, ..lookup.prober.connection };
    let prober = Prober { connection, ..*lookup.prober };
    let mut report = prober.probe(source, (server, DNS_PORT).into())?;
    // The explanations of closed ports are about the user's own port.
    if report.cause.as_ref().is_some_and(|cause| cause.kind != CauseKind::Server) {
        prober.restate((server, DNS_PORT).into(), &mut report)?;
    }
    Ok(report.cause)
}

/// Returns the cause of a lost query as the cause of the failed lookup, with the same remedy.
fn wrap(lookup: &Lookup<'_>, what: &str, loss: Cause) -> Cause {
    let link = if loss.names_rule() { "; they are dropped by" } else { ":" };
    let failure = lookup.failure(format!("{what}{link} {}", loss.text));
    Cause { advice: loss.advice, detail: loss.detail, ..failure }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockers_upstream_servers_are_read_from_its_comment() {
        let servers = parse_docker_servers("nameserver 127.0.0.11\n# ExtServers: [host(127.0.0.53) 2001:db8::53]\n");
        let servers = Vec::from_iter(
            servers.unwrap().iter().map(|server| (server.address.to_string(), server.is_queried_by_host)),
        );
        assert_eq!(servers, [("127.0.0.53".into(), true), ("2001:db8::53".into(), false)]);
        assert!(parse_docker_servers("nameserver 127.0.0.11\n").is_none());
        assert!(parse_docker_servers("# ExtServers: [host(fe80::1%eth0)]\n").is_none());
    }
}
