//! One network on three hosts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cnm_runtime_tests::Docker;
use cnm_tests::cluster::{Agents, Cluster, Family, Plan};
use cnm_tests::{Host, Root, Running, Sandbox, eventually};

use super::{CREATE, DNS, address, assert_finds, assert_reaches};
use crate::assert_answers;
use crate::overlay::start_agent;
use crate::services::client::RESOLVER;

/// Checks that the second host inherits `encrypted` from a network that has never had a container.
fn assert_options_are_inherited(first: &Docker<&Host>, second: &Docker<&Host>) {
    let create = CREATE.replace("10.94", "10.97").replace("shop", "secret");
    first.command(&format!("{create} -o encrypted"));
    eventually("the second host knows the network", || match second.cnm("ls") {
        networks if networks.contains("secret") => Ok(()),
        networks => Err(networks),
    });
    second.command(&create);
    assert_eq!(second.cnm("inspect --format {{.Options.encrypted}} secret").trim(), "true");
    for docker in [first, second] {
        docker.command("network rm secret");
    }
}

mod main_path {
    use super::*;

    #[test]
    fn the_same_command_on_each_host_creates_one_network() {
        let cluster = Cluster::build(Plan::hosts(3).switched().root(&Root::with_docker()));
        let _configured = Agents::configure(&cluster);
        // The agents end with the PID namespaces of `hosts`, so `agents` must be dropped after `hosts`.
        let mut agents: Vec<Running> = Vec::new();
        let hosts: Vec<(String, Docker<&Host>)> =
            cluster.hosts().map(|host| (format!("web{}", host.number()), Docker::start(&**host))).collect();
        for (_, docker) in &hosts {
            agents.push(start_agent(docker));
            docker.command(CREATE);
        }
        assert_options_are_inherited(&hosts[0].1, &hosts[1].1);

        let run = |(name, docker): &(String, Docker<&Host>)| {
            // `--dns` is not needed. It may name the resolver's address, or any host's gateway.
            let dns = match name.as_str() {
                "web1" => String::new(),
                "web2" => format!("--dns {DNS}"),
                _ => "--dns 10.94.2.1".to_owned(),
            };
            let aliases = format!("--network-alias all-{name} --network-alias web");
            // Without the watcher, an unhealthy container stays in DNS responses.
            let health = if name == "web2" { "--health-cmd false --health-interval 2s --health-retries 1" } else { "" };
            let ports = "-p 8080:80 -p 8080:80/udp";
            docker.run_container(name, &format!("--network shop {aliases} {dns} {ports} {health}"))
        };
        let containers: Vec<Sandbox> = hosts.iter().map(run).collect();
        let addresses: Vec<(&str, IpAddr)> =
            hosts.iter().map(|(name, docker)| (name.as_str(), address(docker, name))).collect();
        eventually("web2 is unhealthy", || {
            match hosts[1].1.command("inspect --format {{.State.Health.Status}} web2") {
                status if status == "unhealthy" => Ok(()),
                status => Err(status),
            }
        });
        let echo: Vec<_> = containers.iter().map(|container| container.echo_on(80)).collect();
        for (container, (own, docker)) in containers.iter().zip(&hosts) {
            for (other, address) in addresses.iter().filter(|(other, _)| other != own) {
                assert_reaches(container, *address);
                assert_finds(docker, own, other, *address);
                assert_finds(docker, own, &format!("all-{other}"), *address);
            }
            for (_, address) in &addresses {
                assert_finds(docker, own, "tasks.web", *address);
            }
        }
        let replicas = BTreeSet::from_iter(addresses.iter().map(|(_, address)| *address));
        for container in &containers {
            for response in [container.resolve(RESOLVER, "web"), container.resolve_by_tcp(RESOLVER, "web")] {
                assert_eq!(response.map(BTreeSet::from_iter).as_ref(), Ok(&replicas), "{}", container.label());
            }
        }
        let (first, last) = (cluster.host(1), cluster.host(3));
        let target = last.vtep(Family::V4).to_string();
        let _ = assert_answers(first, (&target, 8080));
        drop((echo, containers));

        // A host's first container can resolve names right after its start.
        let (name, docker) = &hosts[2];
        docker.command(&format!("rm --force {name}"));
        for dns in ["", "", &format!("--dns {DNS}"), "--dns 10.94.3.1"] {
            let options = format!("--cgroup-parent={} --network shop {dns}", docker.control_group());
            let answer = docker.command(&format!("run --rm {options} busybox nslookup -type=a web1"));
            assert!(answer.contains(&addresses[0].1.to_string()), "{answer}");
        }
        for (name, docker) in &hosts {
            docker.command(&format!("rm --force {name}"));
            docker.command("network rm shop");
            assert!(docker.links().iter().all(|link| !link.name.starts_with("vx")), "{:?}", docker.links());
        }
    }
}
