//! Hosts on which the reference plugins come before cnm's plugins in `CNI_PATH`.

use cnm_tests::{Finished, Plugins, Watcher};
use serde_json::{Value, json};

use crate::repair::PUBLISHED;
use crate::test_host::{TestHost, cnm_program, has_link};

/// Creates a host with the reference plugins in `/run/plugins`.
fn host_with_both() -> TestHost {
    let host = TestHost::new();
    host.run(&format!("cp -rs {}/. /run/plugins", Plugins::reference().directory()));
    host
}

fn path_with_both(host: &TestHost) -> String {
    format!("/run/plugins:{}", host.plugins().directory())
}

/// Adds the network `web`, whose plugin `bridge` has additional `keys`.
fn add_web(host: &TestHost, keys: &Value) {
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]});
    let mut bridge = json!({"type": "bridge", "bridge": "web0", "isGateway": true, "ipMasq": true, "ipam": ipam});
    bridge.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
    let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
    host.add_network("web", "1.0.0", json!([bridge, portmap, {"type": "firewall"}]));
}

/// Returns the output of `cnm status`, which must fail.
#[track_caller]
fn failed_status(host: &TestHost, line: &str) -> String {
    let status = host.run_cnm(line);
    assert_eq!(status.status.code(), Some(1), "{}", status.text());
    status.text()
}

/// Calls podman's driver for a container in a network with `icc=false`, like netavark.
/// `prefix` is the beginning of the command line.
fn call_driver(host: &TestHost, prefix: &str, command: &str, sandbox: &str) -> Finished {
    let network = json!({"name": "apart", "id": "1".repeat(64), "driver": "cnm-bridge", "network_interface": "apart0",
        "subnets": [{"subnet": "10.89.0.0/24", "gateway": "10.89.0.1"}], "ipv6_enabled": false, "internal": false,
        "dns_enabled": false, "options": {"icc": "false"}});
    let request = json!({"container_id": sandbox, "container_name": sandbox, "network": network,
        "network_options": {"interface_name": "eth0"}});
    host.write_file("/run/request", request.to_string());
    host.run(&format!("ln -sf {} /run/cnm-bridge", cnm_program()));
    let line = format!("{prefix} /run/cnm-bridge {command} /run/netns/{sandbox} </run/request");
    host.start("sh", &["-c", &line]).finish()
}

#[test]
fn a_network_with_a_cnm_only_key_uses_cnms_plugins_for_every_command() {
    let host = host_with_both();
    let outside = host.outside();
    host.cnm("network create --disable-dns --subnet 10.80.0.0/24 -o icc=false web");
    let [one, two] = ["one", "two"].map(|name| host.sandbox(name));
    let _server = one.echo_on(80);
    host.cnm("connect web one -p 8080:80");
    host.cnm("connect web two");
    two.assert_reaches("10.80.0.1");
    two.assert_cannot_reach("10.80.0.2");

    let watcher = Watcher::with_path(&host, "/run/conf", &path_with_both(&host));
    host.run("nft flush ruleset");
    watcher.wait_for("repaired");
    drop(watcher);
    host.cnm("check web one");
    assert!(outside.query_tcp((PUBLISHED, 8080)).is_some());

    host.cnm("disconnect web one");
    host.cnm("disconnect web two");
    assert_eq!(host.ruleset().mentions("10.80.0."), Vec::<String>::new());
    assert_eq!(host.cnm_warnings("network rm web"), "");
}

#[test]
fn podmans_driver_isolates_its_containers_or_does_not_start_them() {
    let host = host_with_both();
    let [one, two] = ["one", "two"].map(|name| host.sandbox(name));
    let variable = format!("CNI_PATH={}", path_with_both(&host));
    let refused = call_driver(&host, "CNI_PATH=/run/plugins", "setup", "one").text();
    assert!(refused.contains("/run/plugins/bridge is not cnm's plugin, and ignores icc"), "{refused}");
    assert!(!has_link(&one, "eth0"));

    for sandbox in ["one", "two"] {
        let _ = call_driver(&host, &variable, "setup", sandbox).expect_success();
    }
    two.assert_reaches("10.89.0.1");
    two.assert_cannot_reach("10.89.0.2");
    host.cnm("status");

    for sandbox in ["one", "two"] {
        let _ = call_driver(&host, &variable, "teardown", sandbox).expect_success();
    }
    assert_eq!(host.ruleset().mentions("10.89.0."), Vec::<String>::new());
}

#[test]
fn a_key_of_the_ipam_plugin_has_its_effect_and_is_only_a_warning_in_status() {
    let host = host_with_both();
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24", "auxiliaryAddresses": {"nas": "10.80.0.2"}});
    add_web(&host, &json!({"ipam": ipam}));
    let _one = host.sandbox("one");
    host.cnm("connect web one");
    assert_eq!(host.reserved_addresses("web"), ["10.80.0.3"]);
    assert!(host.cnm("status").contains("ignores auxiliaryAddresses"));
}

#[test]
fn an_overlay_gets_no_plugin_of_another_project() {
    let host = TestHost::new();
    let _outside = host.outside();
    host.add_fake_plugin("host-local");
    host.add_fake_plugin("firewall");
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/16", "hostPrefix": 24});
    let overlay = json!({"type": "vxlan-overlay", "vni": 80, "peers": ["198.51.100.1", "198.51.100.2"], "ipam": ipam});
    host.add_network("web", "1.1.0", json!([overlay, {"type": "firewall"}]));
    let _one = host.sandbox("one");

    for line in ["connect web one", "check web one", "repair", "disconnect web one", "prune web"] {
        host.cnm(line);
    }
    assert_eq!(host.plugin_calls(), Vec::<String>::new());
}

#[test]
fn a_chained_plugin_of_cnm_gets_its_del_after_another_projects_driver() {
    let host = host_with_both();
    host.run("mv /run/plugins/bridge /run/plugins/other");
    let driver = json!({"type": "other", "ipam": {"type": "host-local", "subnet": "10.80.0.0/24"}});
    host.add_network("web", "1.0.0", json!([driver, {"type": "tuning", "unreachable": ["10.81.0.0/24"]}]));
    let one = host.sandbox("one");

    host.cnm("connect web one");
    assert!(one.run("ip route").contains("unreachable"));
    host.cnm("disconnect web one");
    assert_eq!(one.run("ip route"), "");
}

#[test]
fn connect_fails_without_the_plugins_of_cnm_and_names_file_key_and_remedy() {
    let host = host_with_both().with_variable("CNI_PATH", "/run/plugins");
    add_web(&host, &json!({"ICC": false}));
    let one = host.sandbox("one");

    let error = host.cnm_error("connect web one");
    for words in ["/run/plugins/bridge", "ignores icc", "cnm install", "/run/conf/web.conflist"] {
        assert!(error.contains(words), "{error}");
    }
    assert!(!has_link(&one, "eth0"));
    assert_eq!(host.saved_results(), Vec::<String>::new());
}

#[test]
fn a_network_without_cnm_only_keys_uses_the_first_plugins_in_cni_path() {
    let host = host_with_both();
    add_web(&host, &json!({"icc": true, "internal": false, "trustedInterfaces": []}));
    let _one = host.sandbox("one");
    host.cnm("connect web one");
    assert!(!host.run("ip link show master web0").contains("alias cnm"));
    assert!(!host.run_cnm("status").text().contains("ignore"));
    host.cnm("disconnect web one");
}

#[test]
fn status_fails_while_a_runtime_would_execute_a_plugin_that_ignores_a_key_for_safety() {
    let host = host_with_both();
    add_web(&host, &json!({"icc": false}));
    for line in ["status", "status web"] {
        let text = failed_status(&host, line);
        assert!(text.contains("/run/plugins/bridge is not cnm's plugin, and ignores icc"), "{text}");
    }
    host.run("rm /run/plugins/bridge");
    host.cnm("status");
}

#[test]
fn a_container_whose_keys_were_ignored_is_reported_and_removed_completely() {
    let host = host_with_both();
    add_web(&host, &json!({"icc": false, "gatewayModeIPv4": "routed"}));
    let config = host.run("base64 -w0 /run/conf/web.conflist");
    add_web(&host, &json!({}));
    let one = host.sandbox("one");
    host.cnm("connect web one -p 8080:80");
    // 0.3.0 has executed the reference plugins, and saved the configuration with the keys.
    let file = format!("/var/lib/cni/results/{}", host.saved_results()[0]);
    let mut saved: Value = serde_json::from_str(&host.read_file(&file).unwrap()).unwrap();
    saved["config"] = json!(config);
    host.write_file(&file, saved.to_string());

    host.cnm("upgrade");
    let text = failed_status(&host, "status");
    assert!(text.contains("one (eth0) is not isolated: another project's plugin `bridge` has ignored icc"), "{text}");

    host.cnm("disconnect web one");
    assert!(!has_link(&one, "eth0"));
    let rules = host.run("iptables-save");
    assert!(!rules.contains("10.80.0."), "{rules}");
    assert_eq!(host.reserved_addresses("web"), Vec::<String>::new());
}

#[test]
fn the_choice_of_plugins_starts_no_process() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    let tracer = format!("CNI_PATH={} strace -f -o /run/trace -e trace=execve", host.plugins().directory());
    let _ = call_driver(&host, &tracer, "setup", "one").expect_success();
    let trace = host.read_file("/run/trace").unwrap();
    assert!(trace.contains("/bridge") && !trace.contains("--keys"), "{trace}");
}
