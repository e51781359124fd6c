//! Leases that are refused, expire or change.

use std::net::{IpAddr, Ipv4Addr};

use cnm_tests::{Conf, Watcher, eventually};
use serde_json::{Value, json};

use super::kill_daemon;
use super::scripted::{DURATION, NETWORKS, Scripted, T1, wait_for_routes};
use crate::dhcp::network;
use crate::dhcp::server::{DISCOVER, RELEASE, REQUEST};

const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
const SUBNET_ROUTE: &str = "10.1.2.0/24 dev eth0 proto kernel scope link src 10.1.2.100";

#[test]
fn after_a_nak_the_old_address_is_requested_again() {
    let site = Scripted::new();
    let (one, conf) = site.attach("one");
    one.run("ip route add 192.0.2.0/24 via 10.1.2.20 metric 5");

    site.server.change(|server| server.refuses_all = true);
    assert_eq!(site.server.wait_for(DISCOVER, 1)[0].options[&50], [10, 1, 2, 100]);
    wait_for_routes(&one, "main", &[]);
    site.host.check(&conf, &one).fails_with(100, &["the lease of 10.1.2.100 has ended"]);

    // The next daemon knows which routes the container had.
    kill_daemon(&site.host);
    site.server.change(|server| server.refuses_all = false);
    site.wait_until_intact(&conf, &one);
    let own_route = "192.0.2.0/24 via 10.1.2.20 dev eth0 metric 5";
    wait_for_routes(&one, "main", &["default via 10.1.2.1 dev eth0", SUBNET_ROUTE, own_route]);
    one.assert_reaches("198.51.100.2");
}

#[test]
fn an_expired_lease_is_reported_and_requested_until_a_server_answers() {
    let site = Scripted::new();
    site.server.change(|server| server.set_seconds(DURATION, 6));
    let (one, conf) = site.attach("one");

    site.server.change(|server| server.is_silent = true);
    site.server.wait_for(DISCOVER, 2);
    site.wait_for_log("eth0 of one in lan: the lease of 10.1.2.100 has expired");
    site.host.check(&conf, &one).fails_with(100, &["the lease of 10.1.2.100 has ended"]);
    site.host.status(&conf).succeeds_silently();
    site.host.status_of_containers(&conf).fails_with(51, &["eth0 of one in lan", "has ended"]);
    // Another machine may have the address by now.
    site.repair_host(&conf, &one).fails_with(100, &["has ended"]);
    wait_for_routes(&one, "main", &[]);

    site.server.change(|server| {
        server.set_seconds(DURATION, 3600);
        server.is_silent = false;
    });
    site.wait_until_intact(&conf, &one);
    site.wait_for_log("the server has confirmed 10.1.2.100/24");
    one.assert_reaches("198.51.100.2");
}

#[test]
fn routes_and_names_follow_a_new_address() {
    let site = Scripted::new();
    site.cnm("create -d macvlan -o parent=eth0 -o metric=7 --ipam-driver dhcp lan");
    let web = site.host.sandbox("web");
    site.cnm("connect lan web");

    site.lan.router.run("ip addr add 10.1.3.1/24 dev eth0");
    site.server.change(|server| {
        server.address = [10, 1, 3, 50];
        server.options.insert(3, vec![10, 1, 3, 1]);
    });
    let routes =
        ["default via 10.1.3.1 dev eth0 metric 7", "10.1.3.0/24 dev eth0 proto kernel scope link src 10.1.3.50"];
    let assert_followed = || {
        wait_for_routes(&web, "main", &routes);
        eventually("the name has the new address", || match web.resolve(RESOLVER, "web") {
            Ok(addresses) if addresses == [IpAddr::from([10, 1, 3, 50])] => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    assert_followed();
    web.assert_reaches("198.51.100.2");

    // The watcher restores the names with the new address, and CHECK still reports the change.
    site.server.wait_for_renewal();
    site.host.run("rm /run/cnm-dns/networks/lan");
    let watcher = Watcher::start(&site.host, NETWORKS);
    watcher.wait_for("repaired 1 connection");
    assert_followed();
    let error = site.host.try_run(&site.cnm_line("check lan web")).error_text();
    assert!(error.contains("has changed the address of eth0 from 10.1.2.100 to 10.1.3.50"), "{error}");

    let repaired = site.cnm("repair");
    assert!(repaired.contains("from 10.1.2.100/24 to 10.1.3.50/24"), "{repaired}");
    site.cnm("check lan web");
    assert_followed();
    site.cnm("disconnect lan web");
    assert_eq!(site.server.wait_for(RELEASE, 1)[0].address, Ipv4Addr::new(10, 1, 3, 50));
}

#[test]
fn repair_moves_a_published_port_to_the_new_address() {
    let site = Scripted::new();
    for line in ["link add br-lan up type bridge", "addr flush dev eth0", "link set eth0 master br-lan"] {
        site.host.run(&format!("ip {line}"));
    }
    site.host.run("ip addr add 10.1.2.10/24 dev br-lan");
    site.cnm("create -o com.docker.network.bridge.name=br-lan --ipam-driver dhcp lan");
    let web = site.host.sandbox("web");
    let _echo = web.echo_on(80);
    site.cnm(r#"connect lan web --cap {"portMappings":[{"hostPort":8080,"containerPort":80,"protocol":"tcp"}]}"#);

    site.server.change(|server| server.address = [10, 1, 2, 150]);
    site.wait_for_log("changed the address from 10.1.2.100/24 to 10.1.2.150/24");
    site.server.wait_for_renewal();
    site.cnm("repair");
    assert!(site.host.query_tcp("10.1.2.10:8080").is_some());

    site.cnm("disconnect lan web");
    let rules = site.host.run("nft list ruleset");
    assert!(!rules.contains("10.1.2.100") && !rules.contains("10.1.2.150"), "{rules}");
}

#[test]
fn a_renewal_changes_the_routes() {
    let site = Scripted::new();
    let (one, _) = site.attach("one");
    site.server.change(|server| drop(server.options.insert(121, vec![0, 10, 1, 2, 20, 8, 11, 10, 1, 2, 1])));
    wait_for_routes(
        &one,
        "main",
        &["default via 10.1.2.20 dev eth0", SUBNET_ROUTE, "11.0.0.0/8 via 10.1.2.1 dev eth0"],
    );
    site.server.change(|server| drop(server.options.remove(&121)));
    wait_for_routes(&one, "main", &["default via 10.1.2.1 dev eth0", SUBNET_ROUTE]);
    assert!(site.server.received(DISCOVER).is_empty());
}

#[test]
fn the_table_of_sbr_follows_a_new_address() {
    let site = Scripted::new();
    let (one, result) = site.host.attach(&network(), "one");
    site.host.add_chained(&Conf::new("sbr", "lan"), &one, &result).succeeds();

    site.server.change(|server| server.address = [10, 1, 2, 150]);
    eventually("the rule has the new address", || {
        let rules = one.run("ip -4 rule");
        if rules.contains("from 10.1.2.150 lookup 100") && !rules.contains(".100") { Ok(()) } else { Err(rules) }
    });
    wait_for_routes(&one, "100", &["default via 10.1.2.1 dev eth0", "10.1.2.0/24 dev eth0 scope link src 10.1.2.150"]);
    wait_for_routes(&one, "main", &[]);
    site.lan.station.assert_reaches("10.1.2.150");
}

#[test]
fn the_nak_of_another_server_is_ignored() {
    let site = Scripted::new();
    site.server.change(|server| server.has_rival = true);
    let (one, conf) = site.attach("one");
    site.server.change(|_| {});
    site.server.wait_for(REQUEST, 2);
    assert!(site.server.received(DISCOVER).is_empty());
    site.host.check(&conf, &one).succeeds_silently();
}

#[test]
fn a_refused_client_pauses() {
    let site = Scripted::new();
    site.server.change(|server| server.refuses_all = true);
    let _daemon = site.start_daemon("", "-resendtimeout 5s");
    site.host.add(&network(), &site.host.sandbox("one")).fails_with(999, &["has refused the address"]);
    // The client backs off: it sends DHCPDISCOVER after 0, 1 and 3 seconds.
    assert!(site.server.received(DISCOVER).len() <= 3);
}

#[test]
fn a_renamed_port_of_a_bridge_keeps_its_lease() {
    let site = Scripted::new();
    let (one, _) = site.attach("one");
    let mac = site.server.received(DISCOVER)[0].mac.clone();
    // Rename the interface and make it a bridge port, as KubeVirt does.
    one.ip_batch(&[
        "link set eth0 down",
        "addr flush dev eth0",
        "link set eth0 name eth0-nic address 02:00:00:00:00:99",
        "link add vm0 up type bridge",
        "link set eth0-nic master vm0 up",
        "link add eth0 type veth peer name unused",
    ]);

    site.server.change(|server| drop(server.options.insert(3, vec![10, 1, 2, 20])));
    site.wait_for_log("the server has changed the routes");
    assert_eq!(site.server.wait_for_renewal().mac, mac);
    // The address belongs to the virtual machine.
    assert!(!one.run("ip -4 addr").contains("10.1.2."));
}

#[test]
fn timers_count_the_time_since_the_boot() {
    let site = Scripted::new();
    site.server.change(|server| server.set_seconds(T1, 1800));
    let (one, conf) = site.attach("one");
    kill_daemon(&site.host);

    // The clock was set forward by years.
    let file = site.lease_file();
    let mut lease: Value = serde_json::from_str(&site.host.read_file(&file).expect("a file")).expect("JSON");
    lease["since"] = json!(1_000_000);
    site.host.write_file(&file, lease.to_string());
    site.host.check(&conf, &one).succeeds_silently();
    kill_daemon(&site.host);

    // The host was suspended until after T1.
    site.server.change(|_| {});
    let _daemon = site.start_daemon("unshare --time --boottime 2000 --fork --kill-child", "");
    assert_eq!(site.server.wait_for(REQUEST, 1)[0].address, Ipv4Addr::new(10, 1, 2, 100));
}
