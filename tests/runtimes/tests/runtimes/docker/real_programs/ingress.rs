//! Ingress ports of Docker's containers.

use std::net::{Ipv4Addr, SocketAddr};

use cnm_runtime_tests::Docker;
use cnm_tests::cluster::{Agents, Cluster, Family, Plan};
use cnm_tests::connectivity::{NamedServer, ask};
use cnm_tests::{Host, Root, Running, Sandbox, eventually};

use super::super::CREATE;
use crate::overlay::{assert_every_host_publishes, start_agent};

/// Checks that the first host and its container reach all containers by its port, and that its UDP port leads to its
/// own container.
#[track_caller]
fn assert_first_host_answers(cluster: &Cluster, containers: &[(&str, Sandbox)]) {
    let _servers: Vec<_> = containers.iter().map(|(name, sandbox)| NamedServer::start(sandbox, 80, name)).collect();
    let (host, (local, sandbox)) = (cluster.host(1), &containers[0]);
    let port = SocketAddr::new(host.address(Family::V4, 0), 8080);
    let assert_reaches = |client: &cnm_tests::Namespace, target, udp, name: &str| {
        eventually(&format!("{} reaches {name} at {target}", client.label()), || match ask(client, target, udp) {
            answer if answer.starts_with(name) => Ok(()),
            answer => Err(answer),
        });
    };
    for (name, _) in containers {
        assert_reaches(host, port, false, name);
        assert_reaches(host, (Ipv4Addr::LOCALHOST, 8080).into(), false, name);
        assert_reaches(sandbox, port, false, name);
    }
    assert_reaches(cluster.outside(), port, true, local);

    // The overlay has no IPv6, so only `docker-proxy` on a container's own host accepts IPv6 clients. It connects to
    // the container from the gateway of `docker_gwbridge`.
    let ipv6_port = |host| SocketAddr::new(cluster.host(host).address(Family::V6, 0), 8080);
    assert_reaches(cluster.outside(), ipv6_port(1), false, &format!("{local} 172."));
    let answer = ask(cluster.outside(), ipv6_port(3), false);
    assert!(answer.contains("refused"), "{answer}");
}

#[test]
fn every_host_load_balances_over_the_containers_of_all_hosts() {
    let cluster = Cluster::build(Plan::hosts(3).switched().root(&Root::with_docker()));
    let _configured = Agents::configure(&cluster);
    let mut agents: Vec<Running> = Vec::new();
    let hosts: Vec<Docker<&Host>> = cluster.hosts().map(|host| Docker::start(&**host)).collect();
    agents.extend(hosts.iter().map(|docker| start_agent(docker)));
    for docker in &hosts {
        docker.command(&format!("{CREATE} -o ingress"));
    }
    let [first, second, empty] = hosts.as_slice() else { panic!("three hosts") };
    let options = "--network shop -p 8080:80 -p 8080:80/udp";
    let mut containers =
        vec![("one", first.run_container("one", options)), ("two", second.run_container("two", options))];
    assert_every_host_publishes(&cluster, &containers);
    assert_first_host_answers(&cluster, &containers);
    first.cnm("check shop one");
    for command in ["overlay", "graph shop"] {
        let text = empty.cnm(command);
        let is_port = |line: &str| ["8080/tcp", "one (", "two ("].iter().all(|part| line.contains(part));
        assert!(text.lines().any(is_port) && !text.contains("8080/udp"), "{text}");
    }

    empty.stop_daemon("TERM");
    empty.start_daemon("");
    drop(containers.remove(0));
    first.command("rm --force one");
    assert_every_host_publishes(&cluster, &containers);

    // A container that runs already.
    containers.push(("three", first.run_container("three", "-p 8080:80")));
    let rules = containers[1].1.run("ip rule");
    first.command("network connect shop three");
    assert_every_host_publishes(&cluster, &containers);
    first.command("network disconnect shop three");
    assert_eq!(containers[1].1.run("ip rule"), rules);

    drop(containers);
    first.command("rm --force three");
    second.command("rm --force two");
    for docker in &hosts {
        docker.command("network rm shop");
        assert!(docker.links().iter().all(|link| !link.name.starts_with("vx")), "{:?}", docker.links());
        eventually("the port is closed", || match docker.run("nft list table inet cnm") {
            rules if rules.contains("8080") => Err(rules),
            _ => Ok(()),
        });
    }
}

#[test]
fn accept_published_ports_closes_an_ingress_port_on_one_host() {
    let cluster = Cluster::build(Plan::hosts(2).switched().root(&Root::with_docker()));
    let _configured = Agents::configure(&cluster);
    let mut agents: Vec<Running> = Vec::new();
    let hosts: Vec<Docker<&Host>> = cluster.hosts().map(|host| Docker::start(&**host)).collect();
    agents.extend(hosts.iter().map(|docker| start_agent(docker)));
    for (docker, accepts) in hosts.iter().zip([false, true]) {
        docker.run("iptables -P FORWARD DROP");
        docker.command(&format!("{CREATE} -o ingress -o acceptPublishedPorts={accepts}"));
    }
    let container = hosts[0].run_container("one", "--network shop -p 8080:80");
    let _server = NamedServer::start(&container, 80, "one");
    // Otherwise the first host's FORWARD also sees the connections that the second host has accepted.
    cluster.host(1).set_sysctl("net/bridge/bridge-nf-call-iptables", "0");

    let ask_host =
        |host| ask(cluster.outside(), SocketAddr::new(cluster.host(host).address(Family::V4, 0), 8080), false);
    eventually("only the second host answers", || match [1, 2].map(ask_host) {
        [first, second] if !first.starts_with("one") && second.starts_with("one") => Ok(()),
        answers => Err(format!("{answers:?}")),
    });
}
