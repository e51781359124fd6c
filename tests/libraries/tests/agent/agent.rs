//! Agents on several hosts, with containers of the plugin.

use std::time::{Duration, Instant};

use cnm_tests::cluster::{Cluster, Family, Plan};
use cnm_tests::{AddResult, Conf, Host, Running, Sandbox, eventually};
use serde_json::json;

/// Returns the configuration of the network, for all hosts.
fn conf() -> Conf {
    Conf::new("vxlan-overlay", "web").with("vni", 94).subnet("10.94.0.0/16").with_nat()
}

/// Three hosts with an agent and a container each.
struct Hosts {
    /// Must be the first field: agents are killed when they are dropped, and that must happen before their hosts are
    /// removed.
    agents: Vec<Option<Running>>,
    containers: Vec<(Sandbox, AddResult)>,
    cluster: Cluster,
}

impl Hosts {
    fn new() -> Self {
        let cluster = Cluster::build(Plan::hosts(3).switched());
        let mut hosts = Self { agents: vec![None, None, None], containers: Vec::new(), cluster };
        for number in 1..=3 {
            hosts.start_agent(number);
            let host = hosts.cluster.host(number);
            eventually("the agent answers", || {
                let socket = host.try_run("test -S /run/overlay-agent.sock");
                if socket.status.success() { Ok(()) } else { Err("no socket".to_owned()) }
            });
            hosts.containers.push(host.attach(&conf(), "web"));
        }
        for (container, _) in &hosts.containers {
            for (other, result) in hosts.containers.iter().filter(|(other, _)| other.id() != container.id()) {
                container.assert_reaches(result.ip());
                other.assert_reaches(result.gateway(0));
            }
        }
        hosts
    }

    fn start_agent(&mut self, number: usize) {
        let seed = self.cluster.host(1).vtep(Family::V4);
        let host = self.cluster.host(number);
        host.write_file("/run/agent.toml", format!("name = \"h{number}\"\nseeds = [\"{seed}\"]\ninsecure = true\n"));
        let program = host.plugins().program("overlay-agent").display().to_string();
        self.agents[number - 1] = Some(host.start(&program, &["--config", "/run/agent.toml"]));
    }
}

/// Waits until a host has an entry for an address, or none.
fn wait_for_neighbour(host: &Host, address: &str, exists: bool) -> Duration {
    let start = Instant::now();
    eventually(&format!("neighbour {address} exists: {exists}"), || {
        let neighbours = host.run("ip neigh show dev ov94");
        if neighbours.contains(address) == exists { Ok(()) } else { Err(neighbours) }
    });
    start.elapsed()
}

#[test]
fn a_new_container_is_known_on_all_hosts() {
    let hosts = Hosts::new();
    let (late, result) = hosts.cluster.host(2).attach(&conf(), "late");
    let times = [1, 3].map(|host| wait_for_neighbour(hosts.cluster.host(host), "10.94.2.3", true));
    eprintln!("new container known after {times:?}");
    for host in hosts.cluster.hosts() {
        host.assert_reaches(result.ip());
        late.assert_reaches(format!("10.94.{}.1", host.number()));
    }
}

#[test]
fn a_different_definition_is_refused_by_add() {
    let hosts = Hosts::new();
    hosts.cluster.host(3).assert_add_fails(&conf().with("port", 4790), 7, &["port", "4790", "4789"]);
}

#[test]
fn no_packet_is_lost_while_an_agent_is_killed_and_started_again() {
    let mut hosts = Hosts::new();
    let pings = hosts.containers[0].0.start_pings(hosts.containers[1].1.ip(), 300, 20);
    hosts.agents[1] = None;
    // A host that does not answer pings would be forgotten after three seconds.
    hosts.cluster.host(2).run("sleep 4");
    hosts.start_agent(2);
    pings.assert_none_lost();
}

#[test]
fn a_dead_host_is_forgotten_and_found_again() {
    let hosts = Hosts::new();
    let first = hosts.cluster.host(1);
    hosts.cluster.partition(&[3], &[1, 2]);
    let forgotten = wait_for_neighbour(first, "10.94.3.2", false);
    hosts.cluster.heal();
    let found = wait_for_neighbour(first, "10.94.3.2", true);
    eprintln!("dead host forgotten after {forgotten:?}, found again after {found:?}");
    hosts.containers[0].0.assert_reaches(hosts.containers[2].1.ip());
}

#[test]
fn a_container_that_moves_from_a_dead_host_is_reached_on_its_new_host() {
    let hosts = Hosts::new();
    let (first, address) = (hosts.cluster.host(1), hosts.containers[1].1.ip().to_string());
    hosts.cluster.partition(&[2], &[1, 3]);
    let moved = conf().with("args", json!({"cni": {"ips": [address]}}));
    let (_moved, result) = hosts.cluster.host(3).attach(&moved, "moved");
    assert_eq!(result.ip().to_string(), address);
    let start = Instant::now();
    hosts.containers[0].0.assert_reaches(&address);
    eprintln!("moved container reached after {:?}", start.elapsed());

    // The old host returns, still has the container, and gets another one.
    let tunnel = format!("dst {} self", hosts.cluster.host(3).vtep(Family::V4));
    hosts.cluster.heal();
    let (_late, _) = hosts.cluster.host(2).attach(&conf(), "late");
    wait_for_neighbour(first, "10.94.2.3", true);
    let mac = result.mac("eth0").expect("the result has the MAC address");
    let entries = first.run("bridge fdb show dev vx94");
    assert!(entries.lines().any(|line| line.starts_with(&mac) && line.contains(&tunnel)), "{entries}");
}
