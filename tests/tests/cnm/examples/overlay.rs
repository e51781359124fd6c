//! The examples of overlay networks, on three hosts with the addresses in the files.

use std::fs;

use cnm_tests::cluster::{Cluster, Family, Node, Plan};
use cnm_tests::eventually;
use serde_json::Value;

use crate::examples::directory;

/// Runs `cnm` on a host. It must succeed. Returns its stdout.
#[track_caller]
fn cnm(host: &Node, line: &str) -> String {
    let (program, plugins) = (crate::test_host::cnm_program(), host.plugins().directory());
    host.run(&format!("env NETCONFPATH=/run/conf CNI_PATH={plugins} {program} {line}"))
}

#[test]
fn containers_reach_each_other_with_a_list_of_hosts() {
    connect_on_three_hosts("overlay-peers", "10.95");
}

/// Connects a container on each host to a network whose file is the same on all hosts. `prefix` is the beginning of its
/// subnet.
#[track_caller]
fn connect_on_three_hosts(network: &str, prefix: &str) {
    let text = fs::read_to_string(directory().join(format!("{network}.conflist"))).unwrap();
    let cluster = Cluster::build(Plan::hosts(3).loopback());
    let before: Vec<_> = cluster.hosts().map(|host| host.links().len()).collect();
    let mut containers = Vec::new();
    for host in cluster.hosts() {
        host.write_file(&format!("/run/conf/{network}.conflist"), &text);
        let container = host.sandbox("web");
        cnm(host, &format!("status {network}"));
        let result: Value = serde_json::from_str(&cnm(host, &format!("connect {network} web --json"))).unwrap();
        let address = result["ips"][0]["address"].as_str().unwrap().to_owned();
        assert_eq!(address, format!("{prefix}.{}.2/16", host.number()));
        containers.push((container, address.trim_end_matches("/16").to_owned()));
    }
    let outside = cluster.outside().echo();
    for (host, (container, own)) in cluster.hosts().zip(&containers) {
        for (_, other) in containers.iter().filter(|(_, other)| other != own) {
            container.assert_reaches(other);
            host.assert_reaches(other);
        }
        container.assert_reaches(format!("{prefix}.{}.1", host.number()));
        assert_eq!(
            container.source_address_at(cluster.outside_address(Family::V4), &outside),
            host.address(Family::V4, 0)
        );
    }
    for (host, links) in cluster.hosts().zip(before) {
        cnm(host, &format!("check {network} web"));
        cnm(host, &format!("disconnect {network} web"));
        assert_eq!(host.list_directory("/var/lib/cni/results"), [""; 0]);
        eventually("the last container is disconnected, so the bridge and the VXLAN device are deleted", || match host
            .links()
        {
            left if left.len() == links => Ok(()),
            left => Err(format!("{left:?}")),
        });
    }
}
