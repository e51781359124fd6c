//! What podman's flags mean for cnm's drivers if the user leaves the rest out.

use serde_json::{Value, json};

use crate::test_host::{TestHost, cnm_program};

/// Calls a driver as `podman network create` does, and returns the network that podman would save.
fn create(driver: &str, flags: &Value) -> Value {
    let host = TestHost::new();
    let _outside = host.outside();
    let mut request = json!({"name": "web", "id": "1".repeat(64), "driver": driver, "dns_enabled": false});
    request.as_object_mut().unwrap().extend(flags.as_object().unwrap().clone());
    host.write_file("/run/request", request.to_string());
    host.run(&format!("ln -s {} /run/{driver}", cnm_program()));

    let line = format!("CNI_PATH={} /run/{driver} create </run/request", host.plugins().directory());
    let output = host.start("sh", &["-c", &line]).finish();
    assert!(output.status.success(), "{request}: {}", output.text());
    serde_json::from_str(&output.text()).unwrap()
}

#[test]
fn an_internal_bridge_without_dns_is_isolated_unless_the_user_chooses_a_gateway() {
    let options = &create("cnm-bridge", &json!({"internal": true}))["options"];
    assert_eq!([&options["gatewayModeIPv4"], &options["gatewayModeIPv6"]], ["isolated"; 2]);

    for flags in [
        json!({}),
        json!({"internal": true, "dns_enabled": true}),
        json!({"internal": true, "labels": {"com.docker.compose.network": "back"}}),
        json!({"internal": true, "subnets": [{"subnet": "10.7.0.0/24", "gateway": "10.7.0.1"}]}),
        json!({"internal": true, "options": {"com.docker.network.bridge.gateway_mode_ipv4": "nat"}}),
        json!({"internal": true, "options": {"allowTo": "host"}}),
    ] {
        assert!(!create("cnm-bridge", &flags).to_string().contains("isolated"), "{flags}");
    }
}

#[test]
fn a_macvlan_without_a_subnet_uses_dhcp_unless_it_is_internal_or_has_an_ipam_driver() {
    let network = create("cnm-macvlan", &json!({}));
    assert_eq!((&network["ipam_options"]["driver"], &network["subnets"]), (&json!("dhcp"), &Value::Null));

    for flags in [json!({"internal": true}), json!({"ipam_options": {"driver": "host-local"}})] {
        assert_eq!(create("cnm-macvlan", &flags)["subnets"][0]["subnet"], "10.80.0.0/24", "{flags}");
    }
}
