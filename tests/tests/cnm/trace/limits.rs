//! The limits of drivers, and the near misses in which their remedies must not appear.

use cnm_tests::{Lan, Sandbox};

use crate::test_host::TestHost;

fn trace(host: &TestHost, arguments: &str) -> String {
    host.run_cnm(&format!("trace {arguments}")).text()
}

/// Connects the sandbox `app` to a network with this main plugin, which needs no `ipam`.
fn connect(host: &TestHost, plugin: &str, options: &str) -> Sandbox {
    let ipam = r#""ipam": {"type": "host-local", "subnet": "10.80.0.0/24"}"#;
    let portmap = r#"{"type": "portmap", "capabilities": {"portMappings": true}}"#;
    let file = format!(r#"{{"cniVersion": "1.0.0", "name": "web", "plugins": [{{{plugin}, {ipam}}}, {portmap}]}}"#);
    host.write_file("/run/conf/web.conflist", &file);
    let app = host.sandbox("app");
    host.cnm(&format!("connect web app {options}"));
    app
}

#[test]
fn a_default_route_is_not_blamed_for_a_macvlan() {
    let host = TestHost::new();
    let _lan = Lan::new(&host);
    let _app = connect(&host, r#""type": "macvlan", "master": "eth0""#, "");
    let text = trace(&host, "host 10.80.0.2");
    assert!(text.contains("the macvlan network web does not connect") && !text.contains("delete"), "{text}");
}

#[test]
fn a_route_is_blamed_only_if_it_hides_the_hosts_own() {
    for has_gateway in [true, false] {
        let host = TestHost::new();
        let _lan = Lan::new(&host);
        let _app = connect(&host, &format!(r#""type": "bridge", "isGateway": {has_gateway}"#), "");
        host.run("ip route add 10.80.0.2 via 10.1.2.1");
        let text = trace(&host, "host 10.80.0.2");
        assert!(text.contains("DROPPED") && text.contains("10.80.0.2/32"), "{text}");
        assert_eq!(text.contains("delete") || text.contains("again"), has_gateway, "{text}");
    }
}

#[test]
fn a_bridge_without_an_uplink_is_named() {
    let host = TestHost::new();
    let _lan = Lan::new(&host);
    let _app = connect(&host, r#""type": "bridge", "bridge": "br0""#, "");
    let text = trace(&host, "app 10.80.0.200");
    assert!(text.contains("the bridge network web has no uplink") && text.contains("an overlay"), "{text}");

    host.run("ip link set eth0 master br0");
    let text = trace(&host, "app 10.80.0.200");
    assert!(!text.contains("uplink") && !text.contains("again"), "{text}");
}

#[test]
fn a_port_without_hairpin_mode_is_named() {
    for has_hairpin in [false, true] {
        let host = TestHost::new();
        let _lan = Lan::new(&host);
        host.run("sysctl net.bridge.bridge-nf-call-iptables=1");
        let plugin = format!(r#""type": "bridge", "isDefaultGateway": true, "hairpinMode": {has_hairpin}"#);
        let _app = connect(&host, &plugin, "-p 8080:80");
        let text = trace(&host, "app 10.1.2.10:8080");
        assert_eq!(text.contains("has no hairpin mode"), !has_hairpin, "{text}");
    }
}
