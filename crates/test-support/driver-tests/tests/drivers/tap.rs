//! Tests of `tap` on the fake kernel.

use std::cell::RefCell;

use driver_tests::{
    Case, DUAL, L2, Tamper, TestSetup, TestedDriver, V4, attachment, check_reports_every_tamper, golden, link_named,
    repair_restores_every_tamper,
};
use fake_kernel::FakeKernel;
use model::{Change, Kernel, KernelNames, LinkKind, LinkName, LinkSpec, Netns, Tap};
use tap::TapNetwork;

use crate::golden_directory;

#[derive(Debug, Clone)]
struct TapSetup;

impl TestSetup for TapSetup {
    type Plugin = TestedDriver<TapNetwork>;
    const CASES: &'static [Case] = &[
        Case { name: "l2", keys: r#""owner": 107, "group": 107, "multiQueue": true"#, ..L2 },
        Case { name: "v4", keys: r#""mtu": 1400"#, ..V4 },
        Case { name: "dual", ..DUAL },
    ];
}

driver_tests::test_driver!(TapSetup, concurrent: &["dual"]);

fn eth0() -> LinkName {
    link_named("eth0")
}

const TAMPERS: &[Tamper<TapSetup>] = &[
    Tamper {
        name: "the link is deleted",
        apply: |host, _| host.change(Netns::Sandbox, Change::DeleteLink(eth0())),
        error: "tun eth0 in the sandbox is missing",
    },
    Tamper {
        name: "the link is replaced by that of another user",
        apply: |host, _| {
            let tap = Tap { owner: Some(1), multi_queue: host.conf_contains("multiQueue"), ..Tap::default() };
            let link = LinkSpec { netns: Netns::Sandbox, ..LinkSpec::new("eth0", LinkKind::Tap(tap)) };
            host.change(Netns::Sandbox, Change::DeleteLink(eth0())) && host.kernel.create(&link).is_ok()
        },
        error: "has owner 1, not ",
    },
    Tamper {
        name: "the link is brought down",
        apply: |host, _| host.change(Netns::Sandbox, Change::Up(eth0(), false)),
        error: "eth0 in the sandbox",
    },
    Tamper {
        name: "the link gets the alias of another attachment",
        apply: |host, _| host.change(Netns::Sandbox, Change::Alias(eth0(), attachment("other").alias(&[]))),
        error: "belongs to another container or network",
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
            "the link is replaced by that of another user",
            "the link gets the alias of another attachment",
        ],
    );
}

#[test]
fn descriptions_match_the_golden_files() {
    let mut host = FakeKernel::without_sandbox();
    golden::compare_driver::<TapNetwork>(&golden_directory("tap"), 8, &RefCell::new(&mut host));
}
