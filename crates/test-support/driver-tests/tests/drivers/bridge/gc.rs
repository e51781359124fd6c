//! Which bridges GC deletes.

use driver_tests::{Case, Failures, link_named};
use fake_kernel::Fault;
use model::{Change, Kernel, LinkKind, LinkSpec, Netns, Peer};

use super::TestHost;
use super::cases::CASES;

const CONTAINERS: [&str; 3] = ["one", "two", "three"];

/// A host with some attached containers.
fn with_containers(case: &'static Case) -> TestHost {
    let mut host = TestHost::new(case);
    for container in CONTAINERS {
        host.add_sandbox(container);
        host.add(container, Fault::Never).result.unwrap();
    }
    host
}

#[test]
fn gc_without_valid_attachments_deletes_the_bridge_that_add_created() {
    let mut failures = Failures::default();
    for case in CASES {
        let mut host = with_containers(case);
        failures.expect_ok(case.name, host.gc(&[], Fault::Never).result);
        let left: Vec<String> = host.state().into_iter().filter(|line| line.contains("cni0")).collect();
        failures.expect_same_state(&format!("{}: GC without valid attachments", case.name), &[], &left);
    }
    failures.assert_none();
}

#[test]
fn gc_keeps_a_bridge_that_has_a_port_of_another_program() {
    let mut failures = Failures::default();
    for case in CASES {
        let mut host = with_containers(case);
        let peer = Peer { name: "vm0".into(), netns: Netns::Host, mac: None };
        let other = LinkSpec { master: Some("cni0".into()), up: true, ..LinkSpec::veth("vethofvm0", peer) };
        host.kernel.create(&other).unwrap();
        failures.expect_ok(case.name, host.gc(&[], Fault::Never).result);
        let mut exists = |name: &str| host.kernel.link(Netns::Host, &link_named(name)).unwrap().is_some();
        assert!(exists("cni0") && exists("vethofvm0"), "{}", case.name);
    }
    failures.assert_none();
}

#[test]
fn gc_keeps_a_bridge_that_existed_before_add() {
    let mut failures = Failures::default();
    for case in CASES {
        let vlan_filtering = case.keys.contains("vlan");
        let bridge = LinkSpec { up: true, ..LinkSpec::new("cni0", LinkKind::Bridge { vlan_filtering }) };
        let mut host = TestHost::new(case);
        host.kernel.create(&bridge).unwrap();
        let alias = Change::Alias(link_named("cni0"), "the administrator's".into());
        host.kernel.apply(Netns::Host, &[alias]).remove(0).unwrap();
        host.add_sandbox("one");
        failures.expect_ok(case.name, host.add("one", Fault::Never).result);
        failures.expect_ok(case.name, host.gc(&[], Fault::Never).result);
        let left = host.kernel.link(Netns::Host, &link_named("cni0")).unwrap();
        assert_eq!(left.map(|link| link.alias).as_deref(), Some("the administrator's"), "{}", case.name);
    }
    failures.assert_none();
}
