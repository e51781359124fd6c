//! The cluster's key, and its rotation.

use cnm_tests::cluster::{AGENT_KEY, Agents, Cluster, Plan};

use crate::control_plane::Fabric;

/// A key that the other hosts do not have.
const OTHER_KEY: &str = "b3RoZXIgb3RoZXIgb3RoZXIgb3RoZXIgb3RoZXIgb3Q=";

#[test]
fn a_host_with_another_key_is_named() {
    let mut fabric = Fabric::<Agents>::with_hosts(3);
    fabric.plane.configure_with_key(&fabric.cluster, 3, OTHER_KEY);
    fabric.plane.restart(fabric.cluster.host(3));
    let _containers: Vec<_> = (1..=3).map(|host| fabric.attach(host, &format!("web{host}"))).collect();
    fabric.assert_tables_exact(&[1, 2]);
    let address = fabric.cluster.host(3).vtep(cnm_tests::cluster::Family::V4).to_string();
    fabric.plane.wait_for_problem(fabric.cluster.host(1), &[&address, "another key"]);
}

#[test]
fn the_key_can_be_rotated_while_the_agents_run() {
    let fabric = Fabric::<Agents>::with_hosts(3);
    let containers = fabric.attach_everywhere();
    let old = AGENT_KEY;
    for keys in [format!("{old} {OTHER_KEY}"), format!("{OTHER_KEY} {old}"), OTHER_KEY.to_owned()] {
        for number in 1..=3 {
            fabric.plane.configure_with_key(&fabric.cluster, number, &keys);
            fabric.plane.reload(fabric.cluster.host(number));
            // The hosts have different keys in between.
            let name = format!("c{number}{}", keys.len() + usize::from(keys.starts_with(old)));
            let new = fabric.attach(number, &name);
            fabric.assert_tables_exact(&[1, 2, 3]);
            containers[number % 3].sandbox.assert_reaches(new.ip);
        }
    }
}

#[test]
fn an_agent_needs_a_key() {
    let cluster = Cluster::build(Plan::hosts(1));
    let host = cluster.host(1);
    let program = host.plugins().program("overlay-agent").display().to_string();
    host.write_file("/run/agent.toml", "seeds = [\"192.0.2.1\"]\n");
    let finished = host.start(&program, &["--config", "/run/agent.toml"]).finish();
    let text = finished.error_text();
    assert!(!finished.status.success() && text.contains("overlay-agent --new-key"), "{text}");
    let key = host.run(&format!("{program} --new-key"));
    host.write_file("/run/agent.toml", format!("key = \"{}\"\nsead = []\n", key.trim()));
    let text = host.start(&program, &["--config", "/run/agent.toml"]).finish().error_text();
    assert!(text.contains("did you mean `seeds`"), "{text}");
}

/// The host with the old key still answers pings, like a host whose agent is only stopped.
#[test]
fn a_host_that_has_only_the_old_key_is_disconnected() {
    let mut fabric = Fabric::<Agents>::with_hosts(3);
    let containers = fabric.attach_everywhere();
    for keys in [format!("{AGENT_KEY} {OTHER_KEY}"), format!("{OTHER_KEY} {AGENT_KEY}"), OTHER_KEY.to_owned()] {
        for number in [1, 2] {
            fabric.plane.configure_with_key(&fabric.cluster, number, &keys);
            fabric.plane.reload(fabric.cluster.host(number));
            containers[0].sandbox.assert_reaches(containers[1].ip);
        }
    }
    fabric.assert_tables_exact(&[1, 2]);
    containers[2].sandbox.assert_cannot_reach(containers[0].ip);

    // A host with the new key still keeps its containers without its agent.
    let new = fabric.attach(2, "new");
    fabric.assert_tables_exact(&[1, 2]);
    let pings = containers[0].sandbox.start_pings(new.ip, 250, 20);
    fabric.plane.kill(fabric.cluster.host(2));
    pings.assert_none_lost();
}
