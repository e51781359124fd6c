//! The helpers that the tests of several plugins share.

pub(crate) mod golden;
pub(crate) mod prepare;
pub(crate) mod tampers;

use driver_tests::{CONTAINER, TestHost, TestSetup, attachment, link_named, test_hosts};
use fake_kernel::Fault;
use model::{Address, Change, Kernel, KernelNames, LinkName, Netns, Parent};

/// The container's link in the sandbox.
pub(crate) fn eth0() -> LinkName {
    link_named("eth0")
}

/// The host's end of [`CONTAINER`]'s veth pair.
pub(crate) fn host_end() -> LinkName {
    link_named(&attachment(CONTAINER).host_link())
}

/// Names a link on the host as the parent of another link.
pub(crate) fn parent_on_host(name: &str) -> Parent {
    Parent { name: name.into(), netns: Netns::Host }
}

/// Whether a line of the host's state is a sysctl that ADD sets when it enables IP forwarding.
pub(crate) fn is_forwarding_sysctl(line: &str) -> bool {
    (line.starts_with("host sysctl") && line.ends_with("/forwarding = 1"))
        || line == "host sysctl net/ipv6/conf/lo/accept_ra = 2"
}

/// Removes the addresses of a link that begin with `prefix`. Returns whether there was one.
pub(crate) fn remove_addresses<S: TestSetup>(host: &mut TestHost<S>, netns: Netns, name: &str, prefix: &str) -> bool {
    host.select_sandbox(CONTAINER);
    let Some(link) = host.kernel.link(netns, &link_named(name)).unwrap() else { return false };
    let addresses = host.kernel.addresses(netns, link.index).unwrap();
    let mut removed = false;
    for net in addresses.into_iter().filter(|net| net.to_string().starts_with(prefix)) {
        removed |= host.change(netns, Change::DeleteAddress(link_named(name), Address::with_dad(net)));
    }
    removed
}

/// Asserts that a chained plugin's ADD returns prevResult unchanged in every case.
pub(crate) fn assert_add_returns_prev_result<S: TestSetup>() {
    for (name, mut host) in test_hosts::<S>() {
        assert_eq!(host.add(CONTAINER, Fault::Never).result.unwrap(), host.prev_result(CONTAINER), "{name}");
    }
}
