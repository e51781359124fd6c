//! The host subnets that hosts claim through `overlay-agent`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::thread;

use cnm_tests::cluster::{Agents, Cluster, Family, Overlay, Plan};
use cnm_tests::{Conf, eventually};
use nix::sys::signal::Signal;
use serde_json::json;

use crate::control_plane::{Container, Fabric};

#[test]
fn two_hosts_cannot_assign_the_same_addresses() {
    let fabric = Fabric::<Agents>::with_hosts(3);
    // This range is in the third host's host subnet.
    let range = json!([{ "subnet": "10.94.0.0/16", "rangeStart": "10.94.3.9", "rangeEnd": "10.94.3.99" }]);
    let own_range = fabric.conf.clone().without("ipam").range_set(range);
    let (_first, _) = fabric.cluster.host(1).attach(&own_range, "first");
    let _second = fabric.attach(2, "second");
    fabric.assert_tables_exact(&[1, 2]);
    fabric.cluster.host(2).assert_add_fails(&own_range, 7, &["10.94.3.9", "h1"]);
    let host = fabric.cluster.host(3);
    fabric.plane.wait_for_hosts(host, 2);
    // The third host's address selects the host subnet that contains this range, so it gets the next host subnet.
    assert_eq!(fabric.attach(3, "third").ip.to_string(), "10.94.4.2");
}

#[test]
fn hosts_whose_addresses_end_alike_get_different_host_subnets() {
    // On a routed underlay, the address of each host ends with 1.
    let cluster = Cluster::build(Plan::hosts(5));
    let agents = Agents::start(&cluster);
    let conf = Conf::new("vxlan-overlay", "overlay").with("vni", 94).subnet("10.94.0.0/16").with_nat();
    let containers = std::thread::scope(|scope| {
        let (cluster, conf) = (&cluster, &conf);
        let attach = |host| scope.spawn(move || cluster.host(host).attach(conf, "web"));
        let threads: Vec<_> = [1, 2, 3, 4, 5].map(attach).into();
        threads.into_iter().map(|thread| thread.join().expect("a container")).collect::<Vec<_>>()
    });
    let parts: BTreeSet<String> = containers.iter().map(|(_, result)| result.gateway(0).to_string()).collect();
    let expected = [1, 2, 3, 4, 5].map(|number| format!("10.94.{number}.1"));
    assert_eq!(parts, expected.into());
    cluster.assert_tables_exact(&Overlay::new("overlay", 94).with("bridge", "ov94"), &[1, 2, 3, 4, 5]);
    for (container, own) in &containers {
        let others = containers.iter().filter(|(_, other)| other.ip() != own.ip());
        others.for_each(|(_, other)| container.assert_reaches(other.ip()));
    }
    // The host subnet stays the same without the agent.
    let host = cluster.host(3);
    drop(agents);
    let (_new, result) = host.attach(&conf, "new");
    assert_eq!(result.gateway(0), containers[2].1.gateway(0));
}

#[test]
fn an_address_of_a_container_on_another_host_is_refused() {
    let fabric = Fabric::<Agents>::with_hosts(2);
    let containers = fabric.attach_everywhere();
    let conf = fabric.conf.clone().with("runtimeConfig", json!({ "ips": [containers[0].ip] }));
    let address = containers[0].ip.to_string();
    fabric.host(2).assert_add_fails(&conf, 7, &[&address, "h1", "request another address"]);
    assert_eq!(fabric.host(2).reserved_addresses("overlay"), ["10.94.2.2"]);
}

#[test]
fn a_host_with_a_full_host_subnet_claims_another() {
    let mut fabric = Fabric::<Agents>::with_hosts(2);
    let range = json!([{ "subnet": "10.94.0.0/16", "hostPrefix": 29 }]);
    fabric.conf = fabric.conf.clone().without("ipam").range_set(range);
    let client = fabric.attach(2, "client");
    // A host subnet has room for the gateway and five containers.
    let mut containers: Vec<_> = (0..4).map(|number| fabric.attach(1, &format!("web{number}"))).collect();
    // The agent sees these containers only after it has answered all their ADDs.
    let sandboxes = fabric.host(1).sandboxes(8);
    let added = fabric.host(1).run_in_parallel("ADD", &fabric.conf, &sandboxes);
    containers
        .extend(sandboxes.into_iter().zip(added).map(|(sandbox, added)| Container::new((sandbox, added.result()))));
    fabric.assert_tables_exact(&[1, 2]);
    let addresses: BTreeSet<_> = containers.iter().chain([&client]).map(|container| container.ip).collect();
    assert_eq!(addresses.len(), 13);
    for container in &containers {
        client.sandbox.assert_reaches(container.ip);
        assert_eq!(container.result.gateway(0), fabric.gateway(1));
        fabric
            .host(1)
            .check(&fabric.conf.clone().prev_result(&container.result), &container.sandbox)
            .succeeds_silently();
    }
}

#[test]
fn an_add_gets_an_address_after_later_adds_have_filled_its_host_subnet() {
    let mut fabric = Fabric::<Agents>::with_hosts(2);
    let range = json!([{ "subnet": "10.94.0.0/16", "hostPrefix": 29 }]);
    fabric.conf = fabric.conf.clone().without("ipam").range_set(range);
    let client = fabric.attach(2, "client");
    let _first = fabric.attach(1, "first");
    let host = fabric.host(1);

    // ADD asks the agent for the host subnets before it opens the host's lock. Stop it while it waits for that lock.
    let lock = host.enter(|| File::open("/run/cnm.lock")).unwrap();
    lock.lock().unwrap();
    let sandbox = host.sandbox("slow");
    let slow = host.call("ADD", &fabric.conf, &sandbox).start();
    let process = format!("/proc/{}", slow.process().pid());
    eventually("ADD opens the lock", || {
        let mut files = fs::read_dir(format!("{process}/fd")).unwrap().flatten();
        let has_lock_file = files.any(|file| fs::read_link(file.path()).is_ok_and(|path| path.ends_with("cnm.lock")));
        if has_lock_file { Ok(()) } else { Err(String::new()) }
    });
    slow.process().signal(Signal::SIGSTOP);
    eventually("ADD is stopped", || {
        let state = fs::read_to_string(format!("{process}/stat")).unwrap();
        if state.contains(") T ") { Ok(()) } else { Err(state) }
    });
    drop(lock);

    // A host subnet has room for the gateway and five containers.
    let _later: Vec<_> = (0..5).map(|number| fabric.attach(1, &format!("later{number}"))).collect();
    slow.process().signal(Signal::SIGCONT);
    client.sandbox.assert_reaches(slow.finish().result().ip());
    assert_eq!(host.reserved_addresses("overlay").len(), 7);
}

#[test]
fn containers_stay_connected_if_both_sides_of_a_partition_claim_the_same_host_subnet() {
    // The address of each host ends with 1, so each wants the same host subnet.
    let cluster = Cluster::build(Plan::hosts(3));
    cluster.partition(&[1, 3], &[2]);
    let agents = Agents::start(&cluster);
    let conf = Conf::new("vxlan-overlay", "overlay").with("vni", 94).subnet("10.94.0.0/16").with_nat();
    let old = [1, 2].map(|number| cluster.host(number).attach(&conf, "old"));
    assert_eq!(old[0].1.ip(), old[1].1.ip());
    let address = old[0].1.ip().to_string();

    cluster.heal();
    for host in cluster.hosts() {
        agents.wait_for_hosts(host, 2);
    }
    let new = [1, 2, 3].map(|number| cluster.host(number).attach(&conf, "new"));
    for host in cluster.hosts() {
        agents.wait_for_problem(host, &[&format!("{address} to"), "has lost its address"]);
        agents.wait_for_problem(host, &["the gateway", "took the same part"]);
    }
    let addresses: BTreeSet<_> = new.iter().chain(&old).map(|(_, result)| result.ip()).collect();
    assert_eq!(addresses.len(), 4, "{addresses:?}");
    for (sandbox, own) in &new {
        let others = new.iter().filter(|(_, other)| other.ip() != own.ip());
        others.for_each(|(_, other)| sandbox.assert_reaches(other.ip()));
        sandbox.assert_reaches(cluster.outside_address(Family::V4));
    }
    for ((sandbox, _), (_, neighbour)) in old.iter().zip(&new) {
        sandbox.assert_reaches(neighbour.ip());
        sandbox.assert_reaches(cluster.outside_address(Family::V4));
    }

    // The advice names the host whose new container is in another host subnet.
    let later = usize::from(new[0].1.ip().to_string().starts_with("10.94.1."));
    let host = cluster.host(later + 1);
    agents.wait_for_problem(cluster.host(3), &[&format!("On {}, stop all containers", host.label())]);
    // The agent is busy meanwhile, so ADD's request arrives before the agent has seen that the bridge was deleted.
    agents.signal(host, Signal::SIGSTOP);
    for (sandbox, result) in [&old[later], &new[later]] {
        host.del(&conf.clone().prev_result(result), sandbox).succeeds_silently();
    }
    let (_again, result) = thread::scope(|scope| {
        let add = scope.spawn(|| host.attach(&conf, "again"));
        eventually("ADD has connected to the agent's socket", || {
            let sockets = host.run("ss --no-header --unix --listening src /run/overlay-agent.sock");
            let waiting_connections = sockets.split_whitespace().nth(2);
            if waiting_connections == Some("1") { Ok(()) } else { Err(sockets) }
        });
        agents.signal(host, Signal::SIGCONT);
        add.join().unwrap()
    });
    assert_ne!(result.gateway(0), old[later].1.gateway(0));
    cluster.assert_tables_exact(&Overlay::new("overlay", 94).with("bridge", "ov94"), &[1, 2, 3]);
    cluster.hosts().for_each(|host| agents.wait_for_no_problems(host));
}
