//! What `overlay-agent` does beyond a BGP daemon: it compares configurations and explains problems.

use std::time::Duration;

use cnm_tests::cluster::{Agents, Cluster, Node, Plan};
use cnm_tests::{Conf, Pings, ServiceManager, eventually};
use serde_json::{Value, json};

use super::Fabric;

#[test]
fn packets_are_forwarded_while_an_agent_is_killed_and_started_again() {
    let mut fabric = Fabric::<Agents>::with_hosts(3);
    let containers = fabric.attach_everywhere();
    // A ping each 20 ms for 6 seconds, in both directions.
    let pings = [(0, 1), (1, 0)].map(|(from, to)| containers[from].sandbox.start_pings(containers[to].ip, 300, 20));
    fabric.plane.kill(fabric.cluster.host(2));
    // Keep the agent down for longer than other hosts wait for an unreachable host.
    eventually("the others notice that the agent is silent", || {
        let status = fabric.plane.status(fabric.cluster.host(1));
        let silent = status["hosts"].as_array().is_some_and(|hosts| hosts.iter().any(|host| host["alive"] == false));
        if silent { Ok(()) } else { Err(status.to_string()) }
    });
    let added = fabric.attach(2, "added");
    fabric.plane.restart(fabric.cluster.host(2));
    fabric.assert_tables_exact(&[1, 2, 3]);
    containers[0].sandbox.assert_reaches(added.ip);
    pings.into_iter().for_each(Pings::assert_none_lost);
}

#[test]
fn the_agent_notifies_the_watchdog_of_systemd() {
    let mut fabric = Fabric::<Agents>::with_hosts(2);
    let host = fabric.cluster.host(2);
    fabric.plane.kill(host);
    let (manager, program) = (ServiceManager::new(host), host.plugins().program("overlay-agent"));
    let program = program.to_str().expect("a path");
    let _agent = host
        .start("env", &[&manager.variable(), "WATCHDOG_USEC=2000000", program, "--config", "/run/overlay-agent.toml"]);

    manager.wait_until_ready().unwrap();
    for _ in 0..2 {
        manager.wait_for("WATCHDOG=1").unwrap();
    }
}

#[test]
fn hosts_find_each_other_after_all_agents_were_started_again() {
    let mut fabric = Fabric::<Agents>::with_hosts(4);
    let containers = fabric.attach_everywhere();
    (1..=4).for_each(|number| fabric.plane.kill(fabric.cluster.host(number)));
    let new = fabric.attach(4, "new");
    (1..=4).for_each(|number| fabric.plane.restart(fabric.cluster.host(number)));
    fabric.assert_tables_exact(&[1, 2, 3, 4]);
    containers[1].sandbox.assert_reaches(new.ip);
}

#[test]
fn hosts_that_cannot_reach_each_other_directly_are_not_declared_dead() {
    let fabric = Fabric::<Agents>::with_hosts(4);
    let _containers = fabric.attach_everywhere();
    let recorder = fabric.cluster.record_changes();
    fabric.cluster.partition(&[2], &[3]);
    // Three times as long as it takes to forget a dead host.
    #[expect(clippy::disallowed_methods, reason = "nothing must happen in this time")]
    std::thread::sleep(Duration::from_secs(9));
    drop(recorder);
    for number in [2, 3] {
        let status = fabric.plane.status(fabric.cluster.host(number));
        let hosts = status["hosts"].as_array().expect("the hosts");
        assert!(hosts.len() == 3 && hosts.iter().all(|host| host["alive"] == true), "{status}");
    }
    fabric.assert_tables_exact(&[1, 2, 3, 4]);
}

#[test]
fn a_network_that_other_hosts_define_differently_is_refused() {
    let fabric = Fabric::<Agents>::with_hosts(3);
    let _containers = [fabric.attach(1, "web1"), fabric.attach(2, "web2")];
    fabric.assert_tables_exact(&[1, 2]);
    let host = fabric.cluster.host(3);
    let refused = |conf: Conf, words: &[&str]| {
        fabric.plane.wait_for_hosts(host, 2);
        host.assert_add_fails(&conf, 7, words);
        assert_eq!(host.reserved_addresses("overlay"), [""; 0]);
    };
    let conf = || fabric.conf.clone();
    refused(conf().with("port", 4790), &["port", "4790", "4789", "h1"]);
    refused(conf().with("vni", 95), &["VNI", "95", "94", "h1"]);
    refused(conf().without("ipam").subnet("10.95.0.0/16"), &["subnet", "10.95.0.0/16", "10.94.0.0/16", "h1"]);

    // After the refusals, the host can still join the network with the cluster's settings.
    let _container = fabric.attach(3, "web3");
    fabric.assert_tables_exact(&[1, 2, 3]);
}

/// Returns the UDP port of a VXLAN device.
fn vxlan_port(host: &Node, device: &str) -> u64 {
    host.link(device).json["linkinfo"]["info_data"]["port"].as_u64().expect("a port")
}

/// A network that was created with an explicit subnet on one host gets the same subnet on the other hosts.
#[test]
fn a_network_is_created_like_on_the_other_hosts() {
    let cluster = Cluster::build(Plan::hosts(3));
    let agents = Agents::start(&cluster);
    let cnm = |number: usize, line: &str| cluster.host(number).cnm(line);
    agents.wait_for_hosts(cluster.host(3), 2);
    cnm(1, "network create -d overlay --subnet 10.7.0.0/16 -o hostPrefix=26 -o vni=7 -o port=4790 shop");
    eventually("the other hosts know the network", || {
        cnm(3, "network create -d overlay shop");
        let network: Value = serde_json::from_str(&cnm(3, "--json network inspect shop")).expect("JSON");
        let text = network.to_string();
        if text.contains("10.7.0.0/16") {
            return Ok(());
        }
        cnm(3, "network rm shop");
        Err(text)
    });
    let client = cluster.host(1).sandbox("client");
    let _server = cluster.host(3).sandbox("server");
    cnm(1, "connect shop client");
    let result: Value = serde_json::from_str(&cnm(3, "connect shop server --json")).expect("JSON");
    let address = result["ips"][0]["address"].as_str().and_then(|text| text.strip_suffix("/16")).expect("an address");
    client.assert_reaches(address);
    assert_eq!(vxlan_port(cluster.host(3), "vx7"), 4790);
}

#[test]
fn a_path_whose_mtu_is_too_small_is_reported() {
    let mut fabric = Fabric::<Agents>::with_hosts(3);
    let _containers = fabric.attach_everywhere();
    let (first, second) = (fabric.cluster.host(1), fabric.cluster.host(2));
    let set_mtu = |mtu: u32| fabric.cluster.router().run(&format!("ip link set {} mtu {mtu}", second.port(0)));
    set_mtu(1400);
    fabric.plane.restart(first);
    fabric.plane.wait_for_problem(first, &["h2", "1400 bytes", "up to 1500", "-o mtu=1350", "`mtu` to 1350"]);
    let problems = fabric.plane.status(first)["problems"].to_string();
    assert!(!problems.contains("h3"), "{problems}");

    set_mtu(1500);
    fabric.plane.restart(first);
    eventually("the path is measured again", || {
        let status = fabric.plane.status(first);
        let has_hosts = status["hosts"].as_array().is_some_and(|hosts| hosts.len() == 2);
        if has_hosts && status["problems"] == json!([]) { Ok(()) } else { Err(status.to_string()) }
    });
}

/// The subnet and the VNI follow from the network's name.
#[test]
fn the_same_command_on_each_host_creates_one_network() {
    let cluster = Cluster::build(Plan::hosts(2).loopback());
    let _agents = Agents::start(&cluster);
    let containers = [1, 2].map(|number| {
        let host = cluster.host(number);
        let cnm = |line: &str| host.cnm(line);
        // This network has another subnet on each host.
        cnm(&format!("network create --subnet 10.{number}.0.0/24 local"));
        cnm("network create -d overlay -o underlay=lo shop");
        let sandbox = host.sandbox(&format!("web{number}"));
        let result: Value = serde_json::from_str(&cnm(&format!("connect shop web{number} --json"))).expect("JSON");
        let address = result["ips"][0]["address"].as_str().and_then(|address| address.split('/').next());
        (sandbox, address.expect("an address").to_owned())
    });
    let [(one, first), (two, second)] = &containers;
    assert_ne!(first, second);
    one.assert_reaches(second);
    two.assert_reaches(first);
}

/// The agents get each other's heartbeats, and the hosts answer pings. So only packets of the overlay itself reveal the
/// firewall.
#[test]
fn a_firewall_that_drops_vxlan_packets_is_reported() {
    let fabric = Fabric::<Agents>::with_hosts(3);
    let (first, second) = (fabric.host(1), fabric.host(2));
    second.run("iptables -A INPUT -p udp --dport 4789 -j DROP");
    let _containers = fabric.attach_everywhere();
    fabric.plane.wait_for_problem(first, &["h2", "UDP port 4789"]);
    let problems = fabric.plane.status(first)["problems"].to_string();
    assert!(!problems.contains("h3"), "{problems}");
    second.run("iptables -F INPUT");
    fabric.plane.wait_for_no_problems(first);
}

#[test]
fn a_new_mtu_and_a_larger_subnet_are_introduced_on_one_host_after_the_other() {
    let mut fabric = Fabric::<Agents>::with_hosts(3);
    let mut containers = fabric.attach_everywhere();
    let old = fabric.conf.clone();
    let new = old.clone().without("ipam").subnet("10.94.0.0/15").with("mtu", 1400);
    for number in 1..=3 {
        fabric.conf = old.clone();
        fabric.delete(number, containers.remove(0));
        fabric.conf = new.clone();
        containers.push(fabric.attach(number, "new"));
        fabric.assert_tables_exact(&[1, 2, 3]);
        let changed = &containers[2].sandbox;
        assert_eq!(changed.link("eth0").mtu, 1400);
        containers[..2].iter().for_each(|other| changed.assert_reaches(other.ip));
        if number < 3 {
            fabric.plane.wait_for_problem(fabric.host(number), &["MTU is 1400 on this host and 1450 on h3"]);
        }
    }
    fabric.plane.wait_for_no_problems(fabric.host(1));
}
