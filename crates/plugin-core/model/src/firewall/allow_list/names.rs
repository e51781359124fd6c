//! The domain names in `allowTo`.

use std::iter::once;
use std::net::IpAddr;

use derive_more::Display;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::{AllowEntry, AllowList, AllowedPeer};
use crate::is_domain_name;

/// A domain name, or with `*.` before it, all names below it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{}{domain}", if *is_wildcard { "*." } else { "" })]
pub struct NamePattern {
    /// In lower case, and without a final dot.
    pub domain: String,
    /// Whether the pattern has `*.`.
    pub is_wildcard: bool,
}

impl NamePattern {
    /// Parses a pattern in lower case.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let text = text.trim_suffix('.');
        let domain = text.trim_prefix("*.");
        let is_numeric = |label: &str| !label.contains(char::is_alphabetic);
        let (subdomain, last_label) = text.rsplit_once('.').unwrap_or_default();
        if !text.is_ascii() {
            Err("a name must be ASCII; write an international name as DNS has it, with xn--")
        } else if domain.contains('*') || domain.starts_with('.') {
            Err("a wildcard begins with *. and has no further *, like *.example.com")
        } else if !text.contains('.') {
            Err("expected an address or a subnet, or in allowTo also internet, host, or a domain name with a dot")
        } else if is_numeric(last_label) || is_numeric(subdomain) && subdomain.matches('.').count() == 2 {
            Err("expected an address or a subnet, like 192.168.7.0/24")
        } else if !is_domain_name(domain) {
            Err("expected a domain name of letters, digits, - and _, with 1 to 63 of them between dots")
        } else if ["host.containers.internal", "host.docker.internal"].contains(&text) {
            Err("containers find this name in /etc/hosts, and not by DNS; write host")
        } else {
            Ok(Self { domain: domain.to_owned(), is_wildcard: domain != text })
        }
    }

    /// Returns the pattern for just this name. `None` if a list would take the name for anything else.
    #[must_use]
    pub fn exact(name: &str) -> Option<Self> {
        Self::parse(&name.to_ascii_lowercase()).ok().filter(|pattern| !pattern.is_wildcard)
    }

    /// Whether any name can open this address.
    #[must_use]
    pub const fn can_open(address: IpAddr) -> bool {
        let is_special = match address {
            IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
            IpAddr::V6(address) => address.is_unicast_link_local() || address.to_ipv4_mapped().is_some(),
        };
        !(is_special || address.is_loopback() || address.is_multicast() || address.is_unspecified())
    }
}

impl AllowEntry {
    /// Returns the entry's name, if it has one.
    #[must_use]
    pub const fn name(&self) -> Option<&NamePattern> {
        if let AllowedPeer::Name(pattern) = &self.peer { Some(pattern) } else { None }
    }

    /// Whether the entry's name begins with `*.`.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.name().is_some_and(|name| name.is_wildcard)
    }
}

impl AllowList {
    /// Returns the entries with names, which sort last.
    #[must_use]
    pub fn names(&self) -> &[AllowEntry] {
        &self.0[self.0.partition_point(|entry| entry.name().is_none())..]
    }

    /// Returns the entries that cover a queried name in lower case, the most specific first.
    pub fn entries_for<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a AllowEntry> {
        let parents = name.match_indices('.').map(|(dot, _)| (&name[dot + 1..], true));
        once((name, false)).chain(parents).flat_map(|wanted| {
            let key = |entry: &'a AllowEntry| entry.name().map(|name| (name.domain.as_str(), name.is_wildcard));
            let start = self.0.partition_point(|entry| {
                entry.name().is_none_or(|name| (name.domain.as_str(), name.is_wildcard) < wanted)
            });
            self.0[start..].iter().take_while(move |entry| key(entry) == Some(wanted))
        })
    }

    /// Whether an entry covers a queried name in lower case.
    #[must_use]
    pub fn has_name(&self, name: &str) -> bool {
        self.entries_for(name).next().is_some()
    }

    /// Whether container DNS forwards only the listed names. It forwards all names for a list that has `internet`, or
    /// that has no names and a prefix of length 0.
    #[must_use]
    pub fn limits_dns(&self) -> bool {
        if self.0.first().is_some_and(|first| first.peer == AllowedPeer::Internet) {
            return false;
        }
        let has_subnet =
            |subnet: IpNet| self.0.binary_search_by(|entry| entry.peer.cmp(&AllowedPeer::Subnet(subnet))).is_ok();
        let has_all_addresses = has_subnet(Ipv4Net::default().into()) || has_subnet(Ipv6Net::default().into());
        !self.names().is_empty() || !has_all_addresses
    }
}
