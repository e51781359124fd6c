//! A container in a network with lists and in one without, in both orders.

use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use cnm_tests::connectivity::allow_lists::{ALLOW_FROM, assert_open, assert_refused};
use cnm_tests::connectivity::{Connection, NamedServer, keep_connections_opened_during, open_connections_during};
use cnm_tests::{Conf, Sandbox, Watcher, eventually};
use serde_json::json;

use super::{DRIVERS, FILE, Site};
use crate::test_host::cnm_program;

const TIMEOUT: Duration = Duration::from_secs(2);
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
fn allow_from_guards_the_ports_in_iptables_of_a_networks_first_container() {
    let site = Site::new();
    let app = site.sandbox("app");
    let ports = json!({"portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]});
    // Call the plugins as a CNI runtime does: `cnm connect` would publish the port again.
    for (network, subnet, ifname) in [("front", "10.96.0.0/24", "eth0"), ("office", "10.97.0.0/24", "eth1")] {
        let add = |conf: &Conf| site.call("ADD", conf, &app).ifname(ifname).run().result();
        let mut bridge = Conf::bridge(network).subnet(subnet).with("isGateway", true);
        let mut firewall = Conf::new("firewall", network);
        if network == "front" {
            bridge = bridge.with_nat();
        } else {
            firewall = firewall.with("allowFrom", json!(["10.1.2.20"]));
        }
        let result = add(&bridge);
        let portmap = Conf::new("portmap", network).with("backend", "iptables").with("runtimeConfig", ports.clone());
        add(&portmap.prev_result(&result));
        add(&firewall.prev_result(&result));
    }
    let rules = site.run("nft list map inet cnm allow_tcp_ports");
    assert!(rules.contains("8080"), "{rules}");

    let _server = app.echo_on(80);
    assert_refused(&site.around.lan.router, &["10.1.2.10:8080"]);
}

#[test]
fn a_port_that_allow_from_cannot_guard_for_lack_of_its_family_is_refused() {
    let site = Site::new();
    let _app = site.sandbox("app");
    site.cnm("create --subnet 10.96.0.0/24 -o allowFrom=10.1.2.20 office");
    site.assert_refuses("connect office app -p [::]:8081:80", "cannot guard port 8081 at ::");

    site.write_file(
        "/run/request",
        json!({
            "container_id": "app", "container_name": "app", "network_options": {"interface_name": "eth0"},
            "port_mappings": [{"host_ip": "fd00:1:2::10", "host_port": 8081, "container_port": 80}],
            "network": {"name": "shop", "id": "1".repeat(64), "subnets": [{"subnet": "10.97.0.0/24"}],
                "options": {"allowFrom": "10.1.2.20"}},
        })
        .to_string(),
    );
    site.run(&format!("ln -s {} /run/cnm-bridge", cnm_program()));
    let line = format!("CNI_PATH={} /run/cnm-bridge setup /run/netns/app </run/request", site.plugins().directory());
    let output = site.start("sh", &["-c", &line]).finish().text();
    assert!(output.contains("cannot guard port 8081 at fd00:1:2::10"), "{output}");

    site.cnm_warnings("connect office app -p 0.0.0.0:8081:80 -p [::]:8081:80");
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
fn a_port_follows_the_default_route_with_each_backend_and_after_the_watchers_repair() {
    for backend in ["nftables", "iptables"] {
        let site = Site::new();
        for file in [FILE, "/run/conf/zz-other.conflist"] {
            let portmap = format!(r#""type": "portmap", "backend": "{backend}""#);
            site.write_file(file, site.read_file(file).unwrap().replace(r#""type": "portmap""#, &portmap));
        }
        site.set_list("allowFrom", "");
        let app = connect(&site, ["box", "other"]);
        let listener = app.enter(|| TcpListener::bind("0.0.0.0:80")).unwrap();
        let find_target = || {
            site.around.lan.station.enter(|| TcpStream::connect_timeout(&PORTS[1].parse().unwrap(), TIMEOUT)).ok()?;
            Some(listener.accept().unwrap().0.local_addr().unwrap().ip().to_string())
        };
        assert_eq!(find_target().as_deref(), Some("10.94.0.2"));

        site.apply_list("allowTo", "none");
        assert_eq!(find_target().as_deref(), Some("10.95.0.2"), "{backend}");
        site.cnm("check box app");

        let _watcher = Watcher::with_path(&site, "/run/conf", site.plugins().directory());
        site.run("nft flush ruleset");
        eventually("the port leads to the gateway", || match find_target() {
            Some(target) if target == "10.95.0.2" => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
}

#[test]
fn status_is_content_with_a_restricted_network_beside_a_closed_internal_one() {
    let site = Site::new();
    site.cnm("create --internal inner");
    let _app = connect(&site, ["box", "inner"]);
    assert!(site.cnm_json("status")["warnings"].to_string().contains("give that network allowTo=none"));
    site.cnm("network update inner -o allowTo=none");
    assert_eq!(site.cnm_json("status")["warnings"], json!([]));

    let _hidden = site.connect("inner", "hidden", "-p 9000:80");
    site.cnm("connect other hidden");
    assert!(site.cnm_json("status")["warnings"].to_string().contains("publish it in other"));
}

#[test]
fn the_remedies_for_entries_that_cannot_work_make_them_work() {
    let site = Site::new();
    site.cnm("network update other -o allowTo=10.50.0.1 -o allowFrom=10.1.2.1");
    let app = connect(&site, ["box", "other"]);
    let _server = app.echo_on(80);
    assert_refused(&app, &["10.50.0.1:80"]);

    let warnings = site.cnm_json("status")["warnings"].clone();
    let details = warnings.as_array().unwrap().iter().filter_map(|warning| warning["details"].as_str());
    let remedies = Vec::from_iter(details.filter_map(|text| text.split('`').nth(1)?.strip_prefix("cnm ")));
    assert_eq!(remedies.len(), 3, "{warnings}");
    for remedy in remedies {
        site.cnm(&remedy.replace('\'', ""));
    }
    assert_open(&app, &["10.50.0.1:80"]);
    assert_refused(&app, &["100.64.0.1:80"]);
    assert_open(&site.around.lan.station, &PORTS);
    assert_open(&site.around.lan.router, &PORTS);
    assert!(!site.cnm("status").contains("--add"));
}

#[test]
fn no_advice_for_an_internal_network_leads_around_its_list() {
    let site = Site::new();
    let cause = "git.example in allowTo cannot work, because the network is internal";
    assert!(site.cnm_warnings("create --internal -o allowTo=git.example,host jobs").contains(cause));
    let _job = site.connect("jobs", "job", "");
    assert!(Vec::from_iter(site.cnm("status").split_whitespace()).join(" ").contains(cause));
    for server in ["git.example:443", "198.51.100.2:80"] {
        site.assert_reports(&format!("trace job {server}"), "jobs again without internal and with allowFrom=none");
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

#[test]
fn a_udp_client_that_the_first_network_has_not_answered_follows_the_port() {
    let site = Site::new();
    let station = &site.around.lan.station;
    site.cnm("create -o no_default_route=true inner");
    let app = site.connect("inner", "app", "-p 8090:80/udp");
    let _server = app.echo_on(80);
    let client = station.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    client.connect(PORTS[0]).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client.send(b"?").unwrap();
    client.recv(&mut [0; 64]).expect_err("the container has no route to the client");
    assert!(site.run("cat /proc/net/nf_conntrack").contains("dport=8090"));

    site.cnm("connect other app -p 8090:80/udp");

    client.send(b"?").unwrap();
    client.recv(&mut [0; 64]).expect("a response");
}

/// Connects a container to `order`, in which the network `inner` has these `options`.
#[track_caller]
fn assert_connections_outlast_a_repair(options: &str, order: [&str; 2]) {
    let site = Site::new();
    site.cnm(&format!("create {options} inner"));
    let app = connect(&site, order);
    let _server = NamedServer::start(&app, 80, "app");
    let connection = Connection { client: &site.around.lan.station, target: PORTS[0].parse().unwrap(), server: "app" };

    site.run("nft flush ruleset");
    let outcome = keep_connections_opened_during(&connection, || drop(site.cnm("repair")));

    assert_eq!(outcome, Ok(()), "{options} {order:?}");
}

#[test]
fn a_connection_that_opens_during_a_repair_outlasts_it() {
    for order in [["inner", "other"], ["other", "inner"]] {
        assert_connections_outlast_a_repair(&format!("--internal -o allowFrom={ALLOW_FROM}"), order);
    }
}

#[test]
fn no_other_client_connects_during_a_repair() {
    // `ptp` ignores the key `internal`, with which it connects no further container.
    for (driver, has_key_internal) in [(DRIVERS[0], false), (DRIVERS[1], false), (DRIVERS[1], true)] {
        for order in ORDERS {
            let site = Site::with_driver(driver);
            let app = connect(&site, order);
            if has_key_internal {
                site.edit("ptp", |ptp| ptp["internal"] = json!(true));
                site.save_file_with_results("box");
            }
            let _server = NamedServer::start(&app, 80, "app");
            let router = &site.around.lan.router;
            let connection = Connection { client: router, target: PORTS[0].parse().unwrap(), server: "app" };

            site.run("nft flush ruleset");
            let streams = open_connections_during(&connection, || drop(site.cnm("repair")));

            assert_eq!(streams.len(), 0, "{driver} {order:?}, internal: {has_key_internal}");
            assert_open(&site.around.lan.station, &PORTS);
            assert_refused(router, &PORTS);
        }
    }
}

mod slow {
    use super::{ALLOW_FROM, assert_connections_outlast_a_repair};

    #[test]
    fn connections_outlast_a_repair_beside_each_kind_of_network() {
        let listed = format!("-o allowFrom={ALLOW_FROM}");
        for options in [
            "--internal".to_owned(),
            format!("--internal {listed}"),
            "--internal -o allowTo=none".to_owned(),
            format!("-o no_default_route=true {listed}"),
            format!("-o allowTo=none {listed}"),
            listed,
        ] {
            for order in [["inner", "other"], ["other", "inner"], ["inner", "box"], ["box", "inner"]] {
                assert_connections_outlast_a_repair(&options, order);
            }
        }
    }
}
