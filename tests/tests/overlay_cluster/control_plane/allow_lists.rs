//! `allowTo` and `allowFrom` in an overlay.

use cnm_tests::connectivity::allow_lists::{assert_open, assert_refused};
use cnm_tests::connectivity::listed_names::assert_names_open;
use cnm_tests::eventually;

use super::members::{Member, two_members, wait_until_reached};

const FILE: &str = "/etc/cni/net.d/zz-shop.conflist";

#[test]
fn the_lists_hold_on_each_host_and_for_ingress_and_can_change() {
    let (first, second, lan) = two_members();
    let _servers = [lan.router.echo_on(80), lan.station.echo_on(80), second.echo_on(80)];
    first.cnm("network create -d overlay -o vni=94 -o ingress -o allowTo=internet -o allowFrom=10.1.2.20 shop");
    second.wait_for_network("shop");
    second.cnm("network create -d overlay shop");
    let web = first.sandbox("web");
    let _web_server = web.echo_on(80);
    first.cnm("connect shop web -p 8080:80");

    // The second host has no container yet.
    eventually("the port is published", || lan.station.query_tcp("10.1.2.11:8080").ok_or_else(String::new));
    assert_open(&lan.station, &["10.1.2.10:8080"]);
    assert_open(&second, &["10.1.2.11:8080"]);
    assert_refused(&lan.router, &["10.1.2.10:8080", "10.1.2.11:8080"]);
    let other_gateway = second.addresses("ov94")[0].address.addr();
    // The agents need this ping.
    first.assert_reaches(other_gateway);
    web.assert_cannot_reach(other_gateway);
    web.run(&format!("ip route add 10.1.2.1 via {other_gateway}"));
    assert_refused(&web, &["10.1.2.1:80", &format!("{other_gateway}:80")]);

    let (db, address) = second.connect("shop", "db");
    wait_until_reached(&web, address, "the containers are connected");
    for container in [&web, &db] {
        assert_open(container, &["198.51.100.2:80"]);
        assert_refused(container, &["10.1.2.20:80"]);
    }
    second.wait_for_no_problems();

    second.run("nft flush ruleset");
    assert_eq!(db.query_tcp((other_gateway, 80)), None);
    second.cnm("repair");
    assert_open(&db, &["198.51.100.2:80"]);
    second.wait_for_no_problems();

    let change = |host: &Member| {
        host.write_file(FILE, host.read_file(FILE).expect("a file").replace("\"internet\"", "\"10.1.2.20\""));
        host.cnm("repair");
    };
    change(&first);
    second.wait_for_output("status", "the option `allowTo` is internet on this host");
    web.assert_reaches(address);
    change(&second);
    eventually("the lists are equal", || {
        Some(second.cnm("status")).filter(|text| !text.contains("option `allowTo`")).ok_or_else(String::new)
    });
    second.wait_for_no_problems();

    let mut third = Member::in_lan(&lan, 3);
    third.join(&second);
    for container in [&web, &db, &third.connect("shop", "new").0] {
        assert_open(container, &["10.1.2.20:80"]);
        assert_refused(container, &["198.51.100.2:80"]);
    }
}

#[test]
fn a_long_list_is_compared_but_not_copied() {
    let (first, second, _lan) = two_members();
    let list = String::from_iter((0..8000).map(|n| format!("10.7.{}.{},", n / 100, n % 100)));
    first.cnm(&format!("network create -d overlay -o allowTo={list} shop"));
    eventually("the overlay is known", || {
        let warnings = second.try_cnm("ls").error_text();
        if warnings.contains("too long") { Ok(()) } else { Err(warnings) }
    });
    assert!(second.cnm_fails("network create -d overlay shop").contains("too long to be copied"));
    assert!(second.cnm_fails(&format!("network create -d overlay -o allowTo={list}host shop")).contains("different"));
    second.cnm(&format!("network create -d overlay -o allowTo={list} shop"));
    let (web, _) = first.connect("shop", "web");
    let (_db, address) = second.connect("shop", "db");
    wait_until_reached(&web, address, "the containers are connected");
}

#[test]
fn each_host_learns_the_addresses_of_names_for_itself() {
    let (first, second, lan) = two_members();
    let _servers = (lan.router.echo_on(80), lan.router.start_dns_server([198, 51, 100, 2].into()));
    first.cnm("network create -d overlay -o allowTo=*.pkg.test:80 shop");
    second.wait_for_network("shop");
    for (host, name) in [(&first, "web"), (&second, "db")] {
        host.write_file("/etc/resolv.conf", "nameserver 10.1.2.1\n");
        let (container, _) = host.connect("shop", name);
        assert_refused(&container, &["198.51.100.2:80"]);
        assert_names_open(&container, &["a.pkg.test:80"]);
    }
}
