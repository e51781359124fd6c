//! A container in a network with lists and in one without, in both orders.

use cnm_tests::Sandbox;
use cnm_tests::connectivity::allow_lists::{ALLOW_FROM, assert_open, assert_refused};
use serde_json::json;

use super::{DRIVERS, Site};

const ORDERS: [[&str; 2]; 2] = [["box", "other"], ["other", "box"]];
const PORTS: [&str; 4] = ["10.1.2.10:8090", "10.1.2.10:8080", "10.1.2.10:8081", "10.1.2.10:7000"];

/// Publishes the ports in each network, as runtimes do.
fn connect(site: &Site, networks: [&str; 2]) -> Sandbox {
    let app = site.sandbox("app");
    for network in networks {
        site.cnm(&format!(
            "connect {network} app -p 8080:80 -p 8081:80 -p 8090:80 -p 8090:80/udp -p 10.1.2.10:7000:80"
        ));
    }
    app
}

#[track_caller]
fn assert_only_the_station_connects(site: &Site) {
    let lan = &site.around.lan;
    assert_open(&lan.station, &PORTS);
    assert!(lan.station.query_udp(PORTS[0]).is_some());
    assert_refused(&lan.router, &PORTS);
    assert_open(site, &["127.0.0.1:8080"]);
}

#[test]
fn allow_from_holds_for_a_port_in_whichever_network_it_ends() {
    for (driver, order) in DRIVERS.into_iter().flat_map(|driver| ORDERS.map(|order| (driver, order))) {
        let site = Site::with_driver(driver);
        let app = connect(&site, order);
        let admin = site.connect("other", "admin", "-p 8082:80 -p 203.0.113.10:7000:80");
        site.around.lan.router.run("ip route add 203.0.113.10 via 10.1.2.10");
        let _servers = [app.echo_on(80), admin.echo_on(80)];
        assert_only_the_station_connects(&site);
        assert_open(&site.around.lan.router, &["10.1.2.10:8082", "203.0.113.10:7000"]);

        site.write_file("/run/saved.nft", format!("flush ruleset\n{}", site.run("nft list ruleset")));
        for damage in [
            "flush chain inet cnm allow-ports",
            "flush chain inet cnm allow-forward-ports",
            "-f /run/saved.nft",
            "flush ruleset",
        ] {
            site.run(&format!("nft {damage}"));
            site.cnm("repair");
            assert_only_the_station_connects(&site);
        }
        site.cnm("status");

        site.cnm("disconnect box app");
        assert_open(&site.around.lan.router, &PORTS);
        site.assert_no_lists();
    }
}

#[test]
fn a_port_follows_a_changed_list_and_is_free_after_its_container() {
    for backend in ["nftables", "iptables"] {
        let site = Site::new();
        site.edit("portmap", |portmap| portmap["backend"] = json!(backend));
        site.set_list("allowFrom", "");
        let _peer = site.connect("box", "peer", "");
        let app = connect(&site, ["other", "box"]);
        let _server = app.echo_on(80);
        let router = &site.around.lan.router;
        assert_open(router, &PORTS);

        site.apply_list("allowFrom", ALLOW_FROM);
        assert_refused(router, &PORTS);
        site.cnm("disconnect box app");
        assert_open(router, &PORTS);
    }
}

#[test]
fn the_default_route_and_the_ports_avoid_a_network_that_allows_nothing() {
    for order in ORDERS {
        let site = Site::new();
        site.set_sysctl("net/ipv4/conf/all/rp_filter", "1");
        site.set_list("allowTo", "none");
        let app = connect(&site, order);
        let _server = app.echo_on(80);
        for _ in 0..2 {
            assert_open(&app, &["198.51.100.2:80"]);
            assert_only_the_station_connects(&site);
            site.cnm("check box app");
            site.run("nft flush ruleset");
            site.cnm("repair");
        }
    }
}

#[test]
fn an_explicit_metric_or_priority_wins_against_the_lists() {
    let site = Site::new();
    site.cnm("create -o allowTo=none -o metric=5 chosen");
    site.set_list("allowTo", "none");
    for (network, options) in [("chosen", ""), ("box", "--gw-priority 1")] {
        let name = format!("in-{network}");
        let app = site.connect(network, &name, options);
        site.cnm(&format!("connect other {name}"));
        assert_refused(&app, &["198.51.100.2:80"]);
    }
}

#[test]
fn status_accepts_an_internal_network_whose_router_is_a_container() {
    let site = Site::new();
    site.cnm("create --internal --subnet 10.7.0.0/24 --route 0.0.0.0/0,10.7.0.9 inner");
    let _app = site.connect("inner", "app", "");
    assert!(site.cnm("status").contains("no problems"));
}

#[test]
fn the_default_route_leaves_a_network_that_an_update_closes() {
    let site = Site::new();
    let app = connect(&site, ["box", "other"]);
    let _server = app.echo_on(80);
    site.cnm("network update box -o allowTo=none");
    assert_open(&app, &["198.51.100.2:80"]);
    assert_only_the_station_connects(&site);
    site.cnm("status");
}
