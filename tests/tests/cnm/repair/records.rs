//! A repair restores the firewall from the records, and each port keeps its owner.

use cnm_tests::Sandbox;
use serde_json::{Value, json};

use super::{PUBLISHED, assert_works, connect};
use crate::test_host::TestHost;

const FLUSH: &str = "nft flush ruleset";
const BACKENDS: [&str; 2] = ["nftables", "iptables"];

fn add_network(host: &TestHost, name: &str, subnet: &str, backend: &str) {
    let ipam = json!({"type": "host-local", "ranges": [[{"subnet": subnet}]], "routes": [{"dst": "0.0.0.0/0"}]});
    let bridge = json!({"type": "bridge", "bridge": name, "isGateway": true, "ipMasq": true, "ipam": ipam});
    let portmap = json!({"type": "portmap", "backend": backend, "capabilities": {"portMappings": true}});
    host.add_network(name, "1.0.0", json!([bridge, portmap, {"type": "firewall"}]));
}

/// Returns a host with the networks `web` and `back`.
fn host_with(backend: &str) -> TestHost {
    let host = TestHost::new();
    add_network(&host, "web", "10.80.0.0/24", backend);
    add_network(&host, "back", "10.81.0.0/24", backend);
    host
}

/// Connects a container as containerd does, whose port may wait for another container. Saves no result.
fn add_waiting(host: &TestHost, name: &str, backend: &str) -> Sandbox {
    let sandbox = host.sandbox(name);
    let ipam = json!({"type": "static", "addresses": [{"address": "10.82.0.2/24"}], "routes": [{"dst": "0.0.0.0/0"}]});
    let bridge = json!({"type": "bridge", "bridge": "late", "isGateway": true, "ipam": ipam});
    let ports = [8080, 8090].map(|port| json!({"hostPort": port, "containerPort": 80, "protocol": "tcp"}));
    let portmap = json!({"type": "portmap", "backend": backend, "runtimeConfig": {"portMappings": ports}});
    let mut result = Value::Null;
    for mut conf in [bridge, portmap] {
        conf["cniVersion"] = "1.0.0".into();
        conf["name"] = "late".into();
        if !result.is_null() {
            conf["prevResult"] = result;
        }
        host.write_file("/run/request", conf.to_string());
        let plugins = host.plugins();
        let script = format!(
            "CNI_COMMAND=ADD CNI_CONTAINERID={name} CNI_NETNS=/run/netns/{name} CNI_IFNAME=eth0 CNI_PATH={0} {0}/{1} \
             </run/request",
            plugins.directory(),
            conf["type"].as_str().unwrap()
        );
        host.write_file("/run/add", script);
        result = serde_json::from_str(&host.run("sh /run/add")).unwrap();
    }
    sandbox
}

#[test]
fn a_container_without_a_saved_result_or_without_check_gets_its_rules_back() {
    for (option, change) in [("", "rm -r /var/lib/cni/results"), (r#""disableCheck": true,"#, "true")] {
        let host = host_with("nftables");
        let outside = host.outside();
        let file = "/run/conf/web.conflist";
        host.write_file(file, host.read_file(file).unwrap().replacen('{', &format!("{{{option}"), 1));
        let container = connect(&host, "one", 8080);
        let _server = container.echo_on(80);
        let before = host.ruleset();

        host.run(change);
        host.run(FLUSH);
        assert!(host.cnm("repair --dry-run").contains(" would be repaired\n"));
        assert!(!host.run_cnm("status").status.success());
        assert_eq!(outside.query_tcp((PUBLISHED, 8080)), None);
        assert!(host.cnm("repair").contains(" repaired\n"));

        assert_eq!(host.ruleset(), before);
        assert!(outside.query_tcp((PUBLISHED, 8080)).is_some());
        assert!(!host.cnm("repair").contains("repaired"));
    }
}

#[test]
fn a_start_between_a_flush_and_the_repair_takes_no_port() {
    for backend in BACKENDS {
        let host = host_with(backend);
        let outside = host.outside();
        let owner = connect(&host, "owner", 8080);
        let _other = connect(&host, "other", 8081);
        host.run(FLUSH);

        // The first start creates the table again.
        let _first = connect(&host, "first", 8082);
        let _refused = host.sandbox("refused");
        host.assert_refuses("connect web refused -p 8080:80", "is published by another container");
        let waiting = add_waiting(&host, "waiting", backend);
        let server = waiting.echo_on(80);
        assert!(outside.query_tcp((PUBLISHED, 8090)).is_some(), "{backend}");
        assert_eq!(outside.query_tcp((PUBLISHED, 8080)), None, "{backend}");

        host.cnm("repair");
        assert_eq!(outside.query_tcp((PUBLISHED, 8080)), None, "{backend}: the owner has no server yet");
        drop(server);
        let owners_server = owner.echo_on(80);
        assert!(outside.query_tcp((PUBLISHED, 8080)).is_some(), "{backend}");

        drop(owners_server);
        host.cnm("disconnect web owner");
        let _server = waiting.echo_on(80);
        assert!(outside.query_tcp((PUBLISHED, 8080)).is_some(), "{backend}: the waiting container takes over");
    }
}

#[test]
fn a_container_keeps_its_port_after_it_has_left_its_first_network() {
    let host = host_with("nftables");
    let outside = host.outside();
    let owner = connect(&host, "owner", 8080);
    let _waiting = add_waiting(&host, "waiting", "nftables");
    host.cnm("connect back owner -p 8080:80");
    host.cnm("disconnect web owner");
    let _server = owner.echo_on(80);
    assert!(outside.query_tcp((PUBLISHED, 8080)).is_some());

    for command in ["repair", "repair late", "repair back"] {
        host.run(FLUSH);
        host.cnm(command);
        assert!(outside.query_tcp((PUBLISHED, 8080)).is_some(), "{command}");
    }
}

#[test]
fn a_repair_builds_the_missing_records_and_deletes_no_rule_without_one() {
    let host = host_with("nftables");
    let outside = host.outside();
    let containers = [connect(&host, "one", 8080), connect(&host, "two", 8081)];
    let _servers = containers.each_ref().map(|container| container.echo_on(80));
    let _unsaved = add_waiting(&host, "waiting", "nftables");
    let before = host.ruleset();

    host.run("rm -r /run/cnm-records");
    assert_eq!(host.cnm("repair"), "2 connections are intact\n");
    assert_eq!(host.ruleset(), before);
    assert_eq!(host.list_directory("/run/cnm-records").len(), 6);

    host.run("rm -r /run/cnm-records");
    host.run(FLUSH);
    host.cnm("repair");
    assert_works("without records", &host, &outside, &containers);
}

#[test]
fn a_start_and_a_repair_need_no_free_space_in_run() {
    let host = TestHost::new();
    let outside = host.outside();
    host.cnm("create --subnet 10.80.0.0/24 -o allowTo=198.51.100.2,example.test:80 -o allowFrom=198.51.100.2 web");
    add_network(&host, "back", "10.81.0.0/24", "nftables");
    let containers = [connect(&host, "one", 8080), connect(&host, "two", 8081)];
    let _servers = containers.each_ref().map(|container| container.echo_on(80));
    let _late = host.sandbox("late");

    host.run("mount -o remount,size=16m /run");
    assert!(!host.try_run("dd if=/dev/zero of=/run/filler bs=4k count=5000").status.success());
    host.cnm("connect back late -p 8082:80");
    assert_eq!(host.list_directory("/var/lib/cni/records").len(), 3);
    let before = host.ruleset().elements();
    host.run(FLUSH);
    host.cnm("repair");

    assert_eq!(host.ruleset().elements(), before);
    assert_works("with a full /run", &host, &outside, &containers);
    host.cnm("disconnect back late");
    assert_eq!(host.list_directory("/var/lib/cni/records"), [""; 0]);
}
