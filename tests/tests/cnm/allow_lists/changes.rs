//! Changed lists, damaged rules, and the clean-up.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use cnm_tests::connectivity::allow_lists::{ALLOW_TO, assert_open, assert_refused};
use cnm_tests::{Conf, Host, Namespace, Watcher};
use serde_json::json;

use super::{DRIVERS, FILE, Site};

/// Returns the client's and the server's end of a new connection.
pub(super) fn open(client: &Namespace, target: &str, server: &Namespace, port: u16) -> [TcpStream; 2] {
    let listener = server.enter(|| TcpListener::bind(("::", port))).unwrap();
    let ends = [client.enter(|| TcpStream::connect(target)).unwrap(), listener.accept().unwrap().0];
    ends.iter().for_each(|end| end.set_read_timeout(Some(Duration::from_secs(10))).unwrap());
    assert_carries(&ends);
    ends
}

#[track_caller]
pub(super) fn assert_carries([client, server]: &[TcpStream; 2]) {
    for (mut sender, mut receiver) in [(server, client), (client, server)] {
        sender.write_all(b"x").unwrap();
        receiver.read_exact(&mut [0]).unwrap();
    }
}

/// Checks that the next packet of `sender` is answered by a reset.
#[track_caller]
fn assert_ended(mut sender: &TcpStream) {
    let error = sender.write_all(b"x").and_then(|()| sender.read_exact(&mut [0])).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

#[test]
fn a_changed_list_ends_exactly_the_connections_that_it_refuses() {
    for driver in DRIVERS {
        let site = Site::with_driver(driver);
        site.set_list("allowTo", "internet,host,10.1.2.20,fd00:1:2::20");
        site.set_list("allowFrom", "10.1.2.0/24");
        let app = site.app();
        let lan = &site.around.lan;
        let kept = [open(&app, "198.51.100.2:81", &lan.router, 81), open(&lan.station, "10.1.2.10:8080", &app, 80)];
        let to_host = open(&app, "10.1.2.10:81", &site, 81);
        let refused = [(); 2].map(|()| {
            [
                open(&app, "10.1.2.20:81", &lan.station, 81),
                open(&app, "[fd00:1:2::20]:81", &lan.station, 81),
                open(&lan.router, "10.1.2.10:8080", &app, 80),
            ]
        });

        site.set_list("allowTo", "internet");
        site.set_list("allowFrom", "10.1.2.20");
        site.assert_refuses("check box app", "allowTo");
        site.cnm("repair");
        site.cnm("check box app");
        kept.iter().for_each(assert_carries);
        assert_ended(&to_host[0]);
        for (sender, connections) in refused.iter().enumerate() {
            connections.iter().for_each(|ends| assert_ended(&ends[sender]));
        }
        // Only the record of a refusal, which has a source before it, may still have the address.
        assert!(!site.run("nft list ruleset").replace(". fd00:1:2::20", "").contains("fd00:1:2::20"));
    }
}

#[test]
fn a_range_with_a_wrong_end_is_restored() {
    let site = Site::new();
    let app = site.app();
    let sets = site.run("nft list sets inet");
    let set = sets.split_whitespace().find(|word| word.ends_with("-private4")).unwrap();
    site.run(&format!("nft delete element inet cnm {set} {{ 10.0.0.0/8 }}"));
    site.run(&format!("nft add element inet cnm {set} {{ 10.0.0.0/16 }}"));
    assert_open(&app, &["10.50.0.1:80"]);

    site.assert_refuses("check box app", "allowTo");
    site.cnm("repair");
    site.around.assert_allow_to(&app);
}

#[test]
fn lists_are_removed_from_and_added_to_running_containers() {
    for driver in DRIVERS {
        let site = Site::with_driver(driver);
        let containers = [site.app(), site.connect("box", "peer", "")];
        site.set_list("allowFrom", "");
        site.apply_list("allowTo", "");
        site.assert_no_lists();
        let [client, _server] = open(&containers[0], "10.1.2.20:81", &site.around.lan.station, 81);

        site.apply_list("allowTo", ALLOW_TO);
        containers.iter().for_each(|container| site.around.assert_allow_to(container));
        assert_ended(&client);
    }
}

#[test]
fn check_finds_and_repair_undoes_any_damage_to_the_rules() {
    let site = Site::new();
    let app = site.connect("box", "app", "-p 8080:80 -p 8080:80/udp -p 9000-9001:90-91");
    let mut damages = vec!["flush ruleset".to_owned(), "add table inet cnm { flags dormant ; }".to_owned()];
    for line in site.run("nft list table inet cnm").lines() {
        let [kind, name, "{"] = Vec::from_iter(line.split_whitespace())[..] else { continue };
        if kind == "chain" && name.contains("-version-") {
            damages.push(format!("delete chain inet cnm {name}"));
        } else if name.starts_with("allow")
            && !name.contains("nexthops")
            && !name.contains("-refused")
            && !name.starts_with("allow-lists")
        {
            damages.push(format!("flush {kind} inet cnm {name}"));
        }
        if name.ends_with("clients4") {
            damages.push(format!("add element inet cnm {name} {{ 10.1.2.1 }}"));
        }
    }
    assert!(damages.len() > 20, "{damages:?}");
    for damage in damages {
        site.run(&format!("nft {damage}"));
        let checked = site.run_cnm("check box app");
        assert!(!checked.status.success(), "{damage}");
        assert!(checked.error_text().contains("(CHECK)"), "{damage}: {}", checked.error_text());
        site.cnm("repair");
        site.around.assert_allow_to(&app);
    }
    site.cnm("check box app");
}

#[test]
fn a_connection_from_a_time_without_rules_is_ended() {
    let site = Site::new();
    let app = site.app();
    site.run("nft flush ruleset");
    site.run("tc qdisc del dev br-box clsact");
    let [client, _server] = open(&app, "10.1.2.10:81", &site, 81);
    let [second_client, mut server] = open(&app, "10.1.2.10:81", &site, 81);
    site.cnm("repair");
    assert_ended(&client);

    // If the server sends first, the connection looks like one of the host's own.
    server.write_all(b"x").unwrap();
    (&second_client).read_exact(&mut [0]).unwrap();
    assert_ended(&second_client);
}

#[test]
fn a_repair_ends_a_connection_that_only_the_other_networks_lists_have_seen() {
    let site = Site::with_driver(DRIVERS[1]);
    site.cnm("create -d ptp --subnet 10.96.0.0/24 -o allowTo=internet db");
    let app = site.app();
    site.run("nft flush ruleset");
    let veth = site.links().into_iter().find(|link| link.name.starts_with("veth")).unwrap().name;
    site.run(&format!("tc qdisc del dev {veth} clsact"));
    let _new = site.connect("box", "new", "");
    let db = site.connect("db", "db", "");
    let [client, _server] = open(&app, "10.96.0.2:81", &db, 81);

    site.cnm("repair");
    assert_ended(&client);
}

#[test]
fn the_plugin_is_added_to_and_removed_from_a_network_with_running_containers() {
    for mut plugin in [json!({"type": "bridge", "isGateway": true}), json!({"type": "ptp"})] {
        let site = Site::new();
        plugin["ipam"] = json!({"type": "host-local", "subnet": "10.97.0.0/24"});
        site.add_network("net", "1.0.0", json!([plugin]));
        let containers = ["one", "two"].map(|name| site.connect("net", name, ""));

        site.add_network("net", "1.0.0", json!([plugin, {"type": "firewall", "allowTo": ["none"]}]));
        site.cnm("repair");
        containers.iter().for_each(|container| assert_refused(container, &["10.97.0.1:80"]));

        site.add_network("net", "1.0.0", json!([plugin]));
        site.cnm("repair");
        containers.iter().for_each(|container| assert_open(container, &["10.97.0.1:80"]));
        site.assert_no_lists();
    }
}

#[test]
fn a_renamed_firewall_gets_changed_lists_and_keeps_them_in_a_repair() {
    for name in ["cnm-firewall", "buildkit-cni-firewall", "guard"] {
        let site = Site::new();
        site.run(&format!("ln -s {} /run/plugins/{name}", site.plugins().program("firewall").display()));
        site.edit("firewall", |firewall| firewall["type"] = json!(name));
        let app = site.app();
        let rules = site.run("nft --handle list table inet cnm");
        site.cnm("repair");
        assert_eq!(site.run("nft --handle list table inet cnm"), rules, "{name}");

        site.edit(name, |firewall| firewall["allowTo"] = json!(["none"]));
        site.cnm("repair");
        assert_refused(&app, &["198.51.100.2:80"]);
    }
}

#[test]
fn the_lists_stay_when_the_file_renames_the_plugin() {
    let site = Site::new();
    let app = site.app();
    site.run(&format!("ln -s {} /run/plugins/guard", site.plugins().program("firewall").display()));
    site.edit("firewall", |firewall| firewall["type"] = json!("guard"));
    site.cnm("repair");
    site.around.assert_allow_to(&app);
}

#[test]
fn a_new_list_does_not_go_to_another_projects_plugin_with_a_similar_name() {
    let site = Site::new();
    site.run("cp /usr/lib/cni/tuning /run/plugins/site-firewall");
    let bridge = json!({"type": "bridge", "isGateway": true, "ipam": {"type": "host-local", "subnet": "10.97.0.0/24"}});
    let foreign = json!({"type": "site-firewall"});
    site.add_network("net", "1.0.0", json!([bridge, foreign]));
    let app = site.connect("net", "app", "");

    site.add_network("net", "1.0.0", json!([bridge, foreign, {"type": "firewall", "allowTo": ["none"]}]));
    site.cnm("repair");
    assert_refused(&app, &["10.97.0.1:80"]);
}

#[test]
fn a_firewall_that_had_no_lists_at_the_start_never_deletes_them() {
    let bridge = json!({"type": "bridge", "isGateway": true, "ipam": {"type": "host-local", "subnet": "10.97.0.0/24"}});
    for (name_at_start, later_name) in [("cnm-firewall", "cnm-firewall"), ("guard", "firewall"), ("firewall", "guard")]
    {
        let site = Site::new();
        for name in ["cnm-firewall", "guard"] {
            site.run(&format!("ln -s {} /run/plugins/{name}", site.plugins().program("firewall").display()));
        }
        let write = |firewall| site.add_network("net", "1.0.0", json!([bridge, firewall]));
        write(json!({"type": name_at_start}));
        let app = site.connect("net", "app", "");

        write(json!({"type": later_name, "allowTo": ["none"]}));
        site.cnm("repair");
        assert_refused(&app, &["10.97.0.1:80"]);

        write(json!({"type": later_name, "allowTo": ["interent"]}));
        site.assert_reports("repair", "allowTo: entry \"interent\"");
        assert_refused(&app, &["10.97.0.1:80"]);

        write(json!({"type": later_name}));
        site.cnm("repair");
        assert_open(&app, &["10.97.0.1:80"]);
        site.assert_no_lists();
    }
}

#[test]
fn a_list_in_another_projects_firewall_fails_a_repair_and_a_start() {
    let site = Site::new();
    site.run("cp /usr/lib/cni/tuning /run/plugins/site-firewall");
    let bridge = json!({"type": "bridge", "isGateway": true, "ipam": {"type": "host-local", "subnet": "10.97.0.0/24"}});
    site.add_network("net", "1.0.0", json!([bridge, {"type": "site-firewall"}]));
    let _app = site.connect("net", "app", "");
    let _new = site.sandbox("new");

    site.add_network("net", "1.0.0", json!([bridge, {"type": "site-firewall", "allowTo": ["none"]}]));
    for line in ["repair", "connect net new", "status"] {
        site.assert_reports(line, "site-firewall is not cnm's plugin, and ignores allowTo");
    }
}

#[test]
fn another_projects_plugin_may_have_its_own_key_with_a_lists_name() {
    let bridge = json!({"type": "bridge", "isGateway": true, "ipam": {"type": "host-local", "subnet": "10.97.0.0/24"}});
    for entry in ["team-a", "none"] {
        let site = Site::new();
        site.run("cp /usr/lib/cni/tuning /run/plugins/acl");
        site.add_network("net", "1.0.0", json!([bridge, {"type": "firewall"}, {"type": "acl", "allowTo": [entry]}]));
        let app = site.connect("net", "app", "");
        site.cnm("repair");
        site.cnm("check net app");
        assert_open(&app, &["10.97.0.1:80"]);
        assert!(!site.run_cnm("status").text().contains("allow-lists"));
    }
}

#[test]
fn the_last_applied_lists_stay_while_the_file_is_invalid() {
    let site = Site::new();
    site.set_list("allowTo", "0.0.0.0/0");
    let app = site.app();
    site.apply_list("allowTo", ALLOW_TO);

    site.set_list("allowTo", "interent");
    site.run("nft flush ruleset");
    site.assert_reports("repair", &format!("{FILE}: allowTo: entry"));
    site.assert_reports("repair", "correct that error");
    site.around.assert_allow_to(&app);

    site.write_file(FILE, "{");
    site.run("nft flush ruleset");
    site.cnm("repair");
    site.around.assert_allow_to(&app);
}

#[test]
fn the_last_applied_lists_outlive_a_flush_and_another_containers_del() {
    for driver in DRIVERS {
        let site = Site::with_driver(driver);
        site.set_list("allowTo", "0.0.0.0/0");
        let app = site.app();
        site.apply_list("allowTo", ALLOW_TO);
        site.run("nft flush ruleset");
        let _peer = site.connect("box", "peer", "");
        site.cnm("disconnect box peer");

        site.set_list("allowTo", "interent");
        site.assert_reports("repair", "allowTo: entry \"interent\"");
        site.around.assert_allow_to(&app);
    }
}

#[test]
fn a_saved_ruleset_loads_and_does_not_bring_back_an_earlier_list() {
    let site = Site::new();
    site.set_list("allowTo", &format!("{ALLOW_TO},host:81,[fd00:9::/64]:1-9/udp"));
    let app = site.app();
    site.around.assert_allow_to(&app);
    site.write_file("/run/saved.nft", format!("flush ruleset\n{}", site.run("nft list ruleset")));
    site.run("nft -f /run/saved.nft");
    site.around.assert_allow_to(&app);
    site.cnm("check box app");

    site.apply_list("allowTo", "none");
    site.run("nft -f /run/saved.nft");
    let peer = site.connect("box", "peer", "");
    assert_refused(&peer, &["198.51.100.2:80"]);

    site.cnm("disconnect box app");
    site.cnm("disconnect box peer");
    site.set_list("allowTo", "");
    site.set_list("allowFrom", "");
    site.run("nft -f /run/saved.nft");
    site.cnm("connect box peer");
    assert_open(&peer, &["10.1.2.20:80"]);

    site.cnm("rm --force box");
    site.run("nft -f /run/saved.nft");
    site.cnm("repair");
    site.assert_no_lists();
}

#[test]
fn the_watcher_applies_a_changed_list() {
    let site = Site::new();
    let app = site.app();
    let watcher = Watcher::start(&site, "/run/conf");
    site.set_list("allowTo", "host");
    watcher.wait_for("allowTo");
    assert_open(&app, &["10.1.2.10:80"]);
    assert_refused(&app, &["198.51.100.2:80"]);
}

#[test]
fn nothing_is_left_after_gc_or_after_a_flush_and_del() {
    for driver in DRIVERS {
        let site = Site::with_driver(driver);
        site.delete(site.connect("box", "peer", ""));
        site.cnm("prune box");
        site.assert_no_lists();

        let _app = site.app();
        site.run("nft flush ruleset");
        site.cnm("disconnect box app");
        site.assert_no_lists();
    }
}

#[test]
fn a_starting_containers_lists_outlive_the_last_del_and_are_not_stale() {
    for mut plugin in [json!({"type": "bridge", "isGateway": true}), json!({"type": "ptp"})] {
        let site = Site::new();
        plugin["ipam"] = json!({"type": "host-local", "subnet": "10.97.0.0/24"});
        let firewall = json!({"type": "firewall", "allowTo": ["none"]});
        site.add_network("net", "1.0.0", json!([plugin, firewall]));
        let _peer = site.connect("net", "peer", "");

        // A plugin before the main plugin runs while the container has its lists, but no link.
        let script = format!(
            r#"#!/bin/sh
if [ "$CNI_COMMAND" = ADD ]; then
    unset CNI_COMMAND CNI_CONTAINERID CNI_NETNS CNI_IFNAME CNI_ARGS
    {{ {cnm} disconnect net peer && {cnm} status; }} >/run/seen 2>&1
    echo '{{"cniVersion": "1.0.0"}}'
fi
"#,
            cnm = site.plugins().program("cnm").display()
        );
        site.write_file("/run/plugins/loopback.new", &script);
        site.run("chmod +x /run/plugins/loopback.new");
        site.run("mv /run/plugins/loopback.new /run/plugins/loopback");
        site.add_network("net", "1.0.0", json!([{"type": "loopback"}, plugin, firewall]));

        let app = site.connect("net", "app", "");
        let seen = site.run("cat /run/seen");
        assert!(seen.contains("lists in force for net: allowTo=none") && !seen.contains("stale"), "{seen}");
        assert_refused(&app, &["10.97.0.1:80"]);
        site.cnm("disconnect net app");
        site.assert_no_lists();
    }
}

#[test]
fn a_dead_container_does_not_keep_a_bridges_lists() {
    let site = Site::new();
    let _app = site.app();
    site.delete(site.connect("box", "dead", ""));
    site.cnm("disconnect box app");
    site.assert_no_lists();
}

#[test]
fn the_shared_chains_stay_until_the_last_network_with_lists_is_empty() {
    let site = Site::new();
    site.cnm("create --subnet 10.96.0.0/24 -o allowTo=host second");
    let app = site.app();
    let _client = site.connect("second", "client", "");
    site.cnm("disconnect second client");
    site.around.assert_allow_to(&app);

    site.cnm("disconnect box app");
    site.assert_no_lists();
    site.cnm("connect box app");
    site.around.assert_allow_to(&app);
}

#[test]
fn a_further_add_keeps_intact_rules_and_restores_a_flushed_chain() {
    let host = Host::new();
    let bridge = Conf::bridge("web").subnet("10.1.2.0/24");
    let firewall = Conf::new("firewall", "web").with("allowTo", json!(["host"])).with("allowFrom", json!(["none"]));
    let connect = |name: &str| {
        let (sandbox, result) = host.attach(&bridge, name);
        host.add_chained(&firewall, &sandbox, &result).succeeds();
        host.check(&firewall.clone().prev_result(&result), &sandbox).succeeds_silently();
        sandbox
    };
    let mut containers = vec![connect("first")];
    let rules = host.run("nft --handle list table inet cnm");
    containers.push(connect("second"));
    assert_eq!(host.run("nft --handle list table inet cnm"), rules);

    let prefix = rules.split_whitespace().find_map(|word| word.strip_suffix("-sources")).unwrap();
    for chain in ["sources", "entering", "leaving", "responses", "allowTo", "allowFrom"] {
        host.run(&format!("nft flush chain inet cnm {prefix}-{chain}"));
        containers.push(connect(chain));
    }
}
