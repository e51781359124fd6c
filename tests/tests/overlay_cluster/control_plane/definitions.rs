//! A network's name means the same on all hosts, or `cnm` says that it does not.

use cnm_tests::eventually;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::members::{Member, two_members, wait_until_reached};

const STATION: &str = "10.1.2.20";

#[test]
fn an_internal_overlay_is_internal_on_a_host_that_creates_it_without_the_flag() {
    let (first, second, _lan) = two_members();
    // Other hosts cannot copy a network with `--route`.
    for (name, flags) in [("plain", ""), ("routed", "--route 192.0.2.0/24,blackhole")] {
        first.cnm(&format!("network create -d overlay --internal {flags} {name}"));
        second.wait_for_network(name);
        second.cnm(&format!("network create -d overlay {name}"));
        assert_eq!(second.cnm_json(&format!("inspect {name}"))[0]["Internal"], true, "{name}");
    }

    let ((_db, db), (web, _)) = (first.connect("plain", "db"), second.connect("plain", "web"));
    wait_until_reached(&web, db, "the containers are connected");
    web.assert_cannot_reach(STATION);
    second.wait_for_no_problems();

    first.cnm("disconnect plain db");
    second.cnm("disconnect plain web");
}

#[test]
fn a_conflict_about_internal_is_reported_and_a_new_host_gets_the_internal_definition() {
    let (first, second, lan) = two_members();
    first.cnm("network create -d overlay --subnet 10.94.0.0/16 shop");
    let (web, _) = first.connect("shop", "web");
    web.assert_reaches(STATION);
    second.wait_for_network("shop");
    let refused = second.cnm_fails("network create -d overlay --internal shop");
    assert!(refused.contains("`internal` is false, not true") && refused.contains("cnm network rm shop"), "{refused}");
    second.cnm("network rm shop");
    second.cnm("network create -d overlay --internal shop");
    first.wait_for_problem("status", &["`internal` is false on this host and true on h2", "on this host, stop"]);
    second.wait_for_problem("status", &["`internal` is true on this host and false on h1"]);

    let mut third = Member::in_lan(&lan, 3);
    third.join(&second);
    let (db, _) = third.connect("shop", "db");
    db.assert_cannot_reach(STATION);
    third.cnm("disconnect shop db");

    first.cnm("disconnect shop web");
    first.cnm("network rm shop");
    first.cnm("network create -d overlay --internal shop");
    first.wait_for_no_problems();
    second.wait_for_no_problems();
}

#[test]
fn a_local_network_does_not_silently_hide_an_overlay() {
    let (first, second, _lan) = two_members();
    let id = first.cnm("network create -d overlay shop");
    second.wait_for_network("shop");
    assert_eq!(second.cnm("network create --ignore shop"), id);
    assert_eq!(second.cnm_json("inspect shop")[0]["Driver"], "overlay");

    let created = second.try_cnm("network create shop");
    assert!(created.status.success());
    assert!(created.error_text().contains("other hosts have an overlay of this name"), "{}", created.error_text());
    assert!(second.cnm_fails("status").contains("network shop: other hosts have an overlay of this name"));
    second.cnm("network rm shop");
    second.wait_for_no_problems();
}

#[test]
fn an_overlay_exists_on_all_hosts_while_its_creator_is_down() {
    let (mut first, second, _lan) = two_members();
    second.cnm_fails("network exists shop");
    first.cnm("network create -d overlay --disable-dns --subnet 10.94.0.0/16 shop");
    second.wait_for_network("shop");
    first.kill_agent();
    first.run("ip link set eth0 down");
    second.wait_for("h1", "down", true);

    second.cnm("network exists shop");
    let (_db, address) = second.connect("shop", "db");
    assert!(address.to_string().starts_with("10.94."), "{address}");
    second.cnm("disconnect shop db");
}

#[test]
fn a_recreated_network_wins_and_hosts_with_the_old_definition_are_named() {
    let (first, second, lan) = two_members();
    first.cnm("network create -d overlay --disable-dns --subnet 10.94.0.0/16 shop");
    let _old = second.connect("shop", "old");
    second.cnm("disconnect shop old");
    first.cnm("network rm shop");
    first.wait_for_network("shop");
    first.cnm("network create -d overlay --disable-dns --subnet 10.95.0.0/16 shop");
    first.wait_for_problem("status", &["10.94.0.0/16 on h2", "on h2, stop"]);
    second.wait_for_problem("status", &["on this host, stop"]);

    let mut third = Member::in_lan(&lan, 3);
    third.join(&first);
    third.wait_for("h2", "alive", true);
    let (_new, address) = third.connect("shop", "new");
    assert!(address.to_string().starts_with("10.95."), "{address}");

    second.cnm("network rm shop");
    first.wait_for_no_problems();
    third.wait_for_no_problems();
    third.cnm("disconnect shop new");
}

#[test]
fn omitted_options_are_inherited_and_conflicting_options_are_refused() {
    let (first, second, _lan) = two_members();
    let options = "-o com.docker.network.bridge.enable_icc=0 -o ipMasq=false -o metric=7";
    first.cnm(&format!("network create -d overlay {options} --label team=a --subnet 10.94.0.0/16 shop"));
    second.wait_for_network("shop");
    for (flags, words) in
        [("-o icc=true", "`icc` is false, not the default"), ("--subnet 10.95.0.0/16", "10.94.0.0/16")]
    {
        let refused = second.cnm_fails(&format!("network create -d overlay {flags} shop"));
        assert!(refused.contains(words), "{refused}");
    }
    let warning = second.try_cnm("network create --subnet 10.94.7.0/24 local").error_text();
    assert!(warning.contains("overlaps the subnet 10.94.0.0/16 of the overlay shop"), "{warning}");
    second.cnm("network rm local");

    second.cnm("network create -d overlay shop");
    let network = &second.cnm_json("inspect shop")[0];
    assert_eq!(network["Options"], json!({"icc": "false", "ipMasq": "false"}));
    assert_eq!(network["Labels"], json!({"team": "a"}));
    first.wait_for_no_problems();
}

#[test]
fn connect_copies_no_option_that_opens_ports() {
    let (first, second, _lan) = two_members();
    let options = "-o acceptPublishedPorts=true -o com.docker.network.bridge.trusted_host_interfaces=eth0 \
                   -o com.docker.network.host_ipv4=192.0.2.7 -o metric=7 -o preferLocal=true";
    first.cnm(&format!("network create -d overlay {options} shop"));
    second.wait_for_network("shop");
    let _web = second.connect("shop", "web");
    assert_eq!(second.cnm_json("inspect shop")[0]["Options"], json!({"metric": "7"}));
}

#[test]
fn an_overlay_outlives_the_only_host_that_had_it_until_it_is_removed() {
    let (first, mut second, lan) = two_members();
    first.cnm("network create -d overlay --subnet 10.94.0.0/16 shop");
    second.wait_for_network("shop");
    first.cnm("cluster leave");
    second.wait_for("h1", "name", Value::Null);
    eventually("it is saved", || second.read_file("/var/lib/cni/overlay-agent/networks.json").ok_or_else(String::new));
    second.kill_agent();
    second.start_agent();

    let mut third = Member::in_lan(&lan, 3);
    third.join(&second);
    third.wait_for_network("shop");
    assert_eq!(third.cnm("network rm shop").trim(), "shop");
    wait_until_gone(&second, "shop");
}

#[test]
fn rm_frees_an_overlay_whose_file_was_deleted() {
    let (first, second, _lan) = two_members();
    first.cnm("network create -d overlay --disable-dns shop");
    let _web = first.connect("shop", "web");
    second.wait_for_network("shop");
    first.run("rm /etc/cni/net.d/zz-shop.conflist");
    assert!(first.cnm_fails("network rm shop").contains("is used by"));

    first.cnm("disconnect shop web");
    first.cnm("network rm shop");
    second.wait_for("h1", "subnets", json!([]));
    wait_until_gone(&second, "shop");
}

#[test]
fn a_host_that_is_down_does_not_open_an_overlay_whose_creator_has_left() {
    let (first, mut second, lan) = two_members();
    let mut third = Member::in_lan(&lan, 3);
    third.join(&first);
    first.cnm("network create -d overlay --disable-dns shop");
    second.wait_for_network("shop");
    second.cnm("network create -d overlay shop");
    third.wait_for("h2", "alive", true);
    second.kill_agent();

    first.cnm("network rm shop");
    first.cnm("network create -d overlay --disable-dns --internal shop");
    eventually("the new definition is stored", || {
        let stored = third.read_file("/var/lib/cni/overlay-agent/networks.json").unwrap_or_default();
        if stored.contains(r#""internal":true"#) || stored.contains(r#""internal": true"#) {
            Ok(())
        } else {
            Err(stored)
        }
    });
    first.cnm("cluster leave");
    third.wait_for("h1", "name", Value::Null);
    assert_eq!(third.cnm_json("inspect shop")[0]["Internal"], true);
}

#[test]
fn a_removal_on_one_host_leaves_the_definition_binding_for_the_others() {
    let (first, second, lan) = two_members();
    let mut third = Member::in_lan(&lan, 3);
    third.join(&first);
    first.cnm("network create -d overlay -o icc=false shop");
    second.wait_for_network("shop");
    second.cnm("network create -d overlay shop");
    second.cnm("network prune --force");
    third.wait_for("h2", "subnets", json!([]));

    // A later change shows that the removal and its answer have arrived.
    second.cnm("network create -d overlay marker");
    first.wait_for_network("marker");
    first.cnm("network create -d overlay answer");
    third.wait_for_network("answer");
    assert!(third.cnm_fails("network create -d overlay -o icc=true shop").contains("`icc` is false"));
    first.cnm("network rm shop");
    wait_until_gone(&third, "shop");
}

#[test]
fn defaults_of_a_host_and_a_stated_subnet_do_not_change_an_overlay() {
    let (first, second, _lan) = two_members();
    first.cnm("network create -d overlay --subnet 10.94.0.0/16 -o hostPrefix=26 shop");
    first.cnm("network create -d overlay --subnet 10.95.0.0/16 plain");
    second.wait_for_network("plain");
    second.write_file("/etc/cni/cnm.toml", "[default-network-opts.overlay]\negressRate = \"100M\"\nmetric = \"7\"\n");
    second.cnm("network create -d overlay --subnet 10.94.0.0/16 shop");
    assert_eq!(second.cnm_json("inspect shop")[0]["Options"], json!({"hostPrefix": "26", "metric": "7"}));
    assert!(second.cnm_fails("network create -d overlay -o hostPrefix=26 plain").contains("is 24, not 26"));
}

#[test]
fn cnm_overlay_lists_the_overlays_without_a_local_container() {
    let (first, second, _lan) = two_members();
    first.cnm("network create -d overlay --disable-dns --subnet 10.94.0.0/16 -o vni=94 shop");
    second.cnm("network create -d overlay --subnet 10.95.0.0/16 -o vni=95 unused");
    let _web = first.connect("shop", "web");
    let expected = json!([
        {"name": "shop", "vni": 94, "subnets": ["10.94.0.0/16"], "hosts": ["h1"]},
        {"name": "unused", "vni": 95, "subnets": ["10.95.0.0/16"], "hosts": []},
    ]);
    eventually("both are listed", || match second.cnm_json("overlay") {
        status if status["otherNetworks"] == expected => Ok(()),
        status => Err(status.to_string()),
    });
    assert!(second.cnm("overlay").contains("shop      10.94.0.0/16   h1\n"));
    first.cnm("disconnect shop web");
}

#[track_caller]
pub(super) fn wait_until_gone(host: &Member, network: &str) {
    eventually("no host has the network", || match host.try_cnm(&format!("network exists {network}")) {
        exists if exists.status.success() => Err(host.cnm("network ls")),
        _ => Ok(()),
    });
}

#[test]
fn a_suspended_agent_is_not_taken_for_a_cluster_without_the_overlay() {
    let (first, second, _lan) = two_members();
    first.cnm("network create -d overlay --disable-dns --internal shop");
    second.wait_for_network("shop");

    let agent = second.agent().expect("an agent");
    agent.signal(Signal::SIGSTOP);
    let error = second.cnm_fails("network create -d overlay --disable-dns --subnet 10.95.0.0/16 shop");
    agent.signal(Signal::SIGCONT);
    assert!(error.contains("it runs, but") && !error.contains("cluster init"), "{error}");
    assert_eq!(second.read_file("/etc/cni/net.d/zz-shop.conflist"), None);
}
