//! Prepares the host and the sandbox for a test.

use cni_protocol::AddResult;
use driver_tests::{CONTAINER, TestHost, TestSetup};
use fake_kernel::{FakeKernel, Fault};
use model::{Address, Change, Kernel, LinkName, Mac, Netns, Route};

use super::eth0;

/// Applies changes that must all succeed.
#[track_caller]
pub(crate) fn apply_changes(kernel: &mut FakeKernel, netns: Netns, changes: &[Change]) {
    for result in kernel.apply(netns, changes) {
        result.unwrap();
    }
}

/// Adds the interface up0 to the host, and returns its index. The interface is down.
pub(crate) fn add_uplink(kernel: &mut FakeKernel) -> u32 {
    kernel.add_hardware(Netns::Host, "up0", Mac([2, 0, 0, 0, 1, 1]))
}

/// Adds the interface up0 to the host, with an IPv4 address and the default route.
pub(crate) fn add_uplink_with_default_route(kernel: &mut FakeKernel, address: &str, gateway: &str) {
    let link = add_uplink(kernel);
    let up0 = LinkName::Index(link);
    let address = Address::without_dad(address.parse().unwrap());
    let route = Route { link, ..Route::new("0.0.0.0/0".parse().unwrap(), Some(gateway.parse().unwrap())) };

    let changes = [Change::AddAddress(up0.clone(), address), Change::Up(up0, true), Change::AddRoute(route)];
    apply_changes(kernel, Netns::Host, &changes);
}

/// Configures the container's link as the previous plugin would: the link is up, and has the addresses of
/// `prev_result` and routes to `destinations` via the first gateway.
pub(crate) fn configure_eth0(kernel: &mut FakeKernel, prev_result: &AddResult, destinations: &[&str]) {
    let mut changes = Vec::new();
    for ip in &prev_result.ips {
        changes.push(Change::AddAddress(eth0(), Address::without_dad(ip.address)));
    }
    changes.push(Change::Up(eth0(), true));

    let link = kernel.link(Netns::Sandbox, &eth0()).unwrap().unwrap().index;
    for destination in destinations {
        let route = Route::new(destination.parse().unwrap(), prev_result.ips[0].gateway);
        changes.push(Change::AddRoute(Route { link, ..route }));
    }

    apply_changes(kernel, Netns::Sandbox, &changes);
}

/// Returns a host for the named case, after ADD of [`CONTAINER`].
pub(crate) fn attached_host<S: TestSetup>(case: &str) -> TestHost<S> {
    let mut host = TestHost::for_case(case);
    host.add_sandbox(CONTAINER);
    host.add(CONTAINER, Fault::Never).result.unwrap();
    host
}
