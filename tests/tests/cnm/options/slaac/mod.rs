//! Whether containers take IPv6 addresses from the LAN's router advertisements.

mod vm;

use cnm_tests::{Sandbox, eventually};
use serde_json::json;

use crate::test_host::TestHost;

const LAN: &str = "--subnet 198.51.100.0/24 --gateway 198.51.100.2 --ip-range 198.51.100.128/25";

/// Connects a container to the network `lan`. Returns whether it has an address of the prefix that `router` advertises.
fn gets_address(host: &TestHost, router: &Sandbox) -> bool {
    let one = host.sandbox("one");
    host.cnm("connect lan one");
    // The kernel adds the prefix's route and its address in one step.
    eventually("the advertisement arrives", || {
        router.send_router_advertisement("eth0", "2001:db8:77::".parse().unwrap());
        let routes = one.run("ip -6 route");
        if routes.contains("2001:db8:77::/64") { Ok(()) } else { Err(routes) }
    });
    one.run("ip -6 address").contains("2001:db8:77:")
}

fn check_driver(driver: &str) {
    let dual_stack = "--subnet fd00:7::/64";
    for (options, expected) in [("", false), ("--internal", false), (dual_stack, false), ("-o slaac=true", true)] {
        let host = TestHost::new();
        let router = host.outside();
        host.cnm(&format!("network create -d {driver} -o parent=eth0 {LAN} {options} lan"));
        assert_eq!(gets_address(&host, &router), expected, "{driver} {options}");
    }
}

#[test]
fn a_macvlan_has_slaac_only_with_the_option() {
    check_driver("macvlan");
}

#[test]
fn a_network_file_has_slaac_unless_cnm_has_created_it() {
    let ipam = json!({"type": "host-local", "subnet": "198.51.100.0/24", "rangeStart": "198.51.100.128"});
    for (creator, expected) in [("somebody", true), ("cnm", false)] {
        let host = TestHost::new();
        let router = host.outside();
        let plugins = json!([{"type": "macvlan", "master": "eth0", "ipam": ipam}]);
        let file = json!({"cniVersion": "1.0.0", "name": "lan", "createdBy": creator, "plugins": plugins});
        host.write_file("/run/conf/lan.conflist", file.to_string());
        assert_eq!(gets_address(&host, &router), expected, "{creator}");
    }
}

#[test]
fn a_bridge_of_the_lan_has_slaac_only_if_it_is_unmanaged() {
    for (options, expected) in [("", false), ("-o mode=unmanaged", true)] {
        let host = TestHost::new();
        let router = host.outside();
        host.ip_batch(&["link add br0 type bridge", "link set eth0 master br0", "link set br0 up"]);
        host.cnm(&format!("network create -o bridge=br0 --subnet 10.7.0.0/24 {options} lan"));
        assert_eq!(gets_address(&host, &router), expected, "{options}");
    }
}
