//! Names of containers, and the trait of a DNS server that knows them. `dns::HostDns` is the real one.

use std::net::IpAddr;

use crate::{KernelError, Owner};

/// The longest domain name, bytes (RFC 1035).
const LONGEST_NAME: usize = 253;
/// The longest part of a domain name between two dots, bytes.
const LONGEST_LABEL: usize = 63;

/// What the DNS server of a network knows about one of its containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsEntry {
    /// The attachment.
    pub owner: Owner,
    /// The names, in lower case. [`is_domain_name`] accepts each of them.
    pub names: Vec<String>,
    /// The domain of the network. Names in it that no container has do not exist.
    pub domain: Option<String>,
    /// The container's addresses, to which the names are resolved.
    pub addresses: Vec<IpAddr>,
    /// The addresses of the host in the network. Containers can ask there, too. None if the host has no address in it.
    pub servers: Vec<IpAddr>,
    /// The DNS servers to which other queries are forwarded, if not to those of the host. `None` if they are not
    /// known, and those that ADD has saved are right.
    pub forward: Option<Vec<IpAddr>>,
    /// The network is internal, so the host must not forward queries of its containers. A container could send data to
    /// the outside with them.
    pub internal: bool,
    /// The container runtime answers at 127.0.0.11 itself, and forwards to `servers` or to 169.254.53.53.
    pub gateway_only: bool,
}

/// Whether a string is a domain name of letters, digits, `-` and `_`, without a dot at the end.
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
    /// Passes the cookie of the sandbox's network namespace, if it has one. The kernel calls it before each use.
    fn set_netns_cookie(&mut self, _cookie: Option<u64>) {}

    /// Checks whether the server is installed.
    ///
    /// # Errors
    /// What is missing, and how to install it.
    fn usable(&mut self) -> Result<(), KernelError>;

    /// Adds an entry, or replaces that of the same attachment. Starts the server if it does not run.
    ///
    /// # Errors
    /// When the server cannot be started. The entry may exist then.
    fn add(&mut self, entry: &DnsEntry) -> Result<(), KernelError>;

    /// Compares an entry with what the server knows. Returns a sentence if it is different, or if the server does not
    /// run.
    ///
    /// # Errors
    /// When the entries cannot be read.
    fn compare(&mut self, entry: &DnsEntry) -> Result<Option<String>, KernelError>;

    /// Removes the entry of an attachment. A missing one is no error. Ends the server if no container is left.
    /// `addresses` are those that the container had, if they are known.
    ///
    /// # Errors
    /// When the entry cannot be removed, or the server does not end.
    fn remove(&mut self, owner: &Owner, addresses: &[IpAddr]) -> Result<(), KernelError>;

    /// GC: removes the entries of `network` that belong to attachments which are not `valid`.
    ///
    /// # Errors
    /// Like [`DnsServer::remove`].
    fn remove_invalid(&mut self, network: &str, valid: &[Owner]) -> Result<(), KernelError>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domain_names_have_labels_of_letters_digits_hyphens_and_underscores() {
        let (longest_label, longest) = ("a".repeat(63), format!("{}ab", "a.".repeat(125)));
        for good in ["web", "web-1.dns.podman", "my_app", "7", &longest_label, &longest] {
            assert!(is_domain_name(good), "{good}");
        }
        let (long_label, long) = ("a".repeat(64), "a.".repeat(127) + "a");
        for bad in ["", ".", "web.", ".web", "a..b", "a b", "a,b", "a\nb", "\u{e9}", "a/b", &long_label, &long] {
            assert!(!is_domain_name(bad), "{bad:?}");
        }
    }
}
