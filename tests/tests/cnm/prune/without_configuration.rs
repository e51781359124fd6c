//! `cnm prune` for networks whose configuration was deleted.

use serde_json::{Value, json};

use crate::test_host::TestHost;

/// Returns the names of the host's links, without `lo`.
fn links(host: &TestHost) -> Vec<String> {
    host.links().into_iter().map(|link| link.name.clone()).filter(|name| name != "lo").collect()
}

/// Deletes the configuration of `net`.
fn delete_configuration(host: &TestHost) {
    host.run("rm /run/conf/net.conflist");
}

#[test]
fn the_unused_bridge_is_deleted() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_bridge_network("net");
    host.cnm("connect net web");
    host.cnm("disconnect net web");
    assert_eq!(
        host.cnm_json("prune"),
        json!([{
            "network": "net", "dryRun": false, "removed": [], "kept": [], "links": [], "asked": ["bridge"],
            "note": null, "networkRemoved": false,
        }])
    );
    assert_eq!(links(&host), [""; 0]);
    host.cnm("connect net web");
    host.cnm("disconnect net web");
    delete_configuration(&host);
    let text = host.cnm("prune --dry-run");
    assert_eq!(
        text,
        "net: 0 would be disconnected, 0 kept\n  links that would be deleted: br-net\n  its configuration was deleted\n"
    );
    assert_eq!(links(&host), ["br-net"]);
    assert_eq!(host.cnm_json("prune")[0]["links"], json!(["br-net"]));
    assert_eq!(links(&host), [""; 0]);
    assert_eq!(host.cnm("prune"), "");
}

#[test]
fn prune_accepts_the_name_of_a_network_without_configuration() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_bridge_network("net");
    host.cnm("connect net web");
    delete_configuration(&host);
    let output = host.cnm_json("prune net --all");
    assert_eq!((&output["removed"][0]["sandbox"], &output["links"]), (&json!("/run/netns/web"), &json!(["br-net"])));
    assert!(host.cnm_error("prune net").contains("there is no network net in /run/conf"));
}

#[test]
fn an_attachment_is_removed_when_its_sandbox_is_deleted() {
    let host = TestHost::new();
    let web = host.sandbox("web");
    host.add_bridge_network("net");
    host.cnm("connect net web");
    delete_configuration(&host);
    let output = host.cnm_json("prune");
    assert_eq!((output[0]["kept"].as_array().unwrap().len(), &output[0]["links"]), (1, &json!([])));
    host.delete(web);
    let output = host.cnm_json("prune");
    assert_eq!(
        (&output[0]["removed"][0]["sandbox"], &output[0]["links"]),
        (&json!("/run/netns/web"), &json!(["br-net"]))
    );
    assert_eq!((host.saved_results(), links(&host)), (vec![], vec![]));
    let reserved = host.list_directory("/var/lib/cni/networks/net");
    assert!(!reserved.iter().any(|name| name.starts_with("10.")), "{reserved:?}");
}

#[test]
fn links_that_are_used_or_of_other_programs_are_kept() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_bridge_network("net");
    host.cnm("connect net web");
    delete_configuration(&host);
    host.run("ip link add br-mine type bridge");
    // Like a runtime that saves its results elsewhere.
    host.run("mv /var/lib/cni/results /run/results");
    let assert_kept = |why: &str| {
        assert_eq!(host.cnm("prune"), "", "{why}");
        assert!(links(&host).contains(&"br-net".to_owned()), "{why}");
    };
    assert_kept("a sandbox is connected");
    host.run("mv /run/results /var/lib/cni/results");
    host.cnm("disconnect net web");
    host.run("ip link add mine type veth peer name other");
    host.run("ip link set mine master br-net");
    assert_kept("the bridge has a port of another program");
    host.run("ip link set mine nomaster");
    host.run("ip link add upper link br-net type macvlan");
    assert_kept("the bridge is the parent of another link");
    host.run("ip link set upper netns web");
    assert_kept("the bridge is the parent of a link in another namespace");
    host.run("ip -n web link del upper");
    assert_eq!(host.cnm_json("prune")[0]["links"], json!(["br-net"]));
    assert_eq!(links(&host), ["br-mine", "other", "mine"]);
}

/// Either both devices of an overlay are deleted, or none.
#[test]
fn an_overlay_is_kept_until_its_last_endpoint_is_deleted() {
    let host = TestHost::new();
    let web = host.sandbox("web");
    host.run("ip address add 192.0.2.1/32 dev lo");
    host.run("ip link set lo up");
    host.add_network("net", "1.0.0", json!([{"type": "vxlan-overlay", "vni": 7, "local": "192.0.2.1", "mtu": 1400}]));
    host.cnm("connect net web");
    delete_configuration(&host);
    host.run("rm -r /var/lib/cni/results");
    assert_eq!((host.cnm("prune").as_str(), links(&host).len()), ("", 3));
    web.run("ip link del eth0");
    let mut deleted: Vec<Value> = host.cnm_json("prune")[0]["links"].as_array().unwrap().clone();
    deleted.sort_by_key(Value::to_string);
    assert_eq!((deleted, links(&host)), (vec![json!("ov7"), json!("vx7")], vec![]));
}

/// The endpoints of a macvlan network have no link on the host.
#[test]
fn the_macvlan_link_of_the_host_is_kept_until_the_last_endpoint_is_deleted() {
    let host = TestHost::new();
    let web = host.sandbox("web");
    let _outside = host.outside();
    let ipam = json!({"type": "host-local", "ranges": [[{"subnet": "10.90.0.0/24"}]]});
    host.add_network(
        "net",
        "1.0.0",
        json!([{"type": "macvlan", "hostAccess": true, "hostAddress": "10.90.0.200", "ipam": ipam}]),
    );
    let before = links(&host);
    host.cnm("connect net web");
    delete_configuration(&host);
    host.run("rm -r /var/lib/cni/results");
    assert_eq!((host.cnm("prune").as_str(), links(&host).len()), ("", before.len() + 1));
    web.run("ip link del eth0");
    assert_eq!(host.cnm_json("prune")[0]["links"].as_array().unwrap().len(), 1);
    assert_eq!(links(&host), before);
}

#[test]
fn prune_continues_with_other_networks_after_a_failure() {
    let host = TestHost::new();
    let (web, db) = (host.sandbox("web"), host.sandbox("db"));
    host.add_fake_network("1.1.0");
    host.add_fake_plugin("third");
    host.add_network("other", "1.1.0", json!([{"type": "third"}]));
    host.cnm("connect net web");
    host.cnm("connect other db");
    web.delete();
    db.delete();
    host.set_fake_error("first", "DEL", "stuck");
    let output = host.run_cnm("prune");
    let error = "error: network net: eth0 of web is not completely disconnected from net: first (DEL): stuck\n";
    assert_eq!((output.status.code(), output.error_text().as_str()), (Some(1), error));
    assert!(output.text().starts_with("other: 1 disconnected, 0 kept\n"), "{}", output.text());
    assert_eq!(host.saved_results().len(), 1);
    assert!(host.plugin_calls().pop().unwrap().ends_with("-third-GC"));
}
