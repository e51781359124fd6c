//! `default-network-opts` in `/etc/cni/cnm.toml`.

use serde_json::json;

use crate::test_host::TestHost;

const FILE: &str = "/etc/cni/cnm.toml";

#[test]
fn a_network_gets_only_the_defaults_that_it_can_have() {
    let host = TestHost::new();
    let _outside = host.outside();
    for (name, value, others) in [
        (
            "com.docker.network.host_ipv4",
            "198.51.100.1",
            &["--internal", "-o ipMasq=false", "-o gatewayModeIPv4=routed", "--ipam-driver dhcp"][..],
        ),
        ("com.docker.network.enable_ipv6", "true", &["--ipam-driver dhcp", "--ipam-driver static", "--ipv6=false"]),
        ("com.docker.network.enable_ipv6", "false", &["--subnet fd00:7::/64"]),
        ("no_default_route", "true", &["--ipam-driver dhcp"]),
        ("metric", "7", &["--ipam-driver static"]),
    ] {
        // The option's name is written without TOML quotes.
        host.write_file(FILE, format!("default-network-opts.bridge.{name} = \"{value}\"\n"));
        let cases = others.iter().map(|options| (*options, json!(null)));
        for (options, expected) in cases.chain([("", json!(value))]) {
            host.cnm(&format!("network create {options} n"));
            assert_eq!(host.cnm_json("inspect n")[0]["Options"][name], expected, "{name} {options}");
            host.cnm("network rm n");
        }
    }
}

#[test]
fn errors_because_of_defaults_name_the_file() {
    let host = TestHost::new();
    let from_file = " is from default-network-opts in /etc/cni/cnm.toml";
    for (line, error) in [
        ("bridge.mtuu = 1400", format!("did you mean mtu?; mtuu=1400{from_file}")),
        ("bridge.mtu = 70000", format!("mtu=70000{from_file}")),
        ("bridge.outbound_addr4 = '127.0.0.1'", format!("outbound_addr4=127.0.0.1{from_file}")),
        ("bridge.com.docker.network.enable_ipv4 = false", format!("enable_ipv4=false{from_file}")),
        (
            "brigde.mtu = 1400",
            format!("{FILE}: default-network-opts: there is no driver brigde\n  did you mean bridge?"),
        ),
        (
            "cnm-bridge.mtu = 1400",
            "write `bridge` instead; its options also apply to podman's driver cnm-bridge".into(),
        ),
    ] {
        host.write_file(FILE, format!("default-network-opts.{line}\n"));
        host.assert_refuses("network create n", &error);
    }
    host.write_file(FILE, "default-network-opts.bridge.mtu = 1400\n");
    assert!(!host.cnm_error("network create -o qqqqqqqq=1 n").contains(FILE), "the user has made the mistake");
}
