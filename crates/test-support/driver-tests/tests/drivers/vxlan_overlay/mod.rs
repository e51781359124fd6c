//! Tests of `vxlan-overlay` on the fake kernel.

mod check;
mod golden;
mod missing_agent;

use driver_tests::{Case, DUAL, L2, TestSetup, TestedDriver, V4, V6, link_named};
use fake_kernel::FakeKernel;
use model::{Address, Change, Kernel, LinkKind, LinkSpec, Netns};
use vxlan_overlay::Overlay;

use crate::common::{is_forwarding_sysctl, prepare};

#[derive(Debug, Clone)]
struct OverlaySetup;

type TestHost = driver_tests::TestHost<OverlaySetup>;

const CASES: &[Case] = &[
    Case {
        name: "peers",
        keys: r#""vni": 42, "underlay": "up0", "peers": ["192.0.2.1", "192.0.2.2", "192.0.2.3"],
                 "isDefaultGateway": true, "ipMasq": true"#,
        ..V4
    },
    Case {
        name: "peers, IPv6",
        keys: r#""vni": 42, "underlay": "2001:db8::1", "peers": ["2001:db8::2"], "isGateway": true"#,
        ..V6
    },
    Case { name: "no peers, layer 2", keys: r#""vni": 42, "local": "192.0.2.1", "peers": []"#, ..L2 },
    Case {
        name: "overlay-agent",
        keys: r#""vni": 42, "local": "192.0.2.1", "isDefaultGateway": true, "ipMasq": true"#,
        ..DUAL
    },
    Case { name: "encrypted", keys: r#""vni": 42, "encrypted": true, "isDefaultGateway": true, "ipMasq": true"#, ..V4 },
    Case {
        name: "ingress",
        keys: r#""vni": 42, "local": "192.0.2.1", "isDefaultGateway": true, "ingress": true"#,
        ..DUAL
    },
    Case { name: "evpn", keys: r#""vni": 42, "underlay": "up0", "controlPlane": "evpn", "isGateway": true"#, ..V4 },
    Case { name: "group", keys: r#""vni": 42, "underlay": "up0", "group": "239.1.1.1", "icc": false"#, ..V4 },
    Case {
        name: "fdb",
        keys: r#""vni": 42, "underlay": "up0", "isDefaultGateway": true, "ipMasq": true, "internal": true,
                 "fdb": [{"mac": "02:00:00:00:09:01", "vtep": "192.0.2.2"}, {"mac": "02:00:00:00:09:02", "vtep": "192.0.2.1"}],
                 "neighbours": [{"ip": "10.1.0.91", "mac": "02:00:00:00:09:01"}, {"ip": "10.1.0.92", "mac": "02:00:00:00:09:02"}]"#,
        ..DUAL
    },
    Case {
        name: "everything",
        keys: r#""vni": 7, "port": 8472, "bridge": "br-blue", "underlay": "up0", "peers": ["192.0.2.2"], "mtu": 1300,
                 "isDefaultGateway": true, "ipMasq": true, "ipMasqBackend": "iptables", "macspoofchk": true,
                 "hairpinMode": true, "portIsolation": true"#,
        ..DUAL
    },
];

impl TestSetup for OverlaySetup {
    type Plugin = TestedDriver<Overlay>;
    const CASES: &'static [Case] = CASES;

    /// Creates the interface up0 with an IPv4 and an IPv6 address, and the device for encrypted networks.
    fn prepare_host(kernel: &mut FakeKernel) {
        prepare::add_uplink(kernel);
        let up0 = link_named("up0");
        let address = |net: &str| Change::AddAddress(up0.clone(), Address::without_dad(net.parse().unwrap()));
        let tunnels = LinkSpec { up: true, ..LinkSpec::new("cnmwg", LinkKind::Other("wireguard".into())) };
        kernel.create(&tunnels).unwrap();
        // Without this sysctl, ADD would take cnmwg for an uplink, because this host has no default route.
        kernel.set_sysctl(Netns::Host, "net/ipv6/conf/cnmwg/accept_ra", "0").unwrap();
        let tunnel = Address::without_dad("fd63:6e6d::7/64".parse().unwrap());
        let changes = [
            address("192.0.2.1/24"),
            address("2001:db8::1/64"),
            Change::Up(up0.clone(), true),
            Change::AddAddress(link_named("cnmwg"), tunnel),
        ];
        prepare::apply_changes(kernel, Netns::Host, &changes);
    }

    fn may_remain(case: &Case, line: &str) -> bool {
        // An ingress network stays after the last DEL, because the host still publishes the ports of other hosts.
        let is_of_network = ["ov42", "vx42", "firewall of"].iter().any(|part| line.contains(part));
        (case.name == "ingress" && is_of_network)
            || is_forwarding_sysctl(line)
            || line == "host sysctl net/ipv6/conf/up0/accept_ra = 2"
    }
}

driver_tests::test_driver!(OverlaySetup, concurrent: &["peers", "fdb", "overlay-agent"]);
