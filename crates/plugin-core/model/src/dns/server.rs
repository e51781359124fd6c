//! The interface through which the plugin `dnsname` registers a container's names with the host's DNS server, so that
//! other containers can resolve them. `resolver_client::HostDns` implements the trait [`DnsServer`].

use std::net::IpAddr;

use crate::{AttachmentId, EndpointMode, KernelError, Readiness};

/// The longest domain name, in bytes (RFC 1035).
const LONGEST_NAME: usize = 253;
/// The longest part of a domain name between two dots, in bytes.
const LONGEST_LABEL: usize = 63;

/// What the DNS server of a network knows about one of its containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsEntry {
    /// The attachment that this entry belongs to.
    pub attachment: AttachmentId,
    /// The container's DNS names, in lower case. [`is_domain_name`] accepts each of them.
    pub names: Vec<String>,
    /// The network's DNS domain. Queries for unknown names in this domain get NXDOMAIN.
    pub domain: Option<String>,
    /// The container's addresses, to which the names are resolved.
    pub addresses: Vec<IpAddr>,
    /// The host's addresses in the network (the gateways). The DNS server listens on them. Empty if the host has no
    /// address in the network.
    pub servers: Vec<IpAddr>,
    /// The upstream servers of the network; an empty list selects the host's servers. `None` keeps the upstream servers
    /// that an earlier ADD has saved.
    pub forward: Option<Vec<IpAddr>>,
    /// Whether the network is internal. Then queries are not forwarded upstream, because a container could leak data
    /// through them.
    pub internal: bool,
    /// What the network's aliases resolve to.
    pub endpoint_mode: EndpointMode,
    /// Whether this container's queries for a name get only the containers on this host, if there are any.
    pub prefers_local: bool,
    /// The health with which a new entry begins. An existing entry keeps its health.
    pub first_health: Readiness,
    /// Whether the runtime has its own DNS server in the container.
    pub runtime_resolver: RuntimeResolver,
}

/// Whether the container runtime has its own DNS server at 127.0.0.11 in a container, as Docker does, and which server
/// gets the container's queries first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuntimeResolver {
    /// The runtime has not reported a DNS server.
    #[default]
    Absent,
    /// The runtime's server gets the queries for 127.0.0.11 (`runtimeConfig.gatewayOnly`). cnm's server answers only at
    /// the gateway addresses and at 169.254.53.53, to which the runtime's server may forward queries.
    First,
    /// cnm's server also takes the queries for 127.0.0.11, and passes those for other names on to the runtime's server
    /// (`runtimeConfig.interceptDns`).
    Second,
}

/// Returns whether a string is a domain name of letters, digits, `-` and `_`, without a dot at the end.
#[must_use]
pub fn is_domain_name(text: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        !label.is_empty() && label.len() <= LONGEST_LABEL && label.bytes().all(is_allowed)
    };
    text.len() <= LONGEST_NAME && text.split('.').all(is_label)
}

/// The DNS server of the host's container networks.
pub trait DnsServer {
    /// Gives the DNS server the unique id (`SO_NETNS_COOKIE`) of the container's network namespace, if the id is
    /// available.
    ///
    /// The kernel reuses the inodes of deleted namespaces, so the server needs the id to distinguish a new namespace
    /// from a deleted one. [`Kernel::dns_server`](crate::Kernel::dns_server) calls this method before it returns the
    /// server.
    fn set_netns_cookie(&mut self, _cookie: Option<u64>) {}

    /// Checks whether the server is installed.
    ///
    /// # Errors
    /// Says what is missing, and how to install it.
    fn usable(&mut self) -> Result<(), KernelError>;

    /// Adds an entry, or replaces the attachment's existing entry. Starts the server if it does not run.
    ///
    /// # Errors
    /// If the server cannot be started. The entry may have been stored despite the error.
    fn add(&mut self, entry: &DnsEntry) -> Result<(), KernelError>;

    /// Checks that the DNS server is running, and that its files contain `entry`. Returns a description of the problem,
    /// or `None` if there is no problem.
    fn compare(&mut self, entry: &DnsEntry) -> Result<Option<String>, KernelError>;

    /// Removes the entry of an attachment, if it exists, and stops the server if no container is left.
    ///
    /// `addresses` are the container's addresses, if the caller knows them. An entry that podman's own `dnsname` plugin
    /// has created has no container id, and can be found only by these addresses.
    ///
    /// # Errors
    /// If the entry cannot be removed, or the server cannot be stopped.
    fn remove(&mut self, attachment: &AttachmentId, addresses: &[IpAddr]) -> Result<(), KernelError>;

    /// Removes all entries of `network`, except the entries of the attachments in `valid`. The CNI command GC calls
    /// this method.
    ///
    /// # Errors
    /// Like [`DnsServer::remove`].
    fn remove_invalid(&mut self, network: &str, valid: &[AttachmentId]) -> Result<(), KernelError>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domain_names_have_labels_of_letters_digits_hyphens_and_underscores() {
        let longest_label = "a".repeat(63);
        let longest = format!("{}ab", "a.".repeat(125));
        for good in ["web", "web-1.dns.podman", "my_app", "7", &longest_label, &longest] {
            assert!(is_domain_name(good), "{good}");
        }
        let long_label = "a".repeat(64);
        let long = "a.".repeat(127) + "a";
        for bad in ["", ".", "web.", ".web", "a..b", "a b", "a,b", "a\nb", "\u{e9}", "a/b", &long_label, &long] {
            assert!(!is_domain_name(bad), "{bad:?}");
        }
    }
}
