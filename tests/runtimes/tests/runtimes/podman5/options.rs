//! The options of podman's own drivers, used with cnm's drivers.

use cnm_runtime_tests::Podman;
use cnm_tests::{Host, Root, Sandbox};
use serde_json::json;

/// Returns the metrics of a container's default routes.
fn metrics(container: &Sandbox) -> Vec<u64> {
    let routes = container.json("ip -j route show default");
    routes.as_array().expect("a list").iter().map(|route| route["metric"].as_u64().unwrap_or_default()).collect()
}

#[test]
fn options_of_podmans_own_drivers_work() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    let outside = podman.outside();
    podman.run("ip addr add 198.51.100.7/24 dev eth0");
    podman.command("network create -d cnm-bridge -o outbound_addr4=198.51.100.7 web");
    podman.command("network create -d cnm-bridge -o outbound_addr4=198.51.100.7 store");
    podman.command("network create -o metric=50 preferred");

    let one = podman.run_container("one", "--network web:host_interface_name=to-one --network store");
    assert!(podman.run("ip -d link show to-one").contains("altname to-one"));
    assert_eq!(metrics(&one), [100, 101], "a second network does not change the gateway");
    let server = outside.echo();
    assert_eq!(one.source_address_at("198.51.100.2", &server).to_string(), "198.51.100.7");

    let two = podman.run_container("two", "--network web --network preferred");
    assert_eq!(metrics(&two), [50, 100]);

    let lan = "--subnet 198.51.100.0/24 --gateway 198.51.100.2 --ip-range 198.51.100.128/25";
    podman.command(&format!("network create -d cnm-macvlan -o parent=eth0 -o bclim=5 {lan} lan"));
    let three = podman.run_container("three", "--network lan");
    assert_eq!(metrics(&three), [99]);
    assert_eq!(three.json("ip -j -d link show eth0")[0]["linkinfo"]["info_data"]["bclim"], json!(5));
    drop((one, two, three));
    for name in ["one", "two", "three"] {
        podman.remove_container(name);
    }

    podman.command("network rm lan");
    podman.run("ip link add br-lan type bridge");
    podman.run("ip link set br-lan up");
    podman.run("ip link set eth0 master br-lan");
    podman.command(&format!("network create -d cnm-bridge -o mode=unmanaged --interface-name br-lan {lan} office"));
    let four = podman.run_container("four", "--network office");
    four.assert_reaches("198.51.100.2");
    drop(four);
    podman.remove_container("four");
    assert!(podman.has_link("br-lan"), "it stays");
}

/// podman chooses the first name that none of its own networks has.
#[test]
fn podman_connects_a_container_after_cnm() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    for (number, name) in ["web", "mail", "store"].into_iter().enumerate() {
        podman.command(&format!("network create -d cnm-bridge --subnet 10.89.{number}.0/24 {name}"));
    }
    let one = podman.run_container("one", "--network web");
    let cnm = |line: &str| podman.run(&format!("{} {line}", podman.plugins().program("cnm").display()));
    cnm("connect mail one");
    let error = podman.try_command("network connect store one").error_text();
    let advice = "podman network disconnect store one && cnm disconnect mail one && cnm connect mail one --ifname net1";
    assert!(error.contains(advice), "{error}");
    podman.command("network disconnect store one");
    cnm("disconnect mail one");
    cnm("connect mail one --ifname net1 --gw-priority 1");
    podman.command("network connect store one");
    one.assert_reaches("10.89.2.1");
    assert_eq!(one.json("ip -j route get 198.51.100.9")[0]["gateway"], "10.89.1.1");
    cnm("disconnect mail one");
    drop(one);
    podman.remove_container("one");
}

/// What docs/reference/network-options.md says about `host_binding_ipv4`.
#[test]
fn ports_are_published_at_the_address_of_the_network() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    let outside = podman.outside();
    podman.command("network create -d cnm-bridge -o com.docker.network.bridge.host_binding_ipv4=127.0.0.1 admin");
    podman.command("network create -d cnm-bridge web");
    let one = podman.run_container("one", "--network admin -p 8080:80 -p 0.0.0.0:8081:80 -p 198.51.100.1:8082:80");
    let server = one.echo_on(80);
    assert!(podman.query_tcp("127.0.0.1:8080").is_some());
    let answers = || [8080, 8081, 8082].map(|port| outside.query_tcp(("198.51.100.1", port)).is_some());
    assert_eq!(answers(), [false, false, true]);
    assert!(podman.command("port one").contains("0.0.0.0:8080"));
    podman.command("network connect web one");
    assert_eq!(answers(), [false, false, true]);
    drop((server, one));
    podman.remove_container("one");

    // The network `podman` has podman's own driver.
    for (first, second) in [("web", "admin"), ("podman", "admin"), ("admin", "podman")] {
        let one = podman.run_container("one", &format!("--network {first} -p 8080:80 -p 198.51.100.1:8082:80"));
        let server = one.echo_on(80);
        podman.command(&format!("network connect {second} one"));
        for _ in ["connected", "reloaded"] {
            assert!(podman.query_tcp("127.0.0.1:8080").is_some(), "{first} {second}");
            assert_eq!(answers(), [false, false, true], "{first} {second}");
            podman.command("network reload one");
        }
        drop((server, one));
        podman.remove_container("one");
    }
}

#[test]
fn accept_published_ports_of_a_network_wins_against_the_hosts_setting() {
    let podman = Podman::with_netavark(Box::new(Host::with_root(&Root::with_podman())));
    let outside = podman.outside();
    podman.run("iptables -A FORWARD -j REJECT");
    for accepts in [true, false] {
        podman.write_file("/etc/cni/cnm-firewall.json", format!(r#"{{"acceptPublishedPorts": {}}}"#, !accepts));
        podman.command(&format!("network create -d cnm-bridge -o acceptPublishedPorts={accepts} {accepts}"));
        let one = podman.run_container("one", &format!("--network {accepts} -p 8080:80"));
        let server = one.echo_on(80);
        assert_eq!(outside.query_tcp(("198.51.100.1", 8080)).is_some(), accepts);
        drop((server, one));
        podman.remove_container("one");
    }
}
