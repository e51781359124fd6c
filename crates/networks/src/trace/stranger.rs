//! The imaginary machine outside of the host, from and to which `cnm status` sends its probes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use model::{Family, LinkKind, is_endpoint_group, is_shared_group};
use packet_trace::{Cause, CauseKind, Namespace};

// These addresses are reserved for documentation (RFC 5737, RFC 3849).
const STRANGER_IPV4: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 213);
const STRANGER_IPV6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 0x213);

/// Which address of a packet is the stranger's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StrangerRole {
    Source,
    Destination,
}

/// Returns the stranger's address: a documentation address, or the last address of the LAN on a host without a default
/// route. `None` if the host has no uplink for the family.
pub(super) fn find_stranger(host: &Namespace, family: Family) -> Option<IpAddr> {
    let mut candidates = vec![if family.is_v6() { IpAddr::from(STRANGER_IPV6) } else { STRANGER_IPV4.into() }];
    let global = host.global_addresses();
    for (index, address) in &host.addresses {
        // Bridges are left out, because most of them lead to containers or virtual machines.
        let is_uplink = host.links.get(index).is_some_and(|link| {
            !is_shared_group(link.group)
                && !is_endpoint_group(link.group)
                && !matches!(link.kind, LinkKind::Bridge { .. })
        });
        if is_uplink && Family::of(address.addr()) == family && global.contains(&address.addr()) {
            candidates.extend(address.hosts().next_back());
        }
    }
    candidates.into_iter().find(|candidate| {
        !global.contains(candidate) && host.source_towards(*candidate).is_some_and(|source| global.contains(&source))
    })
}

/// Marks a drop as inconclusive if its rule has selected the stranger's address. Lists of bogus addresses contain the
/// documentation addresses, so such a rule says nothing about real machines.
pub(super) fn doubt_bogon_filter(cause: Cause, role: StrangerRole) -> Cause {
    if cause.kind != CauseKind::Firewall || !selects_address(&cause.text, role) {
        return cause;
    }
    let text = format!("{}; that rule may apply only to the probe's made-up address", cause.text);
    Cause { kind: CauseKind::Unknown, text, advice: None, ..cause }
}

/// Whether the text of an nftables or iptables rule matches a list of addresses. A negated list is an allow-list, and
/// does not count.
fn selects_address(rule: &str, role: StrangerRole) -> bool {
    let [field, option, ipset_flag] =
        if role == StrangerRole::Source { ["saddr", "-s", "src"] } else { ["daddr", "-d", "dst"] };
    let words = Vec::from_iter(rule.split(' '));
    words.windows(4).any(|words| match *words {
        ["ip" | "ip6", word, value, _] if word == field => value != "!=" && !value.ends_with("/0"),
        [negation, "--match-set", _, flag] => negation != "!" && flag == ipset_flag,
        [negation, word, ..] => negation != "!" && word == option,
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_positive_match_of_the_strangers_address_makes_a_drop_inconclusive() {
        for (rule, is_inconclusive) in [
            ("ip saddr @bogons drop", true),
            ("ip6 saddr { 2001:db8::/32, 3ffe::/16 } drop", true),
            ("-A FORWARD -s 203.0.113.0/24 -j DROP", true),
            ("-A FORWARD -m set --match-set bogons src -j DROP", true),
            ("ip saddr != @office drop", false),
            ("ip daddr 10.80.0.2 drop", false),
            ("-A FORWARD ! -s 192.0.2.7/32 -j DROP", false),
            ("-A FORWARD -m set ! --match-set office src -j DROP", false),
        ] {
            assert_eq!(selects_address(rule, StrangerRole::Source), is_inconclusive, "{rule}");
        }
    }
}
