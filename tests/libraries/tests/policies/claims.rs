//! The addresses that a node claims for pods that kubelet has not reported.

use std::net::IpAddr;

use cnm_kubernetes::policy::{Enforcer, NodeClaims};
use cnm_tests::eventually;
use serde_json::{Value, json};

use crate::cluster::{Pod, outside_addresses, pod_addresses, pod_cidrs};
use crate::packets::establish;
use crate::shop::{PORT, Shop, assert_access, assert_arrives, bind, ingress_policy, peer, pod};

/// Returns the claims that node 1 wants to publish.
fn wanted(shop: &Shop) -> Option<Value> {
    shop.cluster.nodes[1].with_enforcer(Enforcer::claims_to_publish).map(|claims| json!(claims))
}

/// Writes the annotation of `node`, and passes it to both nodes.
fn annotate(shop: &Shop, node: usize, claims: &Value) {
    for machine in &shop.cluster.nodes {
        let subnets = pod_cidrs(node).map(|subnet| subnet.parse().unwrap());
        machine.with_enforcer(|enforcer| {
            enforcer.set_claims(&format!("node{node}"), NodeClaims::parse(&claims.to_string(), subnets.into()));
            enforcer.synchronize();
        });
    }
}

/// Publishes the claims of node 1, which must have changed.
#[track_caller]
fn publish(shop: &Shop) {
    annotate(shop, 1, &wanted(shop).unwrap());
    assert_eq!(wanted(shop), None);
}

/// Connects a pod on node 1 that the server accepts, and does not report its addresses.
fn add_unreported(shop: &mut Shop, lifecycle: Value) -> Pod {
    let mut object = pod("client");
    object["metadata"]["name"] = "new".into();
    object["spec"]["containers"] = json!([{"lifecycle": lifecycle}]);
    let new = shop.cluster.schedule(object, 1, 5);
    shop.cluster.call("ADD", &new).run().succeeds();
    new
}

fn hook() -> Value {
    json!({"postStart": {"exec": {"command": ["register"]}}})
}

#[track_caller]
fn assert_reaches_server(shop: &Shop, client: &Pod, is_allowed: bool) {
    assert_access(&shop.server, (shop.server.addresses, PORT), &[(&client.sandbox, is_allowed)]);
}

#[test]
fn a_pod_with_a_post_start_hook_is_known_from_add_on() {
    let mut shop = Shop::new(1);
    assert_eq!(wanted(&shop), None);
    let mut new = add_unreported(&mut shop, hook());
    assert_reaches_server(&shop, &new, false);
    publish(&shop);
    assert_reaches_server(&shop, &new, true);

    // kubelet's report needs no change of the annotation, and the pod keeps its conntrack entries.
    let server = bind(&shop.server, shop.server.addresses[0]);
    let client = bind(&new, new.addresses[0]);
    establish(&client, &server);
    new.object["status"] = json!({"podIPs": new.addresses.map(|ip| json!({"ip": ip}))});
    shop.cluster.apply(&new.object);
    assert_eq!(wanted(&shop), None);
    shop.cluster.apply(&ingress_policy("server", json!([peer("nobody")])));
    shop.cluster.nodes[0].with_enforcer(Enforcer::inspect);
    assert_arrives(&client, &server, b"later");
}

#[test]
fn a_pod_without_a_hook_is_claimed_if_kubelet_is_late() {
    let mut shop = Shop::new(1);
    let new = add_unreported(&mut shop, json!({}));
    assert_eq!(wanted(&shop), None);
    let claims = eventually("the node claims the pod", || wanted(&shop).ok_or("no claim".to_owned()));
    annotate(&shop, 1, &claims);
    assert_reaches_server(&shop, &new, true);

    // A restarted daemon keeps the claim.
    shop.cluster.restart_daemon(1);
    annotate(&shop, 1, &claims);
    assert_eq!(wanted(&shop), None);

    shop.cluster.delete(&ingress_policy("server", json!([])));
    assert_eq!(wanted(&shop), Some(json!([])));
}

#[test]
fn del_withdraws_a_claim_and_a_new_sandbox_replaces_reported_addresses() {
    let mut shop = Shop::new(1);
    let mut new = add_unreported(&mut shop, hook());
    publish(&shop);
    shop.cluster.call("DEL", &new).run().succeeds_silently();
    assert_eq!(wanted(&shop), Some(json!([])));
    publish(&shop);

    let successor = shop.cluster.schedule(pod("successor"), 1, 5);
    shop.cluster.call("ADD", &successor).run().succeeds();
    assert_reaches_server(&shop, &successor, false);
    shop.cluster.delete_pod(&successor);

    // After a reboot, the API has the addresses of the pod's previous sandbox.
    new.object["status"] = json!({"podIPs": new.addresses.map(|ip| json!({"ip": ip}))});
    shop.cluster.apply(&new.object);
    new.addresses = pod_addresses(1, 6);
    shop.cluster.call("ADD", &new).run().succeeds();
    publish(&shop);
    assert_reaches_server(&shop, &new, true);
}

#[test]
fn a_forged_claim_lends_no_labels() {
    let mut shop = Shop::new(1);
    let unreported = shop.cluster.schedule(pod("unreported"), 1, 5);
    shop.cluster.call("ADD", &unreported).run().succeeds();
    let mut object = pod("client");
    object["metadata"]["name"] = "elsewhere".into();
    let elsewhere = shop.cluster.schedule(object, 0, 6);
    // The newest pod would win if the API did not.
    shop.client.object["metadata"]["creationTimestamp"] = "2030-01-01T00:00:00Z".into();
    shop.cluster.apply(&shop.client.object);

    let claim = |pod: &Pod, addresses: &[IpAddr]| {
        let metadata = &pod.object["metadata"];
        let reported = if pod.object["status"].is_null() { json!([]) } else { json!(pod.addresses) };
        json!({
            "namespace": "shop", "name": metadata["name"], "uid": metadata["uid"],
            "addresses": addresses, "replaces": reported,
        })
    };
    let mut other_uid = claim(&shop.client, &unreported.addresses);
    other_uid["uid"] = "other".into();
    let mut lapsed = claim(&shop.client, &unreported.addresses);
    lapsed["replaces"] = json!([]);

    for (node, forged) in [
        (1, claim(&shop.client, &shop.stranger.addresses)),
        (1, claim(&shop.client, &outside_addresses())),
        (1, claim(&shop.client, &pod_addresses(1, 1))),
        (1, claim(&elsewhere, &unreported.addresses)),
        (0, claim(&shop.client, &unreported.addresses)),
        (1, other_uid),
        (1, lapsed),
        (1, json!("no claim")),
    ] {
        eprintln!("node{node}: {forged}");
        annotate(&shop, node, &json!([forged]));
        let refused = [
            (&*shop.stranger.sandbox, false),
            (&*unreported.sandbox, false),
            (&*shop.cluster.lan.station, false),
            (&*shop.cluster.nodes[1].host, false),
        ];
        assert_access(&shop.server, (shop.server.addresses, PORT), &refused);
    }

    // The same claim counts if it meets all conditions, until its node corrects it.
    let forged = claim(&shop.client, &unreported.addresses);
    annotate(&shop, 1, &json!([forged]));
    assert_reaches_server(&shop, &unreported, true);
    annotate(&shop, 1, &wanted(&shop).unwrap());
    assert_reaches_server(&shop, &unreported, false);
}
