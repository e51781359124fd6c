use crate::configuration::NetworkConfig;

fn network(plugin: &str) -> NetworkConfig {
    let list = format!(r#"{{"name": "web", "plugins": [{plugin}]}}"#);
    NetworkConfig::from_saved(list.as_bytes(), "/nonexistent".as_ref()).unwrap()
}

#[test]
fn keys_are_case_insensitive() {
    let network = network(r#"{"Type": "vxlan-overlay", "VNI": 7, "IPAM": {"Subnet": "10.7.0.0/16"}}"#);
    assert_eq!(network.bridge_name().unwrap(), "ov7");
    assert_eq!(network.overlay().unwrap().settings().unwrap().subnets.len(), 1);
}

#[test]
fn an_invalid_key_does_not_hide_the_other_keys() {
    let network = network(r#"{"type": "vxlan-overlay", "vni": "x", "ingress": true, "ipam": {"subnet": "wrong"}}"#);
    let overlay = network.overlay().unwrap();
    let error = overlay.settings().unwrap_err();
    assert!(error.to_string().contains("ipam.subnet: expected an address"), "{error}");
    assert!(overlay.has_ingress());
    assert_eq!(network.subnets(), ["wrong"]);
    assert!(network.ip_subnets().is_empty());
}
