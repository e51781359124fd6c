//! Tests of `ipvlan` on the fake kernel.

use driver_tests::{CONTAINER, Case, DUAL, Tamper, TestSetup, TestedDriver, V4, V6, link_named};
use fake_kernel::{FakeKernel, Fault};
use ipvlan::Ipvlan;
use model::{Change, IpvlanFlag, IpvlanMode, Kernel, LinkKind, LinkSpec, MacvlanMode, Netns};

use crate::common::{eth0, golden, parent_on_host, prepare, tampers};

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
        prepare::add_uplink_with_default_route(kernel, "10.1.0.254/24", "10.1.0.1");
    }
}

driver_tests::test_driver!(IpvlanSetup, concurrent: &["v4", "vlan"]);

/// Replaces the endpoint's link by one with another mode.
fn change_mode(host: &mut TestHost) -> bool {
    let parent = if host.case().name == "vlan" { "up0.10" } else { "up0" };
    let link = LinkSpec {
        netns: Netns::Sandbox,
        parent: Some(parent_on_host(parent)),
        ..LinkSpec::new("eth0", LinkKind::Ipvlan { mode: IpvlanMode::L2, flag: IpvlanFlag::Bridge })
    };
    host.case().name != "v4"
        && host.change(Netns::Sandbox, Change::DeleteLink(eth0()))
        && host.kernel.create(&link).is_ok()
}

const TAMPERS: &[Tamper<IpvlanSetup>] = &[
    tampers::delete_link("ipvlan eth0 in the sandbox is missing"),
    Tamper { name: "the link has another mode", apply: |host, _| change_mode(host), error: "has mode l2, not l3" },
    tampers::change_link_alias(),
    Tamper {
        name: "the parent is deleted",
        apply: |host, _| host.change(Netns::Host, Change::DeleteLink(link_named("up0.10"))),
        error: "master up0.10 on the host is missing",
    },
    tampers::release_addresses(),
];

driver_tests::test_tampers!(TAMPERS, permanent: &[
    "the link is deleted",
    "the link has another mode",
    "the link gets the alias of another attachment",
    "the parent is deleted",
]);

/// The kernel lets only one kind of link use a parent.
#[test]
fn add_fails_with_advice_on_the_parent_of_a_macvlan() {
    let mut host = TestHost::new(&IpvlanSetup::CASES[0]);
    let kind = LinkKind::Macvlan { mode: MacvlanMode::Bridge, broadcast_queue: None, broadcast_cutoff: None };
    let parent = Some(parent_on_host("up0"));
    host.kernel.create(&LinkSpec { parent, ..LinkSpec::new("mac0", kind) }).unwrap();
    host.add_sandbox(CONTAINER);
    let error = host.add(CONTAINER, Fault::Never).result.unwrap_err();
    assert!(error.msg.starts_with("failed to create ipvlan: up0 has another use"), "{error}");
    assert!(error.details.contains("already the parent of a macvlan"), "{error}");
}

#[test]
fn descriptions_match_the_golden_files() {
    let mut host = FakeKernel::without_sandbox();
    prepare::add_uplink_with_default_route(&mut host, "10.1.2.10/24", "10.1.2.1");
    golden::compare_driver_on_host::<Ipvlan>("ipvlan", 15, host);
}
