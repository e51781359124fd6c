//! Tests of `ptp` on the fake kernel.

use driver_tests::{CONTAINER, Case, DUAL, DelInput, Tamper, TestSetup, TestedDriver, V4, V6};
use fake_kernel::Fault;
use model::{Change, Kernel, Netns};
use ptp::Ptp;

use crate::common::{golden, host_end, is_forwarding_sysctl, tampers};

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
        is_forwarding_sysctl(line)
    }
}

driver_tests::test_driver!(PtpSetup, concurrent: &["v4", "masquerade"]);

/// Deletes the host's route to the container.
fn delete_route(host: &mut TestHost) -> bool {
    let link = host.kernel.link(Netns::Host, &host_end()).unwrap().unwrap();
    let routes = host.kernel.routes(Netns::Host, link.index).unwrap();
    let route = routes.into_iter().find(|route| route.dst.to_string().starts_with("10.1.0."));
    route.is_some_and(|route| host.change(Netns::Host, Change::DeleteRoute(route)))
}

const TAMPERS: &[Tamper<PtpSetup>] = &[
    tampers::delete_host_end(),
    tampers::set_host_end_down(),
    Tamper { name: "the host's route is deleted", apply: |host, _| delete_route(host), error: "route 10.1.0." },
    tampers::release_addresses(),
];

driver_tests::test_tampers!(TAMPERS, permanent: &["the host's end is deleted"]);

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
    golden::compare_driver::<Ptp>("ptp", 14);
}
