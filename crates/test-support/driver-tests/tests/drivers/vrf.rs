//! Tests of `vrf` on the fake kernel.

use cni_protocol::AddResult;
use driver_tests::{CONTAINER, Case, DUAL, DelInput, Tamper, TestSetup, TestedChainedPlugin, link_named};
use fake_kernel::{FakeKernel, Fault};
use model::{Change, Kernel, LinkKind, LinkSpec, Netns};
use vrf::Vrf;

use crate::common::{eth0, golden, prepare};

#[derive(Debug, Clone)]
struct VrfSetup;

type TestHost = driver_tests::TestHost<VrfSetup>;

impl TestSetup for VrfSetup {
    type Plugin = TestedChainedPlugin<Vrf>;
    const CASES: &'static [Case] = &[
        Case { name: "unused table", keys: r#""vrfname": "blue""#, ..DUAL },
        Case { name: "table", keys: r#""vrfname": "blue", "table": 200"#, ..DUAL },
    ];

    /// The previous plugin has given the link its addresses and routes.
    fn prepare_sandbox(kernel: &mut FakeKernel, prev_result: &AddResult) {
        prepare::configure_eth0(kernel, prev_result, &["10.2.0.0/16"]);
    }

    /// The routes are deleted with the link.
    fn may_remain(_case: &Case, line: &str) -> bool {
        line.starts_with("sandbox") && line.contains(" route ")
    }

    fn del_needs_sandbox(_case: &Case) -> bool {
        true
    }

    /// The VRF disappears with the sandbox.
    fn gc_needs_deleted_sandbox(_case: &Case) -> bool {
        true
    }
}

driver_tests::test_chained_plugin!(VrfSetup, concurrent: &["table"]);

const TAMPERS: &[Tamper<VrfSetup>] = &[
    Tamper {
        name: "the link is released",
        apply: |host, _| host.change(Netns::Sandbox, Change::Master(eth0(), 0)),
        error: "failed to find eth0 associated to vrf blue",
    },
    Tamper {
        name: "the VRF is deleted",
        apply: |host, _| host.change(Netns::Sandbox, Change::DeleteLink(link_named("blue"))),
        error: "VRF blue in the sandbox is missing",
    },
];

driver_tests::test_tampers!(TAMPERS, permanent: &[]);

#[test]
fn the_vrf_stays_while_it_has_another_interface() {
    let mut host = TestHost::for_case("unused table");
    host.add_sandbox(CONTAINER);
    let sandbox = |name: &str, kind| LinkSpec { netns: Netns::Sandbox, ..LinkSpec::new(name, kind) };
    host.kernel.create(&sandbox("red", LinkKind::Vrf { table: 1 })).unwrap();
    host.kernel.create(&sandbox("eth1", LinkKind::Dummy)).unwrap();
    host.add(CONTAINER, Fault::Never).result.unwrap();
    let blue = host.kernel.link(Netns::Sandbox, &link_named("blue")).unwrap().unwrap();
    assert_eq!(blue.kind, LinkKind::Vrf { table: 2 }, "another VRF has table 1");
    assert!(host.change(Netns::Sandbox, Change::Master(link_named("eth1"), blue.index)));
    host.del(CONTAINER, DelInput::WITHOUT_PREV_RESULT, Fault::Never).result.unwrap();
    host.select_sandbox(CONTAINER);
    assert_eq!(host.kernel.links(Netns::Sandbox, blue.index).unwrap().len(), 1);
    assert_eq!(host.kernel.link(Netns::Sandbox, &eth0()).unwrap().unwrap().master, 0);
}

#[test]
fn errors_name_the_conflict() {
    for (kind, text) in [
        (LinkKind::Vrf { table: 7 }, "VRF blue already exist with different routing table 7"),
        (LinkKind::Dummy, "vrfname: blue is not a VRF"),
    ] {
        let mut host = TestHost::for_case("table");
        host.add_sandbox(CONTAINER);
        host.kernel.create(&LinkSpec { netns: Netns::Sandbox, ..LinkSpec::new("blue", kind) }).unwrap();
        assert_eq!(host.add(CONTAINER, Fault::Never).result.unwrap_err().msg, text);
    }
}

#[test]
fn descriptions_match_the_golden_files() {
    golden::compare_chained_plugin::<Vrf>("vrf", 7);
}
