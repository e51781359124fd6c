//! Tests of `bridge` on the fake kernel.

mod cases;
mod check;
mod gc;

use bridge::Bridge;
use driver_tests::{Case, TestSetup, TestedDriver};
use fake_kernel::FakeKernel;
use model::{AttachmentId, Change, KernelNames, LinkName, Mac, Netns};

use crate::common::{golden, is_forwarding_sysctl, prepare};

#[derive(Debug, Clone)]
struct BridgeSetup;

type TestHost = driver_tests::TestHost<BridgeSetup>;

impl TestSetup for BridgeSetup {
    type Plugin = TestedDriver<Bridge>;
    const CASES: &'static [Case] = cases::CASES;

    /// Adds an interface with a default route from a router advertisement. ADD enables IPv6 forwarding, and the host
    /// must keep the route then.
    fn prepare_host(kernel: &mut FakeKernel) {
        let uplink = kernel.add_hardware(Netns::Host, "uplink", Mac([2, 0, 0, 0, 0, 9]));
        prepare::apply_changes(kernel, Netns::Host, &[Change::Up(LinkName::Index(uplink), true)]);
        kernel.receive_router_advertisement(uplink, "fe80::1".parse().unwrap());
    }

    /// The bridge, its sysctls, forwarding and the gateway of a VLAN stay after the last DEL.
    fn may_remain(case: &Case, line: &str) -> bool {
        let gateway = AttachmentId::new("cni0", "gateway", gateway_device(case)).host_link();
        line.starts_with("host link cni0")
            || line.starts_with(&format!("host link {gateway}"))
            || (line.starts_with("host ") && (line.ends_with(" on cni0") || line.contains(" on cni0.")))
            || line.starts_with("host sysctl net/ipv6/conf/cni0")
            || is_forwarding_sysctl(line)
            || line == "host sysctl net/ipv6/conf/uplink/accept_ra = 2"
    }
}

/// Name of the link that has the gateway address of a network in a VLAN.
fn gateway_device(case: &Case) -> String {
    let vlan = ["100", "5"].into_iter().find(|vlan| case.keys.contains(&format!("\"vlan\": {vlan}")));
    format!("cni0.{}", vlan.unwrap_or_default())
}

driver_tests::test_driver!(BridgeSetup, concurrent: &["dual", "dual iptables", "l2 guarded", "spoof check"]);

#[test]
fn descriptions_match_the_golden_files() {
    golden::compare_driver::<Bridge>("bridge", 20);
}
