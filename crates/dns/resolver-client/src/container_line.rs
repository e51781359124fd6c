//! Parses and prints a container's line in the files of DNS names: `ID IPV4 IPV6 NAMES`. Commas separate the values
//! within a field.
//!
//! In the line of a container on this host, the last item of `NAMES` is not a DNS name. It is the *endpoint hash*: a
//! hash of the container id and the interface name, by which DEL finds the line.
//!
//! For a container on another host of an overlay, `ID` is `@TUNNEL_ADDRESS/CONTAINER_ID`. For example,
//! `@192.0.2.2/c1 10.1.0.3 fd00::3 web,www` is the container `c1` on the host 192.0.2.2, with two names.
//!
//! `ID` can have three kinds of suffixes, in this order:
//!
//! - `!preferLocal` if a local container was connected with that option.
//! - `!CAUSE` for each cause why the container is not ready, like `!drained!unhealthy`.
//! - `+MICROSECONDS`, the round-trip time to a remote container's host.

use std::net::IpAddr;
use std::time::Duration;

use itertools::Itertools;
use model::{Readiness, ReadinessCauses, is_domain_name};

/// The prefix that marks the id of a remote container. A real container id cannot begin with this character.
pub(crate) const REMOTE_PREFIX: char = '@';
const CAUSE_SEPARATOR: char = '!';
const ROUND_TRIP_SEPARATOR: char = '+';
pub(crate) const PREFER_LOCAL: &str = "!preferLocal";

/// A container on another host of an overlay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteEntry {
    /// The tunnel address of the container's host.
    pub host: IpAddr,
    /// The round-trip time from this host to the container's host. If several containers have the same name, the
    /// resolver sorts them by this time, nearest first. Zero if the time is negligible or unknown.
    pub round_trip: Duration,
    /// The container id.
    pub id: String,
    /// The container's addresses.
    pub addresses: Vec<IpAddr>,
    /// The container's DNS names. Invalid domain names are ignored.
    pub names: Vec<String>,
    /// The readiness that the container's host advertises.
    pub readiness: Readiness,
}

impl RemoteEntry {
    /// Returns the container's line for the file, or `None` if it has an invalid id, no valid name or no address.
    pub(crate) fn line(&self) -> Option<String> {
        let names: Vec<&str> = self.names.iter().map(String::as_str).filter(|name| is_domain_name(name)).collect();
        if !is_container_id(&self.id) || names.is_empty() || self.addresses.is_empty() {
            return None;
        }

        let causes = format_causes(ReadinessCauses { is_drained: false, health: self.readiness });
        let mut id = format!("{REMOTE_PREFIX}{}/{}{causes}", self.host, self.id);
        if !self.round_trip.is_zero() {
            id += &format!("{ROUND_TRIP_SEPARATOR}{}", self.round_trip.as_micros());
        }
        Some(format_line(&id, &self.addresses, &names))
    }
}

/// Whether a string has only the characters that CNI allows in container ids.
fn is_container_id(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-'))
}

/// Returns the host's tunnel address from the line of a remote container.
pub(crate) fn host_of(line: &str) -> Option<IpAddr> {
    line.strip_prefix(REMOTE_PREFIX)?.split_once('/')?.0.parse().ok()
}

/// A container, parsed from its line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// The container id.
    pub id: String,
    /// The container's addresses.
    pub addresses: Vec<IpAddr>,
    /// The container's DNS names.
    pub names: Vec<String>,
    /// Whether the container runs on this host.
    pub is_local: bool,
    /// The round-trip time to the container's host, see [`RemoteEntry::round_trip`].
    pub round_trip: Duration,
    /// How well the container can take new connections.
    pub readiness: Readiness,
    /// The endpoint hash of a local container.
    pub endpoint: Option<String>,
    /// Whether the container was connected with the option `preferLocal`.
    pub prefers_local: bool,
}

impl Container {
    /// Parses a container's line, and ignores invalid fields.
    #[must_use]
    pub fn parse(line: &str) -> Self {
        let is_local = !line.starts_with(REMOTE_PREFIX);
        let (id, suffixes, fields) = split_id(line);
        let micros = suffixes.split_once(ROUND_TRIP_SEPARATOR).and_then(|(_, micros)| micros.parse().ok());
        let mut fields = fields.split(' ');
        let v4 = fields.next().unwrap_or_default();
        let v6 = fields.next().unwrap_or_default();
        let names = fields.next().unwrap_or_default();

        let is_name = |name: &&str| {
            let is_hash = is_local && *name == endpoint_hash(line);
            !name.is_empty() && !is_hash
        };
        Self {
            id: id.rsplit('/').next().unwrap_or(id).to_owned(),
            addresses: parse_addresses(v4).chain(parse_addresses(v6)).collect(),
            names: names.split(',').filter(is_name).map(str::to_owned).collect(),
            is_local,
            round_trip: Duration::from_micros(micros.unwrap_or_default()),
            readiness: read_causes(line).readiness(),
            prefers_local: suffixes.starts_with(PREFER_LOCAL),
            endpoint: is_local.then(|| endpoint_hash(line).to_owned()),
        }
    }
}

/// Splits a line into its `ID` without the suffixes, the suffixes, and the fields after `ID`.
pub(crate) fn split_id(line: &str) -> (&str, &str, &str) {
    let (id, fields) = line.split_once(' ').unwrap_or((line, ""));
    let (id, suffixes) = id.split_at(id.find([CAUSE_SEPARATOR, ROUND_TRIP_SEPARATOR]).unwrap_or(id.len()));
    (id, suffixes, fields)
}

/// Reads from a line why its container is not ready.
pub(crate) fn read_causes(line: &str) -> ReadinessCauses {
    let (_, suffixes, _) = split_id(line);
    let mut causes = ReadinessCauses::default();
    for cause in suffixes.split([CAUSE_SEPARATOR, ROUND_TRIP_SEPARATOR]).filter_map(Readiness::parse) {
        match cause {
            Readiness::Drained => causes.is_drained = true,
            health => causes.health = health,
        }
    }
    causes
}

/// Returns a local container's line with other causes.
pub(crate) fn with_causes(line: &str, causes: ReadinessCauses) -> String {
    let (id, suffixes, fields) = split_id(line);
    let preference = if suffixes.starts_with(PREFER_LOCAL) { PREFER_LOCAL } else { "" };
    format!("{id}{preference}{} {fields}", format_causes(causes))
}

fn format_causes(causes: ReadinessCauses) -> String {
    let mut text = String::new();
    if causes.is_drained {
        text += &format!("{CAUSE_SEPARATOR}{}", Readiness::Drained);
    }
    if causes.health != Readiness::Ready {
        text += &format!("{CAUSE_SEPARATOR}{}", causes.health);
    }
    text
}

/// Returns the last item of a line, which for a local container is the endpoint hash.
pub(crate) fn endpoint_hash(line: &str) -> &str {
    line.rsplit([',', ' ']).next().unwrap_or_default()
}

/// Formats a container's line: `ID IPV4 IPV6 NAMES`.
pub(crate) fn format_line(id: &str, addresses: &[IpAddr], names: &[&str]) -> String {
    let v4 = addresses.iter().filter(|ip| ip.is_ipv4()).format(",");
    let v6 = addresses.iter().filter(|ip| ip.is_ipv6()).format(",");
    format!("{id} {v4} {v6} {}", names.join(","))
}

/// Parses a comma-separated list of addresses, and skips invalid items.
pub(crate) fn parse_addresses(list: &str) -> impl Iterator<Item = IpAddr> {
    list.split(',').filter_map(|ip| ip.parse().ok())
}
