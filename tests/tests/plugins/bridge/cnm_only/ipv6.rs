//! The host's own IPv6, and hosts without IPv6.

use cnm_tests::Host;

use crate::bridge::{ipv4_network, nat_network};

/// The host sends neighbour solicitations from its link-local address, so that address must not wait for duplicate
/// address detection.
#[test]
fn the_first_ipv6_connection_does_not_wait_for_duplicate_address_detection() {
    let host = Host::new();
    let (_one, _) = host.attach(&nat_network(), "one");
    assert_eq!(host.sysctl("net/ipv6/conf/br-web/accept_dad"), "0");
    // The link-local address is tentative until a worker of the kernel has run, also without detection.
    assert_eq!(host.run("ip -6 -o address show dev br-web scope global tentative"), "");
}

/// If plugins run in a container, its /proc/sys is often read-only.
#[test]
fn without_ipv6_read_only_sysctls_are_no_error() {
    let host = Host::new();
    host.set_sysctl("net/ipv4/ip_forward", "1");
    host.disable_ipv6();
    host.run("mount --bind /proc/sys /proc/sys");
    host.run("mount -o remount,bind,ro /proc/sys");
    let (one, _) = host.attach(&ipv4_network().with_nat(), "one");
    one.assert_reaches("10.1.2.1");
}
