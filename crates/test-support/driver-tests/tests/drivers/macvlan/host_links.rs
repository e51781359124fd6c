//! The links that a macvlan network has on the host: VLAN interfaces, the dummy interface of an internal network, and
//! the host's own macvlan.

use cni_protocol::AddResult;
use driver_tests::{CONTAINER, DelInput, link_named};
use fake_kernel::Fault;
use model::{Change, Kernel, LinkKind, LinkSpec, MacvlanMode, Netns, RouteLookup};

use super::{TestHost, name_on_host};
use crate::common::parent_on_host;

/// Attaches one container.
fn attach(host: &mut TestHost) -> AddResult {
    host.add_sandbox(CONTAINER);
    host.add(CONTAINER, Fault::Never).result.unwrap()
}

#[test]
fn host_access_routes_packets_to_endpoints_by_the_hosts_own_macvlan() {
    let mut host = TestHost::for_case("access");
    let result = attach(&mut host);
    let link = host.kernel.link(Netns::Host, &name_on_host("mv")).unwrap().unwrap();
    for ip in &result.ips {
        let found = host.kernel.route_to(Netns::Host, ip.address.addr()).unwrap();
        assert_eq!(found, Some(RouteLookup { link: link.index, ..RouteLookup::default() }));
    }
    for (key, value) in [("arp_ignore", "1"), ("arp_announce", "2")] {
        let key = format!("net/ipv4/conf/{}/{key}", link.name);
        assert_eq!(host.kernel.sysctl(Netns::Host, &key).unwrap().as_deref(), Some(value));
    }
}

#[test]
fn del_and_gc_keep_a_vlan_interface_that_existed_before_or_is_in_use() {
    let vlan = vlan_10("up0.10");
    let kind = LinkKind::Macvlan { mode: MacvlanMode::Bridge, broadcast_queue: None, broadcast_cutoff: None };
    let other = LinkSpec { parent: Some(parent_on_host("up0.10")), ..LinkSpec::new("mine", kind) };
    for (existed, in_use) in [(true, false), (false, true)] {
        let mut host = TestHost::for_case("vlan");
        if existed {
            host.kernel.create(&vlan).unwrap();
            assert!(host.change(Netns::Host, Change::Up(link_named("up0.10"), true)));
        }
        attach(&mut host);
        if in_use {
            host.kernel.create(&other).unwrap();
        }
        host.del(CONTAINER, DelInput::WITHOUT_PREV_RESULT, Fault::Never).result.unwrap();
        host.gc(&[], Fault::Never).result.unwrap();
        assert!(
            host.kernel.link(Netns::Host, &link_named("up0.10")).unwrap().is_some(),
            "existed before: {existed}, in use: {in_use}"
        );
    }
}

#[test]
fn add_names_the_kernel_option_for_missing_vlan_and_dummy_interfaces() {
    for (case, kind, option) in [("vlan", "vlan", "CONFIG_VLAN_8021Q"), ("internal", "dummy", "CONFIG_DUMMY")] {
        let mut host = TestHost::for_case(case);
        host.kernel = host.kernel.clone().without_kind(kind);
        let before = host.state();
        host.add_sandbox(CONTAINER);
        let error = host.add(CONTAINER, Fault::Never).result.unwrap_err();
        assert!(error.details.contains(option) && error.code == cni_protocol::Code::UnsupportedField, "{error}");
        host.destroy_sandbox(CONTAINER);
        assert_eq!(before, host.state());
    }
}

/// The configuration changes from `before` to `after` while a container is attached. GC always deletes the links of
/// `before`. DEL deletes them if they have a name that is derived from the network.
#[test]
fn links_of_an_earlier_configuration_are_deleted() {
    for (before, after, by_del) in [
        ("vlan", "v4", false),
        ("internal", "v4", true),
        ("access", "v4", true),
        ("internal access", "vlan", true),
        ("everything", "v4", true),
        ("everything", "vlan", true),
    ] {
        let mut host = TestHost::for_case(before);
        host.add_sandbox(CONTAINER);
        let empty = host.state();
        host.add(CONTAINER, Fault::Never).result.unwrap();
        let mut changed = TestHost::for_case(after);
        changed.kernel = host.kernel.clone();
        let input = DelInput { netns: false, prev_result: None };
        if by_del {
            changed.del(CONTAINER, input, Fault::Never).result.unwrap();
        } else {
            changed.gc(&[], Fault::Never).result.unwrap();
        }
        assert_eq!(changed.state(), empty, "{before}, then {after}");
    }
}

#[test]
fn add_names_the_interface_that_has_the_vlan_already() {
    let mut host = TestHost::for_case("vlan");
    let vlan = vlan_10("vlan10");
    host.kernel.create(&vlan).unwrap();
    host.add_sandbox(CONTAINER);
    let before = host.state();
    let error = host.add(CONTAINER, Fault::Never).result.unwrap_err();
    assert_eq!(error.msg, "master: VLAN 10 of up0 already exists as the interface vlan10");
    assert_eq!(
        (error.details.as_str(), error.code),
        ("set the key `master` to vlan10", cni_protocol::Code::InvalidConfig)
    );
    assert_eq!(before, host.state());
}

/// VLAN 10 of up0.
fn vlan_10(name: &str) -> LinkSpec {
    LinkSpec { parent: Some(parent_on_host("up0")), ..LinkSpec::new(name, LinkKind::Vlan { id: 10 }) }
}
