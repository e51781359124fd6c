//! Tests of `ptp` on the fake kernel.

use std::cell::RefCell;

use driver_tests::{
    CONTAINER, Case, DUAL, DelInput, Tamper, TestSetup, TestedDriver, V4, V6, attachment, check_reports_every_tamper,
    golden, link_named, repair_restores_every_tamper,
};
use fake_kernel::{FakeKernel, Fault};
use model::{Change, Kernel, KernelNames, LinkName, Netns};
use ptp::Ptp;

use crate::golden_directory;

#[derive(Debug, Clone)]
struct PtpSetup;

type TestHost = driver_tests::TestHost<PtpSetup>;

impl TestSetup for PtpSetup {
    type Plugin = TestedDriver<Ptp>;
    const CASES: &'static [Case] = &[
        Case { name: "v4", ..V4 },
        Case { name: "v6", keys: r#""mtu": 1400"#, ..V6 },
        Case { name: "masquerade", keys: r#""ipMasq": true, "ipMasqBackend": "nftables""#, ..DUAL },
        Case { name: "iptables", keys: r#""ipMasq": true, "ipMasqBackend": "iptables""#, ..V4 },
    ];

    /// DEL keeps IP forwarding enabled, because other programs may need it.
    fn may_remain(_case: &Case, line: &str) -> bool {
        (line.starts_with("host sysctl") && line.ends_with("/forwarding = 1"))
            || line == "host sysctl net/ipv6/conf/lo/accept_ra = 2"
    }
}

driver_tests::test_driver!(PtpSetup, concurrent: &["v4", "masquerade"]);

/// The host's end of the veth pair.
fn host_end() -> LinkName {
    link_named(&attachment(CONTAINER).host_link())
}

/// Deletes the host's route to the container.
fn delete_route(host: &mut TestHost) -> bool {
    let link = host.kernel.link(Netns::Host, &host_end()).unwrap().unwrap();
    let routes = host.kernel.routes(Netns::Host, link.index).unwrap();
    let route = routes.into_iter().find(|route| route.dst.to_string().starts_with("10.1.0."));
    route.is_some_and(|route| host.change(Netns::Host, Change::DeleteRoute(route)))
}

const TAMPERS: &[Tamper<PtpSetup>] = &[
    Tamper {
        name: "the link is deleted",
        apply: |host, _| host.change(Netns::Host, Change::DeleteLink(host_end())),
        error: "on the host is missing",
    },
    Tamper {
        name: "the host's end is down",
        apply: |host, _| host.change(Netns::Host, Change::Up(host_end(), false)),
        error: "is down",
    },
    Tamper { name: "the host's route is deleted", apply: |host, _| delete_route(host), error: "route 10.1.0." },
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
    repair_restores_every_tamper(TAMPERS, &["the link is deleted"]);
}

/// Two endpoints share the masquerading of their subnet. The DEL of the first must leave it to the second.
#[test]
fn masquerading_stays_until_the_last_endpoint_is_deleted() {
    let mut host = TestHost::for_case("masquerade");
    for container in [CONTAINER, "two"] {
        host.add_sandbox(container);
    }
    let result = [CONTAINER, "two"].map(|container| host.add(container, Fault::Never).result.unwrap());
    host.del(CONTAINER, DelInput::WITHOUT_PREV_RESULT, Fault::Never).result.unwrap();
    host.check("two", &result[1]).unwrap();
    assert!(!host.kernel.firewall_state().is_empty());
    host.del("two", DelInput::WITHOUT_PREV_RESULT, Fault::Never).result.unwrap();
    assert!(host.kernel.firewall_state().is_empty());
}

#[test]
fn descriptions_match_the_golden_files() {
    let mut host = FakeKernel::without_sandbox();
    golden::compare_driver::<Ptp>(&golden_directory("ptp"), 14, &RefCell::new(&mut host));
}
