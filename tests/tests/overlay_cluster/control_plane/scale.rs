//! 25 hosts. The tests print the measured times, and fail only after 30 seconds.

use std::time::SystemTime;

use cnm_tests::cluster::{MOST_HOSTS, percentiles};

use super::{ControlPlane, Fabric};

super::test_with_each_control_plane!(
    a_new_endpoint_appears_on_24_other_hosts,
    the_endpoints_of_a_dead_host_are_forgotten,
    after_a_partition_all_tables_are_exact,
);

/// Returns the numbers of all hosts.
fn everywhere() -> Vec<usize> {
    (1..=MOST_HOSTS).collect()
}

fn a_new_endpoint_appears_on_24_other_hosts<P: ControlPlane>() {
    let fabric = Fabric::<P>::with_hosts(MOST_HOSTS);
    let _others = fabric.attach_everywhere();
    let recorder = fabric.cluster.record_changes();
    let attach = |number: usize| {
        let start = SystemTime::now();
        let container = fabric.attach(number, &format!("new{number}"));
        // Attach the next container only when all hosts know this container.
        fabric.assert_tables_exact(&everywhere());
        (number, container.mac, start)
    };
    let attached: Vec<_> = everywhere().into_iter().step_by(3).map(attach).collect();
    let changes = recorder.finish();
    let mut delays = Vec::new();
    for (number, mac, start) in attached {
        let others: Vec<usize> = everywhere().into_iter().filter(|other| *other != number).collect();
        delays.extend(changes.delays(&mac, start, &others));
    }
    eprintln!("{}: a new endpoint in the kernels of 24 other hosts: {}", P::NAME, percentiles(delays));
}

fn the_endpoints_of_a_dead_host_are_forgotten<P: ControlPlane>() {
    let fabric = Fabric::<P>::with_hosts(MOST_HOSTS);
    let containers = fabric.attach_everywhere();
    let mut alive = everywhere();
    let mut delays = Vec::new();
    // Host 2 is a route reflector or a seed.
    for dead in [7, 2, 19] {
        alive.retain(|number| *number != dead);
        let recorder = fabric.cluster.record_changes();
        let start = SystemTime::now();
        // As after a power failure, the others receive no message that connections are closed.
        fabric.cluster.unplug(dead, 0);
        fabric.assert_tables_exact(&alive);
        delays.extend(recorder.finish().delays(&containers[dead - 1].mac, start, &alive));
    }
    eprintln!("{}: a dead host forgotten by the others: {}", P::NAME, percentiles(delays));
}

fn after_a_partition_all_tables_are_exact<P: ControlPlane>() {
    let fabric = Fabric::<P>::with_hosts(MOST_HOSTS);
    let containers = fabric.attach_everywhere();
    let (moving, leaving) = (fabric.attach(5, "moving"), fabric.attach(8, "leaving"));
    fabric.assert_tables_exact(&everywhere());
    // Each half has a reflector, or a seed.
    let halves: [Vec<usize>; 2] = [1, 0].map(|rest| everywhere().into_iter().filter(|n| n % 2 == rest).collect());
    fabric.cluster.partition(&halves[0], &halves[1]);
    for half in &halves {
        fabric.assert_tables_exact(half);
    }
    // Containers come and go in both halves, and one moves to the other half.
    let address = moving.ip;
    fabric.delete(5, moving);
    fabric.delete(8, leaving);
    let moved = fabric.attach_with_address(10, "moved", address);
    let new = [fabric.attach(11, "new11"), fabric.attach(12, "new12")];
    for half in &halves {
        fabric.assert_tables_exact(half);
    }

    let recorder = fabric.cluster.record_changes();
    let start = SystemTime::now();
    fabric.cluster.heal();
    fabric.assert_tables_exact(&everywhere());
    let changes = recorder.finish();
    let mut delays = changes.delays(&new[0].mac, start, &halves[1]);
    delays.extend(changes.delays(&new[1].mac, start, &halves[0]));
    delays.extend(changes.delays(&moved.mac, start, &halves[0]));
    eprintln!("{}: endpoints of the other half after a partition: {}", P::NAME, percentiles(delays));
    containers[0].sandbox.assert_reaches(address);
}
