//! Tests of `ipvlan` on the fake kernel.

use std::cell::RefCell;

use driver_tests::{
    CONTAINER, Case, DUAL, Tamper, TestSetup, TestedDriver, V4, V6, attachment, check_reports_every_tamper, golden,
    link_named, repair_restores_every_tamper,
};
use fake_kernel::{FakeKernel, Fault};
use ipvlan::Ipvlan;
use model::{
    Address, Change, IpvlanFlag, IpvlanMode, Kernel, KernelNames, LinkKind, LinkName, LinkSpec, Mac, MacvlanMode,
    Netns, Parent, Route,
};

use crate::golden_directory;

#[derive(Debug, Clone)]
struct IpvlanSetup;

type TestHost = driver_tests::TestHost<IpvlanSetup>;

impl TestSetup for IpvlanSetup {
    type Plugin = TestedDriver<Ipvlan>;
    const CASES: &'static [Case] = &[
        Case { name: "v4", ..V4 },
        Case { name: "v6", keys: r#""master": "up0", "mode": "l3s""#, ..V6 },
        Case { name: "vlan", keys: r#""master": "up0.10", "mode": "l3", "mtu": 1400"#, ..DUAL },
    ];

    /// An uplink with the default route.
    fn prepare_host(kernel: &mut FakeKernel) {
        let link = kernel.add_hardware(Netns::Host, "up0", Mac([2, 0, 0, 0, 1, 1]));
        let address = Address::without_dad("10.1.0.254/24".parse().unwrap());
        let route = Route { link, ..Route::new("0.0.0.0/0".parse().unwrap(), Some("10.1.0.1".parse().unwrap())) };
        let up0 = || LinkName::Index(link);
        let changes = [Change::AddAddress(up0(), address), Change::Up(up0(), true), Change::AddRoute(route)];
        kernel.apply(Netns::Host, &changes).into_iter().collect::<Result<(), _>>().unwrap();
    }
}

driver_tests::test_driver!(IpvlanSetup, concurrent: &["v4", "vlan"]);

/// Replaces the endpoint's link by one with another mode.
fn change_mode(host: &mut TestHost) -> bool {
    let parent = if host.case().name == "vlan" { "up0.10" } else { "up0" };
    let link = LinkSpec {
        netns: Netns::Sandbox,
        parent: Some(Parent { name: parent.into(), netns: Netns::Host }),
        ..LinkSpec::new("eth0", LinkKind::Ipvlan { mode: IpvlanMode::L2, flag: IpvlanFlag::Bridge })
    };
    host.case().name != "v4"
        && host.change(Netns::Sandbox, Change::DeleteLink(link_named("eth0")))
        && host.kernel.create(&link).is_ok()
}

const TAMPERS: &[Tamper<IpvlanSetup>] = &[
    Tamper {
        name: "the link is deleted",
        apply: |host, _| host.change(Netns::Sandbox, Change::DeleteLink(link_named("eth0"))),
        error: "ipvlan eth0 in the sandbox is missing",
    },
    Tamper { name: "the link has another mode", apply: |host, _| change_mode(host), error: "has mode l2, not l3" },
    Tamper {
        name: "the link gets the alias of another attachment",
        apply: |host, _| host.change(Netns::Sandbox, Change::Alias(link_named("eth0"), attachment("other").alias(&[]))),
        error: "belongs to another container or network",
    },
    Tamper {
        name: "the parent is deleted",
        apply: |host, _| host.change(Netns::Host, Change::DeleteLink(link_named("up0.10"))),
        error: "master up0.10 on the host is missing",
    },
    Tamper {
        name: "the IPAM plugin has released the address",
        apply: |host, _| host.release_address(CONTAINER),
        error: "no reservation for one",
    },
];

#[test]
fn check_reports_changes_by_other_programs() {
    check_reports_every_tamper(TAMPERS);
}

#[test]
fn repair_undoes_changes_by_other_programs() {
    repair_restores_every_tamper(
        TAMPERS,
        &[
            "the link is deleted",
            "the link has another mode",
            "the link gets the alias of another attachment",
            "the parent is deleted",
        ],
    );
}

/// The kernel lets only one kind of link use a parent.
#[test]
fn add_fails_with_advice_on_the_parent_of_a_macvlan() {
    let mut host = TestHost::new(&IpvlanSetup::CASES[0]);
    let kind = LinkKind::Macvlan { mode: MacvlanMode::Bridge, broadcast_queue: None, broadcast_cutoff: None };
    let parent = Some(Parent { name: "up0".into(), netns: Netns::Host });
    host.kernel.create(&LinkSpec { parent, ..LinkSpec::new("mac0", kind) }).unwrap();
    host.add_sandbox(CONTAINER);
    let error = host.add(CONTAINER, Fault::Never).result.unwrap_err();
    assert!(error.msg.starts_with("failed to create ipvlan: up0 has another use"), "{error}");
    assert!(error.details.contains("already the parent of a macvlan"), "{error}");
}

#[test]
fn descriptions_match_the_golden_files() {
    let mut host = golden_host();
    golden::compare_driver::<Ipvlan>(&golden_directory("ipvlan"), 15, &RefCell::new(&mut host));
}

/// A host whose default route leaves by up0.
fn golden_host() -> FakeKernel {
    let mut kernel = FakeKernel::without_sandbox();
    let link = kernel.add_hardware(Netns::Host, "up0", Mac([2, 0, 0, 0, 1, 1]));
    let address = Address::without_dad("10.1.2.10/24".parse().unwrap());
    let route = Route { link, ..Route::new("0.0.0.0/0".parse().unwrap(), Some("10.1.2.1".parse().unwrap())) };
    let up0 = || LinkName::Index(link);
    let changes = [Change::AddAddress(up0(), address), Change::Up(up0(), true), Change::AddRoute(route)];
    kernel.apply(Netns::Host, &changes).into_iter().collect::<Result<(), _>>().unwrap();
    kernel
}
