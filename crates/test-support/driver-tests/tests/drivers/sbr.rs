//! Tests of `sbr` on the fake kernel.

use cni_protocol::AddResult;
use driver_tests::{CONTAINER, Case, DUAL, Tamper, TestSetup, TestedChainedPlugin};
use fake_kernel::FakeKernel;
use model::{Change, Kernel, Netns, Route};
use sbr::SourceRouter;

use crate::common::{eth0, golden, prepare};

#[derive(Debug, Clone)]
struct SbrSetup;

type TestHost = driver_tests::TestHost<SbrSetup>;

impl TestSetup for SbrSetup {
    type Plugin = TestedChainedPlugin<SourceRouter>;
    const CASES: &'static [Case] = &[
        Case { name: "dual", ..DUAL },
        Case { name: "source hints", keys: r#""addSourceHints": true"#, ..DUAL },
        Case { name: "table", keys: r#""table": 200"#, ..DUAL },
    ];

    /// The previous plugin has given the link its addresses and routes.
    fn prepare_sandbox(kernel: &mut FakeKernel, prev_result: &AddResult) {
        prepare::configure_eth0(kernel, prev_result, &["0.0.0.0/0", "10.2.0.0/16"]);
    }

    /// The routes stay in the table until the link is deleted.
    fn may_remain(_case: &Case, line: &str) -> bool {
        line.starts_with("sandbox") && line.contains(" route ")
    }

    fn del_needs_sandbox(_case: &Case) -> bool {
        true
    }

    /// The rules disappear with the sandbox.
    fn gc_needs_deleted_sandbox(_case: &Case) -> bool {
        true
    }
}

driver_tests::test_chained_plugin!(SbrSetup, concurrent: &["dual"]);

/// The sandbox's routes of a table.
fn routes(host: &mut TestHost, table: u32) -> Vec<String> {
    host.select_sandbox(CONTAINER);
    let link = host.kernel.link(Netns::Sandbox, &eth0()).unwrap().unwrap().index;
    let routes = host.kernel.routes(Netns::Sandbox, link).unwrap();
    let text =
        |route: &Route| format!("{}{}", route.dst, route.gateway.map(|by| format!(" via {by}")).unwrap_or_default());
    let mut found: Vec<String> = routes.iter().filter(|route| route.table == Some(table)).map(text).collect();
    found.sort();
    found
}

#[test]
fn each_address_gets_a_table_with_the_routes_of_its_family() {
    let mut host = prepare::attached_host::<SbrSetup>("dual");
    let rules: Vec<String> = host.kernel.source_rules().unwrap().iter().map(ToString::to_string).collect();
    assert_eq!(rules, ["from 10.1.0.2 lookup 100", "from fd00:1::2 lookup 101"]);
    assert_eq!(routes(&mut host, 100), ["0.0.0.0/0 via 10.1.0.1", "10.1.0.0/24", "10.2.0.0/16 via 10.1.0.1"]);
    assert_eq!(routes(&mut host, 101), ["::/0 via fd00:1::1", "fd00:1::/64"]);
}

#[test]
fn a_configured_table_gets_rules_only() {
    let mut host = prepare::attached_host::<SbrSetup>("table");
    let rules: Vec<String> = host.kernel.source_rules().unwrap().iter().map(ToString::to_string).collect();
    assert_eq!(rules, ["from 10.1.0.2 lookup 200", "from fd00:1::2 lookup 200"]);
    assert!(routes(&mut host, 200).is_empty() && routes(&mut host, 254).len() > 3);
}

/// Deletes everything of the kind that `select` returns, as another program would.
fn delete(host: &mut TestHost, select: impl Fn(&mut FakeKernel) -> Vec<Change>) -> bool {
    host.select_sandbox(CONTAINER);
    let changes = select(&mut host.kernel);
    !changes.is_empty() && changes.into_iter().all(|change| host.change(Netns::Sandbox, change))
}

const TAMPERS: &[Tamper<SbrSetup>] = &[
    Tamper {
        name: "the rules are deleted",
        apply: |host, _| {
            delete(host, |kernel| kernel.source_rules().unwrap().into_iter().map(Change::DeleteSourceRule).collect())
        },
        error: "routing rule for packets from 10.1.0.",
    },
    Tamper {
        name: "the default routes are deleted",
        apply: |host, _| {
            !host.conf_contains("table")
                && delete(host, |kernel| {
                    let link = kernel.link(Netns::Sandbox, &eth0()).unwrap().unwrap().index;
                    let routes = kernel.routes(Netns::Sandbox, link).unwrap().into_iter();
                    routes.filter(|route| route.dst.prefix_len() == 0).map(Change::DeleteRoute).collect()
                })
        },
        error: "default route via 10.1.0.1 in the container's routing table 100 is missing",
    },
];

driver_tests::test_tampers!(TAMPERS, permanent: &[]);

#[test]
fn descriptions_match_the_golden_files() {
    golden::compare_chained_plugin::<SourceRouter>("sbr", 8);
}
