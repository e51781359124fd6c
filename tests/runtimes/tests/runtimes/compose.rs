//! A typical project of `docker compose`, for Docker and podman.

use std::net::IpAddr;
use std::ops::Deref;

use cnm_runtime_tests::{Compose, Machine};
use cnm_tests::{Host, Sandbox, eventually};

use crate::assert_answers;

/// A service with a published port and an address of its own, and one that is found by an alias.
const SERVICES: &str = "
name: app
x-service: &service
  image: IMAGE
  pull_policy: never
  command: sleep 100000
  # `sleep` ignores others, and then the engine waits.
  stop_signal: SIGKILL
  cgroup_parent: GROUP
services:
  web:
    <<: *service
    networks:
      shop:
        aliases: [www]
  proxy:
    <<: *service
    depends_on: [web]
    ports: ['8080:80', '8080:80/udp']
    networks:
      shop:
        ipv4_address: 10.94.77.9
";

/// Runs the project, with more containers of a service and a restart, and removes it. `network` is the part of the file
/// about the network `shop`, whose subnet is 10.94.0.0/16. `container` opens a container's network namespace.
#[track_caller]
pub(crate) fn check_project<H: Deref<Target = Host>>(
    machine: &Machine<H>,
    (engine, image): (&str, &str),
    network: &str,
    container: impl Fn(&str) -> Sandbox,
) {
    let services = SERVICES.replace("IMAGE", image).replace("GROUP", &machine.control_group());
    let compose = Compose::new(machine, engine, &format!("{services}networks:\n  shop:\n    name: shop\n{network}"));
    let outside = machine.outside();
    let links = || -> Vec<String> { machine.links().into_iter().map(|link| link.name).collect() };
    let before = links();

    compose.command("up --detach");
    {
        let proxy = container("app-proxy-1");
        let _echo = proxy.echo_on(80);
        assert_answers(&outside, ("198.51.100.1", 8080));
        container("app-web-1").assert_reaches("10.94.77.9");
    }
    assert_eq!(find(&compose, "web", "proxy", 1)[0].to_string(), "10.94.77.9");

    let earlier_addresses = find(&compose, "proxy", "www", 1);
    compose.command("up --detach --force-recreate");
    assert_eq!(find(&compose, "proxy", "www", 1), earlier_addresses, "a recreated container keeps its address");

    for command in ["up --detach --scale web=3", "restart"] {
        compose.command(command);
        let proxy = container("app-proxy-1");
        for address in find(&compose, "proxy", "www", 3) {
            proxy.assert_reaches(address);
        }
    }

    compose.command("down");
    // Docker keeps its own bridge.
    let left: Vec<String> =
        links().into_iter().filter(|name| !before.contains(name) && name != "docker_gwbridge").collect();
    assert!(left.is_empty(), "{left:?}");
}

/// Waits until a service resolves a name to `count` distinct addresses, and returns them.
#[track_caller]
fn find<H: Deref<Target = Host>>(compose: &Compose<'_, H>, service: &str, name: &str, count: usize) -> Vec<IpAddr> {
    eventually("services find each other by name", || {
        let answer = compose.try_command(&format!("exec -T {service} nslookup -type=a {name}")).text();
        // The first address that nslookup prints is the DNS server, with its port.
        let mut addresses: Vec<IpAddr> =
            answer.lines().filter_map(|line| line.strip_prefix("Address: ")?.trim().parse().ok()).collect();
        addresses.sort();
        addresses.dedup();
        if addresses.len() == count { Ok(addresses) } else { Err(format!("{service} asks for {name}: {answer}")) }
    })
}
