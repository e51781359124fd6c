//! The rows that several plugins have in their tables of [`Tamper`]s.

use driver_tests::{CONTAINER, Tamper, TestSetup, attachment};
use model::{Change, KernelNames, Mac, Netns};

use super::{eth0, host_end, remove_addresses};

/// Deletes the container's link. CHECK must return `error`.
pub(crate) const fn delete_link<S: TestSetup>(error: &'static str) -> Tamper<S> {
    Tamper {
        name: "the link is deleted",
        apply: |host, _| host.change(Netns::Sandbox, Change::DeleteLink(eth0())),
        error,
    }
}

/// Brings the container's link down.
pub(crate) const fn set_link_down<S: TestSetup>() -> Tamper<S> {
    Tamper {
        name: "the link is brought down",
        apply: |host, _| host.change(Netns::Sandbox, Change::Up(eth0(), false)),
        error: "eth0 in the sandbox",
    }
}

/// Gives the container's link the alias of another attachment.
pub(crate) const fn change_link_alias<S: TestSetup>() -> Tamper<S> {
    Tamper {
        name: "the link gets the alias of another attachment",
        apply: |host, _| host.change(Netns::Sandbox, Change::Alias(eth0(), attachment("other").alias(&[]))),
        error: "belongs to another container or network",
    }
}

/// Gives the container's link the MAC address 02:09:09:09:09:09. CHECK must return `error`.
pub(crate) const fn change_link_mac<S: TestSetup>(error: &'static str) -> Tamper<S> {
    Tamper {
        name: "the link gets another MAC",
        apply: |host, _| host.change(Netns::Sandbox, Change::Mac(eth0(), Mac([2, 9, 9, 9, 9, 9]))),
        error,
    }
}

/// Removes the container's IPv4 address.
pub(crate) const fn remove_ipv4_address<S: TestSetup>() -> Tamper<S> {
    Tamper {
        name: "an IPv4 address is removed",
        apply: |host, _| remove_addresses(host, Netns::Sandbox, "eth0", "10.1.0."),
        error: "address 10.1.0.",
    }
}

/// Removes the container's IPv6 address.
pub(crate) const fn remove_ipv6_address<S: TestSetup>() -> Tamper<S> {
    Tamper {
        name: "an IPv6 address is removed",
        apply: |host, _| remove_addresses(host, Netns::Sandbox, "eth0", "fd00:1::"),
        error: "address fd00:1::",
    }
}

/// Deletes the host's end of the veth pair.
pub(crate) const fn delete_host_end<S: TestSetup>() -> Tamper<S> {
    Tamper {
        name: "the host's end is deleted",
        apply: |host, _| host.change(Netns::Host, Change::DeleteLink(host_end())),
        error: "on the host is missing",
    }
}

/// Brings the host's end of the veth pair down.
pub(crate) const fn set_host_end_down<S: TestSetup>() -> Tamper<S> {
    Tamper {
        name: "the host's end is brought down",
        apply: |host, _| host.change(Netns::Host, Change::Up(host_end(), false)),
        error: "on the host is down",
    }
}

/// Releases the container's addresses in the IPAM plugin.
pub(crate) const fn release_addresses<S: TestSetup>() -> Tamper<S> {
    Tamper {
        name: "the IPAM plugin has released the addresses",
        apply: |host, _| host.release_address(CONTAINER),
        error: "no reservation for one",
    }
}
