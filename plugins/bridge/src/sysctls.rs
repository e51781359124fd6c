//! The IPv6 sysctls for a bridge network's interfaces: the host's gateway interface, and each container's interface.

use model::interface::{Dad, sandbox_sysctl};
use model::{Netns, Resource, SharedResource, Sysctl};

/// Returns the sysctls to set when the host link with the gateway address, usually the bridge, is created.
///
/// - The host ignores IPv6 router advertisements on this link. Otherwise a container could send some and redirect the
///   host's traffic (CVE-2020-10749).
/// - Duplicate address detection is off unless `dad` enables it. While the detection runs, the host cannot use its
///   link-local address, which it needs for neighbour discovery. That would delay the first connections by a second.
pub(crate) fn gateway_sysctls(link: &str, dad: Dad) -> Vec<(String, String)> {
    let sysctl = |name: &str| (format!("net/ipv6/conf/{link}/{name}"), "0".to_owned());
    if dad == Dad::Enabled { vec![sysctl("accept_ra")] } else { vec![sysctl("accept_ra"), sysctl("accept_dad")] }
}

/// Returns the sysctls that switch IPv6 duplicate address detection (DAD) on or off for the container's link. `dad`
/// comes from the configuration key `enabledad`.
///
/// The detection delays ADD, and is rarely needed because the IPAM plugin assigns each address only once.
pub(crate) fn sandbox_sysctls(link: &str, dad: Dad) -> Vec<Resource> {
    let sysctl = |name: &str, value| sandbox_sysctl(&format!("net/ipv6/conf/{link}/{name}"), value);
    if dad == Dad::Enabled {
        vec![sysctl("accept_dad", "1"), sysctl("enhanced_dad", "1")]
    } else {
        vec![sysctl("accept_dad", "0")]
    }
}

/// Returns the name of the sysctl that switches IPv6 off on a host link.
pub(crate) fn disable_ipv6_key(link: &str) -> String {
    format!("net/ipv6/conf/{link}/disable_ipv6")
}

/// Returns the sysctl that lets a host link have IPv6 addresses.
pub(crate) fn enable_ipv6(link: &str) -> SharedResource {
    SharedResource::Sysctl(Sysctl::optional(Netns::Host, &disable_ipv6_key(link), "0"))
}
