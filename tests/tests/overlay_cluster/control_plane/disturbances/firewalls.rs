//! Firewalls on and between the hosts.

use cnm_tests::cluster::{Agents, Cluster, Plan};
use cnm_tests::connectivity::ask;
use cnm_tests::{Firewalld, Pings, eventually};
use serde_json::json;

use crate::control_plane::Fabric;
use crate::control_plane::ingress::PORT;
use crate::control_plane::ingress::faults::{assert_answers, port_of, start};

/// Drops ICMP between the hosts, like a security group that opens only the documented UDP ports.
fn drop_icmp(fabric: &Fabric<Agents>) {
    for host in fabric.cluster.hosts() {
        host.run(&format!("iptables -A INPUT -i {} -p icmp -j DROP", host.uplink(0)));
    }
}

#[test]
fn without_icmp_a_stopped_agent_loses_no_packet_and_no_problem_is_shown() {
    let mut fabric = Fabric::<Agents>::with_hosts(2);
    drop_icmp(&fabric);
    let containers = fabric.attach_everywhere();
    eventually("the path is measured in the overlay", || match fabric.plane.status(fabric.host(1)) {
        status if status["hosts"][0]["roundTripSeconds"].is_f64() && status["problems"] == json!([]) => Ok(()),
        status => Err(status.to_string()),
    });

    // A ping each 20 ms for 6 seconds: three times as long as it takes to forget a dead host.
    let pings = [(0, 1), (1, 0)].map(|(from, to)| containers[from].sandbox.start_pings(containers[to].ip, 300, 20));
    fabric.plane.kill(fabric.cluster.host(2));
    pings.into_iter().for_each(Pings::assert_none_lost);
    fabric.plane.restart(fabric.cluster.host(2));
    fabric.assert_tables_exact(&[1, 2]);
    fabric.plane.wait_for_no_problems(fabric.host(1));
}

#[test]
fn a_vxlan_port_that_is_closed_later_is_reported() {
    let fabric = Fabric::<Agents>::with_hosts(2);
    drop_icmp(&fabric);
    let _containers = fabric.attach_everywhere();
    let (first, second) = (fabric.host(1), fabric.host(2));
    eventually("the path has worked", || match fabric.plane.status(first) {
        status if status["hosts"][0]["roundTripSeconds"].is_f64() => Ok(()),
        status => Err(status.to_string()),
    });

    second.run("iptables -I INPUT -p udp --dport 4789 -j DROP");
    // The next measurement may be 18 seconds away. On a busy machine, one wait would be too short for all steps.
    eventually("a ping is dropped", || match second.run("iptables -v -S INPUT") {
        rules if rules.lines().any(|rule| rule.contains("4789") && !rule.contains("-c 0 0")) => Ok(()),
        rules => Err(rules),
    });
    fabric.plane.wait_for_problem(first, &["h2", "UDP port 4789"]);
    second.run("iptables -D INPUT 1");
    fabric.plane.wait_for_no_problems(first);
}

#[test]
fn ingress_works_behind_firewalld_that_sees_bridged_packets() {
    let cluster = Cluster::build(Plan::hosts(2).switched());
    let (entry, other) = (cluster.host(1), cluster.host(2));
    let _firewalld = Firewalld::start(other);
    other.run("firewall-cmd --quiet --add-port 4789/udp --add-port 4794/udp");
    other.set_sysctl("net/bridge/bridge-nf-call-iptables", "1");
    let agents = Agents::start(&cluster);
    for host in cluster.hosts() {
        host.cnm("network create -d overlay -o ingress -o vni=94 --subnet 10.94.0.0/16 shop");
    }
    let _web = start(other, "web", [PORT]);
    assert_answers(cluster.outside(), port_of(entry), "web");

    other.run("firewall-cmd --quiet --zone=trusted --remove-interface=ov94");
    let check = other.try_cnm("check shop web");
    assert!(check.error_text().contains("the interface ov94 is not in firewalld's zone trusted"), "{check:?}");
    other.cnm("repair");
    assert_answers(cluster.outside(), port_of(entry), "web");

    other.cnm("disconnect shop web");
    other.cnm("network rm shop");
    assert_eq!(other.run("firewall-cmd --zone=trusted --list-interfaces").trim(), "");
    drop(agents);
}

#[test]
fn accept_published_ports_holds_for_ingress_on_a_host_without_a_container() {
    let cluster = Cluster::build(Plan::hosts(2).switched());
    let entry = cluster.host(1);
    let other = cluster.host(2);
    entry.run("iptables -A FORWARD -j REJECT");
    entry.run("iptables -N DOCKER-USER");
    let _agents = Agents::start(&cluster);
    entry.cnm("network create -d overlay -o ingress -o acceptPublishedPorts=false --subnet 10.94.0.0/16 shop");
    other.cnm("network create -d overlay -o ingress --subnet 10.94.0.0/16 shop");
    let _web = start(other, "web", [PORT]);
    let assert_closed = |advice: &str| {
        eventually(advice, || match entry.try_cnm("status").text() {
            status if status.contains(advice) => Ok(()),
            status => Err(status),
        });
        assert!(!ask(cluster.outside(), port_of(entry), false).starts_with("web"));
    };
    assert_closed("firewall rules open them: 8080/tcp");

    entry.run("sed -i /acceptPublishedPorts/s/[^\"]false/null/ /etc/cni/net.d/zz-shop.conflist");
    entry.cnm("repair");
    assert_answers(cluster.outside(), port_of(entry), "web");

    entry.run("iptables -N ufw-user-forward");
    entry.cnm("repair");
    assert_closed("ufw route allow to any port 80 proto tcp\n  ufw route allow to any port 80 proto udp");
    entry.run("iptables -I FORWARD -p tcp --dport 80 -j ACCEPT");
    entry.run("iptables -I FORWARD -p udp --dport 80 -j ACCEPT");
    assert_answers(cluster.outside(), port_of(entry), "web");
}
