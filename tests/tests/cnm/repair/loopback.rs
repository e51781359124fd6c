//! The host's loopback addresses after a flush, on a bridge that once had a published port.

use cnm_tests::{Watcher, eventually};

use crate::test_host::TestHost;

#[test]
fn a_repair_closes_the_hosts_loopback_address_although_no_port_is_published() {
    let host = TestHost::new();
    let [_web, vpn] = ["web", "vpn"].map(|name| host.sandbox(name));
    host.cnm("network create --disable-dns --subnet 10.7.0.0/24 shop");
    host.cnm("connect shop web -p 8080:80");
    host.cnm("connect shop vpn");
    host.cnm("disconnect shop web");
    let server = host.echo();
    vpn.set_sysctl("net/ipv4/conf/eth0/route_localnet", "1");
    vpn.ip_batch(&["address flush dev lo", "route add 127.0.0.1 via 10.7.0.1"]);
    let is_open = || vpn.query_tcp(("127.0.0.1", server.port())).is_some();
    assert!(!is_open());

    host.run("nft flush ruleset");
    host.cnm("repair shop");
    assert!(is_open());
    assert!(host.run_cnm("repair --dry-run").text().contains("the host's 127.0.0.1 are missing"));
    host.cnm("repair");
    assert!(!is_open());
    assert!(!host.cnm("repair --dry-run").contains("127.0.0.1"));

    let _watcher = Watcher::with_path(&host, "/run/conf", host.plugins().directory());
    host.run("nft flush ruleset");
    eventually("the watcher closes 127.0.0.1", || if is_open() { Err("it is open".to_owned()) } else { Ok(()) });
}
