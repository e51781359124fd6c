//! The files in `/var/lib/cni/results`, which `cnm` shares with other users of libcni.

use std::os::unix::fs::PermissionsExt;

use serde_json::json;

use crate::test_host::TestHost;

const RESULTS: &str = "/var/lib/cni/results";

#[test]
fn the_saved_result_has_libcnis_format() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_plugin("first");
    let list = r#"{"cniVersion":"1.0.0","name":"net","x":"<&>","plugins":[{"type":"first"}]}"#;
    host.write_file("/run/conf/net.conflist", list);
    host.set_fake_result("first", r#"{"ips":[{"gateway":"10.0.0.1","address":"10.0.0.9/24"}],"cniVersion":"1.0.0"}"#);
    host.cnm(r#"connect net web --args IP=10.0.0.9 --cap {"mac":"x"}"#);
    // echo -n '<list>' | base64 -w0
    let config = "eyJjbmlWZXJzaW9uIjoiMS4wLjAiLCJuYW1lIjoibmV0IiwieCI6IjwmPiIsInBsdWdpbnMiOlt7InR5cGUiOiJmaXJzdCJ9XX0=";
    let file = format!("{RESULTS}/net-cnitool-82e215debf7df4651d36-eth0");
    assert_eq!(
        host.read_file(&file).unwrap(),
        format!(
            "{{\"kind\":\"cniCacheV1\",\"containerId\":\"cnitool-82e215debf7df4651d36\",\"config\":\"{config}\",\
             \"ifName\":\"eth0\",\"networkName\":\"net\",\"netns\":\"/run/netns/web\",\"cniArgs\":[[\"IP\",\"10.0.0.9\"]],\
             \"capabilityArgs\":{{\"mac\":\"x\"}},\"result\":{{\"cniVersion\":\"1.0.0\",\
             \"ips\":[{{\"address\":\"10.0.0.9/24\",\"gateway\":\"10.0.0.1\"}}]}}}}"
        )
    );
    let mode = |path: &str| host.enter(|| std::fs::metadata(path).unwrap().permissions().mode() & 0o777);
    assert_eq!((mode(&file), mode(RESULTS)), (0o600, 0o700));
    assert_eq!(host.list_directory("/var/lib/cni"), ["results"], "no temporary file is left");
}

/// Writes the file of a container that a runtime has attached. The configuration of the network was deleted.
fn write_result_of_runtime(host: &TestHost) -> String {
    let id = "a".repeat(64);
    // {"cniVersion":"0.4.0","name":"net","plugins":[{"type":"first","old":1}]}
    let config = "eyJjbmlWZXJzaW9uIjoiMC40LjAiLCJuYW1lIjoibmV0IiwicGx1Z2lucyI6W3sidHlwZSI6ImZpcnN0Iiwib2xkIjoxfV19";
    let entry = json!({
        "kind": "cniCacheV1", "containerId": id, "config": config, "ifName": "eth0", "networkName": "net",
        "netns": "/var/run/netns/web", "cniArgs": [["IgnoreUnknown", "1"], ["K8S_POD_NAME", "web"]],
        "result": {"cniVersion": "0.4.0", "ips": [{"version": "4", "address": "10.0.0.9/24"}], "dns": {}},
    });
    host.write_file(&format!("{RESULTS}/net-{id}-eth0"), entry.to_string());
    id
}

#[test]
fn disconnect_uses_the_saved_configuration_and_container_id() {
    for sandbox in ["web", "/run/netns/web", "/var/run/netns/web"] {
        let host = TestHost::new();
        let _web = host.sandbox("web");
        host.add_fake_plugin("first");
        let id = write_result_of_runtime(&host);
        let output = host.cnm_json(&format!("disconnect net {sandbox}"));
        assert_eq!((&output["known"], &output["containerID"]), (&json!(true), &json!(id)));
        let stdin = host.plugin_stdin("00-first-DEL");
        assert_eq!((&stdin["old"], &stdin["prevResult"]["cniVersion"]), (&json!(1), &json!("0.4.0")));
        let env = host.plugin_variables("00-first-DEL");
        assert!(env.contains(&format!("CNI_CONTAINERID={id}\n")), "{env}");
        assert!(env.contains("CNI_ARGS=IgnoreUnknown=1;K8S_POD_NAME=web\n"), "{env}");
        assert!(env.contains("CNI_NETNS=/var/run/netns/web\n"), "{env}");
        assert_eq!(host.saved_results(), [""; 0]);
    }
}

/// libcni before 1.2 does not save the path of the sandbox. It may be in the result.
#[test]
fn prune_keeps_attachments_whose_sandbox_is_unknown() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_plugin("first");
    host.add_network("net", "1.0.0", json!([{"type": "first"}]));
    let entry = |id: &str, result: serde_json::Value| {
        let entry = json!({"kind": "cniCacheV1", "containerId": id, "config": "", "ifName": "eth0", "networkName": "net", "result": result});
        host.write_file(&format!("{RESULTS}/net-{id}-eth0"), entry.to_string());
    };
    let inside = |path: &str| json!({"cniVersion": "1.0.0", "interfaces": [{"name": "eth0", "sandbox": path}]});
    entry("alive", inside("/var/run/netns/web"));
    entry("gone", inside("/var/run/netns/gone"));
    entry("unknown", json!({"cniVersion": "1.0.0"}));
    let removed = host.cnm_json("prune net")["removed"].clone();
    assert_eq!((removed.as_array().unwrap().len(), &removed[0]["containerID"]), (1, &json!("gone")));
    let unknown = &host.cnm_json("inspect net")[0]["Endpoints"][1];
    assert_eq!((&unknown["containerID"], &unknown["alive"]), (&json!("unknown"), &json!(null)));
    assert_eq!(host.cnm_json("disconnect net web")["containerID"], "alive");
    host.cnm("check net web --id unknown");
    assert!(host.plugin_variables("03-first-CHECK").contains("CNI_NETNS=/run/netns/web\n"));
    host.cnm("prune net --all");
    assert_eq!(host.saved_results(), [""; 0]);
}

#[test]
fn an_attachment_is_found_by_its_container_id() {
    let host = TestHost::new();
    host.add_fake_plugin("first");
    let id = write_result_of_runtime(&host);
    let output = host.cnm_json(&format!("disconnect net anything --id {id}"));
    assert_eq!((&output["known"], &output["alive"]), (&json!(true), &json!(false)));
    assert_eq!(host.saved_results(), [""; 0]);
}

#[test]
fn del_gets_no_path_if_the_sandbox_is_a_regular_file() {
    let host = TestHost::new();
    host.add_fake_plugin("first");
    write_result_of_runtime(&host);
    host.write_file("/run/netns/web", "");
    host.cnm("disconnect net web");
    assert!(host.plugin_variables("00-first-DEL").contains("CNI_NETNS=\n"));
}

#[test]
fn invalid_files_cause_a_warning() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("1.0.0");
    for (name, text) in [("net-cnitool-82e215debf7df4651d36-eth0", "{\"kind\":\"cniCac"), ("x", "")] {
        host.write_file(&format!("{RESULTS}/{name}"), text);
    }
    let output = host.run_cnm("disconnect net web");
    assert!(output.status.success(), "{}", output.error_text());
    assert_eq!(output.error_text().matches("is ignored").count(), 2, "{}", output.error_text());
    assert_eq!(host.plugin_calls(), ["00-second-DEL", "01-first-DEL"]);
    assert_eq!(host.saved_results(), ["x"], "the invalid file of this attachment is deleted");
    host.cnm("connect net web");
    host.cnm("disconnect net web");
}

#[test]
fn del_of_all_plugins_is_called_after_a_failure() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("1.0.0");
    host.cnm("connect net web");
    host.set_fake_error("second", "DEL", "busy");
    let error = host.cnm_error("disconnect net web");
    assert!(error.contains("eth0 of web is not completely disconnected from net: second (DEL): busy"), "{error}");
    assert_eq!(host.plugin_calls()[2..], ["02-second-DEL", "03-first-DEL"].map(String::from));
    assert_eq!(host.saved_results().len(), 1);
}

#[test]
fn connect_is_undone_if_the_result_cannot_be_saved() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_fake_network("1.0.0");
    host.write_file(RESULTS, "a file where the directory should be");
    // Reading fails before a plugin is called.
    assert!(host.cnm_error("connect net web").contains("cannot read /var/lib/cni/results"));
    assert_eq!(host.plugin_calls(), [""; 0]);
    host.run("rm /var/lib/cni/results");
    // This file system has no inode for a new file.
    host.run("mount -t tmpfs -o size=4k,nr_inodes=1 none /var/lib/cni");
    let error = host.cnm_error("connect net web");
    assert!(error.contains("cannot save the result in /var/lib/cni/results/net-"), "{error}");
    assert_eq!(host.plugin_calls(), [""; 0]);
    // This file system has inodes for the directory and the file before ADD, but none for the file with the result.
    host.run("mount -t tmpfs -o size=64k,nr_inodes=3 none /var/lib/cni");
    let error = host.cnm_error("connect net web");
    assert!(error.contains("cannot save the result in /var/lib/cni/results/net-"), "{error}");
    assert_eq!(host.plugin_calls(), ["00-first-ADD", "01-second-ADD", "02-second-DEL", "03-first-DEL"]);
    assert_eq!(host.saved_results(), [""; 0]);
}

#[test]
fn a_connect_that_was_killed_during_add_is_undone_by_the_next_one() {
    let host = TestHost::new();
    let _web = host.sandbox("web");
    host.add_bridge_and_fake_network();
    host.write_file("/run/plugins/second", "#!/bin/sh\n[ $# = 0 ] && kill -KILL $PPID\n");
    assert_eq!(host.run_cnm("connect net web").status.code(), None);
    assert_eq!(host.reserved_addresses("net"), ["10.90.0.2"]);

    host.add_fake_plugin("second");
    host.cnm("connect net web");
    assert_eq!(host.plugin_calls(), ["00-second-DEL", "01-second-ADD"]);
    assert_eq!(host.reserved_addresses("net").len(), 1);
}

#[test]
fn environment_variables_can_replace_options() {
    let host = TestHost::new()
        .with_variable("CNI_IFNAME", "net7")
        .with_variable("CNI_ARGS", "A=1")
        .with_variable("CAP_ARGS", r#"{"mac":"m"}"#);
    let _web = host.sandbox("web");
    host.add_fake_network("1.0.0");
    host.cnm("connect net web");
    assert!(host.plugin_variables("01-second-ADD").contains("CNI_ARGS=A=1\n"));
    assert_eq!(host.plugin_stdin("01-second-ADD")["runtimeConfig"], json!({"mac": "m"}));
    assert_eq!(host.saved_results(), ["net-cnitool-82e215debf7df4651d36-net7"]);
}
