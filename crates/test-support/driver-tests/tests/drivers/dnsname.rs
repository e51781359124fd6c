//! Tests of `dnsname` on the fake kernel.

use dnsname::DnsName;
use driver_tests::{
    CONTAINER, Case, DUAL, FOREIGN_VETH, Tamper, TestSetup, TestedChainedPlugin, V4, V6, attachment, link_named,
};
use fake_kernel::{FakeKernel, Fault};
use model::{Address, Change, Kernel, LinkKind, LinkSpec, Netns};

use crate::common::{golden, prepare};

#[derive(Debug, Clone)]
struct DnsSetup;

type TestHost = driver_tests::TestHost<DnsSetup>;

impl TestSetup for DnsSetup {
    type Plugin = TestedChainedPlugin<DnsName>;
    const CASES: &'static [Case] = &[
        Case { name: "IPv4", ..V4 },
        Case { name: "IPv6 with a domain", keys: r#""domainName": "dns.podman""#, ..V6 },
        Case { name: "dual stack", keys: r#""domainName": "example""#, ..DUAL },
        Case { name: "foreign", ..FOREIGN_VETH },
    ];

    /// The host is the gateway.
    fn prepare_host(kernel: &mut FakeKernel) {
        let bridge = LinkSpec { up: true, ..LinkSpec::new("cni0", LinkKind::Bridge { vlan_filtering: false }) };
        kernel.create(&bridge).unwrap();
        let address = |net: &str| Change::AddAddress(link_named("cni0"), Address::without_dad(net.parse().unwrap()));
        prepare::apply_changes(kernel, Netns::Host, &[address("10.1.0.1/24"), address("fd00:1::1/64")]);
    }

    fn runtime_config(number: u8) -> String {
        format!(r#""runtimeConfig": {{"aliases": {{"web": ["alias-{number}"], "other": ["unused"]}}}}"#)
    }
}

driver_tests::test_chained_plugin!(DnsSetup, concurrent: &["IPv4", "dual stack"]);

const TAMPERS: &[Tamper<DnsSetup>] = &[
    Tamper {
        name: "the entry is removed",
        apply: |host, _| host.kernel.dns_server().and_then(|dns| dns.remove(&attachment(CONTAINER), &[])).is_ok(),
        error: "no entry for one",
    },
    Tamper {
        name: "the server is killed",
        apply: |host, _| {
            host.kernel.dns_state_mut().kill();
            true
        },
        error: "does not run",
    },
];

driver_tests::test_tampers!(TAMPERS, permanent: &[]);

#[test]
fn add_and_status_fail_if_the_server_is_not_installed() {
    let mut host = TestHost::for_case("IPv4");
    host.add_sandbox(CONTAINER);
    host.kernel.dns_state_mut().uninstall();
    let before = host.state();
    let error = host.add(CONTAINER, Fault::Never).result.unwrap_err();
    assert!(error.msg.contains("not installed"), "{error}");
    assert_eq!(host.state(), before);
    let error =
        lifecycle::check_needs(&mut host.kernel, vec![model::Need::DnsServer], lifecycle::Problems::OfAdd).unwrap_err();
    assert_eq!(error.code, cni_protocol::Code::NotAvailable);
}

#[test]
fn descriptions_match_the_golden_files() {
    golden::compare_chained_plugin::<DnsName>("dnsname", 9);
}

#[test]
fn del_works_with_an_invalid_configuration() {
    let cases = ["error-aliases", "error-domain"];
    golden::del_accepts_invalid_configurations::<DnsName>("dnsname", &cases);
}
