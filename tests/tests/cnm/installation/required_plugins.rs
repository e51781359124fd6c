//! A network that cnm creates runs with cnm's plugins, or not at all.

use cnm_tests::{Finished, Plugins};
use serde_json::{Value, json};

use crate::test_host::TestHost;

const FILE: &str = "/run/conf/zz-web.conflist";

fn read_plugins(host: &TestHost) -> Vec<Value> {
    let network: Value = serde_json::from_str(&host.read_file(FILE).unwrap()).unwrap();
    network["plugins"].as_array().unwrap().clone()
}

fn find_required(host: &TestHost) -> Option<Value> {
    read_plugins(host).into_iter().find(|plugin| plugin["type"] == "cnm-tuning")
}

/// Calls the entry `cnm-tuning` of `web` like a runtime that searches `/run/plugins` before cnm's directory.
fn call_tuning(host: &TestHost, command: &str) -> Finished {
    let mut request = find_required(host).unwrap();
    request["name"] = json!("web");
    request["cniVersion"] = json!("1.0.0");
    request["prevResult"] = json!({"cniVersion": "1.0.0", "interfaces": [{"name": "lo", "sandbox": "/run/netns/one"}]});
    host.write_file("/run/request", request.to_string());
    let directory = host.plugins().directory();
    let variables =
        format!("CNI_CONTAINERID=one CNI_NETNS=/run/netns/one CNI_IFNAME=lo CNI_PATH=/run/plugins:{directory}");
    let line = format!("CNI_COMMAND={command} {variables} {directory}/cnm-tuning </run/request");
    host.start("sh", &["-c", &line]).finish()
}

#[test]
fn add_fails_if_the_runtime_finds_another_projects_plugin_but_check_and_del_work() {
    let host = TestHost::new();
    let _outside = host.outside();
    let _one = host.sandbox("one");
    for (options, plugins) in
        [("", &["bridge", "portmap", "firewall"][..]), ("-d ptp", &["ptp"]), ("-d macvlan --internal", &["macvlan"])]
    {
        host.cnm(&format!("network create {options} web"));
        let _ = call_tuning(&host, "ADD").expect_success();
        for plugin in plugins {
            host.run(&format!("ln -s {} /run/plugins/", Plugins::reference().program(plugin).display()));
            let refused = call_tuning(&host, "ADD");
            let expected = format!("network web needs cnm's plugins, but /run/plugins/{plugin} is another project's");
            assert!(!refused.status.success() && refused.text().contains(&expected), "{}", refused.text());
            for command in ["CHECK", "DEL"] {
                let _ = call_tuning(&host, command).expect_success();
            }
            host.run(&format!("rm /run/plugins/{plugin}"));
        }
        host.cnm("network rm web");
    }
}

#[test]
fn connect_prefers_cnms_plugins_even_without_a_key_that_only_cnm_has() {
    let host = TestHost::new();
    host.run(&format!("cp -rs {}/. /run/plugins", Plugins::reference().directory()));
    let _one = host.sandbox("one");
    assert_eq!(host.cnm_warnings("network create --disable-dns -o isolate=false -o bridge=web0 web"), "");

    host.cnm("connect web one");
    assert!(host.run("ip link show master web0").contains("alias cnm"));
    host.cnm("disconnect web one");
}

#[test]
fn a_networks_first_protection_makes_it_require_cnms_plugins() {
    let host = TestHost::new();
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24"});
    let plugins = json!([{"type": "bridge", "isGateway": true, "ipam": ipam}, {"type": "tuning"}]);
    let network = json!({"cniVersion": "1.0.0", "name": "web", "createdBy": "cnm", "plugins": plugins});
    host.write_file(FILE, network.to_string());

    host.cnm("network update web -o allowTo=none");

    assert_eq!(find_required(&host).unwrap()["cnmPlugins"], json!(["bridge", "firewall"]));
}

#[test]
fn an_update_does_not_require_a_plugin_again_that_the_user_has_removed() {
    let host = TestHost::new();
    host.cnm("network create web");
    let mut network: Value = serde_json::from_str(&host.read_file(FILE).unwrap()).unwrap();
    let tuning = network["plugins"].as_array_mut().unwrap().iter_mut().find(|plugin| plugin["type"] == "cnm-tuning");
    tuning.unwrap()["cnmPlugins"] = json!(["bridge", "firewall"]);
    host.write_file(FILE, network.to_string());

    host.cnm("network update web -o allowTo=internet");

    assert_eq!(find_required(&host).unwrap()["cnmPlugins"], json!(["bridge", "firewall"]));
}

/// These tests need the binaries of the last release.
mod released {
    use super::*;

    #[test]
    fn the_upgrade_makes_a_protected_network_require_cnms_plugins() {
        let host = TestHost::new();
        let release = Plugins::last_release();
        let _one = host.sandbox("one");
        for line in ["create -o allowTo=none web", "create -o isolate=false open", "connect web one"] {
            host.run_released_cnm(&release, line);
        }
        host.add_network("own", "1.0.0", json!([{"type": "bridge", "bridge": "own0", "icc": false}]));
        host.run(&format!("touch -d 2026-01-02 {FILE}"));
        let created = host.cnm("inspect --format {{.Created}} web");

        host.cnm("upgrade");

        assert_eq!(find_required(&host).unwrap()["cnmPlugins"], json!(["bridge", "portmap", "firewall", "dnsname"]));
        assert_eq!(host.run("grep -rl cnm-tuning /run/conf"), format!("{FILE}\n"));
        assert_eq!(host.cnm("inspect --format {{.Created}} web"), created);
        for line in ["check web one", "disconnect web one", "connect web one"] {
            host.cnm(line);
        }
    }
}
