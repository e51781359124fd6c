//! An uplink that appears after IPv6 forwarding was enabled.

use cnm_tests::{Watcher, eventually};

use crate::test_host::TestHost;

const ACCEPT_RA: &str = "net/ipv6/conf/eth0/accept_ra";

/// Creates a host with a container that has IPv6.
fn host_with_container(prepare: impl FnOnce(&TestHost)) -> TestHost {
    let host = TestHost::new();
    prepare(&host);
    host.cnm("network create --subnet 10.80.0.0/24 --subnet fd00:80::/64 web");
    host.cnm("sandbox add one");
    host.cnm("connect web one");
    host
}

#[test]
fn status_reports_a_later_uplink_and_repair_sends_router_solicitations() {
    let host = host_with_container(|host| host.set_sysctl("net/ipv6/conf/default/accept_dad", "0"));
    let outside = host.outside();
    host.run("ip link add other type veth peer name to-container");
    let status = host.run_cnm("status");
    let text = String::from_utf8_lossy(&status.stdout);
    assert!(!status.status.success() && text.contains("router advertisements on eth0 are ignored"), "{text}");

    // The outside machine's own router solicitations would be captured, too.
    outside.set_sysctl("net/ipv6/conf/eth0/accept_ra", "0");
    outside.run("nft add table ip6 t ; add chain ip6 t c { type filter hook prerouting priority 0 ; }");
    outside.run("nft add rule ip6 t c iif eth0 ip6 hoplimit 255 icmpv6 type nd-router-solicit counter");
    outside.set_sysctl("net/ipv6/conf/all/forwarding", "1");
    assert!(host.cnm("repair").contains("eth0 accepts router advertisements"));
    assert_eq!([ACCEPT_RA, "net/ipv6/conf/other/accept_ra"].map(|key| host.sysctl(key)), ["2", "1"]);
    eventually("the router is asked", || {
        let counter = outside.run("nft list table ip6 t");
        if counter.contains("packets 0") { Err(counter) } else { Ok(()) }
    });
    host.cnm("status");
}

#[test]
fn the_watcher_lets_a_later_uplink_accept_router_advertisements() {
    let host = host_with_container(|_| {});
    let watcher = Watcher::start(&host, "/run/conf");
    let _outside = host.outside();
    watcher.wait_for("eth0 accepts router advertisements");
    assert_eq!(host.sysctl(ACCEPT_RA), "2");
}

#[test]
fn a_later_uplink_is_not_changed_if_the_administrator_has_enabled_forwarding() {
    let host = host_with_container(|host| host.set_sysctl("net/ipv6/conf/all/forwarding", "1"));
    let _outside = host.outside();
    host.cnm("repair");
    host.cnm("status");
    assert_eq!(host.sysctl(ACCEPT_RA), "1");
}
