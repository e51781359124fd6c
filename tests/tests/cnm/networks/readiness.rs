//! `cnm status NETWORK` fails exactly if `cnm connect` does, and for the same reason.

use serde_json::{Value, json};

use crate::test_host::TestHost;

const BRIDGE: &str = "ip link add cni0 up type bridge";
const GATEWAY: &str = "ip address add 10.90.0.1/24 dev cni0";
const OTHER_ADDRESS: &str = "ip address add 10.85.0.1/16 dev cni0";
const NO_IPV6: &str = "sysctl -w net.ipv6.conf.default.disable_ipv6=1";
const CONNECT_OTHER: &str = "cnm connect other first";

/// Returns a plugin's configuration with the subnet 10.90.0.0/24. `keys` replace or add keys.
fn plugin(kind: &str, keys: &Value) -> Value {
    let mut plugin = match kind {
        "bridge" => json!({"isGateway": true}),
        "macvlan" => json!({"master": "eth0"}),
        "vxlan-overlay" => json!({"vni": 42, "underlay": "eth0", "peers": ["198.51.100.2"], "isGateway": true}),
        _ => json!({}),
    };
    plugin["type"] = kind.into();
    plugin["ipam"] = ipam(&["10.90.0.0/24"]);
    plugin.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    // An overlay with `peers` needs a range for each host.
    if kind == "vxlan-overlay"
        && let Some(sets) = plugin["ipam"].get_mut("ranges").and_then(Value::as_array_mut)
    {
        for set in sets {
            set[0]["rangeStart"] = set[0]["subnet"].as_str().unwrap().replace(".0/24", ".1").replace("/64", "1").into();
        }
    }
    plugin
}

/// Returns the configuration of host-local with one range set for each subnet.
fn ipam(subnets: &[&str]) -> Value {
    json!({"type": "host-local", "ranges": Vec::from_iter(subnets.iter().map(|subnet| json!([{"subnet": subnet}])))})
}

/// Returns a host with the network `net`, and the sandboxes `first` and `next`.
fn host_with(plugins: Value) -> TestHost {
    let host = TestHost::new();
    host.add_network("net", "1.1.0", plugins);
    host.cnm("sandbox add first");
    host.cnm("sandbox add next");
    host
}

/// Runs `commands`. Then status and connect must both fail with `reason`, or both succeed if it is `None`.
fn assert_agreement(host: &TestHost, commands: &[&str], reason: Option<&str>) {
    let _outside = host.outside();
    for command in commands {
        match command.strip_prefix("cnm ") {
            Some(arguments) => host.cnm(arguments),
            None => host.run(command),
        };
    }

    let state = || {
        ["nft --stateless list ruleset", "ip -4 -oneline address", "ls /proc/sys/net/ipv4/conf"]
            .map(|command| host.run(command))
    };
    let before = state();
    let status = host.run_cnm("status net");
    assert_eq!(state(), before);

    let network = host.read_file("/run/conf/net.conflist").unwrap();
    for output in [host.run_cnm("connect net next"), status] {
        let text = output.text() + &output.error_text();
        let is_expected = output.status.success() == reason.is_none() && text.contains(reason.unwrap_or_default());
        assert!(is_expected, "{}: expected {reason:?} for {network} after {commands:?}: {text}", output.command);
    }
}

#[test]
fn status_agrees_with_connect_about_links_and_addresses() {
    let plain = json!({});
    let two_ranges =
        json!({"ipam": {"type": "host-local", "ranges": [[{"subnet": "10.90.0.0/24"}, {"subnet": "10.91.0.0/24"}]]}});
    let divided = json!({"ipam": {"type": "host-local", "subnet": "10.90.0.0/16", "hostPrefix": 24}});
    let host_access = json!({"hostAccess": true, "hostAddress": "10.90.0.250"});
    let cases: &[(&str, &Value, &[&str], Option<&str>)] = &[
        ("bridge", &plain, &["ip link add cni0 type veth"], Some("is not a bridge")),
        ("bridge", &plain, &[BRIDGE, OTHER_ADDRESS], Some("already has an IP address different from 10.90.0.1/24")),
        ("bridge", &plain, &[BRIDGE, OTHER_ADDRESS, GATEWAY], None),
        ("bridge", &json!({"forceAddress": true}), &[BRIDGE, OTHER_ADDRESS], None),
        ("bridge", &json!({"isGateway": false}), &[BRIDGE, OTHER_ADDRESS], None),
        ("bridge", &two_ranges, &[BRIDGE, GATEWAY], None),
        ("bridge", &plain, &["ip address add 10.90.0.9/24 dev eth0"], Some("would lose its connection")),
        ("bridge", &json!({"unmanaged": true}), &[], Some("the bridge cni0 is missing")),
        ("bridge", &json!({"ipam": ipam(&["10.90.0.0/30"])}), &["cnm connect net first"], Some("10.90.0.1-10.90.0.2")),
        ("macvlan", &json!({"master": "lo"}), &[], Some("must be an Ethernet interface")),
        ("macvlan", &plain, &[BRIDGE, "ip link set eth0 master cni0"], Some("has another use")),
        ("macvlan", &json!({"master": "cni0"}), &[BRIDGE], None),
        ("macvlan", &host_access, &["cnm connect net first"], None),
        ("macvlan", &host_access, &["ip address add 10.90.0.250/24 dev eth0"], Some("is taken")),
        ("macvlan", &json!({"hostAccess": true, "hostAddress": "10.7.0.1"}), &[], Some("is not in the subnet")),
        ("vxlan-overlay", &plain, &["ip link add vx42 up type vxlan id 43 dstport 4789"], Some("has VNI 43, not 42")),
        ("vxlan-overlay", &divided, &["cnm connect net first"], None),
    ];
    for (kind, keys, commands, reason) in cases {
        assert_agreement(&host_with(json!([plugin(kind, keys)])), commands, *reason);
    }
}

#[test]
fn status_agrees_with_connect_about_ipv6() {
    let cases: &[(&str, &[&str], Option<&str>)] = &[
        ("bridge", &[NO_IPV6], Some("IPv6 is disabled")),
        ("bridge", &[BRIDGE, "sysctl -w net.ipv6.conf.cni0.disable_ipv6=1"], Some("IPv6 is disabled")),
        ("bridge", &[BRIDGE, NO_IPV6], None),
        ("bridge", &[BRIDGE, "ip address add fd00:90::9/64 dev cni0"], Some("different from fd00:90::1/64")),
        ("bridge", &[BRIDGE, "ip address add fd00:91::1/64 dev cni0"], None),
        ("ptp", &[], None),
        ("ptp", &[NO_IPV6], Some("IPv6 is disabled")),
        ("vxlan-overlay", &[NO_IPV6], Some("IPv6 is disabled")),
        ("macvlan", &[NO_IPV6], None),
        ("macvlan", &["ip link set eth0 mtu 1200"], Some("IPv6 needs an MTU of 1280")),
    ];
    let dual_stack = json!({"ipam": ipam(&["10.90.0.0/24", "fd00:90::/64"])});
    for (kind, commands, reason) in cases {
        assert_agreement(&host_with(json!([plugin(kind, &dual_stack)])), commands, *reason);
    }
}

#[test]
fn status_agrees_with_connect_about_another_network_on_the_bridge() {
    let nat = json!({"gatewayModeIPv4": "nat"});
    let routed = json!({"gatewayModeIPv4": "routed"});
    let outbound = json!({"ipMasq": true, "outboundAddressIPv4": "198.51.100.1"});
    let connected = &[CONNECT_OTHER][..];
    let stale = &[CONNECT_OTHER, "ip -netns first link del eth0"][..];
    let cases = [
        ("bridge", &nat, &nat, connected, None),
        ("bridge", &nat, &routed, connected, Some("applies another gateway mode")),
        ("bridge", &nat, &routed, stale, None),
        ("bridge", &json!({"icc": false}), &json!({"internal": true}), connected, Some("has other isolation settings")),
        ("bridge", &json!({"ipMasq": true}), &outbound, connected, Some("of other")),
        ("vxlan-overlay", &json!({}), &json!({}), connected, Some("already exists but belongs to")),
    ];
    for (kind, keys, other_keys, commands, reason) in cases {
        let host = host_with(json!([plugin(kind, keys)]));
        let mut other = plugin(kind, other_keys);
        other["ipam"]["ranges"][0][0]["rangeStart"] = "10.90.0.100".into();
        host.add_network("other", "1.1.0", json!([other]));
        assert_agreement(&host, commands, reason);
    }
}

#[test]
fn status_agrees_with_connect_about_invalid_firewall_settings() {
    let bridge = plugin("bridge", &json!({}));
    for plugins in
        [json!([bridge, {"type": "firewall"}]), json!([plugin("bridge", &json!({"gatewayModeIPv4": "nat"}))])]
    {
        let host = host_with(plugins);
        host.write_file("/etc/cni/cnm-firewall.json", "{");
        assert_agreement(&host, &[], Some("cnm-firewall.json"));
    }
}

#[test]
fn status_agrees_with_connect_about_the_last_port_of_a_bridge() {
    let host = host_with(json!([plugin("bridge", &json!({}))]));
    let pairs =
        (0..511).map(|n| format!("link add a{n} master cni0 type veth peer name b{n}\nlink set b{n} master cni0"));
    host.write_file("/run/ports", Vec::from_iter(pairs).join("\n"));
    let commands = [NO_IPV6, BRIDGE, "ip -batch /run/ports", "cnm status net", "cnm connect net first"];
    assert_agreement(&host, &commands, Some("bridge cni0 is full"));
}

/// containerd would report the node as not ready, although its pods work.
#[test]
fn runtimes_get_no_error_for_another_address_of_the_bridge() {
    let host = TestHost::new();
    host.run(BRIDGE);
    host.run(OTHER_ADDRESS);
    let conf = cnm_tests::Conf::bridge("net")
        .version("1.1.0")
        .subnet("10.90.0.0/24")
        .with("bridge", "cni0")
        .with("isGateway", true);
    host.status(&conf).succeeds_silently();
    host.status_of_containers(&conf).fails_with(50, &["it has 10.85.0.1/16"]);
}
