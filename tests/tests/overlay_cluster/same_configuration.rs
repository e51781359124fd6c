//! All hosts have the same configuration: each assigns addresses of its own host subnet, and is the gateway with
//! its own address.

use cnm_tests::Conf;
use cnm_tests::cluster::{Cluster, Family, Plan};
use serde_json::json;

use super::assert_all_connected;

/// Returns the configuration of all hosts. Their addresses end with their number.
fn shared_conf(cluster: &Cluster) -> Conf {
    let peers: Vec<String> = cluster.hosts().map(|host| host.vtep(Family::V4).to_string()).collect();
    let v4 = json!([{ "subnet": "10.94.0.0/16", "hostPrefix": 24 }]);
    let v6 = json!([{ "subnet": "fd00:94::/64", "hostPrefix": 80 }]);
    Conf::new("vxlan-overlay", "web").with("vni", 94).with("peers", peers).range_set(v4).range_set(v6).with_nat()
}

#[test]
fn each_host_has_its_host_subnet_and_reaches_all_containers() {
    let cluster = Cluster::build(Plan::hosts(3).switched());
    let conf = shared_conf(&cluster);
    let containers: Vec<_> = cluster.hosts().map(|host| host.attach(&conf, &format!("web{}", host.number()))).collect();
    for (host, (_, result)) in cluster.hosts().zip(&containers) {
        let number = host.number();
        assert_eq!(result.gateway(0).to_string(), format!("10.94.{number}.1"));
        assert_eq!(result.ip().to_string(), format!("10.94.{number}.2"));
        assert_eq!(host.address_texts("ov94")[0], format!("10.94.{number}.1/16"));
    }
    assert_all_connected(&containers);
    for host in cluster.hosts() {
        for (container, result) in &containers {
            result.addresses().iter().for_each(|address| host.assert_reaches(address.addr()));
            container.assert_reaches(format!("10.94.{}.1", host.number()));
        }
    }
}

#[test]
fn two_hosts_with_the_same_host_subnet_are_refused() {
    // On a routed underlay, the address of each host ends with 1.
    let cluster = Cluster::build(Plan::hosts(2));
    let conf = shared_conf(&cluster);
    for host in cluster.hosts() {
        host.assert_add_fails(&conf, 7, &["peers", "same address range in 10.94.0.0/16", "hostPrefix"]);
        assert_eq!(host.reserved_addresses("web"), [""; 0]);
    }
}
