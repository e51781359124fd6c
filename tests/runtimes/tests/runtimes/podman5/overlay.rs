//! One network on several hosts.

use std::fs;
use std::net::IpAddr;

use cnm_runtime_tests::Podman;
use cnm_tests::cluster::{Agents, Cluster, Plan};
use cnm_tests::{Host, Root, Running, Sandbox, eventually};

use crate::overlay::{assert_every_host_publishes, start_agent};

/// Returns the address that podman shows of a container.
fn address(podman: &Podman<&Host>, container: &str) -> IpAddr {
    let network = podman.inspect(container)["NetworkSettings"]["Networks"]["shop"].clone();
    network["IPAddress"].as_str().and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("no address: {network}"))
}

#[test]
fn the_same_command_on_each_host_creates_one_network() {
    let cluster = Cluster::build(Plan::hosts(3).switched().root(&Root::with_podman()));
    let _configured = Agents::configure(&cluster);
    // The agents end with the PID namespaces of `hosts`, so `agents` must be dropped after `hosts`.
    let mut agents: Vec<Running> = Vec::new();
    let hosts: Vec<(String, Podman<&Host>)> =
        cluster.hosts().map(|host| (format!("web{}", host.number()), Podman::with_netavark(&**host))).collect();
    agents.extend(hosts.iter().map(|(_, podman)| start_agent(podman)));
    for (_, podman) in &hosts {
        podman.command("network create -d overlay -o ingress --subnet 10.94.0.0/16 shop");
    }
    let containers: Vec<(&str, Sandbox)> = hosts
        .iter()
        .map(|(name, podman)| (name.as_str(), podman.run_container(name, "--network shop -p 8080:80")))
        .collect();
    let addresses: Vec<(&str, IpAddr)> =
        hosts.iter().map(|(name, podman)| (name.as_str(), address(podman, name))).collect();
    for ((own, container), (_, podman)) in containers.iter().zip(&hosts) {
        for (other, address) in addresses.iter().filter(|(other, _)| other != own) {
            eventually("containers reach each other", || {
                if container.ping(address) { Ok(()) } else { Err(format!("{own} does not reach {other}, {address}")) }
            });
            eventually("containers find each other by name", || {
                let answer = podman.try_command(&format!("exec {own} /bin/busybox nslookup -type=a {other}")).text();
                if answer.contains(&address.to_string()) {
                    Ok(())
                } else {
                    Err(format!("{own} asks for {other}: {answer}"))
                }
            });
        }
    }
    assert_every_host_publishes(&cluster, &containers);
    drop(containers);
    for (name, podman) in &hosts {
        podman.remove_container(name);
        podman.command("network rm shop");
        assert!(podman.links().iter().all(|link| !link.name.starts_with("vx")), "{:?}", podman.links());
    }
}

/// systemd runs the command after each change of podman's networks.
#[test]
fn a_host_without_a_container_publishes_the_ports_until_podman_removes_the_network() {
    let cluster = Cluster::build(Plan::hosts(2).switched().root(&Root::with_podman()));
    let _configured = Agents::configure(&cluster);
    let mut agents: Vec<Running> = Vec::new();
    let hosts: Vec<Podman<&Host>> = cluster.hosts().map(|host| Podman::with_netavark(&**host)).collect();
    agents.extend(hosts.iter().map(|podman| start_agent(podman)));
    let follow = |podman: &Podman<&Host>| podman.try_cnm(&[], "repair --ingress").expect_success();
    for podman in &hosts {
        podman.command("network create -d overlay -o ingress --subnet 10.94.0.0/16 shop");
        follow(podman);
    }
    let [first, empty] = hosts.as_slice() else { panic!("two hosts") };
    let containers = [("one", first.run_container("one", "--network shop -p 8080:80"))];
    assert_every_host_publishes(&cluster, &containers);
    drop(empty.run_container("brief", "--network shop"));
    empty.remove_container("brief");
    assert_every_host_publishes(&cluster, &containers);

    empty.command("network rm shop");
    follow(empty);
    assert!(empty.links().iter().all(|link| !link.name.starts_with("vx")), "{:?}", empty.links());
    eventually("the host has released its part, and has nothing to report", || {
        let files = empty
            .run("find /var/lib/cni/overlay-agent /var/lib/cnm/podman -type f -regex .*[0-9].json -o -name *shop*");
        let status = empty.try_cnm(&[], "overlay").text();
        if files.is_empty() && !status.contains("problem") { Ok(()) } else { Err(files + &status) }
    });
    drop(containers);
    first.remove_container("one");
}

/// podman reserves a published port on the host, so by default it refuses the second container.
#[test]
fn containers_on_one_host_publish_the_same_port() {
    let cluster = Cluster::build(Plan::hosts(2).switched().root(&Root::with_podman()));
    let _configured = Agents::configure(&cluster);
    let mut agents: Vec<Running> = Vec::new();
    let hosts: Vec<Podman<&Host>> = cluster.hosts().map(|host| Podman::with_netavark(&**host)).collect();
    agents.extend(hosts.iter().map(|podman| start_agent(podman)));
    for podman in &hosts {
        podman.command("network create -d overlay -o ingress --subnet 10.94.0.0/16 shop");
    }
    let published = "--network shop -p 8080:80";
    let [first, second] = hosts.as_slice() else { panic!("two hosts") };
    let mut containers =
        vec![("one", first.run_container("one", published)), ("other", second.run_container("other", published))];
    let refused = first.try_command(&format!("run --name two {published} local/busybox sleep 1"));
    assert!(refused.error_text().contains("address already in use"), "{}", refused.error_text());
    first.remove_container("two");

    let settings = first.path("containers.conf");
    let text = fs::read_to_string(&settings).expect("podman's configuration");
    let text = text.replace("[engine]\n", "[engine]\nenable_port_reservation = false\n");
    fs::write(settings, text).expect("write podman's configuration");
    containers.push(("two", first.run_container("two", published)));
    assert_every_host_publishes(&cluster, &containers);
    drop(containers.remove(0));
    first.remove_container("one");
    assert_every_host_publishes(&cluster, &containers);
    drop(containers);
    first.remove_container("two");
    second.remove_container("other");
}

#[test]
fn an_overlay_without_a_cluster_is_created_with_advice() {
    let host = Host::with_root(&Root::with_podman());
    let podman = Podman::with_netavark(&host);
    let _outside = host.outside();
    let created = podman.try_command("network create -d overlay --subnet 10.94.0.0/16 shop");
    let warnings = created.error_text();
    assert!(created.status.success() && warnings.contains("run `cnm cluster init`"), "{warnings}");
}
