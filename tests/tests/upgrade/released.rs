//! The upgrade from earlier releases.

mod firewall;
mod scale;

use cnm_tests::cluster::{Agents, Cluster, Node, Plan};
use cnm_tests::connectivity::all_networks;
use cnm_tests::{AddResult, Conf, Pings, Plugins, Sandbox, eventually};
use serde_json::json;

use super::assert_upgrade;

/// Wrong results of 0.1.0-beta that are corrected: a container in an overlay did not reach its own published port.
const CORRECTED: [&str; 1] = ["X is new: overlay: X to port at 198.51.100.1"];

#[test]
fn containers_of_0_1_0_beta_stay_connected() {
    assert_upgrade(&Plugins::released("0.1.0-beta"), &all_networks(), &CORRECTED);
}

#[test]
fn containers_of_0_1_0_stay_connected() {
    assert_upgrade(&Plugins::released("0.1.0"), &all_networks(), &[]);
}

#[test]
fn containers_of_0_2_0_stay_connected() {
    assert_upgrade(&Plugins::released("0.2.0"), &all_networks(), &[]);
}

#[test]
fn containers_of_0_3_0_stay_connected() {
    assert_upgrade(&Plugins::released("0.3.0"), &all_networks(), &[]);
}

#[test]
fn containers_of_0_4_0_stay_connected() {
    assert_upgrade(&Plugins::released("0.4.0"), &all_networks(), &[]);
}

#[test]
fn containers_of_0_5_0_stay_connected() {
    assert_upgrade(&Plugins::released("0.5.0"), &all_networks(), &[]);
}

#[test]
fn containers_of_0_6_0_stay_connected() {
    assert_upgrade(&Plugins::released("0.6.0"), &all_networks(), &[]);
}

#[test]
fn containers_of_0_7_0_stay_connected() {
    assert_upgrade(&Plugins::released("0.7.0"), &all_networks(), &[]);
}

#[test]
fn containers_of_0_9_0_stay_connected() {
    assert_upgrade(&Plugins::released("0.9.0"), &all_networks(), &[]);
}

#[test]
fn install_replaces_the_daemons_of_0_2_0() {
    super::daemons::assert_daemons_are_replaced(&Plugins::released("0.2.0"));
}

#[test]
fn install_replaces_the_daemons_of_0_3_0() {
    super::daemons::assert_daemons_are_replaced(&Plugins::released("0.3.0"));
}

#[test]
fn install_replaces_the_daemons_of_0_4_0() {
    super::daemons::assert_daemons_are_replaced(&Plugins::released("0.4.0"));
}

#[test]
fn install_replaces_the_daemons_of_0_5_0() {
    super::daemons::assert_daemons_are_replaced(&Plugins::released("0.5.0"));
}

#[test]
fn install_replaces_the_daemons_of_0_6_0() {
    super::daemons::assert_daemons_are_replaced(&Plugins::released("0.6.0"));
}

#[test]
fn install_replaces_the_daemons_of_0_7_0() {
    super::daemons::assert_daemons_are_replaced(&Plugins::released("0.7.0"));
}

#[test]
fn install_replaces_the_daemons_of_0_9_0() {
    super::daemons::assert_daemons_are_replaced(&Plugins::released("0.9.0"));
}

#[test]
fn installing_0_2_0_downgrades_the_daemons() {
    super::daemons::assert_goes_back_to(&Plugins::released("0.2.0"));
}

#[test]
fn installing_0_3_0_downgrades_the_daemons() {
    super::daemons::assert_goes_back_to(&Plugins::released("0.3.0"));
}

#[test]
fn installing_0_4_0_downgrades_the_daemons() {
    super::daemons::assert_goes_back_to(&Plugins::released("0.4.0"));
}

#[test]
fn installing_0_5_0_downgrades_the_daemons() {
    super::daemons::assert_goes_back_to(&Plugins::released("0.5.0"));
}

#[test]
fn installing_0_6_0_downgrades_the_daemons() {
    super::daemons::assert_goes_back_to(&Plugins::released("0.6.0"));
}

#[test]
fn installing_0_7_0_downgrades_the_daemons() {
    super::daemons::assert_goes_back_to(&Plugins::released("0.7.0"));
}

#[test]
fn installing_0_8_0_downgrades_the_daemons() {
    super::daemons::assert_goes_back_to(&Plugins::released("0.8.0"));
}

#[test]
fn install_replaces_the_daemons_of_0_1_0() {
    super::daemons::assert_daemons_are_replaced(&Plugins::released("0.1.0"));
}

/// Attaches a container on each host.
#[track_caller]
fn attach(cluster: &Cluster, network: &str, vni: u32, name: &str, plugins: &Plugins) -> Vec<(Sandbox, AddResult)> {
    let conf = Conf::new("vxlan-overlay", network).version("1.0.0").with("vni", vni).with("underlay", "lo");
    let conf = conf.with("isGateway", true).range_set(json!([{ "subnet": format!("10.{vni}.0.0/16") }]));
    let attach = |host: &Node| {
        let sandbox = host.sandbox(&format!("{name}{}", host.number()));
        let result = host.call("ADD", &conf, &sandbox).with_plugins(plugins).run().result();
        (sandbox, result)
    };
    cluster.hosts().map(attach).collect()
}

/// Waits until the containers of both hosts reach each other.
#[track_caller]
fn wait_until_connected(containers: &[(Sandbox, AddResult)]) {
    for (from, to) in [(0, 1), (1, 0)] {
        let (sandbox, address) = (&containers[from].0, containers[to].1.ip());
        let ping = || if sandbox.ping(address) { Ok(()) } else { Err(format!("no answer of {address}")) };
        eventually("the containers reach each other", ping);
    }
}

#[test]
fn overlays_of_0_1_0_beta_work_before_and_after_the_agent_is_restarted() {
    assert_overlays_work("0.1.0-beta");
}

#[test]
fn overlays_of_0_1_0_work_before_and_after_the_agent_is_restarted() {
    assert_overlays_work("0.1.0");
}

#[test]
fn overlays_of_0_2_0_work_before_and_after_the_agent_is_restarted() {
    assert_overlays_work("0.2.0");
}

#[test]
fn overlays_of_0_3_0_work_before_and_after_the_agent_is_restarted() {
    assert_overlays_work("0.3.0");
}

#[test]
fn overlays_of_0_4_0_work_before_and_after_the_agent_is_restarted() {
    assert_overlays_work("0.4.0");
}

#[test]
fn overlays_of_0_5_0_work_before_and_after_the_agent_is_restarted() {
    assert_overlays_work("0.5.0");
}

#[test]
fn overlays_of_0_6_0_work_before_and_after_the_agent_is_restarted() {
    assert_overlays_work("0.6.0");
}

#[test]
fn overlays_of_0_7_0_work_before_and_after_the_agent_is_restarted() {
    assert_overlays_work("0.7.0");
}

#[test]
fn overlays_of_0_9_0_work_before_and_after_the_agent_is_restarted() {
    assert_overlays_work("0.9.0");
}

fn assert_overlays_work(version: &str) {
    let (old, new) = (Plugins::released(version), Plugins::under_test());
    let cluster = Cluster::build_with_plugins(Plan::hosts(2).loopback(), old.clone());
    let mut agents = Agents::start(&cluster);
    let first = attach(&cluster, "shop", 94, "one", &old);
    wait_until_connected(&first);
    let pings = [(0, 1), (1, 0)].map(|(from, to)| first[from].0.start_pings(first[to].1.ip(), 400, 20));
    let second = attach(&cluster, "shop", 94, "two", &new);
    wait_until_connected(&second);
    let other = attach(&cluster, "later", 95, "three", &new);
    wait_until_connected(&other);
    cluster.hosts().for_each(|host| agents.restart_with(host, &new));
    let third = attach(&cluster, "shop", 94, "four", &new);
    [&first, &second, &other, &third].into_iter().for_each(|containers| wait_until_connected(containers));
    pings.into_iter().for_each(Pings::assert_none_lost);
    for host in cluster.hosts() {
        let chains = host.run("nft list chains");
        assert!(!chains.contains("chain vxlan {") && chains.contains("chain vxlan-4789-94 "), "{chains}");
    }
}

/// Hosts of 0.1.0-beta do not claim their host subnet: their address selects it.
#[test]
fn old_and_new_hosts_get_different_host_subnets() {
    let (old, new) = (Plugins::released("0.1.0-beta"), Plugins::under_test());
    // On a routed underlay, the address of each host ends with 1.
    let cluster = Cluster::build_with_plugins(Plan::hosts(3), new.clone());
    let mut agents = Agents::configure(&cluster);
    for (number, plugins) in [(1, &new), (2, &old), (3, &new)] {
        agents.restart_with(cluster.host(number), plugins);
    }
    eventually("the hosts know each other", || {
        let status = agents.status(cluster.host(1));
        if status["hosts"].as_array().is_some_and(|hosts| hosts.len() == 2) { Ok(()) } else { Err(status.to_string()) }
    });
    let conf = Conf::new("vxlan-overlay", "shop").version("1.0.0").with("vni", 94).with_nat();
    let conf = conf.range_set(json!([{ "subnet": "10.94.0.0/16" }]));
    let attach = |number: usize, name: &str, plugins: &Plugins| {
        let sandbox = cluster.host(number).sandbox(name);
        let result = cluster.host(number).call("ADD", &conf, &sandbox).with_plugins(plugins).run().result();
        (sandbox, result)
    };
    let mut containers = vec![attach(1, "one", &new), attach(2, "two", &old), attach(3, "three", &new)];
    let address = |container: &(Sandbox, AddResult)| container.1.ip().to_string();
    assert_eq!(containers.iter().map(address).collect::<Vec<_>>(), ["10.94.2.2", "10.94.1.2", "10.94.3.2"]);
    // After its upgrade, the second host keeps its host subnet.
    agents.restart_with(cluster.host(2), &new);
    containers.push(attach(2, "four", &new));
    assert_eq!(address(&containers[3]), "10.94.1.3");
    for (sandbox, own) in &containers {
        let others = containers.iter().filter(|(_, other)| other.ip() != own.ip());
        others.for_each(|(_, other)| sandbox.assert_reaches(other.ip()));
    }
}
