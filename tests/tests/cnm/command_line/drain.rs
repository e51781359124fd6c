//! `cnm drain` on one host: what it does before it returns, and what it says that it cannot do.

use std::net::{IpAddr, Ipv4Addr};

use crate::test_host::TestHost;

const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

/// Drains a container, and returns the warnings. The output must promise no new connections only if there are none.
#[track_caller]
fn drain(host: &TestHost, container: &str) -> String {
    let finished = host.run_cnm(&format!("drain {container}"));
    let promises = finished.expect_success().contains("it gets no new connections");
    assert_eq!(promises, finished.error_text().is_empty(), "{finished:?}");
    finished.error_text()
}

#[test]
fn each_way_by_which_connections_still_arrive_is_named() {
    let host = TestHost::new();
    let sandboxes = ["one", "two", "plain"].map(|name| host.sandbox(name));
    host.cnm("network create shop");
    host.cnm("network create --disable-dns nameless");
    host.cnm("connect shop one --alias api --alias db -p 8080:80");
    host.cnm("connect shop two --alias API");
    host.cnm("connect nameless plain");
    host.run(&format!("ip link add foreign type veth peer name eth5 netns {}", sandboxes[0].path()));
    sandboxes[0].run("ip address add 172.30.0.2/24 dev eth5");

    let warnings = drain(&host, "one");
    for words in ["connections for db in shop", "its published port 8080/tcp", "at 172.30.0.2, which is in none"] {
        assert!(warnings.contains(words), "{warnings}");
    }
    let warnings = drain(&host, "plain");
    assert!(warnings.contains("in nameless, because cnm has no DNS name for it"), "{warnings}");
    host.cnm("disconnect nameless plain");
    host.cnm("connect shop plain");
    assert!(drain(&host, "plain").contains("shares no name with another container"));
    host.cnm("drain --undo one");
    assert_eq!(drain(&host, "two"), "");
}

#[test]
fn the_rules_of_virtual_addresses_have_changed_or_the_command_warns() {
    let host = TestHost::new();
    let [_one, _two, _three, client] = ["one", "two", "three", "client"].map(|name| host.sandbox(name));
    host.cnm("network create --subnet 10.80.0.0/24 shop");
    for name in ["one", "two", "three"] {
        host.cnm(&format!("connect shop {name} --alias api"));
    }
    host.cnm("connect shop client");
    client.resolve(RESOLVER, "api.vip.internal").expect("a response");

    assert_eq!(drain(&host, "one"), "");
    let rules = client.run("nft list table inet cnm-services");
    assert!(!rules.contains("10.80.0.2") && rules.contains("10.80.0.3"), "{rules}");

    host.kill_processes("cnm-resolver");
    let warnings = drain(&host, "two");
    assert!(warnings.contains("cnm-resolver is not running; run `cnm repair`"), "{warnings}");
}
