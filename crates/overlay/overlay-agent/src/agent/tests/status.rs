//! Tests that `cnm status` reports lasting problems with other hosts, and no transient problems.

use std::time::Duration;

use agent_protocol::Request;
use tokio::time::{Instant, advance, sleep};

use super::{NONE, SECOND, disconnect, problems, with_containers};
use crate::agent::simulation::{Simulation, address};
use crate::transport::lan::Conditions;

/// Asks a host for its status again and again, and expects no problem.
async fn assert_no_problems_for(simulation: &Simulation, host: usize, time: Duration) {
    let start = Instant::now();
    while start.elapsed() < time {
        assert_eq!(problems(&simulation.status(host).await), NONE, "after {:?}", start.elapsed());
        sleep(SECOND / 10).await;
    }
}

/// The other host is also the only other seed.
#[test]
fn late_heartbeats_are_no_problem() {
    with_containers(2, async |simulation| {
        simulation.stall(1, SECOND * 4);
        assert_no_problems_for(simulation, 0, SECOND * 6).await;
        assert_eq!(simulation.difference(), None);
    });
}

#[test]
fn a_seed_that_is_down_is_not_missed_because_another_host_is_late() {
    with_containers(3, async |simulation| {
        simulation.switch_off(1).await;
        sleep(SECOND * 6).await;
        simulation.stall(2, SECOND * 4);
        sleep(SECOND * 2).await;
        assert_eq!(problems(&simulation.status(0).await), ["host1 is down"]);
    });
}

#[test]
fn the_restart_of_an_agent_is_no_problem() {
    with_containers(3, async |simulation| {
        simulation.stop(1).await;
        assert_no_problems_for(simulation, 0, SECOND * 3).await;
        simulation.start(1).await;
        tokio::join!(
            assert_no_problems_for(simulation, 0, SECOND * 6),
            assert_no_problems_for(simulation, 1, SECOND * 6)
        );
    });
}

#[test]
fn a_host_that_leaves_is_no_problem() {
    with_containers(3, async |simulation| {
        disconnect(simulation, 2, 0);
        sleep(SECOND).await;
        simulation.ask(2, Request::Leave {}).await;
        simulation.stop(2).await;
        assert_no_problems_for(simulation, 0, SECOND * 7).await;
        assert_eq!(simulation.status(0).await.hosts.len(), 1);
    });
}

#[test]
fn an_agent_that_gets_no_cpu_time_after_its_start_misses_no_host() {
    with_containers(2, async |simulation| {
        simulation.lan.set_conditions(Conditions { delay: SECOND / 10, ..Conditions::default() });
        simulation.stop(0).await;
        simulation.start(0).await;
        sleep(SECOND / 100).await;
        simulation.stall(0, SECOND * 4);
        assert_no_problems_for(simulation, 0, SECOND * 7).await;
    });
}

#[test]
fn a_new_seed_has_time_to_answer() {
    with_containers(2, async |simulation| {
        simulation.seeds.push(address(9));
        simulation.reload(0);
        assert_no_problems_for(simulation, 0, SECOND * 2).await;
        sleep(SECOND * 2).await;
        assert_eq!(problems(&simulation.status(0).await), ["seed 192.0.2.10 does not answer"]);
    });
}

#[test]
fn a_port_is_not_closed_because_an_agent_gets_no_cpu_time() {
    with_containers(2, async |simulation| {
        for millis in [1000, 2000, 2400, 2500, 2600, 4000] {
            simulation.stall(1, Duration::from_millis(millis));
            assert_eq!(problems(&simulation.examine(0).await), NONE, "{millis} ms");
            sleep(SECOND * 4).await;
        }
        assert!(simulation.examine(0).await.hosts[0].ports[0].open);
    });
}

#[test]
fn a_port_is_not_closed_because_the_whole_machine_pauses() {
    with_containers(2, async |simulation| {
        simulation.lan.set_conditions(Conditions { delay: SECOND / 50, ..Conditions::default() });
        let pause = async {
            sleep(SECOND / 100).await;
            advance(SECOND * 3).await;
        };
        let (status, ()) = tokio::join!(simulation.examine(0), pause);
        assert_eq!(problems(&status), NONE);
    });
}

#[test]
fn the_mtu_is_not_small_because_an_agent_pauses_during_its_measurement() {
    with_containers(2, async |simulation| {
        simulation.lan.set_conditions(Conditions { delay: SECOND / 200, ..Conditions::default() });
        for millis in (0..100).step_by(5) {
            let pause = async {
                sleep(Duration::from_millis(millis)).await;
                simulation.stall(1, SECOND / 2);
            };
            let (status, ()) = tokio::join!(simulation.examine(0), pause);
            assert_eq!(problems(&status), NONE, "{millis} ms");
            assert_eq!(status.hosts[0].ports[0].path_mtu, Some(1500));
            sleep(SECOND).await;
        }
    });
}

#[test]
fn a_stopped_agent_is_reported_after_five_seconds_and_its_port_never() {
    with_containers(3, async |simulation| {
        simulation.kill(2).await;
        assert_eq!(problems(&simulation.examine(0).await), NONE);
        sleep(SECOND).await;
        assert_eq!(problems(&simulation.examine(0).await), ["host2 is unreachable"]);

        simulation.start(2).await;
        sleep(SECOND * 2).await;
        assert_eq!(problems(&simulation.examine(0).await), NONE);
    });
}

#[test]
fn a_dead_host_is_reported_within_three_seconds() {
    with_containers(3, async |simulation| {
        simulation.switch_off(2).await;
        sleep(SECOND * 5 / 2).await;
        assert_eq!(problems(&simulation.status(0).await), ["host2 is down"]);
    });
}
