use cni_protocol::{AddResult, Interface, Ip};

use super::messages::status_block;
use super::ports::{Ipv6Loopback, NetworkPorts, PortMapping};
use super::*;

/// Returns the ports of a network with these subnets. A mapping is its host address, host port and number of ports.
fn select_ports(subnets: &[&str], mappings: &[(&str, u16, u16)]) -> NetworkPorts {
    let subnets = Vec::from_iter(subnets.iter().map(|subnet| json!({"subnet": subnet})));
    let network = json!({
        "name": "web", "id": "1", "driver": "cnm-bridge", "subnets": subnets,
        "ipv6_enabled": false, "internal": false, "dns_enabled": true
    });
    let to_mapping = |&(host, port, range): &(&str, u16, u16)| {
        let mapping = json!({"host_ip": host, "host_port": port, "container_port": port - 8000, "range": range});
        serde_json::from_value(mapping).unwrap()
    };
    let mappings: Vec<PortMapping> = mappings.iter().map(to_mapping).collect();
    NetworkPorts::select(&mappings, &serde_json::from_value(network).unwrap(), Ipv6Loopback::Refused)
}

fn entry(port: u16) -> Value {
    json!({"hostPort": port, "containerPort": port - 8000, "protocol": "tcp", "hostIP": "127.0.0.1"})
}

#[test]
fn a_range_of_ports_has_an_entry_for_each_port() {
    assert_eq!(select_ports(&[], &[("127.0.0.1", 8080, 2)]).entries, [entry(8080), entry(8081)]);
    let single = select_ports(&[], &[("", 8080, 0)]);
    assert_eq!(single.entries, [json!({"hostPort": 8080, "containerPort": 80, "protocol": "tcp"})]);
}

#[test]
fn the_ipv6_loopback_address_is_closed_only_for_a_port_that_has_another_address() {
    let both = [("127.0.0.1", 8080, 2), ("::1", 8081, 1)];
    let mut closing = entry(8081);
    closing["closesLoopback"] = json!(true);
    for subnets in [&["10.1.0.0/24"][..], &["10.1.0.0/24", "fd00::/64"]] {
        let ports = select_ports(subnets, &both);
        assert_eq!((ports.entries, ports.skipped), (vec![entry(8080), closing.clone()], None));
    }
    let ports = select_ports(&["fd00::/64"], &both);
    assert_eq!((ports.entries.len(), ports.skipped), (0, Some(8080)));

    assert_eq!(select_ports(&["fd00::/64"], &[("::1", 8080, 1)]).entries[0]["hostIP"], "::1");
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
    let error = status_block(&result, "eth1").unwrap_err();
    assert!(error.to_string().contains("does not list the interface eth1"), "{error}");
}
