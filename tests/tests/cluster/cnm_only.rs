//! Tests with `cnm` and `overlay-agent`, which the reference plugins do not have.

use cnm_tests::cluster::{Agents, Cluster, Plan};

use crate::command::session;

#[test]
fn an_agent_has_ended_after_kill_even_if_it_was_started_a_moment_ago() {
    let cluster = Cluster::build(Plan::hosts(1).loopback());
    let mut agents = Agents::configure(&cluster);
    let host = cluster.host(1);
    for _ in 0..50 {
        agents.restart(host);
        agents.kill(host);
        assert_eq!(host.processes(), []);
    }
}

#[test]
fn the_shell_finds_cnm_and_the_bridge_program_of_iproute2() {
    let output = session(&["2"], "h1 cnm network ls\nh1 bridge -V\n");
    let (text, complaint) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(text.contains("overlay   overlay") && text.contains("bridge utility"), "{text}{complaint}");
}
