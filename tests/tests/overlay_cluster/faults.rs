//! Hosts that stop, and partitions.

use cnm_tests::cluster::Cluster;

use super::{assert_all_connected, nat_overlay, web};

#[test]
fn containers_stay_connected_when_another_host_stops() {
    let mut cluster = Cluster::with_hosts(5);
    let web = nat_overlay();
    let mut containers = web.attach_everywhere(&cluster);
    assert_all_connected(&containers);
    cluster.stop(3);
    let stopped = containers.remove(2);
    assert_all_connected(&containers);
    containers[0].0.assert_cannot_reach(stopped.1.ip());
    // ADD and DEL still work, although the stopped host is among the peers.
    let host = cluster.host(1);
    let conf = web.conf(&cluster, host);
    let (late, result) = host.attach(&conf, "late");
    for (container, _) in &containers {
        container.assert_reaches(result.ip());
    }
    let conf = conf.prev_result(&result);
    host.check(&conf, &late).succeeds_silently();
    host.del(&conf, &late).succeeds_silently();
    // A new host with the same address is connected at once.
    cluster.replace(3);
    containers.push(web.attach(&cluster, cluster.host(3)));
    assert_all_connected(&containers);
}

#[test]
fn containers_are_connected_again_after_a_partition() {
    let cluster = Cluster::with_hosts(4);
    let containers = web().attach_everywhere(&cluster);
    assert_all_connected(&containers);
    cluster.partition(&[1, 2], &[3, 4]);
    containers[0].0.assert_reaches(containers[1].1.ip());
    containers[2].0.assert_reaches(containers[3].1.ip());
    containers[0].0.assert_cannot_reach(containers[2].1.ip());
    cluster.heal();
    assert_all_connected(&containers);
}
