//! Containers on networks of cnm's drivers.

use std::net::IpAddr;

use cnm_runtime_tests::Podman;
use cnm_tests::{Host, OUTSIDE, Root, UPLINK, eventually};
use serde_json::json;

use super::{attachment, with_bridge};
use crate::assert_answers;

#[test]
fn a_container_reaches_the_gateway_the_outside_and_its_neighbours() {
    let (podman, outside, before) = with_bridge("--subnet 10.89.40.0/24 --subnet fd00:89:40::/64");
    let one = podman.run_container("one", "--network web");
    let two = podman.run_container("two", "--network web");
    let echo = outside.echo();
    for (host, server) in UPLINK.into_iter().zip(OUTSIDE) {
        assert_eq!(one.source_address_at(server, &echo).to_string(), host);
    }
    let shown = attachment(&podman, "two", "web");
    for (key, gateway) in [("IPAddress", "10.89.40.1"), ("GlobalIPv6Address", "fd00:89:40::1")] {
        one.assert_reaches(shown[key].as_str().expect("an address"));
        one.assert_reaches(gateway);
    }
    assert_eq!(shown["MacAddress"], two.link("eth0").mac);
    assert_eq!((&shown["Gateway"], &shown["IPPrefixLen"]), (&json!("10.89.40.1"), &json!(24)));
    drop((one, two, echo));
    podman.remove_container("one");
    podman.remove_container("two");
    podman.assert_unchanged(&before);
    podman.assert_no_processes(&[]);
    // netavark does not tell its drivers when a network is removed.
    assert!(podman.links().iter().all(|link| !link.name.starts_with("br-")), "{:?}", podman.links());
}

#[test]
fn addresses_and_interface_names_can_be_chosen() {
    let (podman, _outside, _) = with_bridge("--subnet 10.89.41.0/24");
    let options = "web:ip=10.89.41.77,ip=10.89.41.78,mac=02:00:00:00:00:77,interface_name=lan0";
    let container = podman.run_container("one", &format!("--network {options}"));
    assert_eq!(container.link("lan0").mac, "02:00:00:00:00:77");
    assert_eq!(attachment(&podman, "one", "web")["IPAddress"], "10.89.41.77");
    let taken = podman.try_command("run --name two --network web:ip=10.89.41.77 local/busybox sleep 1");
    assert!(!taken.status.success() && taken.error_text().contains("10.89.41.77"), "{}", taken.error_text());
    container.assert_reaches("10.89.41.1");
    podman.assert_reaches("10.89.41.78");
    let refused = podman.try_command("run --name three --network web:colour=red local/busybox sleep 1");
    assert!(refused.error_text().contains("does not support the option"), "{}", refused.error_text());
    drop(container);
    for name in ["one", "two", "three"] {
        podman.remove_container(name);
    }
}

#[test]
fn containers_are_connected_and_disconnected_while_they_run() {
    let (podman, _outside, _) = with_bridge("--subnet 10.89.42.0/24");
    podman.command("network create -d cnm-bridge --subnet 10.89.43.0/24 store");
    // One container uses both podman's own driver and cnm's driver.
    podman.command("network create --subnet 10.89.44.0/24 builtin");
    let container = podman.run_container("one", "--network web --network builtin");
    // host-local keeps the directory of a network that was used.
    let kept = ["file /var/lib/cni"];
    let before = podman.snapshot().without(&kept);
    podman.command("network connect --ip 10.89.43.7 store one");
    container.assert_reaches("10.89.43.1");
    assert_eq!(attachment(&podman, "one", "store")["IPAddress"], "10.89.43.7");
    podman.command("network disconnect store one");
    for gateway in ["10.89.42.1", "10.89.44.1"] {
        container.assert_reaches(gateway);
    }
    assert_eq!(before.compare(&podman.snapshot().without(&kept)), Ok(()));
    drop(container);
    podman.remove_container("one");
}

#[test]
fn restart_and_reload_connect_a_container_again() {
    let (podman, outside, before) = with_bridge("--subnet 10.89.46.0/24");
    let container = podman.run_container("one", "--network web -p 8080:80 -p 8080:80/udp");
    let pid = podman.inspect("one")["State"]["Pid"].clone();
    let _ = podman.run_with_env(&[], "sh", &["-c", &format!("kill -9 {pid}")]).expect_success();
    drop(container);
    podman.assert_unchanged(&before);
    podman.command("start one");
    let container = podman.container("one");
    let echo = container.echo_on(80);
    assert_answers(&outside, (UPLINK[0], 8080));
    podman.run("nft flush ruleset");
    podman.command("network reload one");
    assert_answers(&outside, (UPLINK[0], 8080));
    container.assert_reaches(OUTSIDE[0]);
    drop((container, echo));
    podman.remove_container("one");
}

#[test]
fn cnm_repairs_connections() {
    let (podman, outside, before) = with_bridge("--subnet 10.89.56.0/24");
    let containers = [
        podman.run_container("one", "--network web -p 8080:80 -p 8080:80/udp"),
        podman.run_container("two", "--network web -p 9090:80 -p 9090:80/udp"),
    ];
    let servers = containers.each_ref().map(|container| container.echo_on(80));
    let cnm = |command: &str| podman.try_cnm(&[], command).expect_success();
    podman.run("nft flush ruleset");
    let repaired = cnm("repair");
    assert!(repaired.contains("web: eth0 of one repaired\n") && repaired.contains("of two repaired\n"), "{repaired}");
    for port in [8080, 9090] {
        assert_answers(&outside, (UPLINK[0], port));
    }
    containers[0].assert_reaches(OUTSIDE[0]);
    assert_eq!(cnm("repair"), "2 connections are intact\n");
    let graph = cnm("graph web");
    assert!(graph.contains("─ one  eth0  10.89.56.") && graph.contains("8080→80/tcp"), "{graph}");
    drop((containers, servers));
    for name in ["one", "two"] {
        podman.remove_container(name);
    }
    podman.assert_unchanged(&before);
}

#[test]
fn a_macvlan_network_works() {
    let (podman, outside, _) = with_bridge("--subnet 10.89.47.0/24");
    podman.command(
        "network create -d cnm-macvlan -o parent=eth0 --subnet 198.51.100.0/24 --gateway 198.51.100.2 \
         --ip-range 198.51.100.64/26 lan",
    );
    let before = podman.snapshot();
    let container = podman.run_container("one", "--network lan");
    container.assert_reaches(OUTSIDE[0]);
    outside.assert_reaches(attachment(&podman, "one", "lan")["IPAddress"].as_str().expect("an address"));
    drop(container);
    podman.remove_container("one");
    podman.assert_no_processes(&[]);
    let kept = ["file /var/lib/cni"];
    assert_eq!(before.without(&kept).compare(&podman.snapshot().without(&kept)), Ok(()));
}

#[test]
fn a_container_of_a_macvlan_network_keeps_the_search_domains_of_the_host() {
    let host = Host::with_root(&Root::with_podman());
    host.write_file("/run/resolv.conf", format!("nameserver {}\nsearch office.example lab.example\n", OUTSIDE[0]));
    host.run("mount --bind /run/resolv.conf /etc/resolv.conf");
    let podman = Podman::with_netavark(Box::new(host));
    let _outside = podman.outside();
    podman.command("network create -d cnm-macvlan -o parent=eth0 --subnet 10.89.68.0/24 lan");
    podman.run_container("one", "--network lan");

    let settings = podman.command("exec one cat /etc/resolv.conf");
    assert!(settings.contains("search dns.podman office.example lab.example"), "{settings}");
    podman.remove_container("one");
}

#[test]
fn a_dhcp_server_gives_the_addresses() {
    let (podman, outside, _) = with_bridge("--subnet 10.89.57.0/24");
    let server = outside.start(
        "dnsmasq",
        &[
            "--no-daemon",
            "--conf-file=/dev/null",
            "--port=0",
            "--interface=eth0",
            "--bind-interfaces",
            "--no-ping",
            "--user=root",
            "--dhcp-leasefile=/run/dnsmasq.leases",
            "--dhcp-range=198.51.100.100,198.51.100.110,2m",
        ],
    );
    podman.command("network create -d cnm-macvlan -o parent=eth0 --ipam-driver dhcp lan");
    let container = podman.run_container("one", "--network lan");
    let shown = attachment(&podman, "one", "lan");
    let address = shown["IPAddress"].as_str().expect("an address");
    assert!(address.starts_with("198.51.100.1"), "{shown}");
    outside.assert_reaches(address);
    assert_eq!(container.json("ip -j route show default")[0]["metric"], 99, "as in podman's own macvlan networks");
    drop(container);

    podman.command("restart --time 0 one");
    assert_eq!(attachment(&podman, "one", "lan"), shown, "the MAC address and the IP address stay");
    podman.run_container("two", "--network lan");
    assert_ne!(attachment(&podman, "two", "lan")["MacAddress"], shown["MacAddress"]);
    podman.remove_container("two");
    podman.remove_container("one");
    eventually("the address is not given back", || {
        let leases = outside.read_file("/run/dnsmasq.leases").unwrap_or_default();
        if leases.is_empty() { Ok(()) } else { Err(leases) }
    });
    drop(server);
}

#[test]
fn containers_find_each_other_by_name() {
    let (podman, _outside, before) = with_bridge("--subnet 10.89.48.0/24");
    let one = podman.run_container("one", "--network web");
    let two = podman.run_container("two", "--network web:alias=shop");
    let shown = attachment(&podman, "two", "web");
    let address = shown["IPAddress"].as_str().expect("an address");
    let resolve = |name: &str| podman.try_command(&format!("exec one /bin/busybox nslookup -type=a {name}"));
    for name in ["two", "shop", "two.dns.podman", "two.web"] {
        let answer = resolve(name).text();
        assert!(answer.contains(address), "{name}: {answer}");
    }
    drop((one, two));
    podman.remove_container("two");
    let answer = resolve("shop");
    assert!(!answer.status.success(), "{}", answer.text());
    podman.remove_container("one");
    podman.assert_unchanged(&before);
    podman.assert_no_processes(&[]);
}

/// The last container that leaves deletes the bridge, which the next one needs.
#[test]
fn containers_start_and_stop_at_the_same_time() {
    let (podman, _outside, before) = with_bridge("--subnet 10.89.49.0/24");
    let group = podman.control_group();
    let run = |number: usize| {
        podman.start_command(&format!(
            "run --rm --cgroup-parent={group} --network web -p {}:80 local/busybox ip -4 address show eth0",
            8100 + number
        ))
    };
    for _ in 0..3 {
        let all: Vec<_> = (0..6).map(run).collect();
        for container in all {
            let addresses = container.finish().expect_success();
            assert!(addresses.contains("10.89.49."), "{addresses}");
        }
    }
    podman.assert_unchanged(&before);
    podman.assert_no_processes(&[]);
}

#[test]
fn a_restarted_or_replaced_container_keeps_its_addresses() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    let _outside = podman.outside();
    podman.command("network create -d cnm-bridge --ipv6 web");
    podman.command("network create -d cnm-macvlan -o parent=eth0 --subnet 10.89.69.0/24 lan");
    podman.command("network create -d overlay --subnet 10.94.0.0/16 shop");
    let options = "--network web --network lan --network shop --stop-timeout 0";
    let addresses = || {
        let keys = [("web", "IPAddress"), ("web", "GlobalIPv6Address"), ("lan", "IPAddress"), ("shop", "IPAddress")];
        let networks = &podman.inspect("api")["NetworkSettings"]["Networks"];
        keys.map(|(network, key)| networks[network][key].as_str().expect("an address").parse::<IpAddr>().unwrap())
    };
    podman.run_container("api", options);
    let earlier = addresses();

    podman.command("restart api");
    assert_eq!(addresses(), earlier, "after a restart");
    podman.command("stop api");
    podman.run_container("other", options);
    podman.command("start api");
    assert_eq!(addresses(), earlier, "after stop and start");
    podman.run_container("api", &format!("--replace {options}"));
    assert_eq!(addresses(), earlier, "after a replacement");
    podman.remove_container("api");
    podman.remove_container("other");
}

/// podman gives `host.containers.internal` the gateway's address only with its own driver.
#[test]
fn a_container_of_an_internal_network_reaches_the_host_at_the_gateway() {
    let (podman, _outside, _) = with_bridge("--subnet 10.89.89.0/24 --internal");
    let options = "--network web --cap-add net_raw --add-host host.containers.internal:10.89.89.1";
    podman.run_container("one", options);
    podman.command("exec one /bin/busybox ping -c 1 -w 5 host.containers.internal");
    podman.remove_container("one");
}
