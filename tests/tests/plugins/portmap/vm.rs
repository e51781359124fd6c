//! Services of kube-proxy in the mode IPVS.

use cnm_tests::{Feature, Host, OUTSIDE, UPLINK, require_features};

use crate::portmap::{mapping, network, portmap, wait_for_outside};

/// Address of the service. Its only server is the machine outside.
const SERVICE: &str = "10.96.0.1";

/// What kube-proxy creates for a service with the port 443.
fn start_service(host: &Host, server: u16) {
    for line in [
        "sysctl -qw net.ipv4.vs.conntrack=1",
        "ip link add kube-ipvs0 type dummy",
        "ip addr add 10.96.0.1/32 dev kube-ipvs0",
        "ipvsadm --add-service --tcp-service 10.96.0.1:443 --scheduler rr",
        "ipset create KUBE-CLUSTER-IP hash:ip,port",
        "ipset add KUBE-CLUSTER-IP 10.96.0.1,tcp:443",
        "iptables -t nat -N KUBE-SERVICES",
        "iptables -t nat -A KUBE-SERVICES ! -s 10.1.0.0/16 -m set --match-set KUBE-CLUSTER-IP dst,dst -j MARK --set-xmark 0x4000/0x4000",
        "iptables -t nat -A KUBE-SERVICES -m set --match-set KUBE-CLUSTER-IP dst,dst -j ACCEPT",
        "iptables -t nat -A POSTROUTING -m mark --mark 0x4000/0x4000 -j MASQUERADE",
        "iptables -t nat -I PREROUTING -j KUBE-SERVICES",
        "iptables -t nat -I OUTPUT -j KUBE-SERVICES",
    ] {
        host.run(line);
    }
    let server = format!("{}:{server}", OUTSIDE[0]);
    host.run(&format!("ipvsadm --add-server --tcp-service {SERVICE}:443 --real-server {server} --masquerading"));
}

/// Services are addresses of the host, so a published port 443 would get the packets to the Kubernetes API.
#[test]
fn a_published_port_gets_no_packets_to_services_of_ipvs() {
    require_features(&[Feature::Dummy]);
    let host = Host::new();
    let outside = host.outside();
    // The first program that uses IPVS loads the module, which creates the sysctl.
    host.run("ipvsadm --list");
    let api = outside.echo();
    start_service(&host, api.port());
    let web = network("web", 2);
    let (one, result) = host.attach(&web, "one");
    let (pod, _) = host.attach(&web, "pod");
    let echo = one.echo();
    let conf = portmap(&web, &[mapping(443, echo.port(), "tcp")]);
    host.add_chained(&conf, &one, &result).succeeds();
    host.check(&conf.clone().prev_result(&result), &one).succeeds_silently();
    wait_for_outside(&pod);
    let at_service = UPLINK[0].parse().ok();
    for (client, name) in [(&*host, "the node"), (&*pod, "a pod")] {
        assert_eq!(client.query_tcp((SERVICE, 443)), at_service, "{name} reaches the service");
    }
    assert_eq!(outside.query_tcp((UPLINK[0], 443)), OUTSIDE[0].parse().ok(), "others reach the container");
    host.del(&conf, &one).succeeds_silently();
    assert_eq!(outside.query_tcp((UPLINK[0], 443)), None);
}
