//! Hosts that join with networks of their own, or return with networks that the cluster has removed.

use cnm_tests::eventually;
use serde_json::{Value, json};

use crate::control_plane::definitions::wait_until_gone;
use crate::control_plane::members::{Member, two_members, wait_until_reached};

const CREATE: &str = "network create -d overlay --disable-dns -o vni=94";
const STATE: &str = "/var/lib/cni/overlay-agent";

/// How the newcomer's agent learns of its network.
#[derive(PartialEq)]
enum Arrival {
    /// Only from the kernel, as on a host without systemd.
    Unannounced,
    /// From `cnm repair --ingress`, which systemd runs after the agent.
    Announced,
    /// From `network create`, while the host was a cluster of its own.
    FromOwnCluster,
}

/// Lets a host join that has a container in `shop` with other flags. One established host has a container, too.
fn assert_only_the_newcomer_is_refused(established: &str, own: &str, arrival: &Arrival) {
    let (first, second, lan) = two_members();
    first.cnm(&format!("{CREATE} --subnet 10.94.0.0/16 {established} shop"));
    let (_web, web) = first.connect("shop", "web");

    let mut third = Member::in_lan(&lan, 3);
    if *arrival == Arrival::FromOwnCluster {
        third.cnm("cluster init");
        third.start_agent();
        third.cnm(&format!("{CREATE} --subnet 10.21.0.0/16 shop"));
        third.cnm("network rm shop");
    }
    third.cnm(&format!("{CREATE} {own} shop"));
    let (stranger, _) = third.connect("shop", "stranger");
    third.kill_agent();
    third.run("rm -f /etc/overlay-agent.toml");
    third.join(&first);
    if *arrival == Arrival::Announced {
        third.cnm("repair --ingress");
    }
    first.wait_for_problem("status", &["on h3, stop"]);
    third.wait_for_problem("status", &["on this host, stop"]);

    let _more = first.connect("shop", "more");
    let (db, _) = second.connect("shop", "db");
    wait_until_reached(&db, web, "the established hosts are connected");
    stranger.assert_cannot_reach(web);
    assert!(!first.run("bridge fdb show dev vx94").contains("10.1.2.12"));
    assert!(!first.run("nft list ruleset").contains("10.1.2.12"));
    let _refused = third.sandbox("refused");
    assert!(third.cnm_fails("connect shop refused").contains("on this host, stop"));
    // The refusal must not keep the running container's rules from being restored.
    third.run("nft flush ruleset");
    eventually("the agent checks VXLAN senders again", || match third.run("nft list ruleset") {
        ruleset if ruleset.contains("vxlan_4789_94") => Ok(()),
        ruleset => Err(ruleset),
    });
    third.cnm("repair");

    third.cnm("network rm --force shop");
    assert!(third.cnm_fails(&format!("{CREATE} -o icc=false shop")).contains("exists on other hosts"));
    let (corrected, _) = third.connect("shop", "corrected");
    wait_until_reached(&corrected, web, "the newcomer has followed the advice");
    first.wait_for_no_problems();
    for host in [&first, &second, &third] {
        host.cnm("network rm --force shop");
    }
}

#[test]
fn a_newcomer_does_not_connect_an_internal_overlay_to_the_lan() {
    assert_only_the_newcomer_is_refused("--internal", "--subnet 10.94.0.0/16", &Arrival::Unannounced);
}

#[test]
fn a_safer_network_of_a_newcomer_does_not_replace_the_definition() {
    assert_only_the_newcomer_is_refused("", "--subnet 10.94.0.0/16 --internal", &Arrival::Announced);
}

#[test]
fn a_newcomer_that_lacks_a_safety_option_is_refused() {
    assert_only_the_newcomer_is_refused("", "--subnet 10.94.0.0/16 -o isolate=false", &Arrival::Announced);
}

#[test]
fn a_newer_network_from_the_newcomers_own_cluster_does_not_replace_the_definition() {
    assert_only_the_newcomer_is_refused("", "--subnet 10.20.0.0/16", &Arrival::FromOwnCluster);
}

/// Makes the saved state of a stopped agent a hundred days older.
fn age_state(host: &Member) {
    fn age(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(age),
            Value::Object(fields) => {
                for (key, field) in fields {
                    let is_time = ["written", "created", "used", "expires", "heard"].contains(&key.as_str());
                    match field.as_u64() {
                        Some(time) if is_time => *field = json!(time - 100 * 24 * 3600),
                        _ => age(field),
                    }
                }
            }
            _ => {}
        }
    }
    for file in host.run(&format!("find {STATE} -name *.json")).lines() {
        let mut state: Value = serde_json::from_str(&host.read_file(file).expect("a file")).expect("JSON");
        age(&mut state);
        host.write_file(file, state.to_string());
    }
}

/// Creates `shop` on both hosts, and lets the second host fail.
fn create_and_fail(first: &Member, second: &mut Member) {
    first.cnm(&format!("{CREATE} --internal --subnet 10.94.0.0/16 shop"));
    second.wait_for_network("shop");
    second.cnm(&format!("{CREATE} shop"));
    first.wait_for("h2", "subnets", json!(["10.94.11.0/24"]));
    second.kill_agent();
    first.wait_for("h2", "alive", false);
}

fn assert_removal_wins(first: &Member, second: &mut Member) {
    wait_until_gone(first, "shop");
    second.start_agent();
    assert_network_stays_removed(first, second);
}

fn assert_network_stays_removed(first: &Member, second: &Member) {
    second.cnm("repair --ingress");
    second.wait_for_problem("status", &["has removed the network"]);
    first.wait_for("h2", "alive", true);
    let _web = second.sandbox("web");
    assert!(second.cnm_fails("connect shop web").contains("has removed the network"));
    first.cnm_fails("network exists shop");

    first.cnm(&format!("{CREATE} --subnet 10.95.0.0/16 shop"));
    assert_eq!(first.cnm_json("inspect shop")[0]["Internal"], false);
    second.wait_for_problem("status", &["10.95.0.0/16 on h1", "on this host"]);
}

#[test]
fn a_removal_wins_against_a_host_that_returns_after_months() {
    let (mut first, mut second, _lan) = two_members();
    create_and_fail(&first, &mut second);
    first.cnm("network rm shop");
    first.kill_agent();
    age_state(&first);
    age_state(&second);
    first.start_agent();
    assert_removal_wins(&first, &mut second);
}

#[test]
fn a_removal_wins_against_a_host_that_was_taken_out_of_the_cluster_afterwards() {
    let (first, mut second, _lan) = two_members();
    create_and_fail(&first, &mut second);
    first.cnm("network rm shop");
    first.remove_host(&second);
    wait_until_gone(&first, "shop");

    second.start_agent();
    second.wait_for_problem("status", &["was removed from its cluster"]);
    // The command may report the removed network as a problem.
    second.try_cnm(&format!("cluster join {}", first.cnm("cluster token")));
    assert_network_stays_removed(&first, &second);
}

#[test]
fn a_member_keeps_a_long_unused_network_that_another_host_has_removed() {
    let (first, mut second, _lan) = two_members();
    create_and_fail(&first, &mut second);
    first.cnm("network rm shop");
    first.cnm("network exists shop");

    age_state(&second);
    second.start_agent();
    first.wait_for("h2", "subnets", json!([]));
    first.cnm("network exists shop");
    let _web = second.connect("shop", "web");
    second.wait_for_no_problems();
    second.cnm("network rm --force shop");
    wait_until_gone(&first, "shop");
}

#[test]
fn the_subnet_of_an_unused_overlay_can_be_edited_in_the_files_of_all_hosts() {
    let (first, second, _lan) = two_members();
    for host in [&first, &second] {
        host.cnm(&format!("{CREATE} --subnet 10.94.0.0/16 shop"));
        host.run("sed -i s/10[.]94[.]/10.95./g /etc/cni/net.d/zz-shop.conflist");
        second.wait_for_network("shop");
    }
    let (_web, web) = first.connect("shop", "web");
    let (db, _) = second.connect("shop", "db");
    wait_until_reached(&db, web, "both have the new subnet");
    for host in [&first, &second] {
        host.cnm("network rm --force shop");
    }
}

#[test]
fn a_removal_on_a_host_that_was_away_for_months_does_not_reach_the_others() {
    let (mut first, mut second, _lan) = two_members();
    create_and_fail(&first, &mut second);
    first.kill_agent();
    age_state(&second);
    second.start_agent();
    second.kill_agent();
    second.start_agent();
    second.cnm("network rm shop");

    first.start_agent();
    second.wait_for_network("shop");
    first.wait_for("h2", "alive", true);
    let _web = first.connect("shop", "web");
    first.cnm("network rm --force shop");
}

#[test]
fn an_outdated_option_is_reported_after_the_host_that_changed_it_is_gone() {
    let (first, mut second, _lan) = two_members();
    first.cnm(&format!("{CREATE} -o egressRate=7G shop"));
    second.wait_for_network("shop");
    second.cnm(&format!("{CREATE} shop"));
    second.cnm("network rm shop");
    second.cnm(&format!("{CREATE} -o egressRate=8G shop"));
    first.wait_for_problem("status", &["8000000000 on h2"]);

    second.kill_agent();
    first.wait_for("h2", "alive", false);
    first.remove_host(&second);
    first.wait_for_problem("status", &["8000000000 on the cluster", "on this host, stop"]);

    first.cnm("network rm shop");
    first.cnm(&format!("{CREATE} -o egressRate=8G shop"));
    first.wait_for_no_problems();
}

#[test]
fn a_newcomer_cannot_replace_the_definition_if_its_agent_notices_the_removal_early() {
    let (first, _second, lan) = two_members();
    first.cnm(&format!("{CREATE} --subnet 10.94.0.0/16 shop"));
    let mut third = Member::in_lan(&lan, 3);
    third.cnm("cluster init");
    third.start_agent();
    third.cnm(&format!("{CREATE} --subnet 10.20.0.0/16 shop"));
    third.kill_agent();
    third.run("rm /etc/overlay-agent.toml");
    third.join(&first);
    third.wait_for_problem("status", &["on this host, stop"]);
    first.wait_for("h3", "subnets", json!(["10.20.12.0/24"]));

    // `network rm` first deletes this file, and then sends its request. Let the agent react in between.
    third.run(&format!("find {STATE} -name *94.json -delete"));
    first.wait_for("h3", "subnets", json!([]));
    third.cnm("network rm shop");
    assert!(third.cnm_fails(&format!("{CREATE} -o icc=false shop")).contains("exists on other hosts"));
}
