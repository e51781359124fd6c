//! Tests of `vlan` on the fake kernel.

use driver_tests::{CONTAINER, Case, DUAL, L2, Tamper, TestSetup, TestedDriver, V4, V6};
use fake_kernel::{FakeKernel, Fault};
use model::{Change, Kernel, LinkKind, LinkName, LinkSpec, Netns};
use vlan::Vlan;

use crate::common::{eth0, golden, parent_on_host, prepare, tampers};

#[derive(Debug, Clone)]
struct VlanSetup;

type TestHost = driver_tests::TestHost<VlanSetup>;

impl TestSetup for VlanSetup {
    type Plugin = TestedDriver<Vlan>;
    const CASES: &'static [Case] = &[
        Case { name: "v4", keys: r#""master": "up0""#, ..V4 },
        Case { name: "v6", keys: r#""master": "up0", "mtu": 1400"#, ..V6 },
        Case { name: "dual", keys: r#""master": "up0""#, ..DUAL },
        Case { name: "l2", keys: r#""master": "up0""#, ..L2 },
    ];

    fn prepare_host(kernel: &mut FakeKernel) {
        let up0 = prepare::add_uplink(kernel);
        prepare::apply_changes(kernel, Netns::Host, &[Change::Up(LinkName::Index(up0), true)]);
    }

    /// Each container gets a VLAN of its own: the kernel allows one interface for each.
    fn runtime_config(number: u8) -> String {
        format!(r#""vlanId": {number}"#)
    }
}

driver_tests::test_driver!(VlanSetup, concurrent: &["dual"]);

const TAMPERS: &[Tamper<VlanSetup>] = &[
    tampers::delete_link("vlan eth0 in the sandbox is missing"),
    Tamper {
        name: "the link is replaced by that of another VLAN",
        apply: |host, _| {
            let kind = LinkKind::Vlan { id: 4000 };
            let parent = Some(parent_on_host("up0"));
            let deleted = host.change(Netns::Sandbox, Change::DeleteLink(eth0()));
            deleted
                && host
                    .kernel
                    .create(&LinkSpec { netns: Netns::Sandbox, parent, ..LinkSpec::new("eth0", kind) })
                    .is_ok()
        },
        error: "has VLAN id 4000, not ",
    },
    tampers::set_link_down(),
    tampers::change_link_alias(),
];

driver_tests::test_tampers!(TAMPERS, permanent: &[
    "the link is deleted",
    "the link is replaced by that of another VLAN",
    "the link gets the alias of another attachment",
]);

#[test]
fn add_says_who_has_the_vlan() {
    let mut host = TestHost::for_case("v4");
    host.add_sandbox(CONTAINER);
    host.kernel
        .create(&LinkSpec { parent: Some(parent_on_host("up0")), ..LinkSpec::new("up0.2", LinkKind::Vlan { id: 2 }) })
        .unwrap();
    let error = host.add(CONTAINER, Fault::Never).result.unwrap_err();
    assert!(
        error.msg.starts_with("failed to create vlan: up0 has an interface for this VLAN already (up0.2): "),
        "{error}"
    );
}

#[test]
fn the_interface_has_the_mac_address_of_the_master() {
    let mut host = TestHost::for_case("v4");
    host.add_sandbox(CONTAINER);
    let result = host.add(CONTAINER, Fault::Never).result.unwrap();
    assert_eq!(result.interfaces[0].mac, "02:00:00:00:01:01");
}

#[test]
fn descriptions_match_the_golden_files() {
    golden::compare_driver::<Vlan>("vlan", 11);
}
