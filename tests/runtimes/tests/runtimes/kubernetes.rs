//! A Kubernetes cluster whose nodes are connected by an overlay. The reference plugins have none.
//!
//! The pod network of a Kubernetes cluster with three nodes: `conf-examples/10-kubelet-overlay.conflist`.

use cnm_runtime_tests::messages::PortMapping;
use cnm_runtime_tests::{Containerd, Protocol};
use cnm_tests::Host;
use cnm_tests::cluster::{Agents, Cluster, Family, Plan};
use serde_json::Value;

use crate::assert_answers;

const NETWORK: &str = include_str!("../../../../conf-examples/10-kubelet-overlay.conflist");
/// The address of a service.
const SERVICE: &str = "10.96.0.10";

/// Returns the rules of kube-proxy for a service whose only pod has an address.
fn service_rules(pod: &str) -> String {
    let rules = |protocol: &str| {
        let service = format!("-d {SERVICE}/32 -p {protocol} -m {protocol} --dport 80");
        format!(
            "-A KUBE-SERVICES {service} ! -s 10.244.0.0/16 -j KUBE-MARK-MASQ\n\
             -A KUBE-SERVICES {service} -j KUBE-SEP-{protocol}\n\
             -A KUBE-SEP-{protocol} -s {pod}/32 -j KUBE-MARK-MASQ\n\
             -A KUBE-SEP-{protocol} -p {protocol} -m {protocol} -j DNAT --to-destination {pod}:80\n"
        )
    };
    format!(
        "*nat\n:KUBE-SERVICES - [0:0]\n:KUBE-MARK-MASQ - [0:0]\n:KUBE-POSTROUTING - [0:0]\n:KUBE-SEP-tcp - [0:0]\n:KUBE-SEP-udp - [0:0]\n\
         -A PREROUTING -j KUBE-SERVICES\n-A OUTPUT -j KUBE-SERVICES\n-A POSTROUTING -j KUBE-POSTROUTING\n\
         -A KUBE-MARK-MASQ -j MARK --set-xmark 0x4000/0x4000\n\
         -A KUBE-POSTROUTING -m mark ! --mark 0x4000/0x4000 -j RETURN\n\
         -A KUBE-POSTROUTING -j MARK --set-xmark 0x4000/0x0\n\
         -A KUBE-POSTROUTING -j MASQUERADE --random-fully\n{}{}COMMIT\n",
        rules("tcp"),
        rules("udp")
    )
}

#[test]
fn pods_reach_pods_nodes_and_services_on_all_nodes() {
    let cluster = Cluster::build(Plan::hosts(3).switched());
    let _agents = Agents::start(&cluster);
    let network: Value = serde_json::from_str(NETWORK).expect("an example in JSON");
    for host in cluster.hosts() {
        // The overlay's bridge has its own `nf_call_iptables` option, so the host-wide sysctl is not needed.
        host.set_sysctl("net/bridge/bridge-nf-call-iptables", "0");
    }
    let nodes: Vec<Containerd<&Host>> = cluster.hosts().map(|host| Containerd::on(&**host)).collect();
    nodes.iter().for_each(|node| node.use_network(&network));
    let pods: Vec<_> = nodes
        .iter()
        .zip(1..)
        .map(|(node, number)| {
            let mut config = node.pod_config(&format!("pod{number}"));
            for protocol in [Protocol::Tcp, Protocol::Udp] {
                let (protocol, container_port, host_port) = (protocol.into(), 80, 8080);
                config.port_mappings.push(PortMapping { protocol, container_port, host_port, ..Default::default() });
            }
            node.run_pod(&config)
        })
        .collect();
    let addresses: Vec<String> = pods.iter().map(|pod| pod.addresses()[0].to_string()).collect();
    let sandboxes: Vec<_> = pods.iter().map(|pod| pod.sandbox()).collect();
    let servers: Vec<_> = sandboxes.iter().map(|sandbox| sandbox.echo_on(80)).collect();
    for (sandbox, own) in sandboxes.iter().zip(&addresses) {
        for other in &addresses {
            let seen = assert_answers(sandbox, (other.as_str(), 80));
            assert!(other == own || seen.to_string() == *own, "{other} sees {seen} instead of {own}");
        }
    }
    for host in cluster.hosts() {
        let address = host.address(Family::V4, 0).to_string();
        // `hostPort`, from another machine and from all pods.
        assert_answers(cluster.outside(), (address.as_str(), 8080));
        for sandbox in &sandboxes {
            sandbox.assert_reaches(&address);
            assert_answers(sandbox, (address.as_str(), 8080));
        }
    }
    // The pod of the service is on the second node.
    for host in cluster.hosts() {
        host.write_file("/run/service", service_rules(&addresses[1]));
        host.run("iptables-restore --noflush /run/service");
        for address in addresses.iter().map(String::as_str).chain([SERVICE]) {
            assert_answers(host, (address, 80));
        }
    }
    for sandbox in &sandboxes {
        assert_answers(sandbox, (SERVICE, 80));
    }
    drop((servers, sandboxes));
    pods.into_iter().for_each(|pod| pod.delete());
    for host in cluster.hosts() {
        assert!(host.has_link("ov244"), "the network stays without pods");
    }
}
