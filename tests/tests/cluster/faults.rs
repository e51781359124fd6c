//! Partitions, unplugged cables and stopped hosts.

use std::net::IpAddr;
use std::thread;

use cnm_tests::cluster::{Cluster, Family, Node, Plan};
use cnm_tests::eventually;

/// Pairs of hosts that [`check_partitions`] separates, and pairs that it does not.
const SEPARATED: [(usize, usize); 5] = [(1, 3), (3, 1), (2, 3), (2, 4), (4, 2)];
const CONNECTED: [(usize, usize); 5] = [(1, 2), (2, 1), (1, 4), (4, 3), (3, 4)];

#[track_caller]
fn check_partitions(plan: Plan) {
    let cluster = Cluster::build(plan);
    // In parallel, because a ping without an answer takes two seconds.
    let each = |pairs: &[(usize, usize)], check: fn(&Node, IpAddr)| {
        thread::scope(|scope| {
            for (from, to) in pairs.iter().copied() {
                let (from, to) = (cluster.host(from), cluster.host(to));
                scope.spawn(move || Family::ALL.into_iter().for_each(|family| check(from, to.vtep(family))));
            }
        });
    };
    let reach = |from: &Node, to: IpAddr| from.assert_reaches(to);
    let cannot = |from: &Node, to: IpAddr| from.assert_cannot_reach(to);
    each(&SEPARATED, reach);
    each(&CONNECTED, reach);
    cluster.partition(&[1], &[3]);
    // The first partition remains.
    cluster.partition(&[2], &[3, 4]);
    each(&SEPARATED, cannot);
    each(&CONNECTED, reach);
    cluster.host(1).assert_reaches(cluster.outside_address(Family::V4));
    cluster.heal();
    each(&SEPARATED, reach);
}

#[test]
fn a_partition_separates_only_the_named_hosts() {
    check_partitions(Plan::hosts(4));
}

#[test]
fn a_partition_works_with_two_cables() {
    check_partitions(Plan::hosts(4).two_cables().loopback());
}

#[test]
fn a_partition_works_with_a_switch() {
    check_partitions(Plan::hosts(4).switched());
}

#[test]
fn block_drops_packets_of_one_direction() {
    let cluster = Cluster::with_hosts(2);
    let (one, two) = (cluster.host(1), cluster.host(2));
    one.assert_reaches(two.vtep(Family::V4));
    cluster.block(&[1], &[2]);
    let mut capture = one.capture();
    // The echo request arrives, the reply is dropped.
    two.assert_cannot_reach(one.vtep(Family::V4));
    let echo_request = [8, 0];
    capture.wait_for("an echo request of h2", |frame| frame.bytes.get(34..36) == Some(&echo_request));
    assert!(!two.ping(one.vtep(Family::V4)));
}

#[test]
fn hosts_use_the_other_cable_when_one_is_unplugged() {
    let cluster = Cluster::build(Plan::hosts(2).two_cables().loopback());
    let (one, two) = (cluster.host(1), cluster.host(2));
    for cable in [0, 1] {
        cluster.unplug(1, cable);
        eventually("the carrier is lost", || match one.link(&format!("eth{cable}")) {
            link if link.up && link.state != "UP" => Ok(()),
            link => Err(format!("{link:?}")),
        });
        for family in Family::ALL {
            one.assert_reaches(two.vtep(family));
            two.assert_reaches(one.vtep(family));
        }
        cluster.plug(1, cable);
    }
    cluster.unplug(1, 0);
    cluster.unplug(1, 1);
    for family in Family::ALL {
        two.assert_cannot_reach(one.vtep(family));
    }
    cluster.plug(1, 0);
    cluster.plug(1, 1);
    for family in Family::ALL {
        two.assert_reaches(one.vtep(family));
        one.assert_reaches(two.vtep(family));
    }
}

#[test]
fn a_stopped_host_can_be_replaced() {
    let mut cluster = Cluster::with_hosts(3);
    let vtep = cluster.host(2).vtep(Family::V4);
    cluster.host(1).assert_reaches(vtep);
    cluster.host(2).write_file("/var/lib/cni/mark", "x");
    cluster.host(2).write_file("/run/work", "setsid sleep 600 </dev/null >/dev/null 2>&1 &");
    cluster.host(2).run("sh /run/work");
    let sandbox = cluster.host(2).sandbox("web");
    let net = super::net_link(cluster.host(2));
    let _open = eventually("a process runs on h2", || match super::processes_in(&net).as_slice() {
        [process] => Ok(super::open_net(process)),
        other => Err(format!("{other:?}")),
    });
    cluster.stop(2);
    assert_eq!(super::processes_in(&net), Vec::<String>::new());
    cluster.host(1).assert_cannot_reach(vtep);
    cluster.host(1).assert_reaches(cluster.host(3).vtep(Family::V4));
    assert_eq!(cluster.hosts().map(|host| host.number()).collect::<Vec<_>>(), [1, 3]);
    cluster.replace(2);
    cluster.host(1).assert_reaches(vtep);
    assert_eq!(cluster.host(2).read_file("/var/lib/cni/mark"), None, "its directories are empty");
    assert_eq!(cluster.host(2).list_directory("/run/netns"), Vec::<String>::new());
    drop(sandbox);
}
