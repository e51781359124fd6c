//! Hosts that come, go and change while `overlay-agent` runs.

use cnm_tests::cluster::{AGENT_KEY, Agents, Cluster, Family, Node, Overlay, Plan};
use cnm_tests::{Conf, eventually};
use serde_json::Value;

use crate::control_plane::Fabric;

/// Returns what `cnm overlay` of a host shows about another one.
fn shown(agents: &Agents, host: &Node, name: &str) -> Value {
    let status = agents.status(host);
    let hosts = status["hosts"].as_array().cloned().unwrap_or_default();
    hosts.into_iter().find(|other| other["name"] == name).unwrap_or_default()
}

#[test]
fn the_agent_waits_for_the_address_of_its_host_and_follows_it() {
    let cluster = Cluster::build(Plan::hosts(2).switched());
    let mut agents = Agents::configure(&cluster);
    let (first, second) = (cluster.host(1), cluster.host(2));
    let [seed, early] = [first, second].map(|host| host.vtep(Family::V4).to_string());
    for host in cluster.hosts() {
        let text = format!("name = {:?}\nseeds = [{seed:?}]\nkey = {AGENT_KEY:?}\n", host.label());
        host.write_file("/run/overlay-agent.toml", text);
    }
    second.run(&format!("ip addr del {early}/24 dev eth0"));
    cluster.hosts().for_each(|host| agents.restart(host));
    let problems = agents.status(second)["problems"].to_string();
    assert!(problems.contains("no route to the seeds"), "{problems}");

    second.run(&format!("ip addr add {early}/24 dev eth0"));
    eventually("the agent uses the address that has appeared", || match shown(&agents, first, "h2") {
        host if host["address"].as_str().is_some_and(|address| address.starts_with(&early)) => Ok(()),
        host => Err(host.to_string()),
    });
    let conf = Conf::new("vxlan-overlay", "overlay").with("vni", 94).with("underlay", "eth0").subnet("10.94.0.0/16");
    let conf = conf.with_nat();
    let [(one, _), (two, there)] = [first, second].map(|host| host.attach(&conf, "web"));
    one.assert_reaches(there.ip());

    // As if the DHCP server had assigned another address.
    let (subnet, _) = early.rsplit_once('.').expect("an IPv4 address");
    second.run(&format!("ip addr del {early}/24 dev eth0"));
    second.run(&format!("ip addr add {subnet}.77/24 dev eth0"));
    eventually("the tunnel has the new address", || {
        let local = second.link("vx94").json["linkinfo"]["info_data"]["local"].take();
        if local == format!("{subnet}.77") { Ok(()) } else { Err(local.to_string()) }
    });
    cluster.assert_tables_exact(&Overlay::new("overlay", 94).with("bridge", "ov94"), &[1, 2]);
    one.assert_reaches(there.ip());
    let problems = agents.status(second)["problems"].to_string();
    assert!(problems.contains(&format!("has changed from {early} to {subnet}.77")), "{problems}");
    assert!(!problems.contains("is a copy"), "{problems}");
    second.check(&conf.clone().prev_result(&there), &two).succeeds_silently();
    let (_new, result) = second.attach(&conf, "new");
    assert_eq!(result.ip().to_string(), "10.94.2.3", "the host keeps its part");
}

/// The new host has the dead host's address, as if a DHCP server had reassigned it.
#[test]
fn a_new_host_with_a_dead_hosts_address_gets_another_host_subnet_and_mac_address() {
    let mut cluster = Cluster::build(Plan::hosts(2).switched());
    let mut agents = Agents::start(&cluster);
    let conf = Conf::new("vxlan-overlay", "overlay").with("vni", 94).subnet("10.94.0.0/16").with_nat();
    let [(client, _), (dead, before)] = [1, 2].map(|number| cluster.host(number).attach(&conf, "web"));
    client.assert_reaches(before.ip());
    agents.kill(cluster.host(2));
    drop(dead);
    cluster.stop(2);
    eventually("the host is down for some seconds", || match shown(&agents, cluster.host(1), "h2") {
        host if host["down"] == true && host["silenceSeconds"].as_f64() > Some(7.0) => Ok(()),
        host => Err(host.to_string()),
    });
    cluster.replace(2);
    let (host, seed) = (cluster.host(2), cluster.host(1).vtep(Family::V4));
    host.write_file("/run/overlay-agent.toml", format!("name = 'new'\nseeds = ['{seed}']\nkey = {AGENT_KEY:?}\n"));
    agents.restart(host);
    agents.wait_for_hosts(host, 1);
    let (_new, after) = host.attach(&conf, "web");
    assert_ne!(after.gateway(0), before.gateway(0));
    assert_ne!(after.mac("ov94"), before.mac("ov94"));
    client.assert_reaches(after.ip());
}

#[test]
fn a_dead_host_is_shown_as_down_also_after_a_restart() {
    let mut fabric = Fabric::<Agents>::with_hosts(3);
    let _containers = fabric.attach_everywhere();
    fabric.cluster.unplug(3, 0);
    fabric.assert_tables_exact(&[1, 2]);
    let is_down = |agents: &Agents, host: &Node| {
        eventually("the dead host is shown", || match shown(agents, host, "h3") {
            other if other["down"] == true && other["alive"] == false => Ok(()),
            other => Err(other.to_string()),
        });
    };
    is_down(&fabric.plane, fabric.cluster.host(1));
    fabric.plane.restart(fabric.cluster.host(1));
    is_down(&fabric.plane, fabric.cluster.host(1));
}
