//! What the entries allow.

use std::net::{IpAddr, Ipv4Addr};

use cnm_tests::Firewalld;
use cnm_tests::connectivity::allow_lists::{assert_open, assert_refused};
use serde_json::json;

use super::{DRIVERS, FILE, Site};

#[track_caller]
fn assert_lists_hold(site: &Site) {
    let app = site.app();
    let peer = site.connect("box", "peer", "");
    let admin = site.connect("other", "admin", "-p 9090:80");
    site.around.assert_both_lists(site, [&app, &peer, &admin]);

    site.cnm("disconnect box app");
    site.around.assert_allow_to(&peer);
    site.cnm("check box peer");
    site.cnm("disconnect box peer");
    site.assert_no_lists();
}

#[test]
fn the_lists_hold_for_bridge_and_ptp_with_both_backends() {
    for (driver, kind) in DRIVERS.into_iter().zip(["bridge", "ptp"]) {
        for backend in ["nftables", "iptables"] {
            let site = Site::with_driver(driver);
            for (plugin, key) in [(kind, "ipMasqBackend"), ("portmap", "backend"), ("firewall", "backend")] {
                site.edit(plugin, |conf| conf[key] = json!(backend));
            }
            assert_lists_hold(&site);
        }
    }
}

#[test]
fn the_lists_hold_where_iptables_drops_and_filters_bridges_as_with_docker() {
    let site = Site::new();
    for program in ["iptables", "ip6tables"] {
        site.run(&format!("{program} -N DOCKER-USER"));
        site.run(&format!("{program} -P FORWARD DROP"));
        site.set_sysctl(&format!("net/bridge/bridge-nf-call-{program}"), "1");
    }
    assert_lists_hold(&site);
}

mod real_programs {
    use super::*;

    #[test]
    fn the_lists_hold_beside_firewalld() {
        let site = Site::new();
        let _firewalld = Firewalld::start(&site);
        assert_lists_hold(&site);
    }
}

#[test]
fn the_lists_follow_the_reference_bridge_and_ptp() {
    for kind in ["bridge", "ptp"] {
        let site = Site::new();
        site.run(&format!("cp /usr/lib/cni/{kind} /run/plugins/reference"));
        site.edit("bridge", |conf| conf["type"] = json!("reference"));
        site.write_file(FILE, site.read_file(FILE).unwrap().replace("1.1.0", "1.0.0"));
        let app = site.app();
        site.around.assert_allow_to(&app);
        site.cnm("disconnect box app");
        site.assert_no_lists();

        site.cnm("connect box app");
        site.run("nft delete table inet cnm");
        site.cnm("disconnect box app");
        site.assert_no_lists();
    }
}

#[test]
fn ports_and_protocols_limit_each_kind_of_entry() {
    let site = Site::new();
    site.set_list(
        "allowTo",
        "internet:80,host:5000-9090,10.1.2.77/24:80/udp,10.1.2.20:1-100/udp,[fd00:1:2::20]:80,10.50.0.0/16",
    );
    let app = site.app();
    let admin = site.connect("other", "admin", "-p 9090:80 -p 9091:80");
    let _server = admin.echo_on(80);
    assert_open(&app, &["198.51.100.2:80", "10.94.0.1:5432", "[2001:db8:7::10]:5432", "203.0.113.10:9090"]);
    assert_open(&app, &["[fd00:1:2::20]:80", "10.50.0.1:5432"]);
    assert_refused(&app, &["198.51.100.2:5432", "203.0.113.10:80", "203.0.113.10:9091", "10.1.2.20:80"]);
    assert_refused(&app, &["[fd00:1:2::20]:5432", "10.1.2.20:5432", "10.95.0.2:80"]);
    assert!(app.query_udp("10.1.2.20:80").is_some() && app.query_udp("198.51.100.2:80").is_none());
    app.assert_reaches("10.50.0.1");
    app.assert_cannot_reach("198.51.100.2");
}

#[test]
fn a_connection_between_two_networks_needs_both_lists() {
    let site = Site::new();
    site.cnm("create --subnet 10.96.0.0/24 -o allowTo=host:8080 front");
    let client = site.connect("front", "client", "");
    let app = site.connect("box", "app", "-p 8080:80 -p 8081:80");
    let _server = app.echo_on(80);
    assert_refused(&client, &["10.1.2.10:8080"]);
    site.apply_list("allowFrom", "10.96.0.0/24");
    assert_open(&client, &["10.1.2.10:8080"]);
    assert_refused(&client, &["10.1.2.10:8081"]);
}

#[test]
fn with_none_ports_and_container_names_work_but_no_query_is_forwarded() {
    const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
    let site = Site::new();
    let _upstream = site.around.lan.router.start_dns_server(Ipv4Addr::new(198, 51, 100, 2));
    site.edit("bridge", |conf| conf["dns"] = json!({"nameservers": ["10.1.2.1"]}));
    site.set_list("allowTo", "none");
    let app = site.app();
    let _server = app.echo_on(80);
    assert_open(&site.around.lan.station, &["10.1.2.10:8080"]);
    assert_refused(&app, &["198.51.100.2:80", "10.94.0.1:80"]);
    let resolves = |name| app.resolve_patiently((RESOLVER, 53), name).is_ok_and(|addresses| !addresses.is_empty());
    assert!(resolves("app"));
    assert!(!resolves("one.example"));

    site.apply_list("allowTo", "internet");
    assert!(resolves("two.example"));
    site.apply_list("allowTo", "none");
    assert!(!resolves("three.example"));
}

#[test]
fn lists_of_ten_thousand_entries_work() {
    let site = Site::new();
    let filler =
        |suffix| String::from_iter((2..10_000).map(|n| format!("172.20.{}.{}{suffix},", n / 100, n % 100 * 2)));
    site.set_list("allowTo", &(filler(":443") + "internet,10.1.2.20:5432"));
    site.set_list("allowFrom", &(filler("") + "10.1.2.20,10.1.2.21"));
    assert_lists_hold(&site);
}

#[test]
fn a_network_without_the_keys_has_no_rules_for_them() {
    let site = Site::new();
    let _admin = site.connect("other", "admin", "-p 9090:80");
    let rules = site.run("nft list ruleset");
    assert!(!rules.contains("allow-") && !rules.contains("allow_"), "{rules}");
}
