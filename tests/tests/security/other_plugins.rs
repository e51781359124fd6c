//! Chained plugins after network plugins of other projects, whose prevResult lists unusual interfaces.

use cnm_tests::{Conf, Host, OUTSIDE, Sandbox};
use serde_json::{Value, json};

/// The container's address.
const ADDRESS: &str = "10.1.2.2";

/// Connects a sandbox like another project's plugin, by the bridge `azure0`.
fn attach_by_another_plugin(host: &Host) -> Sandbox {
    let sandbox = host.sandbox("one");
    host.ip_batch(&[
        "link add azure0 type bridge",
        "link set azure0 up",
        "address add 10.1.2.1/24 dev azure0",
        "link add azv1 type veth peer name eth0 netns one",
        "link set azv1 master azure0 up",
    ]);
    sandbox.ip_batch(&["link set eth0 up", "address add 10.1.2.2/24 dev eth0", "route add default via 10.1.2.1"]);
    host.run("sysctl -qw net.ipv4.ip_forward=1");
    sandbox.assert_reaches("10.1.2.1");
    sandbox
}

/// Results with an interface that the host does not have, and with one that is not connected to the container.
fn results() -> [Value; 2] {
    let result = |name: &str| {
        json!({
            "cniVersion": "1.0.0",
            "interfaces": [{"name": name}],
            "ips": [{"address": format!("{ADDRESS}/24"), "gateway": "10.1.2.1"}],
        })
    };
    [result("eth1"), result("eth0")]
}

#[test]
fn published_ports_work_on_127_0_0_1_with_any_interfaces_in_prev_result() {
    for result in results() {
        let host = Host::new();
        let _outside = host.outside();
        let one = attach_by_another_plugin(&host);
        let echo = one.echo();
        let ports = json!([{"hostPort": 8080, "containerPort": echo.port(), "protocol": "tcp"}]);
        let portmap =
            Conf::new("portmap", "azure").version("1.0.0").with("runtimeConfig", json!({"portMappings": ports}));
        host.add(&portmap.prev_result(&result), &one).succeeds();
        assert!(host.query_tcp("127.0.0.1:8080").is_some(), "{result}");
    }
}

#[test]
fn forwarded_packets_are_accepted_with_any_interfaces_in_prev_result() {
    for result in results() {
        let host = Host::new();
        let outside = host.outside();
        outside.run("ip route add 10.1.2.0/24 via 198.51.100.1");
        host.run("iptables -P FORWARD DROP");
        let one = attach_by_another_plugin(&host);
        one.assert_cannot_reach(OUTSIDE[0]);
        let firewall = Conf::new("firewall", "azure").version("1.0.0");
        host.add(&firewall.clone().prev_result(&result), &one).succeeds();
        one.assert_reaches(OUTSIDE[0]);
        host.del(&firewall.prev_result(&result), &one).succeeds_silently();
        one.assert_cannot_reach(OUTSIDE[0]);
    }
}

#[test]
fn the_policy_isolated_separates_the_ports_of_another_plugins_bridge() {
    let host = Host::new();
    host.run("sysctl -qw net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0");
    let one = attach_by_another_plugin(&host);
    let two = host.sandbox("two");
    host.ip_batch(&["link add azv2 type veth peer name eth0 netns two", "link set azv2 master azure0 up"]);
    two.ip_batch(&["link set eth0 up", "address add 10.1.2.3/24 dev eth0"]);
    two.assert_reaches(ADDRESS);

    let firewall = |interfaces: Value, address: &str| {
        let ips = json!([{"address": format!("{address}/24")}]);
        let result = json!({"cniVersion": "1.0.0", "interfaces": interfaces, "ips": ips});
        Conf::new("firewall", "azure").version("1.0.0").with("ingressPolicy", "isolated").prev_result(&result)
    };
    host.add(&firewall(json!([{"name": "azure0"}]), ADDRESS), &one).fails_with(7, &["cannot be isolated"]);
    for (sandbox, port, address) in [(&one, "azv1", ADDRESS), (&two, "azv2", "10.1.2.3")] {
        let conf = firewall(json!([{"name": "azure0"}, {"name": port}]), address);
        host.add(&conf, sandbox).succeeds();
        host.check(&conf, sandbox).succeeds_silently();
    }
    two.assert_cannot_reach(ADDRESS);
    two.assert_reaches("10.1.2.1");
}
