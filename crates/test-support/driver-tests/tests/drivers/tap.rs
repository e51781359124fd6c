//! Tests of `tap` on the fake kernel.

use driver_tests::{Case, DUAL, L2, Tamper, TestSetup, TestedDriver, V4};
use model::{Change, Kernel, LinkKind, LinkSpec, Netns, Tap};
use tap::TapNetwork;

use crate::common::{eth0, golden, tampers};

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

const TAMPERS: &[Tamper<TapSetup>] = &[
    tampers::delete_link("tun eth0 in the sandbox is missing"),
    Tamper {
        name: "the link is replaced by that of another user",
        apply: |host, _| {
            let tap = Tap { owner: Some(1), multi_queue: host.conf_contains("multiQueue"), ..Tap::default() };
            let link = LinkSpec { netns: Netns::Sandbox, ..LinkSpec::new("eth0", LinkKind::Tap(tap)) };
            host.change(Netns::Sandbox, Change::DeleteLink(eth0())) && host.kernel.create(&link).is_ok()
        },
        error: "has owner 1, not ",
    },
    tampers::set_link_down(),
    tampers::change_link_alias(),
];

driver_tests::test_tampers!(TAMPERS, permanent: &[
    "the link is deleted",
    "the link is replaced by that of another user",
    "the link gets the alias of another attachment",
]);

#[test]
fn descriptions_match_the_golden_files() {
    golden::compare_driver::<TapNetwork>("tap", 8);
}
