//! Lets `cnm-resolver` reach a DNS server outside of the container whose address is redirected, such as podman's.
//!
//! That server recognises the container by its address, so the resolver's queries cannot have a source of their own.

use std::net::{IpAddr, SocketAddr};

use nf_tables::wire::{Element, Rule, Selector, Verdict};

use super::{DNS_PORT, DnsMethod, PROTOCOLS, translation};

/// The packet mark of the resolver's queries. Stateless rules do not redirect them.
pub const PASSED_QUERY_MARK: u32 = 53;

/// The port that NAT changes to the server's port 53. IANA has reserved it.
///
/// A mark is not enough with NAT. A client's query and the resolver's may have the same source port, and the later one
/// would then follow the conntrack entry of the earlier one.
const NAT_PORT: u16 = 255;

impl DnsMethod {
    /// Returns the port to which the resolver must send its marked queries. `None` stands for a sandbox without rules.
    #[must_use]
    pub const fn passed_query_port(method: Option<Self>) -> u16 {
        if matches!(method, Some(Self::Nat)) { NAT_PORT } else { DNS_PORT }
    }
}

/// Returns the rule that must come before the stateless rules that redirect queries.
pub(super) fn exemption_rule() -> Rule {
    let rule = Rule::default().is(Selector::MARK, PASSED_QUERY_MARK.to_ne_bytes());
    rule.verdict(Verdict::Accept).comment("let cnm-resolver pass a query on to podman's DNS server")
}

/// Returns the map elements that lead the resolver's queries to `server`.
pub(super) fn nat_elements(server: IpAddr) -> [Element; 2] {
    PROTOCOLS
        .map(|protocol| translation(protocol, SocketAddr::new(server, NAT_PORT), SocketAddr::new(server, DNS_PORT)))
}
