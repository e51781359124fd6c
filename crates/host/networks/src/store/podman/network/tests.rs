use serde_json::{Value, json};

use super::*;

fn network(text: &str) -> PodmanNetwork {
    let mut document = json!({"name": "web", "id": "0123", "driver": "cnm-bridge", "dns_enabled": true});
    document.as_object_mut().unwrap().extend(serde_json::from_str::<serde_json::Map<String, Value>>(text).unwrap());
    serde_json::from_value(document).unwrap()
}

#[test]
fn a_range_does_not_contain_the_broadcast_address() {
    let podman = network(
        r#"{"subnets":[{"subnet":"10.1.0.0/24","gateway":"10.1.0.1","lease_range":{"start_ip":"10.1.0.128","end_ip":"10.1.0.255"}}]}"#,
    );
    let conflist = configuration(Driver::Bridge, &podman).unwrap();
    let range =
        json!({"subnet": "10.1.0.0/24", "gateway": "10.1.0.1", "rangeStart": "10.1.0.128", "rangeEnd": "10.1.0.254"});
    assert_eq!(conflist["plugins"][0]["ipam"]["ranges"], json!([[range]]));
}

#[test]
fn an_overlay_ignores_the_gateway_that_podman_adds() {
    let podman = network(r#"{"subnets":[{"subnet":"10.94.0.0/16","gateway":"10.94.0.1"}]}"#);
    let conflist = configuration(Driver::Overlay, &podman).unwrap();
    assert_eq!(conflist["plugins"][0]["ipam"]["ranges"], json!([[{"subnet": "10.94.0.0/16"}]]));
}

#[test]
fn routes_and_the_interface_name_are_translated() {
    let podman = network(
        r#"{"network_interface":"eth7","internal":true,"subnets":[{"subnet":"10.1.0.0/24"}],
            "routes":[{"destination":"10.7.0.0/16","gateway":"10.1.0.7","metric":9}]}"#,
    );
    let plugin = &configuration(Driver::Macvlan, &podman).unwrap()["plugins"][0];
    assert_eq!(plugin["master"], "eth7");
    assert_eq!(plugin["ipam"]["routes"], json!([{"dst": "10.7.0.0/16", "gw": "10.1.0.7", "priority": 9}]));
}
