//! Calls of a driver as netavark makes them, in an order that podman does not produce.

use std::mem::swap;

use cnm_tests::{Finished, Host, Running, Sandbox};
use serde_json::{Value, json};

/// How many other containers the host has, so that `teardown` needs some time.
const OTHERS: usize = 50;

/// Creates a host with the driver, and a container's network namespace.
fn prepare() -> (Host, Sandbox) {
    let host = Host::new();
    host.run("mkdir -p /run/drivers");
    host.run(&format!("ln -s {} /run/drivers/cnm-bridge", host.plugins().program("cnm").display()));
    let sandbox = host.sandbox("one");
    (host, sandbox)
}

/// Calls the driver with an input.
fn call(host: &Host, command: &str, input: &str) -> Finished {
    host.write_file("/run/input", input);
    host.write_file("/run/command", format!("/run/drivers/cnm-bridge {command} </run/input"));
    host.try_run("sh /run/command")
}

fn request() -> String {
    let network = json!({
        "name": "web", "id": "0123", "driver": "cnm-bridge", "subnets": [{"subnet": "10.89.80.0/24", "gateway": "10.89.80.1"}],
    });
    let ports = json!([{"host_ip": "", "host_port": 8080, "container_port": 80, "protocol": "tcp", "range": 1}]);
    json!({
        "container_id": "0123456789ab", "container_name": "one", "port_mappings": ports, "network": network,
        "network_options": {"interface_name": "eth0", "aliases": [], "static_ips": null, "static_mac": null},
    })
    .to_string()
}

fn error(answer: &Finished) -> String {
    assert!(!answer.status.success(), "{}", answer.text());
    let answer: Value = serde_json::from_str(&answer.text()).expect("a JSON document");
    answer["error"].as_str().expect("an error").to_owned()
}

#[test]
fn teardown_succeeds_without_setup_and_twice() {
    let (host, sandbox) = prepare();
    let teardown = format!("teardown {}", sandbox.path());
    assert_eq!(call(&host, &teardown, &request()).expect_success(), "");
    let setup = call(&host, &format!("setup {}", sandbox.path()), &request()).expect_success();
    let status: Value = serde_json::from_str(&setup).expect("the status");
    assert_eq!(status["interfaces"]["eth0"]["subnets"][0]["ipnet"], "10.89.80.2/24");
    assert_eq!(host.reserved_addresses("web"), ["10.89.80.2"]);
    for _ in 0..2 {
        assert_eq!(call(&host, &teardown, &request()).expect_success(), "");
        assert_eq!(host.reserved_addresses("web"), [""; 0]);
        assert_eq!(host.links().len(), 1, "{:?}", host.links());
    }
    sandbox.delete();
    assert_eq!(call(&host, &teardown, &request()).expect_success(), "");
}

#[test]
fn a_call_does_not_read_the_results_of_other_networks_and_containers() {
    let (host, sandbox) = prepare();
    host.write_file("/var/lib/cni/results/other-c0ffee-eth0", "{}");
    host.write_file("/run/input", request());
    for command in ["setup", "teardown"] {
        let driver = format!("/run/drivers/cnm-bridge {command} {}", sandbox.path());
        let files = "--trace-path=/var/lib/cni/results/other-c0ffee-eth0";
        host.write_file(
            "/run/command",
            format!("strace -f -qq --signal=none {files} -o /run/trace {driver} </run/input"),
        );
        host.run("sh /run/command");
        assert_eq!(host.read_file("/run/trace").as_deref(), Some(""), "{command}");
    }
}

#[test]
fn a_second_setup_fails_and_changes_nothing() {
    let (host, sandbox) = prepare();
    let setup = format!("setup {}", sandbox.path());
    let _ = call(&host, &setup, &request()).expect_success();
    let before = host.snapshot().without(&["file /run/"]);
    let message = error(&call(&host, &setup, &request()));
    assert!(message.contains("the container one already has an interface eth0"), "{message}");
    assert_eq!(before.compare(&host.snapshot().without(&["file /run/"])), Ok(()));
    sandbox.assert_reaches("10.89.80.1");
}

#[test]
fn errors_have_netavarks_format() {
    let (host, _sandbox) = prepare();
    assert!(call(&host, "info", "").text().contains("\"api_version\":\"1.0.0\""));
    let routes = json!([{"destination": "10.1.0.0/16", "route_type": "throw"}]);
    let with_route = json!({"name": "web", "id": "0123", "driver": "cnm-bridge", "routes": routes}).to_string();
    for (command, input, expected) in [
        ("create", "{", "the request on stdin does not follow netavark's plugin API 1"),
        ("create", &with_route, "--route 10.1.0.0/16: the route has no gateway"),
        ("setup /run/netns/missing", &request(), "there is no network namespace at /run/netns/missing"),
        ("setup /run/netns/one", "{}", "missing field"),
        ("", "", "this program is a network driver, which podman executes"),
    ] {
        let message = error(&call(&host, command, input));
        assert!(message.contains(expected), "{command}: {message}");
    }
}

#[test]
fn a_route_keeps_the_subnet_of_the_hosts_dns_server() {
    let (host, _sandbox) = prepare();
    host.write_file("/etc/resolv.conf", "nameserver 10.80.0.53\n");
    let with_route = json!([{"destination": "10.9.0.0/24", "gateway": "10.80.0.5"}]);
    for (routes, subnet) in [(json!([]), "10.80.1.0/24"), (with_route, "10.80.0.0/24")] {
        let network = json!({"name": "web", "id": "0123", "driver": "cnm-bridge", "routes": routes});
        let response = call(&host, "create", &network.to_string()).text();
        assert!(response.contains(subnet), "{response}");
    }
}

/// podman 6: `--route 10.1.0.0/16,blackhole`.
#[test]
fn a_route_without_a_gateway_is_created_and_deleted() {
    let (host, sandbox) = prepare();
    let mut input: Value = serde_json::from_str(&request()).expect("a JSON document");
    input["network"]["routes"] = json!([{"destination": "10.1.0.0/16", "route_type": "blackhole"}]);
    let created = call(&host, "create", &input["network"].to_string()).expect_success();
    input["network"] = serde_json::from_str(&created).expect("a JSON document");
    for (command, has_route) in [("setup", true), ("teardown", false)] {
        let _ = call(&host, &format!("{command} {}", sandbox.path()), &input.to_string()).expect_success();
        assert_eq!(sandbox.run("ip route show table all").contains("unreachable 10.1.0.0/16"), has_route, "{command}");
    }
}

/// podman's Docker-compatible API passes labels, but no options, and says that the network has no DNS server.
#[test]
fn networks_of_docker_compose_have_names_and_options() {
    let (host, _sandbox) = prepare();
    let create = |labels: Value| {
        let network = json!({
            "name": "shop", "id": "7".repeat(64), "driver": "cnm-bridge", "dns_enabled": false, "ipv6_enabled": false,
            "internal": false, "labels": labels, "subnets": [{"subnet": "10.89.81.0/24"}],
        });
        let created = call(&host, "create", &network.to_string()).expect_success();
        serde_json::from_str::<Value>(&created).expect("a JSON document")
    };
    let created = create(json!({"com.docker.compose.network": "shop", "cnm.mtu": "1400"}));
    assert_eq!((&created["dns_enabled"], &created["options"]["mtu"]), (&json!(true), &json!("1400")));
    assert_eq!(create(json!({"other": "label"}))["dns_enabled"], json!(false));
}

/// Starts a call for a container without published ports after a pause in milliseconds.
fn start(host: &Host, command: &str, sandbox: &Sandbox, pause: usize) -> Running {
    let name = sandbox.name();
    let mut input: Value = serde_json::from_str(&request()).expect("a JSON document");
    input["container_id"] = json!(name);
    input["port_mappings"] = Value::Null;
    host.write_file(&format!("/run/{name}.json"), input.to_string());
    let call =
        format!("sleep 0.{pause:03}; exec /run/drivers/cnm-bridge {command} {} </run/{name}.json", sandbox.path());
    host.start("sh", &["-c", &call])
}

/// The `teardown` of the last container deletes the bridge.
#[test]
fn a_container_is_connected_while_the_last_one_is_disconnected() {
    let (host, mut old) = prepare();
    let mut new = host.sandbox("two");
    // `teardown` looks for the network's containers in all network namespaces before it deletes the bridge.
    let others = host.sandboxes(OTHERS);
    for other in &others {
        host.run(&format!("ip link add v-{} type veth peer name eth0 netns {}", other.name(), other.name()));
    }
    let _ = start(&host, "setup", &old, 0).finish().expect_success();
    for pause in 0..60 {
        let calls = [start(&host, "teardown", &old, 0), start(&host, "setup", &new, pause)];
        for call in calls {
            let _ = call.finish().expect_success();
        }
        new.assert_reaches("10.89.80.1");
        swap(&mut old, &mut new);
    }
}

#[test]
fn a_requested_address_does_not_move_the_next_free_one() {
    let (host, _) = prepare();
    let setups = [("proxy", json!(["10.89.80.10"])), ("worker", Value::Null), ("db", json!(["10.89.80.11"]))];
    let _sandboxes = setups.map(|(name, addresses)| {
        let sandbox = host.sandbox(name);
        let mut request: Value = serde_json::from_str(&request()).expect("JSON");
        (request["container_id"], request["port_mappings"]) = (json!(name), Value::Null);
        request["network_options"]["static_ips"] = addresses;
        let _ = call(&host, &format!("setup {}", sandbox.path()), &request.to_string()).expect_success();
        sandbox
    });
    let mut reserved = host.reserved_addresses("web");
    reserved.sort();
    assert_eq!(reserved, ["10.89.80.10", "10.89.80.11", "10.89.80.2"]);
}
