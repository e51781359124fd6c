//! The upgrade from the last release.

mod scale;

use cnm_tests::cluster::{Agents, Cluster, Node, Plan};
use cnm_tests::connectivity::all_networks;
use cnm_tests::{AddResult, Conf, Pings, Plugins, Sandbox, eventually};
use serde_json::json;

use super::assert_upgrade;

#[test]
fn containers_of_the_last_release_stay_connected() {
    assert_upgrade(&Plugins::last_release(), &all_networks(), &[]);
}

#[test]
fn install_replaces_the_daemons_of_the_last_release() {
    super::daemons::assert_daemons_are_replaced(&Plugins::last_release());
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
fn overlays_of_the_last_release_work_before_and_after_the_agent_is_restarted() {
    let (old, new) = (Plugins::last_release(), Plugins::under_test());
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
