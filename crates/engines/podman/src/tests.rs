use cni_protocol::{AddResult, Interface, Ip};

use super::messages::{PortMapping, status_block};
use super::*;

#[test]
fn a_range_of_ports_has_an_entry_for_each_port() {
    let ports: PortMapping = serde_json::from_value(json!({
        "host_ip": "127.0.0.1", "host_port": 8080, "container_port": 80, "protocol": "udp", "range": 2
    }))
    .unwrap();
    let entry = |host: u16, container: u16| json!({"hostPort": host, "containerPort": container, "protocol": "udp", "hostIP": "127.0.0.1"});
    assert_eq!(ports.to_capability(), [entry(8080, 80), entry(8081, 81)]);
    let single = PortMapping { host_ip: String::new(), protocol: String::new(), range: 0, ..ports };
    assert_eq!(single.to_capability(), [json!({"hostPort": 8080, "containerPort": 80, "protocol": "tcp"})]);
}

#[test]
fn the_status_has_only_the_containers_interface() {
    let interface = |name: &str, sandbox: &str, mac: &str| Interface {
        name: name.into(),
        sandbox: sandbox.into(),
        mac: mac.into(),
        ..Interface::default()
    };
    let mut result = AddResult {
        interfaces: vec![interface("eth0", "", "02::1"), interface("eth0", "/run/netns/a", "02::2")],
        ips: vec![Ip {
            address: "10.1.0.2/24".parse().unwrap(),
            gateway: Some("10.1.0.1".parse().unwrap()),
            interface: Some(1),
        }],
        ..AddResult::default()
    };
    result.dns.nameservers.push("10.1.0.1".into());
    let expected = json!({
        "interfaces": {"eth0": {"mac_address": "02::2", "subnets": [{"ipnet": "10.1.0.2/24", "gateway": "10.1.0.1"}]}},
        "dns_server_ips": ["10.1.0.1"],
        "dns_search_domains": [],
    });
    assert_eq!(status_block(&result, "eth0").unwrap(), expected);
    assert!(status_block(&result, "eth1").is_err());
}
