//! Repair, `prune`, `rm`, `upgrade` and `status` change only what cnm has created, and find containers through the
//! kernel's state.

mod handed_over;
mod identity;
mod other_programs;
mod ports;

use cnm_tests::{Sandbox, eventually};
use serde_json::{Value, json};

use crate::repair::PUBLISHED;
use crate::test_host::TestHost;

/// The option of `cnm connect` that publishes port 80 as 8080.
const PORT: &str = r#"--cap {"portMappings":[{"hostPort":8080,"containerPort":80,"protocol":"tcp"}]}"#;

/// Adds the network `web` on the bridge `web0`, which the reference plugins can serve, too.
fn add_web(host: &TestHost) {
    let ipam = json!({"type": "host-local", "subnet": "10.80.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]});
    let bridge = json!({"type": "bridge", "bridge": "web0", "isGateway": true, "ipam": ipam});
    host.add_network("web", "1.0.0", json!([bridge, {"type": "portmap", "capabilities": {"portMappings": true}}]));
}

/// Adds the macvlan network `lan`, with this IPAM plugin.
fn add_lan(host: &TestHost, ipam: &str) {
    let ipam = json!({"type": ipam, "subnet": "10.71.0.0/24"});
    host.add_network("lan", "1.0.0", json!([{"type": "macvlan", "master": "eth0", "ipam": ipam}]));
}

/// Runs `cnm` with another `CNI_PATH`, like a runtime that has other plugins. It must succeed.
#[track_caller]
fn cnm_with(host: &TestHost, path: &str, line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    host.run_cnm_with(&words, |command| _ = command.env("CNI_PATH", path)).expect_success()
}

#[track_caller]
fn wait_for_port(outside: &Sandbox) {
    eventually("the port is published", || outside.query_tcp((PUBLISHED, 8080)).ok_or("no answer".into()));
}

/// Returns the states in the output of `cnm repair --json`.
fn states(result: &Value) -> Vec<&str> {
    result.as_array().unwrap().iter().map(|one| one["state"].as_str().unwrap()).collect()
}
