//! Warnings about unknown keys in a configuration.

use serde_json::{Value, json};

use crate::test_host::TestHost;

/// Creates a host with the network `net`. `bridge` and `ipam` are additional keys for the plugins `bridge` and
/// `host-local`.
fn host_with_keys(bridge: &Value, ipam: &Value) -> TestHost {
    let host = TestHost::new();
    let (mut plugin, mut addresses) = (json!({"type": "bridge", "bridge": "br-net"}), json!({"type": "host-local"}));
    addresses["ranges"] = json!([[{"subnet": "10.90.0.0/24"}]]);
    addresses.as_object_mut().unwrap().extend(ipam.as_object().unwrap().clone());
    plugin["ipam"] = addresses;
    plugin.as_object_mut().unwrap().extend(bridge.as_object().unwrap().clone());
    host.add_network("net", "1.1.0", json!([plugin]));
    host
}

#[test]
fn status_and_connect_warn_of_misspelt_keys() {
    let host = host_with_keys(&json!({"isGatway": true, "addIf": "true"}), &json!({"rutes": []}));
    let _web = host.sandbox("web");
    let warnings = "warning: bridge: unknown key \"addIf\"; the plugin ignores it\n\
                    warning: bridge: unknown key \"isGatway\"; did you mean \"isGateway\"?\n\
                    warning: host-local: unknown key \"rutes\"; did you mean \"routes\"?\n";
    for line in ["status net --json", "connect net web --json"] {
        let output = host.run_cnm(line);
        assert_eq!((output.status.code(), output.error_text().as_str()), (Some(0), warnings), "{line}");
        let _result: Value = serde_json::from_str(&output.text()).unwrap();
    }
}

#[test]
fn common_keys_and_keys_in_other_letter_case_cause_no_warning() {
    let bridge = json!({
        "ISGATEWAY": true, "Documentation": "x", "capabilities": {"ips": true}, "args": {"cni": {}}, "DNS": {},
    });
    let output = host_with_keys(&bridge, &json!({"Documentation": "x", "ROUTES": []})).run_cnm("status net");
    assert_eq!((output.status.code(), output.error_text().as_str()), (Some(0), ""));
}

#[test]
fn plugins_that_do_not_list_their_keys_cause_no_warning() {
    let host = TestHost::new();
    for answer in ["exit 0", "exit 1", "echo isGateway; exit 1", "echo usage: first [options]"] {
        let script = format!("#!/bin/sh\nif [ \"$1\" = --keys ]; then {answer}; fi\n");
        host.write_file("/run/plugins/first", script);
        host.run("chmod +x /run/plugins/first");
        host.add_network("net", "1.1.0", json!([{"type": "first", "isGatway": true}]));
        let output = host.run_cnm("status net");
        assert_eq!((output.status.code(), output.error_text().as_str()), (Some(0), ""), "{answer}");
    }
}
