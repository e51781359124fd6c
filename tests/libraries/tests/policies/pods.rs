//! How pods begin and end.

use cnm_kubernetes::policy::{Kind, ObjectEvent};
use cnm_tests::eventually;
use model::pod_admission::{OPEN_NAMESPACES, POD_FILE_PREFIX, POD_FILES};
use serde_json::{Value, json};

use crate::cluster::{Machine, node_addresses, pod_addresses};
use crate::daemon::parse;
use crate::shop::{PORT, Shop, assert_access, ingress_policy, pod};

const TRY_AGAIN: u64 = 11;

fn namespace(name: &str) -> Value {
    json!({"kind": "Namespace", "metadata": {"name": name}})
}

fn pod_in(namespace: &str) -> Value {
    let mut object = pod("job");
    object["metadata"]["namespace"] = namespace.into();
    object
}

fn count_pod_files(machine: &Machine) -> usize {
    machine.host.list_directory(POD_FILES).iter().filter(|name| name.starts_with(POD_FILE_PREFIX)).count()
}

#[test]
fn without_the_daemon_add_fails_in_a_namespace_with_a_policy_but_not_in_a_known_one_without() {
    let mut shop = Shop::new(1);
    shop.cluster.apply(&namespace("other"));
    shop.cluster.nodes[0].daemon = None;
    shop.assert_access([true, false]);

    let free = shop.cluster.start_pod(pod_in("other"), 0, 5);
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
fn a_pod_of_an_unseen_namespace_waits_for_the_daemon_only_in_a_cluster_with_policies() {
    let mut shop = Shop::new(1);
    shop.cluster.nodes[0].daemon = None;
    // The markers that survive a reboot are enough.
    shop.cluster.nodes[0].host.run("rm /run/cnm/policies-last-seen");
    shop.cluster.apply(&namespace("tenant"));
    let job = shop.cluster.schedule(pod_in("tenant"), 0, 5);
    shop.cluster.call("ADD", &job).run().fails_with(TRY_AGAIN, &["does not know yet whether the namespace tenant"]);

    shop.cluster.restart_daemon(0);
    shop.cluster.call("ADD", &job).run().succeeds();

    shop.cluster.delete(&ingress_policy("server", json!([])));
    shop.cluster.nodes[0].daemon = None;
    shop.cluster.start_pod(pod_in("unseen"), 0, 6);
}

#[test]
fn a_pod_waits_after_the_lists_of_namespaces_were_deleted() {
    let mut shop = Shop::new(1);
    shop.cluster.nodes[0].daemon = None;
    shop.cluster.nodes[0].host.run("rm -r /var/lib/cni/cnm-policies /var/lib/cni/cnm-open-namespaces");
    let new = shop.cluster.schedule(pod("new"), 0, 5);
    shop.cluster.call("ADD", &new).run().fails_with(TRY_AGAIN, &["does not know yet"]);
}

#[test]
fn a_namespace_does_not_count_as_open_while_the_policies_are_behind() {
    let shop = Shop::new(1);
    let machine = &shop.cluster.nodes[0];
    machine.with_enforcer(|enforcer| {
        enforcer.handle(Kind::Policy, ObjectEvent::Failed("status 429".into()));
        enforcer.handle(Kind::Namespace, ObjectEvent::Changed(parse(&namespace("tenant"))));
        enforcer.synchronize();
        assert_eq!(machine.host.list_directory(OPEN_NAMESPACES), [""; 0]);

        enforcer.handle(Kind::Policy, ObjectEvent::CaughtUp);
        enforcer.synchronize();
        assert_eq!(machine.host.list_directory(OPEN_NAMESPACES), ["tenant"]);
    });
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
    let request = format!("prepare {}", shop.server.veth());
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
