//! Hosts that are connected by a VPN.

use cnm_tests::Sandbox;
use cnm_tests::cluster::{Cluster, Node};

use super::underlay::vxlan_packets;
use super::web;

/// Returns the `unreachable` fallback routes, as `ip route` prints them.
#[track_caller]
fn unreachable_routes(host: &Node) -> Vec<String> {
    let routes = ["ip -4", "ip -6"].map(|ip| host.run(&format!("{ip} route show type unreachable")));
    let words = |line: &str| {
        line.replace("dev lo ", "").replace("proto kernel ", "").replace(" pref medium", "").trim().to_owned()
    };
    routes.iter().flat_map(|text| text.lines()).map(words).collect()
}

/// Returns the number of VXLAN packets that leave the host while a container looks for `missing`.
///
/// Each call needs another address, because the kernel sends only three ARP requests for an address in three seconds.
#[track_caller]
fn count_sent_packets(cluster: &Cluster, container: &Sandbox, missing: &str) -> usize {
    let mut capture = cluster.router().capture();
    container.assert_cannot_reach(missing);
    vxlan_packets(&mut capture, 4789).len()
}

/// The kernel would otherwise send the VXLAN packets by the default route, in clear text.
#[test]
fn no_packets_are_sent_while_the_interface_of_the_vpn_is_down() {
    for (own, peer) in [("10.8.0.1/24", "10.8.0.2"), ("10.8.0.1/32", "10.8.0.2"), ("fd00:8::1/64", "fd00:8::2")] {
        let cluster = Cluster::with_hosts(1);
        let host = cluster.host(1);
        host.ip_batch(&["tuntap add vpn0 mode tun", &format!("addr add {own} dev vpn0"), "link set vpn0 up"]);
        if own.ends_with("/32") {
            host.run(&format!("ip route add {peer} dev vpn0"));
        }
        let conf = web().conf(&cluster, host).without("local").with("underlay", "vpn0").with("peers", [peer]);
        let (container, result) = host.attach(&conf, "one");
        let conf = conf.prev_result(&result);
        host.run("ip link set vpn0 down");
        assert_eq!(count_sent_packets(&cluster, &container, "10.1.2.98"), 0, "{own}");

        let routes = unreachable_routes(host);
        assert_eq!(routes.len(), 1, "{routes:?}");
        host.run(&format!("ip route del {}", routes[0]));
        assert!(count_sent_packets(&cluster, &container, "10.1.2.99") > 0, "{own}: the test sees no packets at all");
        host.run(&format!("ip route add {}", routes[0]));
        host.del(&conf, &container).succeeds_silently();
        assert_eq!(unreachable_routes(host), [""; 0]);
    }
}
