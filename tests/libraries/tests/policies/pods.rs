//! How pods begin and end.

use cnm_kubernetes::policy::{Kind, ObjectEvent};
use cnm_tests::eventually;
use model::KernelNames;
use model::pod_admission::{POD_FILE_PREFIX, POD_FILES};
use serde_json::json;

use crate::cluster::{Machine, node_addresses, pod_addresses};
use crate::daemon::parse;
use crate::shop::{PORT, Shop, assert_access, ingress_policy, pod};

fn count_pod_files(machine: &Machine) -> usize {
    machine.host.list_directory(POD_FILES).iter().filter(|name| name.starts_with(POD_FILE_PREFIX)).count()
}

#[test]
fn without_the_daemon_add_fails_only_in_a_namespace_with_a_policy() {
    const TRY_AGAIN: u64 = 11;
    let mut shop = Shop::new(1);
    shop.cluster.nodes[0].daemon = None;
    shop.assert_access([true, false]);

    let mut object = pod("free");
    object["metadata"]["namespace"] = "other".into();
    let free = shop.cluster.start_pod(object, 0, 5);
    assert_access(&free, (free.addresses, PORT), &[(&shop.stranger.sandbox, true)]);

    let refused = shop.cluster.schedule(pod("refused"), 0, 6);
    shop.cluster.call("ADD", &refused).run().fails_with(TRY_AGAIN, &["shop has a NetworkPolicy", "does not answer"]);
    assert!(!refused.sandbox.run("ip link").contains("eth0"));

    for pod in [&free, &refused, &shop.server] {
        shop.cluster.delete_pod(pod);
    }
    assert_eq!(count_pod_files(&shop.cluster.nodes[0]), 0);
}

#[test]
fn add_waits_for_the_daemon_and_the_rules_hold_before_the_api_has_the_address() {
    let mut shop = Shop::new(1);
    shop.cluster.delete_pod(&shop.server);
    shop.cluster.nodes[0].daemon = None;
    shop.server = shop.cluster.schedule(pod("server"), 0, 5);

    let add = shop.cluster.call("ADD", &shop.server).start();
    eventually("ADD writes the pod's file", || match count_pod_files(&shop.cluster.nodes[0]) {
        0 => Err("no file".into()),
        _ => Ok(()),
    });
    assert!(!shop.server.sandbox.run("ip link").contains("eth0"));

    shop.cluster.restart_daemon(0);
    add.finish().succeeds();
    shop.assert_access([true, false]);
}

#[test]
fn a_node_that_is_behind_the_api_says_so_and_admits_no_pod() {
    let shop = Shop::new(1);
    let machine = &shop.cluster.nodes[0];
    let link = model::AttachmentId::new(pod_routes::NETWORK, shop.server.sandbox.name(), "eth0").host_link();
    let request = format!("prepare {link}");
    machine.with_enforcer(|enforcer| {
        enforcer.handle(Kind::Policy, ObjectEvent::Failed("status 429".into()));
        // One change does not show that all changes have arrived.
        enforcer.handle(Kind::Policy, ObjectEvent::Changed(parse(&ingress_policy("client", json!([])))));
        let report = enforcer.report();
        assert!(!report.is_applied && report.problems[0].is_warning(), "{report:?}");
        assert!(report.problems[0].msg.contains("not up to date: status 429"), "{report:?}");
        assert!(enforcer.answer(&request).contains("cannot read the policies"));
        eventually("the node becomes unready", || {
            if enforcer.report().problems[0].is_critical() { Ok(()) } else { Err("it is ready".into()) }
        });

        enforcer.handle(Kind::Policy, ObjectEvent::CaughtUp);
        assert_eq!(enforcer.answer(&request), "done");
    });
}

#[test]
fn an_ended_pod_does_not_lend_its_labels_to_its_address() {
    let mut shop = Shop::new(1);
    for (phase, is_allowed) in [("Succeeded", false), ("Running", true), ("Failed", false)] {
        shop.client.object["status"]["phase"] = phase.into();
        shop.cluster.apply(&shop.client.object);
        shop.assert_access([is_allowed, false]);
    }
}

#[test]
fn a_pod_in_the_host_network_is_never_a_peer() {
    let mut shop = Shop::new(1);
    let mut object = pod("client");
    let addresses = [node_addresses(1), pod_addresses(1, 1)].concat();
    object["status"]["podIPs"] = addresses.iter().map(|ip| json!({"ip": ip})).collect();
    for host_network in [false, true] {
        object["spec"] = json!({"nodeName": "node1", "hostNetwork": host_network});
        shop.cluster.apply(&object);
        assert_access(&shop.server, (shop.server.addresses, PORT), &[(&shop.cluster.nodes[1].host, !host_network)]);
    }
}
