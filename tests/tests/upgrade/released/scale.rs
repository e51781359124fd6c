//! 25 hosts, most of them with the last release at first.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cnm_tests::cluster::{AGENT_KEY, Agents, Cluster, Family, MOST_HOSTS, Overlay, Plan};
use cnm_tests::{AddResult, Conf, Plugins, Random, Sandbox};
use serde_json::json;

const STEPS: usize = 120;

/// Joins, deletions, kills, partitions, changes of addresses, and upgrades. Set `OVERLAY_SEED` to the seed of another
/// sequence.
#[test]
fn random_changes_and_upgrades_end_with_exact_tables_and_no_address_twice() {
    let seed = std::env::var("OVERLAY_SEED").map_or(1, |text| text.parse().expect("OVERLAY_SEED is a number"));
    eprintln!("OVERLAY_SEED={seed}");
    let mut random = Random(seed);
    let old = Plugins::last_release();
    let new = Plugins::under_test();
    let cluster = Cluster::build_with_plugins(Plan::hosts(MOST_HOSTS).switched(), new.clone());
    let mut agents = Agents::configure(&cluster);
    let seeds = [1, 2].map(|host| cluster.host(host).vtep(Family::V4).to_string());
    let mut versions = BTreeMap::new();
    for host in cluster.hosts() {
        // Without `address`, the agent follows the host's address.
        let text = format!("name = {:?}\nseeds = {seeds:?}\nkey = {AGENT_KEY:?}\n", host.label());
        host.write_file("/run/overlay-agent.toml", text);
        let plugins = if host.number() % 5 == 0 { &new } else { &old };
        versions.insert(host.number(), plugins);
        agents.restart_with(host, plugins);
    }
    let conf = Conf::new("vxlan-overlay", "shop").version("1.0.0").with("vni", 94).with_nat();
    let conf = conf.range_set(json!([{ "subnet": "10.94.0.0/16" }]));
    let mut containers: BTreeMap<usize, (usize, Sandbox, AddResult)> = BTreeMap::new();
    let mut stopped = BTreeSet::new();
    for step in 0..STEPS {
        let number = 1 + random.below(MOST_HOSTS);
        let (host, action) = (cluster.host(number), random.below(12));
        eprintln!("{step}: action {action} on h{number}");
        match action {
            0..=4 => {
                let sandbox = host.sandbox(&format!("c{step}"));
                let added = host.call("ADD", &conf, &sandbox).with_plugins(versions[&number]).run();
                // A host of a cluster needs its agent for the first container.
                if stopped.contains(&number) && !added.status.success() {
                    added.fails_with(11, &["overlay-agent"]);
                } else {
                    containers.insert(step, (number, sandbox, added.result()));
                }
            }
            5 | 6 => {
                let Some((_, (number, sandbox, result))) = containers.pop_first() else { continue };
                let conf = conf.clone().prev_result(&result);
                let deleted = cluster.host(number).call("DEL", &conf, &sandbox).with_plugins(versions[&number]).run();
                deleted.succeeds_silently();
            }
            7 => {
                agents.kill(host);
                stopped.insert(number);
            }
            8 => {
                agents.restart_with(host, versions[&number]);
                stopped.remove(&number);
            }
            9 => {
                versions.insert(number, &new);
                agents.restart_with(host, &new);
                stopped.remove(&number);
            }
            // The seeds keep their addresses.
            10 if number > 2 && std::ptr::eq(versions[&number], &new) => {
                let address = host.addresses("eth0").into_iter().find(|one| one.address.addr().is_ipv4());
                let earlier = address.expect("an IPv4 address").address;
                let prefix = host.vtep(Family::V4).to_string();
                let (subnet, _) = prefix.rsplit_once('.').expect("an IPv4 address");
                host.run(&format!("ip addr del {earlier} dev eth0"));
                host.run(&format!("ip addr add {subnet}.{}/24 dev eth0", 30 + step));
                host.ip_batch(&[format!("route replace default via {subnet}.254")]);
            }
            _ => {
                cluster.heal();
                let others: Vec<usize> = (1..=5).map(|offset| 1 + (number + offset) % MOST_HOSTS).collect();
                cluster.partition(&[number], &others.into_iter().filter(|other| *other != number).collect::<Vec<_>>());
            }
        }
    }
    cluster.heal();
    // The other agents keep running, so that they must correct their tables themselves.
    stopped.iter().for_each(|number| agents.restart_with(cluster.host(*number), versions[number]));
    // An agent that did not run may have entries for the earlier address of a host. It keeps them for a minute, because
    // the host may only be unable to reach a seed.
    #[expect(clippy::disallowed_methods, reason = "nothing shows when the minute is over")]
    std::thread::sleep(Duration::from_secs(60));
    let network = Overlay::new("shop", 94).with("bridge", "ov94");
    let all: Vec<usize> = (1..=MOST_HOSTS).collect();
    cluster.assert_tables_exact(&network, &all);
    cluster.hosts().for_each(|host| agents.restart_with(host, &new));
    cluster.hosts().for_each(|host| agents.wait_for_hosts(host, MOST_HOSTS - 1));
    cluster.assert_tables_exact(&network, &all);
    let addresses: BTreeSet<_> = containers.values().map(|(_, _, result)| result.ip()).collect();
    assert_eq!(addresses.len(), containers.len(), "an address belongs to two containers");
    let (_, client, own) = containers.first_key_value().expect("some containers are left").1;
    addresses.iter().filter(|address| **address != own.ip()).for_each(|address| client.assert_reaches(address));
}
