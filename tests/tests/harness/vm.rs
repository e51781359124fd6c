//! Kernel features of the virtual machine.

use cnm_tests::{Feature, Host, require_features};

#[test]
fn the_kernel_has_all_features() {
    require_features(&Feature::ALL);
}

#[test]
fn vlan_interfaces_and_vlan_filtering_work_together() {
    require_features(&[Feature::VlanFiltering, Feature::VlanDevices]);
    let host = Host::new();
    let one = host.sandbox("one");
    host.run("ip link add name sw type bridge vlan_filtering 1");
    host.run("ip link add port type veth peer name eth0 netns one");
    host.run("ip link set port master sw");
    host.run("bridge vlan add vid 7 dev port");
    host.run("bridge vlan add vid 7 dev sw self");
    host.run("ip link add link sw name sw.7 type vlan id 7");
    one.run("ip link add link eth0 name eth0.7 type vlan id 7");
    one.run("ip link add link eth0 name eth0.8 type vlan id 8");
    for link in ["sw", "port", "sw.7"] {
        host.run(&format!("ip link set {link} up"));
    }
    for link in ["eth0", "eth0.7", "eth0.8"] {
        one.run(&format!("ip link set {link} up"));
    }
    host.run("ip addr add 192.0.2.1/24 dev sw.7");
    one.run("ip addr add 192.0.2.2/24 dev eth0.7");
    one.assert_reaches("192.0.2.1");
    one.run("ip addr flush dev eth0.7");
    one.run("ip addr add 192.0.2.2/24 dev eth0.8");
    one.assert_cannot_reach("192.0.2.1");
}

#[test]
fn netem_drops_and_delays_packets() {
    require_features(&[Feature::Netem]);
    let host = Host::new();
    let _outside = host.outside();
    host.assert_reaches("198.51.100.2");
    host.run("tc qdisc add dev eth0 root netem loss 100%");
    host.assert_cannot_reach("198.51.100.2");
    host.run("tc qdisc change dev eth0 root netem delay 20ms");
    host.assert_reaches("198.51.100.2");
    // A slow machine may need longer, but never less.
    let times = host.run("ping -n -q -c 3 -i 0.2 198.51.100.2");
    let fastest = times.lines().find_map(|line| line.strip_prefix("rtt min/avg/max/mdev = ")?.split('/').next());
    let fastest: f64 = fastest.and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("{times}"));
    assert!(fastest >= 20.0, "{times}");
}
