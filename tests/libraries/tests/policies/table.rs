//! Updates and repairs of the table `inet cnm-policy`.

use std::thread;

use cnm_kubernetes::policy::Enforcer;
use cnm_tests::damage::assert_table_is_restored;
use model::pod_admission::NAMESPACES;
use pod_routes::Mode;
use serde_json::{Value, json};

use crate::cluster::{Cluster, Machine};
use crate::shop::{PORT, Shop, assert_arrives, bind, egress_policy, ingress_policy, peer, pod, send, with_index};

/// Returns the names of the table's chains or sets.
fn names(machine: &Machine, kind: &str) -> Vec<String> {
    let listing = machine.host.run("nft list table inet cnm-policy");
    let names = listing.lines().filter_map(|line| line.trim().strip_prefix(kind)?.strip_suffix('{'));
    names.map(|name| name.trim().to_owned()).collect()
}

fn client_blocks(shop: &Shop) -> Value {
    json!(shop.client.addresses.map(|address| json!({"ipBlock": {"cidr": ipnet::IpNet::from(address)}})))
}

#[test]
fn the_table_exists_only_while_a_policy_exists() {
    let has_table = |cluster: &Cluster| cluster.nodes[0].host.run("nft list tables").contains("cnm-policy");
    let mut cluster = Cluster::new(Mode::Direct);
    let _pod = cluster.start_pod(pod("server"), 0, 2);
    assert!(!has_table(&cluster));

    let policy = ingress_policy("server", json!([peer("client")]));
    for _ in 0..2 {
        cluster.apply(&policy);
        assert!(has_table(&cluster));
        cluster.delete(&policy);
        assert!(!has_table(&cluster));
        assert_eq!(cluster.nodes[0].host.list_directory(NAMESPACES), [".complete"]);
    }
}

#[test]
fn updates_and_restarts_never_open_or_cut_anything() {
    assert_updates_never_open_or_cut_anything(|_, policy| policy);
}

#[test]
fn updates_of_an_index_never_open_or_cut_anything() {
    assert_updates_never_open_or_cut_anything(|step, policy| if step % 4 == 1 { policy } else { with_index(policy) });
}

/// `adjust` gets the number of each step and its policy. It must leave the policy of the last step, 209, as it is.
fn assert_updates_never_open_or_cut_anything(adjust: fn(usize, Value) -> Value) {
    let mut shop = Shop::new(0);
    let sockets =
        [0, 1].map(|family| [&shop.server, &shop.client, &shop.stranger].map(|pod| bind(pod, pod.addresses[family])));
    let variants = [client_blocks(&shop), json!([peer("nobody"), peer("client")]), json!([peer("client")])];
    let count_objects = |machine: &Machine| ["chain", "set", "map"].map(|kind| names(machine, kind).len());
    let before = count_objects(&shop.cluster.nodes[0]);

    let cluster = &mut shop.cluster;
    thread::scope(|scope| {
        let updates = scope.spawn(|| {
            for (step, peers) in variants.iter().cycle().take(210).enumerate() {
                cluster.apply(&adjust(step, ingress_policy("server", peers.clone())));
                if step % 5 == 0 {
                    cluster.restart_daemon(0);
                }
            }
        });
        // The server never responds, so the kernel judges each datagram as the first one of a flow.
        while !updates.is_finished() {
            for [server, client, stranger] in &sockets {
                send(stranger, server, b"forbidden");
                assert_arrives(client, server, b"allowed");
            }
        }
    });
    assert_eq!(count_objects(&shop.cluster.nodes[0]), before);
}

#[test]
fn an_inspection_undoes_the_changes_of_other_programs() {
    let shop = Shop::new(1);
    let machine = &shop.cluster.nodes[0];
    for script in [
        "flush set TABLE PEERS",
        "add element TABLE PEERS { 10.244.1.4 }",
        "flush set TABLE PORTS",
        "flush map TABLE ingress_filters",
        "flush chain TABLE FILTER",
        "insert rule TABLE FILTER accept",
        "flush map TABLE ingress_filters; delete chain TABLE FILTER",
        "flush chain TABLE FILTER; delete set TABLE PEERS",
        "flush chain TABLE refuse",
        "delete chain TABLE postrouting",
        "flush table TABLE",
        "delete table TABLE",
    ] {
        eprintln!("{script}");
        let find = |kind, prefix| names(machine, kind).into_iter().find(|name| name.starts_with(prefix)).unwrap();
        let script = script
            .replace("TABLE", "inet cnm-policy")
            .replace("PEERS", &find("set", "peers4"))
            .replace("PORTS", &find("set", "ports"))
            .replace("FILTER", &find("chain", "ingress"));
        let _ = machine.host.start("nft", &[&script]).finish().expect_success();
        machine.with_enforcer(Enforcer::maintain);
        machine.with_enforcer(Enforcer::inspect);
        shop.assert_access([true, false]);
    }
}

#[test]
fn an_inspection_restores_an_index() {
    let mut shop = Shop::new(1);
    shop.cluster.apply(&with_index(ingress_policy("server", json!([peer("client")]))));
    let machine = &shop.cluster.nodes[0];
    for script in [
        "flush chain TABLE INDEX",
        "flush map TABLE PORTS",
        "flush map TABLE PORTS; add element TABLE PORTS { 255 : return }",
        "flush chain TABLE PEERS",
        "flush table TABLE",
    ] {
        eprintln!("{script}");
        let find = |kind, prefix| names(machine, kind).into_iter().find(|name| name.starts_with(prefix)).unwrap();
        let old_index = find("chain", "index");
        let script = script
            .replace("TABLE", "inet cnm-policy")
            .replace("INDEX", &old_index)
            .replace("PORTS", &find("map", "udp_ports"))
            .replace("PEERS", &find("chain", "port_peers"));
        let _ = machine.host.start("nft", &[&script]).finish().expect_success();
        machine.with_enforcer(Enforcer::inspect);
        assert_ne!(find("chain", "index"), old_index);
        shop.assert_access([true, false]);
    }
}

/// Returns a shop whose node 0 has each kind of set.
fn shop_with_all_kinds_of_sets() -> Shop {
    let mut shop = Shop::new(0);
    shop.cluster.apply(&with_index(ingress_policy("server", client_blocks(&shop))));
    shop.server.object["spec"]["containers"] = json!([{"ports": [{"name": "web", "containerPort": PORT}]}]);
    shop.cluster.apply(&shop.server.object);

    let mut policy = egress_policy("client", json!([peer("server"), {"ipBlock": {"cidr": "::/0"}}]));
    policy["metadata"]["name"] = "n".repeat(253).into();
    policy["spec"]["egress"][0]["ports"] = json!([{"port": "web"}, {"protocol": "UDP"}]);
    shop.cluster.apply(&with_index(policy));
    shop.cluster.apply(&with_index(egress_policy("server", json!([]))));
    shop
}

#[test]
fn an_inspection_leaves_an_intact_table_alone() {
    let shop = shop_with_all_kinds_of_sets();
    let machine = &shop.cluster.nodes[0];
    let list = || machine.host.run("nft --handle --stateless list table inet cnm-policy");
    let before = list();
    machine.with_enforcer(Enforcer::maintain);
    machine.with_enforcer(Enforcer::inspect);
    assert_eq!(list(), before);
}

#[test]
fn an_inspection_undoes_all_damage() {
    let shop = shop_with_all_kinds_of_sets();
    let machine = &shop.cluster.nodes[0];
    // A refused flow from a gap adds the chain `ended`.
    machine.host.run("nft flush chain inet cnm-policy postrouting");
    let [stranger, server] = [&shop.stranger, &shop.server].map(|pod| bind(pod, pod.addresses[0]));
    assert_arrives(&stranger, &server, b"request");
    drop((stranger, server));
    let repair = || {
        machine.with_enforcer(Enforcer::inspect);
        machine.with_enforcer(Enforcer::maintain);
        !machine.with_enforcer(Enforcer::take_gap_messages).is_empty()
    };
    assert!(repair() && names(machine, "chain").contains(&"ended".to_owned()));

    assert_table_is_restored(&machine.host, "cnm-policy", repair);
    shop.assert_access([true, false]);
}

#[test]
fn a_saved_ruleset_can_be_loaded_and_taken_over() {
    let mut shop = shop_with_all_kinds_of_sets();
    let machine = &shop.cluster.nodes[0];
    machine.host.write_file("/run/saved.nft", format!("flush ruleset\n{}\n", machine.host.run("nft list ruleset")));
    machine.host.run("nft -f /run/saved.nft");
    shop.assert_access([true, false]);

    machine.with_enforcer(Enforcer::maintain);
    shop.assert_access([true, false]);
    shop.cluster.apply(&ingress_policy("server", json!([peer("stranger")])));
    shop.assert_access([false, true]);
}

#[test]
fn the_table_can_be_taken_over_by_release_0_4_0() {
    let shop = shop_with_all_kinds_of_sets();
    let machine = &shop.cluster.nodes[0];
    // That release switches the pods to its own chains. Then it deletes the names that end like `_7`, in this order.
    let mut script = "flush map inet cnm-policy ingress_filters; flush map inet cnm-policy egress_filters".to_owned();
    for kind in ["chain", "set", "map"] {
        let is_numbered = |name: &String| name.rsplit_once('_').is_some_and(|(_, end)| end.parse::<u32>().is_ok());
        for name in names(machine, kind).into_iter().filter(is_numbered) {
            script += &format!("; delete {kind} inet cnm-policy {name}");
        }
    }
    let _ = machine.host.start("nft", &[&script]).finish().expect_success();
}

/// Needs `scripts/debian-nft`.
mod deb {
    use std::path::{Path, PathBuf};

    use super::*;

    #[test]
    fn every_version_of_nft_loads_its_own_listing_of_the_policies() {
        let default_target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target");
        let target = std::env::var_os("CARGO_TARGET_DIR").map_or(default_target, PathBuf::from);
        for release in ["bullseye", "bookworm", "trixie", "sid"] {
            let root = target.join("nft").join(release);
            assert!(root.exists(), "nft of Debian {release} is missing; run: scripts/debian-nft");
            let shop = shop_with_all_kinds_of_sets();
            let host = &shop.cluster.nodes[0].host;
            let nft = format!("chroot {} /usr/sbin/nft", root.display());
            let list = || host.run(&format!("{nft} --stateless list table inet cnm-policy"));

            let listing = list();
            host.run(&format!("mount -t tmpfs none {}/tmp", root.display()));
            host.write_file(&format!("{}/tmp/saved.nft", root.display()), format!("{listing}\n"));
            host.run("nft delete table inet cnm-policy");
            host.run(&format!("{nft} -f /tmp/saved.nft"));
            assert_eq!(list(), listing, "{release}");
            shop.assert_access([true, false]);
        }
    }
}
