//! What an agent saves for its next process.

use std::collections::BTreeSet;
use std::fs;

use ipnet::IpNet;
use tokio::time::{Instant, sleep};

use super::{NONE, SECOND, VNI, connect, problems, with_containers};
use crate::agent::simulation::{Simulation, simulate, subnet};

/// Asks for the host subnets of a host, as ADD does.
async fn claim(simulation: &Simulation, host: usize) -> BTreeSet<IpNet> {
    simulation.admit(host, simulation.add_request(host, VNI, subnet(VNI))).await.unwrap().subnets
}

#[test]
fn a_host_has_its_host_subnet_at_once_after_a_reboot() {
    simulate(0, 2, async |simulation| {
        let subnets = claim(simulation, 1).await;
        simulation.switch_off(1).await;
        simulation.start(1).await;

        let start = Instant::now();
        assert_eq!(claim(simulation, 1).await, subnets);
        assert!(start.elapsed() < SECOND / 2, "a new claim takes a second");
    });
}

#[test]
fn a_claim_ends_with_its_file_but_not_with_the_whole_directory() {
    simulate(0, 2, async |simulation| {
        let (subnets, directory) = (claim(simulation, 1).await, simulation.state_directory(1));
        fs::remove_dir_all(&directory).unwrap();
        sleep(SECOND * 11).await;
        assert_eq!(simulation.status(0).await.hosts[0].subnets, subnets);

        fs::remove_file(directory.join(format!("{VNI}.json"))).unwrap();
        sleep(SECOND * 11).await;
        assert_eq!(simulation.status(0).await.hosts[0].subnets, BTreeSet::new());
    });
}

#[test]
fn hosts_find_each_other_without_their_seeds() {
    with_containers(4, async |simulation| {
        for host in [2, 3] {
            simulation.stop(host).await;
        }
        for seed in [0, 1] {
            simulation.switch_off(seed).await;
        }
        for host in [2, 3] {
            simulation.switch_off(host).await;
            simulation.start(host).await;
            connect(simulation, host, 1);
        }
        simulation.settle(SECOND * 5).await;
    });
}

#[test]
fn a_state_directory_that_cannot_be_written_is_reported_until_it_can() {
    simulate(0, 1, async |simulation| {
        let directory = simulation.state_directory(0);
        sleep(SECOND).await;
        simulation.stop(0).await;
        fs::remove_dir_all(&directory).unwrap();
        fs::write(&directory, "").unwrap();
        simulation.start(0).await;
        let subnets = claim(simulation, 0).await;

        simulation.start(0).await;
        sleep(SECOND * 2).await;
        let status = simulation.status(0).await;
        assert_eq!(status.subnets, subnets, "they are in the fallback directory");
        assert!(matches!(&problems(&status)[..], [msg] if msg.contains("cannot save its state")), "{status:?}");

        fs::remove_file(&directory).unwrap();
        sleep(SECOND * 10).await;
        assert_eq!(problems(&simulation.status(0).await), NONE);
        assert!(directory.join(format!("{VNI}.json")).exists());
    });
}

#[test]
fn a_damaged_file_is_kept_and_reported_until_it_is_moved_away() {
    simulate(0, 2, async |simulation| {
        let file = simulation.state_directory(0).join("hosts.json");
        sleep(SECOND).await;
        simulation.stop(0).await;
        fs::write(&file, "[{").unwrap();
        // The second process finds a copy in the fallback directory.
        for _ in 0..2 {
            simulation.start(0).await;
            sleep(SECOND * 30).await;
        }

        let status = simulation.status(0).await;
        assert!(matches!(&problems(&status)[..], [msg] if msg.contains("hosts.json is not valid")), "{status:?}");
        assert_eq!(fs::read_to_string(&file).unwrap(), "[{");

        fs::remove_file(&file).unwrap();
        sleep(SECOND * 11).await;
        assert_eq!(problems(&simulation.status(0).await), NONE);
        assert!(fs::read_to_string(&file).unwrap().contains("host1"));
    });
}
