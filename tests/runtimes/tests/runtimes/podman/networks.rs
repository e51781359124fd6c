//! The default network, and networks of `podman network create`.

use std::net::IpAddr;

use cnm_runtime_tests::Podman;
use cnm_tests::{OUTSIDE, Sandbox, UPLINK, eventually};

use super::{PUBLISHED, prepare_network, start_podman, with_networks};
use crate::assert_answers;

/// Returns the global addresses of a container's interface.
fn addresses(container: &Sandbox, device: &str) -> Vec<IpAddr> {
    let global = container.addresses(device).into_iter().filter(|address| address.scope == "global");
    global.map(|address| address.address.addr()).collect()
}

#[test]
fn a_container_on_the_default_network_reaches_the_outside() {
    let (podman, outside, before) = start_podman();
    let container = podman.run_container("web", "");
    assert_eq!(container.link("eth0").mtu, 1500);
    container.assert_reaches("10.88.0.1");
    let echo = outside.echo();
    assert_eq!(container.source_address_at(OUTSIDE[0], &echo).to_string(), UPLINK[0]);
    let address = podman.inspect("web")["NetworkSettings"]["IPAddress"].clone();
    assert_eq!(address, addresses(&container, "eth0")[0].to_string());
    drop((container, echo));
    podman.remove_container("web");
    podman.assert_unchanged(&before);
    podman.assert_no_processes(&[]);
}

#[test]
fn containers_reach_the_outside_although_the_host_drops_forwarded_packets() {
    let podman = Podman::new();
    let _outside = podman.outside();
    podman.run("iptables -P FORWARD DROP");
    let container = podman.run_container("web", "");
    container.assert_reaches(OUTSIDE[0]);
    podman.remove_container("web");
}

#[test]
fn a_stopped_container_is_detached() {
    let (podman, _outside, before) = start_podman();
    let container = podman.run_container("web", PUBLISHED);
    container.assert_reaches("10.88.0.1");
    drop(container);
    podman.command("kill web");
    // conmon runs `podman container cleanup`, which calls DEL.
    podman.assert_unchanged(&before);
    podman.remove_container("web");
    podman.assert_no_processes(&[]);
}

#[test]
fn a_created_network_has_its_subnet_and_is_deleted_with_its_bridge() {
    let podman = Podman::new();
    let before = podman.snapshot();
    podman.command("network create -d bridge --subnet 10.89.7.0/24 --ip-range 10.89.7.64/26 web");
    let (one, two) = (podman.run_container("one", "--network web"), podman.run_container("two", "--network web"));
    let there = addresses(&two, "eth0")[0];
    assert!(there.to_string().starts_with("10.89.7."), "{there}");
    one.assert_reaches(there);
    one.assert_reaches("10.89.7.1");
    drop((one, two));
    podman.remove_container("one");
    podman.remove_container("two");
    podman.command("network rm web");
    assert_eq!(podman.links().len(), 1, "only lo: {:?}", podman.links());
    // Forwarding stays enabled. Empty firewall tables and directories stay.
    let kept = ["host sysctl", "host firewall", "host iptables", "file /var/lib/cni", "file /run/cnm-dns/"];
    assert_eq!(before.without(&kept).compare(&podman.snapshot().without(&kept)), Ok(()));
    for directory in ["results", "networks/web"] {
        let left = podman.list_directory(&format!("/var/lib/cni/{directory}"));
        let left: Vec<_> = left.iter().filter(|name| !name.starts_with("last_reserved") && *name != "lock").collect();
        assert!(left.is_empty(), "{directory}: {left:?}");
    }
}

#[test]
fn a_dual_stack_network_works() {
    let podman = Podman::new();
    let outside = podman.outside();
    podman.command("network create --ipv6 --subnet 10.89.6.0/24 --subnet fd00:89:6::/64 dual");
    prepare_network(&podman, "dual");
    let before = podman.snapshot();
    let container = podman.run_container("web", &format!("--network dual {PUBLISHED}"));
    let echo = outside.echo();
    for (host, server) in UPLINK.into_iter().zip(OUTSIDE) {
        assert_eq!(container.source_address_at(server, &echo).to_string(), host);
    }
    let _echo = container.echo_on(80);
    for host in UPLINK {
        assert_answers(&outside, (host, 8080));
        assert_answers(&container, (host, 8080));
    }
    assert_answers(&podman, (UPLINK[0], 8080));
    drop(container);
    podman.remove_container("web");
    podman.assert_unchanged(&before);
}

#[test]
fn an_internal_network_cannot_reach_the_outside() {
    let podman = Podman::new();
    let _outside = podman.outside();
    podman.command("network create --internal --subnet 10.89.8.0/24 inside");
    let (one, two) = (podman.run_container("one", "--network inside"), podman.run_container("two", "--network inside"));
    one.assert_reaches(addresses(&two, "eth0")[0]);
    one.assert_cannot_reach(OUTSIDE[0]);
    drop((one, two));
    podman.remove_container("one");
    podman.remove_container("two");
    podman.command("network rm inside");
}

#[test]
fn the_option_mtu_is_used() {
    let podman = Podman::new();
    podman.command("network create -o mtu=1400 small");
    let container = podman.run_container("web", "--network small");
    assert_eq!(container.link("eth0").mtu, 1400);
    podman.remove_container("web");
}

#[test]
fn isolated_networks_do_not_reach_each_other() {
    let podman = Podman::new();
    let outside = podman.outside();
    for (name, subnet) in [("red", "10.89.11.0/24"), ("blue", "10.89.12.0/24")] {
        podman.command(&format!("network create -o isolate=true --subnet {subnet} {name}"));
    }
    let (red, blue) =
        (podman.run_container("r", "--network red"), podman.run_container("b", &format!("--network blue {PUBLISHED}")));
    let other = podman.run_container("r2", "--network red");
    red.assert_reaches(addresses(&other, "eth0")[0]);
    red.assert_reaches(OUTSIDE[0]);
    red.assert_cannot_reach(addresses(&blue, "eth0")[0]);
    blue.assert_cannot_reach(addresses(&red, "eth0")[0]);
    let _echo = blue.echo_on(80);
    assert_answers(&podman, (UPLINK[0], 8080));
    drop((red, blue, other, outside));
    for name in ["r", "b", "r2"] {
        podman.remove_container(name);
    }
}

#[test]
fn static_ip_and_mac_addresses_are_used() {
    let podman = Podman::new();
    podman.command("network create --subnet 10.89.13.0/24 web");
    let container = podman.run_container("web", "--network web --ip 10.89.13.77 --mac-address 02:00:00:00:00:77");
    assert_eq!(addresses(&container, "eth0")[0].to_string(), "10.89.13.77");
    assert_eq!(container.link("eth0").mac, "02:00:00:00:00:77");
    let taken = podman.try_command("run --name other --network web --ip 10.89.13.77 local/busybox sleep 1");
    assert!(!taken.status.success(), "the address is already in use");
    assert!(taken.error_text().contains("10.89.13.77"), "{}", taken.error_text());
    container.assert_reaches("10.89.13.1");
    podman.remove_container("web");
}

#[test]
fn a_container_on_two_networks_has_two_interfaces() {
    let (podman, _outside, before) = with_networks(&[("red", "10.89.14.0/24"), ("blue", "10.89.15.0/24")]);
    let both = podman.run_container("both", "--network red --network blue");
    for gateway in ["10.89.14.1", "10.89.15.1"] {
        both.assert_reaches(gateway);
    }
    let (red, blue) = (podman.run_container("r", "--network red"), podman.run_container("b", "--network blue"));
    both.assert_reaches(addresses(&red, "eth0")[0]);
    both.assert_reaches(addresses(&blue, "eth0")[0]);
    drop((both, red, blue));
    for name in ["both", "r", "b"] {
        podman.remove_container(name);
    }
    podman.assert_unchanged(&before);
}

#[test]
fn a_running_container_can_be_connected_and_disconnected() {
    let (podman, _outside, _) = with_networks(&[("red", "10.89.16.0/24"), ("blue", "10.89.17.0/24")]);
    let container = podman.run_container("web", "--network red");
    let before = podman.snapshot();
    podman.command("network connect blue web");
    container.assert_reaches("10.89.17.1");
    assert!(container.has_link("eth1"));
    podman.command("network disconnect blue web");
    assert!(!container.has_link("eth1"));
    container.assert_reaches("10.89.16.1");
    podman.assert_unchanged(&before);
    drop(container);
    podman.remove_container("web");
}

#[test]
fn a_restarted_container_is_attached_again() {
    let (podman, _outside, before) = start_podman();
    let first = podman.run_container("web", PUBLISHED);
    first.assert_reaches("10.88.0.1");
    drop(first);
    podman.command("restart --time 0 web");
    let again = podman.container("web");
    let _echo = again.echo_on(80);
    again.assert_reaches("10.88.0.1");
    assert_answers(&podman, ("10.88.0.1", 8080));
    drop(again);
    podman.remove_container("web");
    podman.assert_unchanged(&before);
}

#[test]
fn network_reload_restores_deleted_firewall_rules() {
    let (podman, outside, before) = start_podman();
    let container = podman.run_container("web", PUBLISHED);
    let echo = container.echo_on(80);
    for flush in ["nft flush ruleset", "iptables -t nat -F", "iptables -t filter -F"] {
        podman.run(flush);
    }
    podman.command("network reload web");
    assert_answers(&outside, (UPLINK[0], 8080));
    container.assert_reaches(OUTSIDE[0]);
    drop((container, echo));
    podman.remove_container("web");
    // The reference plugin `tuning` leaves an empty directory.
    let changed = ["host firewall", "host iptables", "file /run/cni/"];
    assert_eq!(before.without(&changed).compare(&podman.snapshot().without(&changed)), Ok(()));
}

#[test]
fn a_macvlan_network_works() {
    let podman = Podman::new();
    let outside = podman.outside();
    // The default parent is the interface of the default route.
    for parent in ["-o parent=eth0", ""] {
        podman.command(&format!(
            "network create -d macvlan {parent} --subnet 198.51.100.0/24 --gateway 198.51.100.2 \
             --ip-range 198.51.100.64/26 lan"
        ));
        let before = podman.snapshot();
        let container = podman.run_container("web", "--network lan");
        container.assert_reaches(OUTSIDE[0]);
        let echo = container.echo();
        let address = addresses(&container, "eth0")[0];
        assert_eq!(outside.source_address_at(address, &echo).to_string(), OUTSIDE[0]);
        drop((container, echo));
        podman.remove_container("web");
        let kept = ["file /var/lib/cni"];
        assert_eq!(before.without(&kept).compare(&podman.snapshot().without(&kept)), Ok(()));
        podman.command("network rm lan");
    }
}

#[test]
fn containers_start_and_stop_in_parallel() {
    let (podman, _outside, before) = start_podman();
    let group = podman.control_group();
    let runs: Vec<_> = (0..8)
        .map(|n| {
            let port = 8100 + n;
            podman.start_command(&format!(
                "run -d --cgroup-parent={group} --name c{n} -p {port}:80 -p {port}:80/udp local/busybox sleep 100000"
            ))
        })
        .collect();
    for run in runs {
        let _ = run.finish().expect_success();
    }
    let containers: Vec<_> = (0..8).map(|n| podman.container(&format!("c{n}"))).collect();
    let mut all: Vec<_> = containers.iter().map(|container| addresses(container, "eth0")[0]).collect();
    all.sort();
    all.dedup();
    assert_eq!(all.len(), 8, "each container has its own address: {all:?}");
    for (container, n) in containers.iter().zip(0..) {
        let _echo = container.echo_on(80);
        assert_answers(&podman, ("10.88.0.1", 8100 + n));
    }
    drop(containers);
    let removals: Vec<_> = (0..8).map(|n| podman.start_command(&format!("rm --force --time 0 c{n}"))).collect();
    for removal in removals {
        let _ = removal.finish().expect_success();
    }
    eventually("all containers are removed", || match podman.command("ps --all --quiet").trim() {
        "" => Ok(()),
        left => Err(left.to_owned()),
    });
    podman.assert_unchanged(&before);
    podman.assert_no_processes(&[]);
}
