//! Tests of `dummy` on the fake kernel.

use std::cell::RefCell;

use driver_tests::{
    CONTAINER, Case, DUAL, Tamper, TestSetup, TestedDriver, V4, V6, attachment, check_reports_every_tamper, golden,
    link_named, repair_restores_every_tamper,
};
use dummy::Dummy;
use fake_kernel::FakeKernel;
use model::{Change, KernelNames, LinkName, Netns};

use crate::golden_directory;

#[derive(Debug, Clone)]
struct DummySetup;

impl TestSetup for DummySetup {
    type Plugin = TestedDriver<Dummy>;
    const CASES: &'static [Case] =
        &[Case { name: "v4", ..V4 }, Case { name: "v6", ..V6 }, Case { name: "dual", ..DUAL }];
}

driver_tests::test_driver!(DummySetup, concurrent: &["dual"]);

fn eth0() -> LinkName {
    link_named("eth0")
}

const TAMPERS: &[Tamper<DummySetup>] = &[
    Tamper {
        name: "the link is deleted",
        apply: |host, _| host.change(Netns::Sandbox, Change::DeleteLink(eth0())),
        error: "dummy eth0 in the sandbox is missing",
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
    repair_restores_every_tamper(TAMPERS, &["the link is deleted", "the link gets the alias of another attachment"]);
}

#[test]
fn descriptions_match_the_golden_files() {
    let mut host = FakeKernel::without_sandbox();
    golden::compare_driver::<Dummy>(&golden_directory("dummy"), 4, &RefCell::new(&mut host));
}
