//! Turns kernel errors into helpful CNI errors. If configuring a link, an address or a route fails with a well-known
//! error, the user is told the usual cause and how to fix it.

use cni_protocol::Error;
use model::errno::{EACCES, EADDRINUSE, EHOSTUNREACH, EINVAL, ENETUNREACH};
use model::{Change, KernelError, Link, LinkKind, Netns};

/// The smallest MTU with which a link can have IPv6 addresses (RFC 8200), in bytes.
pub(crate) const IPV6_MTU: u32 = 1280;
/// The advice for an IPv6 address on a link whose MTU is below [`IPV6_MTU`].
pub(crate) const IPV6_MTU_TOO_SMALL: &str =
    "IPv6 needs an MTU of 1280 bytes at least: raise mtu, or leave the IPv6 subnet out of ipam";
/// The advice for an IPv6 address on a link with `disable_ipv6`.
pub(crate) const IPV6_DISABLED: &str = "IPv6 is disabled on the interface: set the sysctl net.ipv6.conf.all.disable_ipv6 to 0, or leave the IPv6 subnet out of ipam";

/// Converts the kernel's error for a failed `change` into a CNI error, and adds advice if the error has a well-known
/// cause.
///
/// `link` is the link that was to be changed, if known. Its name replaces the link index in the message.
pub(crate) fn explain(link: Option<&Link>, netns: Netns, change: &Change, mut error: KernelError) -> Error {
    let errno = error.errno;
    if let Some(link) = link {
        error.what = error.what.replacen(&format!("link {}", link.index), &link.name, 1);
    }
    if let (EADDRINUSE, Change::Up(..), Some(LinkKind::Vxlan(vxlan))) = (errno, change, link.map(|link| &link.kind)) {
        return Error::from(error).with_details(format!(
            "another device or program already has UDP port {} open; find it with `ip -d link` or `ss -ulp`. Create \
             the network with another `port` on all hosts",
            vxlan.port
        ));
    }
    let advice = match (errno, change) {
        (EADDRINUSE, Change::Up(..)) if netns == Netns::Sandbox => {
            "this MAC address is already used by the master (the parent interface) or by another interface on the \
             same master: choose another MAC address"
        }
        (EINVAL, Change::AddAddress(_, address))
            if address.net.addr().is_ipv6() && link.is_some_and(|link| (1..IPV6_MTU).contains(&link.mtu)) =>
        {
            IPV6_MTU_TOO_SMALL
        }
        // EACCES means that IPv6 is disabled. A missing CAP_NET_ADMIN would cause EPERM.
        (EACCES, Change::AddAddress(_, address)) if address.net.addr().is_ipv6() => IPV6_DISABLED,
        (ENETUNREACH | EHOSTUNREACH, Change::AddRoute(route)) if route.gateway.is_some() => {
            "the gateway must be in a subnet of the interface: correct the route or the gateway in `ipam`"
        }
        _ => return Error::from(error),
    };
    Error::from(error).with_details(advice)
}
