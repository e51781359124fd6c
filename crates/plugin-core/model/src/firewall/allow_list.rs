//! A network's allow-lists: the keys `allowTo` and `allowFrom` of the plugin `firewall`.

mod internet;
mod names;
mod spelling;

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use cni_protocol::Error;
use cni_protocol::json::{Json, Node};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

pub use self::internet::{NOT_PUBLIC, is_globally_routable, is_public_subnet};
pub use self::names::NamePattern;
use self::spelling::{find_server_of_url, respell};
use crate::Protocol;
use crate::hash::hex_of_sha512;
use crate::keys::firewall::{ALLOW_FROM, ALLOW_TO};
use crate::keys::misspelling::most_similar;

const MAX_ENTRIES: usize = 10_000;
/// Each port range of names has its own rules, and all rules must fit into one transaction.
const MAX_RANGES_OF_NAMES: usize = 24;
/// The only entry of a list that allows nothing.
const NONE: &str = "none";

/// The names of the two keys.
pub const ALLOW_LIST_KEYS: [&str; 2] = [ALLOW_TO.name, ALLOW_FROM.name];

/// Returns the key that `name` means, whatever its case and separators are, as in `allow_to`.
#[must_use]
pub fn similar_allow_list_key(name: &str) -> Option<&'static str> {
    let letters = name.replace(['_', '-', ' '], "");
    ALLOW_LIST_KEYS.into_iter().find(|key| key.eq_ignore_ascii_case(&letters))
}

/// Returns the list whose key `name` misspells in the plugin `firewall`, as `allowedTo` does.
#[must_use]
pub fn misspelt_allow_list_key(name: &str) -> Option<&'static str> {
    // JSON has no comments, so people switch a key off like this.
    if name.starts_with(['#', '/']) {
        return None;
    }
    let key = similar_allow_list_key(name).or_else(|| most_similar(name, &ALLOW_LIST_KEYS))?;
    (!key.eq_ignore_ascii_case(name)).then_some(key)
}

/// A network's allow-lists. A missing list allows everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllowLists {
    /// `allowTo`: where the containers may connect.
    pub to: Option<AllowList>,
    /// `allowFrom`: who may connect to the containers.
    pub from: Option<AllowList>,
}

/// The entries of an allow-list, sorted and without duplicates. The list `none` has no entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllowList(pub Vec<AllowEntry>);

/// An entry of an allow-list, such as `192.168.7.66:5432`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AllowEntry {
    /// The other end of the connection.
    pub peer: AllowedPeer,
    /// The server's ports. `None` allows all ports and protocols.
    pub ports: Option<PortRange>,
}

/// The addresses of an [`AllowEntry`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum AllowedPeer {
    /// Public unicast addresses, except the host's own and its neighbours'.
    Internet,
    /// The host's own addresses.
    Host,
    /// A subnet without host bits, or a single address.
    Subnet(IpNet),
    /// The addresses that container DNS has given for a name.
    Name(NamePattern),
}

/// An inclusive range of TCP or UDP ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortRange {
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The lowest port.
    pub first: u16,
    /// The highest port.
    pub last: u16,
}

impl PortRange {
    /// Returns the range with only this port.
    #[must_use]
    pub const fn single(protocol: Protocol, port: u16) -> Self {
        Self { protocol, first: port, last: port }
    }
}

/// A network's allow-lists, and the host interface at which they apply to one endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restriction {
    /// The lists, of which at least one is set. A record omits them, because they belong to the whole network.
    #[serde(skip)]
    pub lists: AllowLists,
    /// The network's bridge, or else the host's end of the endpoint's veth pair.
    pub device: String,
    /// Whether `device` is a bridge.
    pub is_bridge: bool,
    /// Whether another program has created `device`, which is then in none of cnm's link groups.
    pub is_foreign: bool,
    /// The endpoint's subnets. With `allowTo`, packets with other source addresses cannot leave the network.
    pub subnets: Vec<IpNet>,
    /// See [`Forwarding::shared`](crate::Forwarding::shared).
    pub shared: bool,
    /// The message, if a running container has a way around `device`. Lists that were applied before are then still
    /// restored. New ones are refused, because `device` may be the host's uplink.
    #[serde(skip)]
    pub bypass: Option<String>,
}

impl AllowLists {
    /// Reads the lists from the configuration of the plugin `firewall`.
    pub fn read(conf: &Node<'_>) -> Result<Self, Error> {
        if let Json::Object(members) = conf.value() {
            for (name, _) in members {
                // Beside the right key, the other one is a copy, like `allowTo_old`.
                if let Some(key) = misspelt_allow_list_key(name)
                    && conf.value().values_of(key).is_empty()
                {
                    return Err(Error::config(format!("unknown key {name:?}; did you mean {key}?")));
                }
            }
        }
        Ok(Self { to: AllowList::read(conf, ALLOW_TO.name)?, from: AllowList::read(conf, ALLOW_FROM.name)? })
    }

    /// Replaces the lists in the configuration of the plugin `firewall`.
    pub fn write(&self, conf: &mut Json) {
        for key in ALLOW_LIST_KEYS {
            match self.to_json(key) {
                Some(list) => conf.set(key, list),
                None => conf.remove(key),
            }
        }
    }

    /// Returns the value of one of the two keys.
    #[must_use]
    pub fn to_json(&self, key: &str) -> Option<Json> {
        let (_, list) = self.by_key().into_iter().find(|(name, _)| *name == key)?;
        Some(Json::Array(list?.to_strings().into_iter().map(Json::String).collect()))
    }

    /// Returns each key with its list.
    #[must_use]
    pub const fn by_key(&self) -> [(&'static str, Option<&AllowList>); 2] {
        [(ALLOW_TO.name, self.to.as_ref()), (ALLOW_FROM.name, self.from.as_ref())]
    }

    /// Returns a hash of the lists, which is the same in every release. Hashing the entries' strings would take longer
    /// than parsing them.
    #[must_use]
    pub fn hash(&self) -> String {
        let mut bytes = Vec::new();
        for (key, list) in self.by_key() {
            let Some(list) = list else { continue };
            bytes.extend(key.as_bytes());
            list.0.iter().for_each(|entry| entry.encode(&mut bytes));
        }
        hex_of_sha512(&bytes, 32)
    }

    /// Whether at least one of the lists is set.
    #[must_use]
    pub const fn restricts(&self) -> bool {
        self.to.is_some() || self.from.is_some()
    }

    /// Whether `allowTo` has a domain name.
    #[must_use]
    pub fn has_names(&self) -> bool {
        self.to.as_ref().is_some_and(|list| !list.names().is_empty())
    }
}

impl AllowList {
    fn read(conf: &Node<'_>, key: &str) -> Result<Option<Self>, Error> {
        // Unlike for other keys, `null` does not count as missing: a template writes it for an unset variable.
        if conf.value().values_of(key).is_empty() {
            return Ok(None);
        }
        Self::parse(key, conf.strings(key)?).map(Some).map_err(|error| error.context(key))
    }

    /// Parses the value of the option `key`, in which commas or white space separate the entries. `#` begins a comment.
    pub fn parse_option(key: &str, value: &str) -> Result<Self, Error> {
        Self::parse(key, split_entries(value))
    }

    fn parse(key: &str, texts: Vec<&str>) -> Result<Self, Error> {
        let count = texts.len();
        if count == 0 {
            return Err(Error::config(format!("the list is empty; write {NONE} to allow nothing, or leave {key} out")));
        }
        if count > MAX_ENTRIES {
            let msg = format!("{count} entries, but a list can have at most {MAX_ENTRIES}; join addresses to subnets");
            return Err(Error::config(msg));
        }
        if count == 1 && texts[0].trim().eq_ignore_ascii_case(NONE) {
            return Ok(Self::default());
        }

        let mut entries = Vec::with_capacity(count);
        for text in texts {
            let invalid = |reason: &str| Error::config(format!("entry {:?}: {reason}", text.trim()));
            let lower_case = text.to_ascii_lowercase();
            let entry = parse_entry(&lower_case).map_err(|reason| {
                match (find_server_of_url(&lower_case), respell(&lower_case, entries.last())) {
                    _ if key != ALLOW_TO.name => invalid(reason),
                    (Some(server), _) => invalid(&format!("a list has servers, and not URLs; write {server}")),
                    (_, Some(spelling)) => {
                        invalid(&format!("expected a destination with at most one port or range; write {spelling}"))
                    }
                    _ => invalid(reason),
                }
            })?;
            if key == ALLOW_FROM.name && entry.name().is_some() {
                return Err(invalid("only allowTo takes names; write the client's address or subnet"));
            }
            if key == ALLOW_FROM.name && !matches!(entry, AllowEntry { peer: AllowedPeer::Subnet(_), ports: None }) {
                return Err(invalid("expected a client's address or subnet, without a port"));
            }
            entries.push(entry);
        }
        entries.sort_unstable();
        entries.dedup();

        let list = Self(entries);
        if BTreeSet::from_iter(list.names().iter().map(|entry| entry.ports)).len() > MAX_RANGES_OF_NAMES {
            return Err(Error::config(format!(
                "names can have at most {MAX_RANGES_OF_NAMES} different ports or ranges; join ports, like 8000-8099"
            )));
        }
        Ok(list)
    }

    /// Returns the entries as a configuration has them.
    #[must_use]
    pub fn to_strings(&self) -> Vec<String> {
        if self.0.is_empty() { vec![NONE.to_owned()] } else { self.0.iter().map(ToString::to_string).collect() }
    }
}

/// Splits an option's value into its entries.
fn split_entries(value: &str) -> Vec<&str> {
    let mut entries = Vec::new();
    for line in value.trim_start_matches('\u{feff}').split(['\n', '\r']) {
        let without_comment = line.split('#').next().unwrap_or_default();
        for text in without_comment.split(',').map(str::trim) {
            // One entry may have spaces, like `host : 53 / udp`.
            if text.contains(char::is_whitespace) && parse_entry(&text.to_ascii_lowercase()).is_ok() {
                entries.push(text);
            } else {
                entries.extend(text.split_whitespace());
            }
        }
    }
    entries
}

/// Parses an entry in lower case.
fn parse_entry(text: &str) -> Result<AllowEntry, &'static str> {
    let whole = parse_peer(text);
    let (Err(_), Some((peer, ports))) = (&whole, text.rsplit_once(':')) else {
        return Ok(AllowEntry { peer: whole?, ports: None });
    };
    if peer.contains(':') && !peer.contains([']', '/']) {
        return Err("expected an IPv6 address or subnet; with a port, write it in brackets, like [2001:db8::1]:443");
    }
    Ok(AllowEntry { peer: parse_peer(peer)?, ports: Some(parse_ports(ports)?) })
}

fn parse_peer(text: &str) -> Result<AllowedPeer, &'static str> {
    let text = strip_brackets(text);
    match text {
        "internet" => return Ok(AllowedPeer::Internet),
        "host" => return Ok(AllowedPeer::Host),
        NONE => return Err("none must stand alone"),
        _ => {}
    }

    let (address, prefix) = text.split_once('/').map_or((text, None), |(address, prefix)| (address, Some(prefix)));
    match (strip_brackets(address).parse::<IpAddr>(), prefix.map(str::trim)) {
        (_, Some("tcp" | "udp")) => Err("a protocol needs ports before it, like :53/udp or :1-65535/udp"),
        (Ok(address), None) => Ok(AllowedPeer::Subnet(address.to_canonical().into())),
        (Ok(address), Some(prefix)) => {
            let subnet = prefix.parse().ok().and_then(|length| IpNet::new(address, length).ok());
            let subnet = subnet.ok_or("expected a prefix length from 0 to 32, or to 128 for IPv6")?;
            Ok(AllowedPeer::Subnet(subnet.trunc()))
        }
        (Err(_), _) if text.contains([' ', ',', ';']) => Err("expected one entry; put a comma between entries"),
        (Err(_), _) if text.contains(char::is_alphabetic) && !text.contains(':') => {
            NamePattern::parse(text).map(AllowedPeer::Name)
        }
        (Err(_), _) => Err("expected an address or a subnet, like 192.168.7.0/24"),
    }
}

fn strip_brackets(text: &str) -> &str {
    let text = text.trim();
    text.strip_circumfix('[', ']').map_or(text, str::trim)
}

fn parse_ports(text: &str) -> Result<PortRange, &'static str> {
    let (range, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = match protocol.trim() {
        "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        _ => return Err("expected /tcp or /udp after the port"),
    };
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    match (first.trim().parse(), last.trim().parse()) {
        (Ok(first @ 1..), Ok(last)) if first <= last => Ok(PortRange { protocol, first, last }),
        _ => Err("expected a port from 1 to 65535, or a range like 8000-8099"),
    }
}

impl AllowEntry {
    /// Whether the entry allows these `ports`. `None` stands for all ports and protocols.
    #[must_use]
    pub fn has_ports(&self, ports: Option<PortRange>) -> bool {
        let Some(own) = self.ports else { return true };
        ports.is_some_and(|ports| ports.protocol == own.protocol && own.first <= ports.first && ports.last <= own.last)
    }

    /// Appends the entry to `bytes`. No entry's encoding begins with a letter, or with another entry's encoding.
    fn encode(&self, bytes: &mut Vec<u8>) {
        match &self.peer {
            AllowedPeer::Internet => bytes.push(0),
            AllowedPeer::Host => bytes.push(1),
            AllowedPeer::Name(name) => {
                bytes.extend([2, name.is_wildcard.into(), name.domain.len() as u8]);
                bytes.extend(name.domain.as_bytes());
            }
            AllowedPeer::Subnet(IpNet::V4(subnet)) => {
                bytes.extend([4, subnet.prefix_len()]);
                bytes.extend(subnet.addr().octets());
            }
            AllowedPeer::Subnet(IpNet::V6(subnet)) => {
                bytes.extend([6, subnet.prefix_len()]);
                bytes.extend(subnet.addr().octets());
            }
        }

        bytes.push(self.ports.map_or(0, |ports| ports.protocol.number()));
        if let Some(ports) = self.ports {
            bytes.extend(ports.first.to_be_bytes());
            bytes.extend(ports.last.to_be_bytes());
        }
    }
}

impl fmt::Display for AllowEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peer = match &self.peer {
            AllowedPeer::Internet => "internet".to_owned(),
            AllowedPeer::Host => "host".to_owned(),
            AllowedPeer::Subnet(subnet) if subnet.prefix_len() == subnet.max_prefix_len() => subnet.addr().to_string(),
            AllowedPeer::Subnet(subnet) => subnet.to_string(),
            AllowedPeer::Name(name) => name.to_string(),
        };
        let Some(PortRange { protocol, first, last }) = self.ports else { return f.write_str(&peer) };

        if peer.contains(':') {
            write!(f, "[{peer}]:{first}")?;
        } else {
            write!(f, "{peer}:{first}")?;
        }
        if last != first {
            write!(f, "-{last}")?;
        }
        if protocol != Protocol::Tcp {
            write!(f, "/{protocol}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
