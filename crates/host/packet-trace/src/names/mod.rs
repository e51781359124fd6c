//! Resolves a name as a container's C library would: with the container's own files, from its own network namespace,
//! and with the timeouts and search rules of glibc or musl.
//!
//! The library itself is not run, because cnm must not execute a container's code as root. The imitation covers only
//! ordinary files. For anything else, and if the libraries differ and the container's is not known, the result is
//! [`Resolution::Unknown`].

mod exchange;
mod files;
mod glibc;
mod musl;

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use itertools::Itertools;
use model::Family;
use resolver_client::ResolvConf;

use self::exchange::Query;
pub use self::exchange::{Answer, DNS_PORT, ask};
use self::files::Library;
pub use self::files::RootDirectory;
use crate::namespace::Namespace;

/// Only this many `nameserver` lines of `resolv.conf` are used. glibc and musl have the same limit.
const MAX_SERVERS: usize = 3;
/// The default of the option `timeout`, in glibc and musl.
const DEFAULT_TIMEOUT_SECONDS: u64 = 5;
/// No further query is sent after this time. A `resolv.conf` can make a lookup last for hours.
const TIME_LIMIT: Duration = Duration::from_secs(90);

/// musl ignores longer lines of `resolv.conf`.
const MAX_LINE: usize = 254;
/// The options of `resolv.conf` that are imitated, or that do not change the result of a lookup.
const ORDINARY_OPTIONS: [&str; 12] = [
    "ndots",
    "timeout",
    "attempts",
    "use-vc",
    "rotate",
    "no-aaaa",
    "edns0",
    "trust-ad",
    "single-request",
    "single-request-reopen",
    "no-reload",
    "debug",
];

/// The result of [`StubResolver::resolve`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resolution {
    /// The name has addresses.
    Found {
        /// The addresses of all requested families.
        addresses: Vec<IpAddr>,
        /// The DNS server that has sent the addresses. `None` if they are from `/etc/hosts`.
        server: Option<IpAddr>,
    },
    /// The lookup has ended with this answer of this DNS server.
    Failed(IpAddr, Answer),
    /// The C library fails for a reason of its own, although a DNS server may know the name.
    Rejected {
        /// The reason, for the user.
        reason: String,
        /// What makes the lookup succeed.
        advice: String,
    },
    /// cnm cannot repeat the lookup, for this reason.
    Unknown(String),
}

/// The name resolution of the host or a container.
#[derive(Debug)]
pub struct StubResolver<'a> {
    namespace: &'a Namespace,
    root: RootDirectory,
    /// The text of `/etc/resolv.conf`.
    pub resolv_conf: String,
}

impl<'a> StubResolver<'a> {
    /// Reads the settings of the programs that run in `namespace`, with the files below `root`.
    #[must_use]
    pub fn new(namespace: &'a Namespace, root: RootDirectory) -> Self {
        let resolv_conf = root.read_etc("resolv.conf").unwrap_or_default();
        Self { namespace, root, resolv_conf }
    }

    /// Returns the DNS servers that the C library queries, in their order.
    #[must_use]
    pub fn servers(&self) -> Vec<IpAddr> {
        servers_of(&ResolvConf::parse(&self.resolv_conf))
    }

    /// Returns the addresses that `/etc/hosts` lists for `name`.
    #[must_use]
    pub fn find_in_hosts(&self, name: &str) -> Vec<IpAddr> {
        let hosts = self.root.read_etc("hosts").unwrap_or_default();
        find_in_hosts(&hosts, name, Library::Glibc)
    }

    /// Whether the C library puts this IPv6 address before the name's IPv4 addresses (RFC 6724).
    #[must_use]
    pub fn prefers(&self, address: IpAddr) -> bool {
        let (IpAddr::V6(server), Some(IpAddr::V6(client))) = (address, self.namespace.source_towards(address)) else {
            return false;
        };
        // Only musl ranks unique local addresses below IPv4.
        server.is_unique_local() == client.is_unique_local()
            && !(server.is_unique_local() && self.root.find_library() == Some(Library::Musl))
    }

    /// Looks up the addresses of `name`, like `getaddrinfo`. Without a `family`, looks up both families.
    #[must_use]
    pub fn resolve(&self, name: &str, family: Option<Family>) -> Resolution {
        // Otherwise, all files would count as missing, and the lookup would use the C library's defaults.
        if !self.root.is_readable() {
            return Resolution::Unknown("its root directory cannot be opened".into());
        }
        if let Some(library) = self.root.find_library() {
            return self.resolve_with(library, name, family);
        }

        let by_glibc = self.resolve_with(Library::Glibc, name, family);
        // No library does better with servers that do not respond.
        if matches!(by_glibc, Resolution::Failed(_, Answer::NoResponse(_)) | Resolution::Unknown(_)) {
            return by_glibc;
        }
        let difference = match (&by_glibc, self.resolve_with(Library::Musl, name, family)) {
            (Resolution::Found { .. }, Resolution::Found { .. }) => return by_glibc,
            (_, Resolution::Found { .. }) => "musl (Alpine) finds it, but glibc and Go do not".to_owned(),
            (Resolution::Found { .. }, Resolution::Rejected { reason, advice }) => {
                format!("glibc and Go find it, but in Alpine, {reason} ({advice})")
            }
            (Resolution::Found { .. }, _) => "glibc and Go find it, but musl (Alpine) may not".to_owned(),
            _ => return by_glibc,
        };
        Resolution::Unknown(format!("its processes do not show which resolver it uses; {difference}"))
    }

    fn resolve_with(&self, library: Library, name: &str, family: Option<Family>) -> Resolution {
        let mut addresses = find_in_hosts(&self.root.read_etc("hosts").unwrap_or_default(), name, library);
        addresses.retain(|address| family.is_none_or(|family| family == Family::of(*address)));
        let from_hosts = (!addresses.is_empty()).then_some(Resolution::Found { addresses, server: None });

        // musl ignores the host name's domain, and the environment variables that override `resolv.conf`.
        let text = match library {
            Library::Glibc => {
                let domain =
                    self.root.host_name_domain().map(|domain| format!("search {domain}\n")).unwrap_or_default();
                format!("{domain}{}\n{}", self.resolv_conf, self.root.resolver_variables())
            }
            Library::Musl => self.resolv_conf.clone(),
        };
        let conf = ResolvConf::parse(&text);
        if from_hosts.is_none()
            && let Some(oddity) = find_oddity(&conf)
        {
            return Resolution::Unknown(format!("its /etc/resolv.conf has {oddity}, on which the C libraries differ"));
        }
        let mut lookup = Lookup {
            namespace: self.namespace,
            servers: servers_of(&conf),
            families: family.map_or(Family::BOTH.to_vec(), |family| vec![family]),
            deadline: Instant::now() + TIME_LIMIT,
            conf,
        };
        let resolution = match library {
            Library::Glibc => glibc::resolve(&mut lookup, &self.root, name, from_hosts),
            Library::Musl => from_hosts.unwrap_or_else(|| musl::resolve(&lookup, name)),
        };

        if matches!(resolution, Resolution::Failed(..)) {
            if let Some(server) = lookup.conf.nameservers.iter().take(MAX_SERVERS).find(|text| text.contains('%')) {
                return Resolution::Unknown(format!("cnm cannot query the link-local DNS server {server}"));
            }
            if Instant::now() > lookup.deadline {
                return Resolution::Unknown(format!("the lookup takes more than {} seconds", TIME_LIMIT.as_secs()));
            }
        }
        resolution
    }
}

/// The settings of one DNS lookup.
struct Lookup<'a> {
    namespace: &'a Namespace,
    conf: ResolvConf,
    servers: Vec<IpAddr>,
    families: Vec<Family>,
    deadline: Instant,
}

impl Lookup<'_> {
    /// Returns the value of a numeric option of `resolv.conf`, like `timeout:3`, but at least 1.
    fn number(&self, option: &str) -> Option<u64> {
        let mut values = self.conf.options.iter().filter_map(|word| word.strip_prefix(option)?.strip_prefix(':'));
        Some(values.next_back()?.parse::<u64>().ok()?.max(1))
    }

    fn has_flag(&self, option: &str) -> bool {
        self.conf.options.iter().any(|word| word == option)
    }

    /// Whether a name has so many dots that it is not expected to be in a search domain.
    fn has_enough_dots(&self, name: &str) -> bool {
        name.matches('.').count() >= self.conf.ndots.unwrap_or(1).min(15)
    }

    fn names_in_search_domains(&self, name: &str) -> Vec<String> {
        let domains = if name.ends_with('.') { &[] } else { self.conf.search.as_slice() };
        domains.iter().map(|domain| format!("{name}.{domain}")).collect()
    }

    /// Returns one query for each server and each family.
    fn queries(&self) -> Vec<Query> {
        let pairs = self.servers.iter().cartesian_product(&self.families);
        pairs.map(|(&server, &family)| Query { server, family }).collect()
    }

    /// Shortens a timeout, so that it does not pass the deadline.
    fn limit(&self, timeout: Duration) -> Duration {
        timeout.min(self.deadline.saturating_duration_since(Instant::now()))
    }
}

/// Returns the DNS servers of a `resolv.conf`. If it has none, the C library queries 127.0.0.1.
fn servers_of(conf: &ResolvConf) -> Vec<IpAddr> {
    let servers = Vec::from_iter(conf.nameservers.iter().filter_map(|server| server.parse().ok()).take(MAX_SERVERS));
    if servers.is_empty() { vec![Ipv4Addr::LOCALHOST.into()] } else { servers }
}

/// Describes the first thing in a `resolv.conf` that is not ordinary.
fn find_oddity(conf: &ResolvConf) -> Option<String> {
    for line in &conf.lines {
        let is_odd = match line.strip_prefix("nameserver") {
            Some(rest) => {
                let address = rest.trim_start().split([' ', '\t', '%']).next();
                address.is_none_or(|address| address.parse::<IpAddr>().is_err())
            }
            None => line.contains(['#', ';']),
        };
        if line.len() > MAX_LINE {
            return Some(format!("a line of more than {MAX_LINE} characters"));
        }
        if is_odd || line.starts_with(char::is_whitespace) || line.contains('\r') {
            return Some(format!("the line {line:?}"));
        }
    }

    let is_ordinary = |option: &&String| ORDINARY_OPTIONS.contains(&option.split(':').next().unwrap_or_default());
    conf.options.iter().find(|option| !is_ordinary(option)).map(|option| format!("the option {option}"))
}

/// Returns the addresses that `hosts`, the text of an `/etc/hosts` file, lists for `name`.
fn find_in_hosts(hosts: &str, name: &str, library: Library) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for line in hosts.lines() {
        let is_name = |word: &str| match library {
            Library::Glibc => word.eq_ignore_ascii_case(name),
            Library::Musl => word == name && !line.starts_with(char::is_whitespace),
        };
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        if let Some(Ok(address)) = words.next().map(str::parse)
            && words.any(is_name)
        {
            addresses.push(address);
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lookup_of_a_process_that_has_ended_is_unknown() {
        let namespace = Namespace::host().unwrap();
        let resolver = StubResolver::new(&namespace, RootDirectory::Process(u32::MAX));
        assert!(matches!(resolver.resolve("db", None), Resolution::Unknown(_)));
    }

    #[test]
    fn hosts_is_read_as_people_write_it() {
        let hosts = "#10.0.0.1 db\r\n10.0.0.2\tweb DB\r\n10.0.0.3 other # db\n";
        assert_eq!(find_in_hosts(hosts, "db", Library::Glibc), [IpAddr::from([10, 0, 0, 2])]);
        assert!(find_in_hosts(hosts, "db", Library::Musl).is_empty());
    }

    #[test]
    fn the_first_three_valid_servers_are_used_or_else_localhost() {
        let servers = |text| servers_of(&ResolvConf::parse(text)).iter().map(IpAddr::to_string).collect::<Vec<_>>();
        assert_eq!(servers("nameserver dns\n"), ["127.0.0.1"]);
        let five = "nameserver x\nnameserver ::1\nnameserver ::2\nnameserver ::3\nnameserver ::4\n";
        assert_eq!(servers(five), ["::1", "::2", "::3"]);
    }
}
