//! Answers a container's DNS query from the names and addresses of the containers in its networks, or decides that the
//! query must be forwarded to an upstream server.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::rc::Rc;

use rand::seq::SliceRandom;

use crate::message::{A, AAAA, ANY, PTR, Query, Rcode, Record};
use crate::network::{Address, NetworkIndex};

/// The result of looking up a query among the names of containers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// The complete response for the client. No upstream server is needed.
    Response(Vec<u8>),
    /// The name exists in a container network, but has no records of the requested type there. The query is forwarded,
    /// because an upstream server may have such records, for example MX.
    OtherRecords,
    /// Only an upstream server can know the name.
    Unknown,
}

/// Looks up a query in the networks of a container. The first network that has the name decides.
pub(crate) fn look_up(query: &Query, networks: &[Rc<NetworkIndex>]) -> Lookup {
    if !query.is_standard() {
        return Lookup::Unknown;
    }
    let name = query.name.as_str();
    let respond = |records: &[Record<'_>]| Lookup::Response(query.response(Rcode::NOERROR, records));

    if let Some((network, addresses)) = networks.iter().find_map(|network| Some((network, network.resolve(name)?))) {
        return match query.kind {
            A | AAAA | ANY => respond(&address_records(query, addresses)),
            // The query is not for an address, but for another type such as MX. If the container has a network alias
            // like `example.com`, the public DNS may have such records for that name, so ask the upstream server.
            _ if network.is_public_alias(name) => Lookup::OtherRecords,
            _ => respond(&[]),
        };
    }
    if let Some(ip) = reverse_address(name)
        && let Some(container) = networks.iter().find_map(|network| network.name_of(ip))
    {
        return match query.kind {
            PTR | ANY => respond(&[Record::Name(container)]),
            _ => respond(&[]),
        };
    }

    // No container has the name. What happens depends on whether the name is in a network's domain, like `dns.podman`:
    // - The domain itself exists, because the containers' names are below it. `OtherRecords` forwards the query, but
    //   makes sure that the client does not get NXDOMAIN.
    // - Any other name in the domain gets NXDOMAIN without being forwarded, because the domain has only containers.
    // - A name outside of these domains is forwarded.
    if networks.iter().any(|network| network.domain.as_deref() == Some(name)) {
        Lookup::OtherRecords
    } else if networks.iter().any(|network| network.is_in_domain(name)) {
        Lookup::Response(query.response(Rcode::NXDOMAIN, &[]))
    } else {
        Lookup::Unknown
    }
}

/// Returns the A or AAAA records that the query asks for.
///
/// Clients use the first address, so the order of `addresses` is kept: local containers first, then remote containers
/// by the round-trip time to their host. Equally near containers are shuffled, to balance the load.
fn address_records(query: &Query, addresses: &[Address]) -> Vec<Record<'static>> {
    let is_wanted = |address: &&Address| query.kind == ANY || address.ip.is_ipv4() == (query.kind == A);
    let mut addresses = addresses.iter().filter(is_wanted).peekable();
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

/// Parses the address in the name of a reverse lookup: `2.0.1.10.in-addr.arpa`, or 32 hex digits and `ip6.arpa`.
fn reverse_address(name: &str) -> Option<IpAddr> {
    if let Some(octets) = name.strip_suffix(".in-addr.arpa") {
        let octets: Vec<u8> = octets.rsplit('.').map(|octet| octet.parse().ok()).collect::<Option<_>>()?;
        return <[u8; 4]>::try_from(octets).ok().map(|octets| Ipv4Addr::from(octets).into());
    }
    let digits = name.strip_suffix(".ip6.arpa")?;
    let digits = digits.rsplit('.').map(|digit| (digit.len() == 1).then_some(digit)).collect::<Option<String>>()?;
    if digits.len() != 32 {
        return None;
    }
    let bits = u128::from_str_radix(&digits, 16).ok()?;
    Some(Ipv6Addr::from(bits).into())
}

#[cfg(test)]
mod tests;
