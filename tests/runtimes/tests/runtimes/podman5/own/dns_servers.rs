//! `podman run --dns`.

use std::net::Ipv4Addr;

use cnm_runtime_tests::{Machine, Podman, RootlessPodman};
use cnm_tests::{Host, Lan, Root};

/// Each container asks as soon as it starts.
fn assert_first_queries_reach_the_containers_server(machine: &Machine, podman: &dyn Fn(&str) -> String) {
    let lan = Lan::new(machine);
    let _of_network = lan.router.start_dns_server(Ipv4Addr::new(192, 0, 2, 1));
    let _of_container = lan.station.start_dns_server(Ipv4Addr::new(192, 0, 2, 20));
    podman("network create -d cnm-bridge --subnet 10.94.0.0/24 --dns 10.1.2.1 front");
    podman("network create -d cnm-bridge back");
    let ask = "nslookup -type=a www.example.";
    let assert_prints = |line: &str, address: &str| {
        let printed = podman(line);
        assert!(printed.contains(address), "{line}: {printed}");
    };

    podman("run -d --name app --network front --dns 10.1.2.20 local/busybox sleep 1000");
    for (option, address) in [
        ("--dns 10.1.2.20", "192.0.2.20"),
        ("", "192.0.2.1"),
        ("--dns 127.0.0.11", "192.0.2.1"),
        ("--dns=10.94.0.1", "192.0.2.1"),
    ] {
        assert_prints(&format!("run --rm --network front,back {option} local/busybox {ask}"), address);
    }
    podman(&format!("create --name later --network back --dns 10.1.2.20 local/busybox {ask}"));
    assert_prints("start --attach later", "192.0.2.20");

    assert_prints("exec app nslookup -type=a app.", "10.94.0.");
    for change in ["network reload app", "network connect back app", "network disconnect front app"] {
        podman(change);
        assert_prints(&format!("exec app {ask}"), "192.0.2.20");
    }
    podman("rm --force --time 0 app later");
}

#[test]
fn a_container_has_its_own_server() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    let group = format!("--cgroup-parent={} local/busybox", podman.control_group());
    assert_first_queries_reach_the_containers_server(&podman, &|line| {
        podman.command(&line.replace("local/busybox", &group))
    });
    assert_eq!(podman.list_directory("/run/cnm-dns/servers"), [""; 0]);
    podman.assert_no_processes(&[]);
}

#[test]
fn a_rootless_container_has_its_own_server() {
    let podman = RootlessPodman::new();
    assert_first_queries_reach_the_containers_server(&podman, &|line| podman.command(line));
}
