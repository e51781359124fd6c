//! A random sequence of changes and failures always ends with correct FDB and neighbour tables.

use std::collections::{BTreeMap, BTreeSet};

use cnm_tests::cluster::{Agents, Cluster, Overlay, Plan};
use cnm_tests::{Conf, Random};

use super::Container;

const HOSTS: usize = 5;
const NETWORKS: u32 = 3;
const STEPS: usize = 40;

/// Returns the configuration of a network, the same on all hosts.
fn conf(network: u32) -> Conf {
    let conf = Conf::new("vxlan-overlay", &format!("net{network}")).with("vni", network).with("underlay", "lo");
    conf.subnet(&format!("10.{network}.0.0/16")).with_nat()
}

/// Set `OVERLAY_SEED` to the seed of another sequence.
#[test]
fn tables_are_exact_after_any_changes_and_failures() {
    let seed = std::env::var("OVERLAY_SEED").map_or(1, |text| text.parse().expect("OVERLAY_SEED is a number"));
    eprintln!("OVERLAY_SEED={seed}");
    let mut random = Random(seed);
    let cluster = Cluster::build(Plan::hosts(HOSTS).loopback());
    let mut agents = Agents::start(&cluster);
    let mut containers: BTreeMap<usize, (usize, u32, Container)> = BTreeMap::new();
    let mut killed = BTreeSet::new();
    for step in 0..STEPS {
        let (host, network) =
            (1 + random.below(HOSTS), 1 + u32::try_from(random.below(NETWORKS as usize)).expect("small"));
        let node = cluster.host(host);
        let action = random.below(10);
        eprintln!("{step}: action {action} on h{host}, network {network}");
        match action {
            0..=4 => {
                let sandbox = node.sandbox(&format!("c{step}"));
                let added = node.add(&conf(network), &sandbox);
                if killed.contains(&host) && !added.status.success() {
                    // The first container of a network needs the agent.
                    added.fails_with(11, &["start overlay-agent"]);
                    continue;
                }
                containers.insert(step, (host, network, Container::new((sandbox, added.result()))));
            }
            5 | 6 => {
                let Some((_, (host, network, container))) = containers.pop_first() else { continue };
                let conf = conf(network).prev_result(&container.result);
                cluster.host(host).del(&conf, &container.sandbox).succeeds_silently();
                // Half of the deleted containers move to another host with their address.
                if action == 6 {
                    let conf =
                        conf.without("prevResult").with("runtimeConfig", serde_json::json!({ "ips": [container.ip] }));
                    let there = 1 + host % HOSTS;
                    let sandbox = cluster.host(there).sandbox(&format!("m{step}"));
                    let added = cluster.host(there).add(&conf, &sandbox);
                    if killed.contains(&there) && !added.status.success() {
                        continue;
                    }
                    containers.insert(step, (there, network, Container::new((sandbox, added.result()))));
                }
            }
            7 => {
                agents.kill(node);
                killed.insert(host);
            }
            8 => {
                agents.restart(node);
                // Wait for the agent: the next step may be an ADD that needs it.
                let _ = agents.status(node);
                killed.remove(&host);
            }
            _ => {
                cluster.heal();
                cluster.partition(&[host], &[1 + host % HOSTS, 1 + (host + 1) % HOSTS]);
            }
        }
    }
    cluster.heal();
    killed.iter().for_each(|host| agents.restart(cluster.host(*host)));
    let all: Vec<usize> = (1..=HOSTS).collect();
    for network in 1..=NETWORKS {
        let names = Overlay::new(&format!("net{network}"), network).with("bridge", format!("ov{network}"));
        cluster.assert_tables_exact(&names, &all);
    }
}
