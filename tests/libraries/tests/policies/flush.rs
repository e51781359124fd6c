//! A flush of the firewall closes the isolated pods, and no others.

use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use cnm_kubernetes::policy::{Enforcement, Enforcer};
use cnm_tests::Conf;
use pod_routes::NETWORK;
use serde_json::json;

use crate::cluster::Pod;
use crate::packets::establish;
use crate::probes::drain;
use crate::shop::{PORT, Shop, assert_access, bind, egress_policy, ingress_policy, peer, pod};

const FLUSH: &str = "nft flush ruleset";

fn restore(shop: &mut Shop) {
    shop.cluster.nodes[0].synchronize_routes();
    shop.cluster.nodes[0].with_enforcer(Enforcer::maintain);
}

/// Lets the server send only to the client.
fn isolate_servers_egress(shop: &mut Shop) {
    shop.cluster.apply(&egress_policy("server", json!([peer("client")])));
}

#[track_caller]
fn assert_reaches(client: &Pod, server: &Pod, is_allowed: bool) {
    assert_access(server, (server.addresses, PORT), &[(&client.sandbox, is_allowed)]);
}

#[test]
fn an_isolated_pod_is_closed_without_its_rules_and_without_the_daemon() {
    for damage in [FLUSH, "nft delete table inet cnm-policy", "nft flush table inet cnm-policy"] {
        for client_node in 0..2 {
            let mut shop = Shop::new(client_node);
            let open = shop.cluster.start_pod(pod("open"), 0, 5);
            isolate_servers_egress(&mut shop);
            assert_reaches(&shop.server, &shop.client, true);
            shop.cluster.nodes[0].daemon = None;

            shop.cluster.nodes[0].host.run(damage);

            shop.assert_access([false, false]);
            assert_reaches(&shop.server, &shop.stranger, false);
            assert_reaches(&shop.stranger, &open, true);

            shop.cluster.restart_daemon(0);
            shop.assert_access([true, false]);
            assert_reaches(&shop.server, &shop.client, true);
            assert_reaches(&shop.server, &shop.stranger, false);
        }
    }
}

#[test]
fn no_datagram_reaches_an_isolated_pod_through_many_flushes_and_its_flows_continue() {
    let mut shop = Shop::new(0);
    let [server, client, stranger] =
        [&shop.server, &shop.client, &shop.stranger].map(|pod| bind(pod, pod.addresses[0]));
    establish(&client, &server);

    let is_done = AtomicBool::new(false);
    let sent = thread::scope(|scope| {
        let sender = scope.spawn(|| flood(&stranger, &server, &is_done));
        for damage in [FLUSH, "nft flush table inet cnm-policy"].repeat(10) {
            shop.cluster.nodes[0].host.run(damage);
            restore(&mut shop);
        }
        is_done.store(true, Ordering::Relaxed);
        sender.join().unwrap()
    });

    assert!(sent > 100, "{sent}");
    assert_eq!(drain(&server).len(), 0);
    establish(&server, &client);
}

/// Sends datagrams until `is_done`, and returns their number.
fn flood(from: &UdpSocket, to: &UdpSocket, is_done: &AtomicBool) -> usize {
    const MAX_DATAGRAMS: usize = 50_000_000;
    let target = to.local_addr().unwrap();
    let attempts = (0..MAX_DATAGRAMS).take_while(|_| !is_done.load(Ordering::Relaxed));
    attempts.filter(|_| from.send_to(b"forbidden", target).is_ok()).count()
}

#[test]
fn a_saved_ruleset_does_not_open_a_pod_that_was_isolated_later() {
    let mut shop = Shop::new(0);
    let saved = format!("flush ruleset\n{}\n", shop.cluster.nodes[0].host.run("nft list ruleset"));
    shop.cluster.apply(&ingress_policy("client", json!([peer("nobody")])));
    shop.cluster.nodes[0].daemon = None;

    shop.cluster.nodes[0].host.write_file("/run/saved.nft", saved);
    shop.cluster.nodes[0].host.run("nft -f /run/saved.nft");

    assert_reaches(&shop.stranger, &shop.client, false);
}

#[test]
fn the_filters_follow_the_policies_even_across_a_restart() {
    let mut shop = Shop::new(0);
    let count = |shop: &Shop| {
        ["egress", "ingress"].map(|side| shop.tc(&format!("filter show dev VETH {side}")).matches("handle").count())
    };
    let client_qdiscs = shop.cluster.nodes[0].host.run(&format!("tc qdisc show dev {}", shop.client.veth()));
    assert!(!client_qdiscs.contains("clsact"), "{client_qdiscs}");
    assert_eq!(count(&shop), [1, 0]);
    isolate_servers_egress(&mut shop);
    assert_eq!(count(&shop), [1, 1]);

    shop.tc("qdisc delete dev VETH clsact");
    shop.cluster.nodes[0].with_enforcer(Enforcer::inspect);
    assert_eq!(count(&shop), [1, 1]);

    shop.cluster.delete(&egress_policy("server", json!([])));
    assert_eq!(count(&shop), [1, 0]);
    assert_reaches(&shop.server, &shop.stranger, true);

    shop.cluster.nodes[0].daemon = None;
    shop.cluster.nodes[0].host.run(FLUSH);
    shop.cluster.delete(&ingress_policy("server", json!([])));
    shop.cluster.restart_daemon(0);
    assert_eq!(count(&shop), [0, 0]);
    shop.assert_access([true, true]);
}

#[test]
fn switching_policies_off_opens_the_pods() {
    let mut shop = Shop::new(0);
    isolate_servers_egress(&mut shop);
    shop.cluster.nodes[0].daemon = None;

    shop.cluster.nodes[0].host.enter(|| {
        let mut enforcer = Enforcer::new("node0").unwrap();
        enforcer.configure(Enforcement::Off, &[].into());
        enforcer.synchronize();
    });

    shop.assert_access([true, true]);
    assert_reaches(&shop.server, &shop.stranger, true);
}

#[test]
fn a_pod_keeps_its_bandwidth_limit_whether_that_or_its_policy_comes_first() {
    for is_policy_first in [true, false] {
        let mut shop = Shop::new(0);
        if is_policy_first {
            isolate_servers_egress(&mut shop);
        } else {
            shop.cluster.delete(&ingress_policy("server", json!([])));
            shop.tc("qdisc delete dev VETH clsact");
        }
        let interfaces = json!([{"name": shop.server.veth()}, {"name": "eth0", "sandbox": shop.server.sandbox.path()}]);
        let limit = Conf::new("bandwidth", NETWORK)
            .with("egressRate", 100_000_000)
            .with("egressBurst", 10_000_000)
            .with("prevResult", json!({"cniVersion": "1.0.0", "interfaces": interfaces}));
        shop.cluster.nodes[0].host.call("ADD", &limit, &shop.server.sandbox).run().succeeds();
        isolate_servers_egress(&mut shop);

        shop.cluster.nodes[0].host.call("CHECK", &limit, &shop.server.sandbox).run().succeeds_silently();
        assert_reaches(&shop.server, &shop.client, true);
        shop.cluster.nodes[0].host.run(FLUSH);
        assert_reaches(&shop.server, &shop.stranger, false);
        shop.assert_access([false, false]);
    }
}

#[test]
fn another_programs_qdisc_stays_and_is_reported() {
    let shop = Shop::new(0);
    let (host, veth) = (&shop.cluster.nodes[0].host, shop.server.veth());
    shop.tc("qdisc delete dev VETH clsact");
    shop.tc("qdisc add dev VETH ingress");

    shop.cluster.nodes[0].with_enforcer(|enforcer| {
        enforcer.inspect();
        let problems = enforcer.report().problems;
        assert!(problems[0].is_warning() && problems[0].msg.contains("another program's qdisc"), "{problems:?}");
        host.run(&format!("tc qdisc delete dev {veth} ingress"));
        enforcer.inspect();
    });
    shop.assert_access([true, false]);
}
