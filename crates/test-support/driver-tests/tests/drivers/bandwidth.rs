//! Tests of `bandwidth` on the fake kernel.

use bandwidth::Limiter;
use cni_protocol::{AddResult, Command};
use driver_tests::{
    CONTAINER, Case, DUAL, FOREIGN_VETH, Tamper, TestSetup, TestedChainedPlugin, TestedPlugin, attachment, link_named,
    test_hosts,
};
use fake_kernel::{FakeKernel, Fault};
use lifecycle::{Problems, check_needs};
use model::{
    AttachmentId, Chained, Change, Kernel, KernelFeature, KernelNames, LinkName, Netns, QdiscChange, RootQdisc,
    TokenBucket,
};

use crate::common::golden;

#[derive(Debug, Clone)]
struct BandwidthSetup;

type TestHost = driver_tests::TestHost<BandwidthSetup>;

const INGRESS: &str = r#""ingressRate": 8000000, "ingressBurst": 800000"#;
const EGRESS: &str = r#""egressRate": 8000000, "egressBurst": 800000"#;
const BOTH: &str = r#""ingressRate": 8000000, "ingressBurst": 800000, "egressRate": 16000000, "egressBurst": 1600000"#;
const UNSHAPED: &str = r#""ingressRate": 8000000, "ingressBurst": 800000, "egressRate": 16000000, "egressBurst": 1600000,
                        "unshapedSubnets": ["10.0.0.0/8", "fd00::/64"]"#;
const SHAPED: &str = r#""egressRate": 8000000, "egressBurst": 800000, "shapedSubnets": ["10.0.0.0/8"]"#;

impl TestSetup for BandwidthSetup {
    type Plugin = TestedChainedPlugin<Limiter>;
    /// Each configuration is tested with a veth pair of cnm's `bridge`, and with one of another plugin ("foreign").
    const CASES: &'static [Case] = &[
        Case { name: "ingress", keys: INGRESS, ..DUAL },
        Case { name: "egress", keys: EGRESS, ..DUAL },
        Case { name: "both", keys: BOTH, ..DUAL },
        Case { name: "unshaped subnets", keys: UNSHAPED, ..DUAL },
        Case { name: "shaped subnets", keys: SHAPED, ..DUAL },
        Case { name: "ingress, foreign", keys: INGRESS, ..FOREIGN_VETH },
        Case { name: "egress, foreign", keys: EGRESS, ..FOREIGN_VETH },
        Case { name: "both, foreign", keys: BOTH, ..FOREIGN_VETH },
        Case { name: "unshaped subnets, foreign", keys: UNSHAPED, ..FOREIGN_VETH },
        Case { name: "shaped subnets, foreign", keys: SHAPED, ..FOREIGN_VETH },
    ];

    /// The host end of another plugin's veth pair has an unknown name. It is found through the container's end.
    fn del_needs_sandbox(case: &Case) -> bool {
        case.foreign_veth
    }

    /// The limits at the host end disappear with the veth pair. GC removes the ifb devices.
    fn gc_needs_deleted_sandbox(_case: &Case) -> bool {
        true
    }
}

driver_tests::test_chained_plugin!(BandwidthSetup, concurrent: &["both", "egress, foreign"]);

/// Changes the queueing at the host end of the veth pair.
fn change_host_end(host: &mut TestHost, result: &AddResult, traffic: QdiscChange) -> bool {
    let port = LinkName::Name(result.interfaces[1].name.clone());
    host.change(Netns::Host, Change::Qdisc(port, traffic))
}

/// The ifb device, if traffic from the container is limited.
fn ifb(host: &TestHost) -> Option<LinkName> {
    host.conf_contains("egress").then(|| link_named(&attachment(CONTAINER).ifb_name()))
}

fn change_ifb(host: &mut TestHost, change: fn(LinkName) -> Change) -> bool {
    ifb(host).is_some_and(|ifb| host.change(Netns::Host, change(ifb)))
}

fn change_limit(host: &mut TestHost, link: &str, change: fn(&mut TokenBucket)) -> bool {
    let name = LinkName::Name(link.into());
    let Some(found) = host.kernel.link(Netns::Host, &name).unwrap() else { return false };
    let RootQdisc::Tbf(mut bucket) = host.kernel.qdiscs(found.index).unwrap().root else { return false };
    change(&mut bucket);
    let changes =
        [QdiscChange::DeleteTbf, QdiscChange::CreateTbf(bucket)].map(|traffic| Change::Qdisc(name.clone(), traffic));
    host.kernel.apply(Netns::Host, &changes).iter().all(Result::is_ok)
}

const TAMPERS: &[Tamper<BandwidthSetup>] = &[
    Tamper {
        name: "the limit at the host end is deleted",
        apply: |host, result| change_host_end(host, result, QdiscChange::DeleteTbf),
        error: "is missing, so the bandwidth is not limited",
    },
    Tamper {
        name: "the classes at the host end are deleted",
        apply: |host, result| change_host_end(host, result, QdiscChange::DeleteHtb),
        error: "is missing, so the bandwidth is not limited",
    },
    Tamper {
        name: "the rate at the host end is changed",
        apply: |host, result| change_limit(host, &result.interfaces[1].name, |bucket| bucket.rate = 1000),
        error: "has the rate 1000, not 1000000 bytes per second",
    },
    Tamper {
        name: "the queue of the ifb device is shortened",
        apply: |host, _| change_limit(host, &attachment(CONTAINER).ifb_name(), |bucket| bucket.limit = 1000),
        error: "has a queue limit of 1000 bytes, not ",
    },
    Tamper {
        name: "the ifb device is deleted",
        apply: |host, _| change_ifb(host, Change::DeleteLink),
        error: "on the host is missing",
    },
    Tamper {
        name: "the ifb device is down",
        apply: |host, _| change_ifb(host, |device| Change::Up(device, false)),
        error: "on the host is down",
    },
    Tamper {
        name: "the classes of the ifb device are deleted",
        apply: |host, _| change_ifb(host, |device| Change::Qdisc(device, QdiscChange::DeleteHtb)),
        error: "is missing, so the bandwidth is not limited",
    },
    Tamper {
        name: "the redirection to the ifb device is deleted",
        apply: |host, result| change_host_end(host, result, QdiscChange::DeleteIngress),
        error: "does not redirect incoming traffic to bwp",
    },
    Tamper {
        name: "traffic is redirected to another device",
        apply: |host, result| {
            let bridge = host.kernel.link(Netns::Host, &link_named("cni0")).unwrap().unwrap();
            change_host_end(host, result, QdiscChange::DeleteIngress)
                && change_host_end(host, result, QdiscChange::CreateIngress)
                && change_host_end(host, result, QdiscChange::Redirect(bridge.index))
        },
        error: "redirects incoming traffic elsewhere, not to bwp",
    },
];

driver_tests::test_tampers!(TAMPERS, permanent: &[]);

#[test]
fn each_interface_of_a_container_has_its_own_ifb_device() {
    let mut host = TestHost::for_case("both, foreign");
    host.add_sandbox(CONTAINER);
    let limiter = host.plugin(Command::Check, CONTAINER, true);
    let one = host.add(CONTAINER, Fault::Never).result.unwrap();
    // A second interface of the same container, created by another plugin.
    let second = AttachmentId { ifname: "eth1".into(), ..attachment(CONTAINER) };
    let prev_result = TestedChainedPlugin::<Limiter>::run_previous_plugins(host.case(), &mut host.kernel, &second, 9);
    let kernel = &mut host.kernel;
    let two = lifecycle::add_chained(&*limiter, kernel, &second, prev_result).unwrap();
    let name = |result: &AddResult| result.interfaces.last().unwrap().name.clone();
    assert_eq!((name(&one), name(&two)), (attachment(CONTAINER).ifb_name(), second.second_ifb_name()));
    let check = |kernel: &mut FakeKernel, attachment: &AttachmentId, result: &AddResult| {
        let expected = lifecycle::ExpectedRules::All;
        lifecycle::check_chained(&*limiter, kernel, attachment, result.clone(), lifecycle::Scope::All, expected)
    };
    check(kernel, &second, &two).unwrap();
    // GC keeps the device of the interface that is still valid.
    let mut collected = kernel.clone();
    let valid = [second.clone()];
    lifecycle::gc_chained(&*limiter, &mut collected, "web", &valid).unwrap();
    check(&mut collected, &second, &two).unwrap();
    assert!(check(&mut collected, &attachment(CONTAINER), &one).unwrap_err().msg.contains("is missing"));
    // DEL of one interface keeps the device of the other.
    lifecycle::del_chained(&*limiter, kernel, &second, None).unwrap();
    check(kernel, &attachment(CONTAINER), &one).unwrap();
    lifecycle::del_chained(&*limiter, kernel, &attachment(CONTAINER), None).unwrap();
    assert!(!kernel.snapshot().lines().any(|line| line.contains("bwp")));
}

/// The configuration has no limits: the container runtime gives them with ADD.
const BY_RUNTIME: Case = Case { name: "by the runtime", keys: r#""capabilities": {"bandwidth": true}"#, ..DUAL };

#[test]
fn a_repeated_add_after_an_egress_limit_leaves_only_its_own_limits() {
    const UNLIMITED: Case = Case { name: "unlimited", keys: r#""ingressRate": 0"#, ..DUAL };
    for first in BandwidthSetup::CASES.iter().filter(|case| case.keys.contains("egressRate")) {
        for second in BandwidthSetup::CASES.iter().chain([&UNLIMITED]) {
            let mut host = TestHost::new(first);
            host.add_sandbox(CONTAINER);
            let mut expected = host.clone().with_case(second);
            expected.add(CONTAINER, Fault::Never).result.unwrap();

            host.add(CONTAINER, Fault::Never).result.unwrap();
            let mut host = host.with_case(second);
            let result = host.add(CONTAINER, Fault::Never).result.unwrap();
            assert_eq!(host.state(), expected.state(), "{}, then {}", first.name, second.name);
            host.check(CONTAINER, &result).unwrap();
        }
    }
}

/// The error lists all features that this configuration needs, and no others.
#[test]
fn status_names_missing_kernel_features_and_how_to_load_them() {
    use KernelFeature::{Htb, Ifb, Ingress, Mirred, Tbf, U32};
    let all = [Ifb, Tbf, Htb, Ingress, U32, Mirred];
    let with = |root: KernelFeature| [&[root][..], &[Ifb, Ingress, U32, Mirred]].concat();
    // In the order of CASES: ingress, egress, both, unshaped subnets, shaped subnets.
    let needed = [vec![Tbf], with(Tbf), with(Tbf), with(Htb), with(Htb)];
    for (case, needed) in BandwidthSetup::CASES.iter().zip(needed).chain([(&BY_RUNTIME, with(Tbf))]) {
        let (name, limiter) = (case.name, TestHost::new(case).plugin(Command::Status, CONTAINER, false));
        check_needs(&mut FakeKernel::new(), limiter.needs(), Problems::All).unwrap();
        for feature in all {
            let mut kernel = FakeKernel::new().without_feature(feature);
            let before = kernel.snapshot();
            match check_needs(&mut kernel, limiter.needs(), Problems::All) {
                Ok(()) => assert!(!needed.contains(&feature), "{name}: {feature} is needed"),
                Err(error) => {
                    assert!(needed.contains(&feature), "{name}: {feature} is not needed: {error}");
                    // The runtime gives limits only to some containers.
                    let code = if case.name == BY_RUNTIME.name { 51 } else { 50 };
                    assert_eq!(error.code.number(), code, "{name}: {error}");
                    let text = format!("{error} {}", error.details);
                    for word in [feature.option(), &format!("modprobe -a {};", feature.module())] {
                        assert!(text.contains(word), "{name}: {word}: {text}");
                    }
                }
            }
            assert_eq!(kernel.snapshot(), before, "{name}: STATUS changes nothing");
        }
        let none = all.into_iter().fold(FakeKernel::new(), FakeKernel::without_feature);
        let error = check_needs(&mut none.clone(), limiter.needs(), Problems::All).unwrap_err().to_string();
        assert!(needed.iter().all(|feature| error.contains(feature.option())), "{name}: lists all: {error}");
    }
}

#[test]
fn add_fails_exactly_if_status_fails_and_leaves_nothing() {
    for (name, host) in test_hosts::<BandwidthSetup>() {
        for feature in [
            KernelFeature::Ifb,
            KernelFeature::Tbf,
            KernelFeature::Htb,
            KernelFeature::Ingress,
            KernelFeature::U32,
            KernelFeature::Mirred,
        ] {
            let mut host = host.clone();
            host.kernel = host.kernel.without_feature(feature);
            let before = host.state();
            let needs = host.plugin(Command::Status, CONTAINER, false).needs();
            let status = check_needs(&mut host.kernel.clone(), needs, Problems::OfAdd);
            let added = host.add(CONTAINER, Fault::Never).result;
            assert_eq!(status.is_ok(), added.is_ok(), "{name}, {feature}: {status:?}, {added:?}");
            if added.is_err() {
                assert_eq!(host.state(), before, "{name}, {feature}: a failed ADD");
            }
        }
    }
}

#[test]
fn descriptions_match_the_golden_files() {
    golden::compare_chained_plugin::<Limiter>("bandwidth", 20);
}
