//! Tests of `tuning` on the fake kernel.

use cni_protocol::{AddResult, AttachmentId, Command};
use driver_tests::{CONTAINER, Case, DUAL, Tamper, TestSetup, TestedChainedPlugin};
use fake_kernel::{FakeKernel, Fault};
use model::{Change, Kernel, Mac, Netns};
use tuning::Tuner;

use crate::common::{eth0, golden};

#[derive(Debug, Clone)]
struct TuningSetup;

type TestHost = driver_tests::TestHost<TuningSetup>;

impl TestSetup for TuningSetup {
    type Plugin = TestedChainedPlugin<Tuner>;
    const CASES: &'static [Case] = &[
        Case { name: "nothing", keys: r#""dns": {}"#, ..DUAL },
        Case { name: "a sysctl", keys: r#""sysctl": {"net.ipv4.conf.IFNAME.rp_filter": "2"}"#, ..DUAL },
        Case { name: "mac", keys: r#""mac": "02:11:22:33:44:55""#, ..DUAL },
        Case { name: "mtu", keys: r#""mtu": 1400"#, ..DUAL },
        Case { name: "unreachable subnets", keys: r#""unreachable": ["10.9.0.0/16", "fd00:9::/64"]"#, ..DUAL },
        Case {
            name: "everything",
            keys: r#""mac": "02:11:22:33:44:66", "mtu": 1300, "promisc": true, "allmulti": true, "txQLen": 200,
                     "sysctl": {"net.ipv4.conf.IFNAME.rp_filter": "1", "net.ipv6.conf.IFNAME.accept_ra": "0"}"#,
            ..DUAL
        },
    ];
    /// DEL reports no errors, like the reference plugin: after an error the runtime would not call DEL of the other
    /// plugins.
    const DEL_IGNORES_ERRORS: bool = true;

    /// DEL does not restore sysctls. They disappear with the network namespace.
    fn may_remain(_case: &Case, line: &str) -> bool {
        line.contains("sysctl")
    }

    fn del_needs_sandbox(_case: &Case) -> bool {
        true
    }

    /// GC removes the files with saved attributes.
    fn gc_needs_deleted_sandbox(_case: &Case) -> bool {
        true
    }
}

driver_tests::test_chained_plugin!(TuningSetup, concurrent: &["everything"]);

const TAMPERS: &[Tamper<TuningSetup>] = &[
    Tamper {
        name: "a sysctl is changed",
        apply: |host, _| {
            host.select_sandbox(CONTAINER);
            host.conf_contains("rp_filter")
                && host.kernel.set_sysctl(Netns::Sandbox, "net/ipv4/conf/eth0/rp_filter", "0").is_ok()
        },
        error: "configured value of /proc/sys/net/ipv4/conf/eth0/rp_filter is ",
    },
    Tamper {
        name: "the link gets another MAC",
        apply: |host, _| {
            host.conf_contains("mac") && host.change(Netns::Sandbox, Change::Mac(eth0(), Mac([2, 9, 9, 9, 9, 9])))
        },
        error: "current value is 02:09:09:09:09:09",
    },
    Tamper {
        name: "the link gets another MTU",
        apply: |host, _| host.conf_contains("mtu") && host.change(Netns::Sandbox, Change::Mtu(eth0(), 1290)),
        error: "current value is 1290",
    },
    Tamper {
        name: "the link loses its promiscuous mode",
        apply: |host, _| host.conf_contains("promisc") && host.change(Netns::Sandbox, Change::Promisc(eth0(), false)),
        error: "configured promisc is true",
    },
    Tamper {
        name: "the link loses its all-multicast mode",
        apply: |host, _| {
            host.conf_contains("allmulti") && host.change(Netns::Sandbox, Change::AllMulticast(eth0(), false))
        },
        error: "all-multicast mode of eth0 is true",
    },
    Tamper {
        name: "the link gets another queue",
        apply: |host, _| host.conf_contains("txQLen") && host.change(Netns::Sandbox, Change::QueueLength(eth0(), 77)),
        error: "current value is 77",
    },
    Tamper {
        name: "the link is deleted",
        apply: |host, _| host.conf_contains("mtu") && host.change(Netns::Sandbox, Change::DeleteLink(eth0())),
        error: "eth0",
    },
];

driver_tests::test_tampers!(TAMPERS, permanent: &["the link is deleted"]);

#[test]
fn gc_removes_saved_attributes_of_deleted_containers_of_its_network() {
    let mut host = TestHost::for_case("everything");
    host.add_sandbox(CONTAINER);
    let _: AddResult = host.add(CONTAINER, Fault::Never).result.unwrap();
    let tuner = host.plugin(Command::Gc, CONTAINER, false);
    let gc = |kernel: &mut FakeKernel, network: &str, valid: &str| {
        let valid = [AttachmentId::new(network, valid, "eth0")];
        lifecycle::gc_chained(&*tuner, kernel, network, &valid).unwrap();
        let lines = kernel.snapshot();
        lines.lines().filter(|line| line.starts_with("state file ")).map(str::to_owned).collect::<Vec<_>>()
    };
    let kernel = &mut host.kernel;
    assert_eq!(gc(kernel, "web", CONTAINER).len(), 1);
    assert_eq!(gc(kernel, "other", "three").len(), 1);
    // Files of the reference plugin do not name the network, so GC must keep them.
    kernel.state_files().write("/run/cni/tuning", "two_eth0.json", "{\n \"mtu\": 1500\n}").unwrap();
    let left = gc(kernel, "web", "three");
    assert!(left.len() == 1 && left[0].contains("two_eth0.json"), "{left:?}");
}

#[test]
fn descriptions_match_the_golden_files() {
    golden::compare_chained_plugin::<Tuner>("tuning", 20);
}
