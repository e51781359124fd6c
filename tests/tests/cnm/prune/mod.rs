//! `cnm prune NETWORK` and `cnm status`.

mod other_runtimes;
pub(crate) mod starting_containers;
mod without_configuration;

use serde_json::{Value, json};

use crate::test_host::TestHost;

/// Creates a host with the sandboxes `web` and `db` in the network `net`. Then `db` was deleted.
fn host_with_deleted_sandbox(version: &str) -> (TestHost, cnm_tests::Sandbox) {
    let host = TestHost::new();
    let (web, db) = (host.sandbox("web"), host.sandbox("db"));
    host.add_fake_network(version);
    host.cnm("connect net web");
    host.cnm("connect net db -i net1 --args A=1");
    db.delete();
    host.run("rm -r /run/calls");
    host.write_file("/run/calls/.keep", "");
    (host, web)
}

fn paths(endpoints: &Value) -> Vec<&str> {
    endpoints.as_array().unwrap().iter().map(|endpoint| endpoint["sandbox"].as_str().unwrap()).collect()
}

#[test]
fn prune_calls_del_for_deleted_sandboxes_and_gc_with_the_others() {
    let (host, _web) = host_with_deleted_sandbox("1.1.0");
    let output = host.cnm_json("prune net");
    assert_eq!((paths(&output["removed"]), paths(&output["kept"])), (vec!["/run/netns/db"], vec!["/run/netns/web"]));
    assert_eq!(output["asked"], json!(["first", "second"]));
    assert_eq!(host.plugin_calls(), ["00-second-DEL", "01-first-DEL", "02-first-GC", "03-second-GC"]);
    let env = host.plugin_variables("00-second-DEL");
    assert!(env.contains("CNI_ARGS=A=1\n") && env.contains("CNI_IFNAME=net1\n"), "{env}");
    let valid = json!([{"containerID": "cnitool-82e215debf7df4651d36", "ifname": "eth0"}]);
    let stdin = host.plugin_stdin("02-first-GC");
    assert_eq!((&stdin["cni.dev/valid-attachments"], &stdin["cni.dev/attachments"]), (&valid, &valid));
    assert_eq!((&stdin["name"], &stdin["cniVersion"], &stdin["own"]), (&json!("net"), &json!("1.1.0"), &json!(7)));
    assert_eq!(stdin.get("prevResult"), None);
    let env = host.plugin_variables("02-first-GC");
    assert!(
        env.contains("CNI_CONTAINERID=\n") && env.contains("CNI_NETNS=\n") && env.contains("CNI_IFNAME=\n"),
        "{env}"
    );
    assert_eq!(host.saved_results().len(), 1);
}

#[test]
fn plugins_that_do_not_support_cni_1_1_0_get_no_gc() {
    let (host, _web) = host_with_deleted_sandbox("1.0.0");
    let text = host.cnm("prune net");
    assert!(text.starts_with("net: 1 disconnected, 1 kept\n  - net1 of db (cnitool-"), "{text}");
    assert!(text.contains("by plugin second: the plugin must support CNI 1.1.0"), "{text}");
    assert_eq!(
        host.plugin_calls(),
        ["00-second-DEL", "01-first-DEL", "02-first-VERSION", "03-second-VERSION"].map(String::from)
    );
}

#[test]
fn a_dry_run_changes_nothing() {
    let (host, _web) = host_with_deleted_sandbox("1.1.0");
    assert!(host.cnm("prune net -n").starts_with("net: 1 would be disconnected, 1 kept\n"));
    assert_eq!((host.plugin_calls().len(), host.saved_results().len()), (0, 2));
}

#[test]
fn keep_and_all_select_the_valid_attachments() {
    let (host, _web) = host_with_deleted_sandbox("1.1.0");
    let gone = host.cnm_json("inspect net")[0]["Endpoints"][0].clone();
    assert_eq!((&gone["alive"], &gone["ifname"]), (&json!(false), &json!("net1")));
    let id = gone["containerID"].as_str().unwrap();
    let output = host.cnm_json(&format!("prune net --all --keep {id}:net1 --keep engine --keep other:eth7"));
    assert_eq!((paths(&output["removed"]), paths(&output["kept"])), (vec!["/run/netns/web"], vec!["/run/netns/db"]));
    assert_eq!(
        host.plugin_stdin("02-first-GC")["cni.dev/valid-attachments"],
        json!([
            {"containerID": id, "ifname": "net1"},
            {"containerID": "engine", "ifname": "eth0"},
            {"containerID": "other", "ifname": "eth7"},
        ])
    );
}

/// `disableGC` protects the containers of runtimes that save their results elsewhere.
#[test]
fn with_disable_gc_only_deleted_sandboxes_are_disconnected_from_other_plugins() {
    let (host, _web) = host_with_deleted_sandbox("1.1.0");
    let list = json!({"cniVersion": "1.1.0", "name": "net", "disableGC": true, "plugins": [{"type": "first"}]});
    host.write_file("/run/conf/net.conflist", list.to_string());
    let output = host.cnm_json("prune net");
    assert_eq!((paths(&output["removed"]), paths(&output["kept"])), (vec!["/run/netns/db"], vec!["/run/netns/web"]));
    assert_eq!(output["note"], "skipped the cleanup by plugin first: the network sets disableGC");
    assert_eq!(host.plugin_calls(), ["00-second-DEL", "01-first-DEL"]);
}

#[test]
fn prune_continues_after_failures_and_prints_all() {
    let (host, _web) = host_with_deleted_sandbox("1.1.0");
    host.set_fake_error("first", "DEL", "stuck");
    host.set_fake_error("first", "GC", "no space");
    let error = host.cnm_error("prune net");
    assert!(error.contains("first (DEL): stuck") && error.contains("first (GC): no space"), "{error}");
    assert_eq!(host.plugin_calls().pop().unwrap(), "03-second-GC");
    assert_eq!(host.saved_results().len(), 2, "the results are kept for the next attempt");
}

/// GC disconnects all containers that are not in its list.
#[test]
fn a_container_that_is_connected_while_prune_runs_is_kept() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    for (network, plugin) in [("a", "first"), ("b", "second")] {
        host.add_fake_plugin(plugin);
        host.add_network(network, "1.1.0", json!([{"type": plugin}]));
    }
    // The container is connected to the second network during GC of the first one.
    host.write_file(
        "/run/plugins/first",
        format!("#!/bin/sh\nexec {} connect b web\n", crate::test_host::cnm_program()),
    );
    host.cnm("prune");
    assert_eq!(host.plugin_calls(), ["00-second-ADD", "01-second-GC"]);
    assert_eq!(
        host.plugin_stdin("01-second-GC")["cni.dev/valid-attachments"],
        json!([{"containerID": "cnitool-82e215debf7df4651d36", "ifname": "eth0"}])
    );
}

#[test]
fn status_stops_at_the_first_plugin_that_is_not_ready() {
    let host = TestHost::new();
    host.add_fake_network("1.1.0");
    let status = host.cnm_json("status net");
    assert_eq!(json!([status["network"], status["ready"], status["asked"]]), json!(["net", true, true]));
    host.set_fake_error("first", "STATUS", "pool is full");
    assert_eq!(host.cnm_error("status net"), "error: first (STATUS): pool is full\n");
    assert_eq!(host.plugin_calls(), ["00-first-STATUS", "01-second-STATUS", "02-first-STATUS"]);
    let stdin = host.plugin_stdin("00-first-STATUS");
    let expected = json!({
        "type": "first", "own": 7, "name": "net", "cniVersion": "1.1.0", "cnm.dev/all-problems": true,
    });
    assert_eq!(stdin, expected);
}

#[test]
fn before_cni_1_1_0_status_checks_the_versions_of_the_plugins() {
    let host = TestHost::new();
    host.add_fake_network("1.0.0");
    assert!(host.cnm("status net").contains("net is ready (the plugins exist and support CNI 1.0.0"));
    assert_eq!(host.plugin_calls(), ["00-first-VERSION", "01-second-VERSION"]);
    host.add_fake_network("0.3.1");
    assert!(host.cnm_error("status net").contains("network net: the plugin `first` does not support cniVersion 0.3.1"));
}
