//! Tests of `dummy` on the fake kernel.

use driver_tests::{Case, DUAL, Tamper, TestSetup, TestedDriver, V4, V6};
use dummy::Dummy;

use crate::common::{golden, tampers};

#[derive(Debug, Clone)]
struct DummySetup;

impl TestSetup for DummySetup {
    type Plugin = TestedDriver<Dummy>;
    const CASES: &'static [Case] =
        &[Case { name: "v4", ..V4 }, Case { name: "v6", ..V6 }, Case { name: "dual", ..DUAL }];
}

driver_tests::test_driver!(DummySetup, concurrent: &["dual"]);

const TAMPERS: &[Tamper<DummySetup>] = &[
    tampers::delete_link("dummy eth0 in the sandbox is missing"),
    tampers::set_link_down(),
    tampers::change_link_alias(),
    tampers::release_addresses(),
];

driver_tests::test_tampers!(TAMPERS, permanent: &[
    "the link is deleted",
    "the link gets the alias of another attachment",
]);

#[test]
fn descriptions_match_the_golden_files() {
    golden::compare_driver::<Dummy>("dummy", 4);
}
