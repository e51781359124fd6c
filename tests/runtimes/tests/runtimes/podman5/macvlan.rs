//! `cnm-macvlan` beside other networks and interfaces.

use cnm_runtime_tests::{LOOKUP_VOLUME, install_lookup_programs};
use cnm_tests::Lan;

use super::engine::Engine;

#[test]
fn a_container_keeps_a_dns_server_when_it_leaves_another_network() {
    let podman = Engine::root();
    install_lookup_programs(&podman);
    let _lan = Lan::new(&podman);
    podman.command("network create -d cnm-macvlan -o parent=eth0 --subnet 10.1.2.0/24 --ip-range 10.1.2.128/25 lan");
    let _app = podman.start_container("app", &format!("--network lan:ip=10.1.2.130 {LOOKUP_VOLUME}"));
    for driver in ["cnm-bridge", "cnm-macvlan --subnet 10.7.0.0/24", "bridge"] {
        podman.command(&format!("network create -d {driver} other"));
        podman.command("network connect other app");
        podman.command("network disconnect other app");
        podman.command("network rm other");
        assert_eq!(podman.command("exec app /lookup/glibc app.lan"), "app.lan=10.1.2.130\n", "{driver}");
    }
    let _ = podman.try_cnm(&[], "check lan app").expect_success();
}

#[test]
fn a_subnet_of_another_interface_needs_a_parent() {
    const ADVICE: &str = "labels: {cnm.parent: eth1}";
    const COMPOSE: &str = "--label com.docker.compose.network=iot";
    let podman = Engine::root();
    let _lan = Lan::new(&podman);
    podman.shell("ip link add eth1 up type veth peer name switch; ip address add 10.1.3.10/24 dev eth1");
    let create = |options: &str| podman.try_command(&format!("network create -d cnm-macvlan {options} iot"));
    let status = || {
        let output = podman.try_cnm(&[], "status");
        output.text() + &output.error_text()
    };

    let refused = create(&format!("--subnet 10.1.3.0/24 {COMPOSE}"));
    assert!(!refused.status.success() && refused.error_text().contains(ADVICE), "{}", refused.error_text());
    let warned = create("--subnet 10.1.3.0/24");
    assert!(warned.status.success() && warned.error_text().contains(ADVICE), "{}", warned.error_text());
    assert!(status().contains(ADVICE), "{}", status());

    for options in ["--subnet 10.1.3.0/24 --label cnm.parent=eth1", "--subnet 10.1.2.0/24", "--subnet 10.7.0.0/24"] {
        podman.command("network rm iot");
        let _ = create(&format!("{options} {COMPOSE}")).expect_success();
        assert!(!status().contains("parent"), "{options}: {}", status());
    }
}

#[test]
fn an_address_that_is_in_no_other_lan_needs_no_parent() {
    let podman = Engine::root();
    let _lan = Lan::new(&podman);
    let create = "network create -d cnm-macvlan --subnet 10.1.3.0/24 --label com.docker.compose.network=iot iot";
    podman.run("ip link add eth1 up type veth peer name switch");
    podman.run("ip link add shim link eth0 up type macvlan mode bridge");
    podman.run("ip link add other-shim link eth1 up type macvlan mode bridge");
    podman.run("ip tuntap add vpn mode tun");

    for address in ["10.1.3.250/32 dev shim", "10.1.3.250/24 dev shim", "10.1.3.250/32 dev lo", "10.9.0.1/8 dev vpn"] {
        podman.run(&format!("ip address add {address}"));
        podman.command(create);
        let status = podman.try_cnm(&[], "status").text();
        assert!(!status.contains("parent"), "{address}: {status}");
        podman.command("network rm iot");
        podman.run(&format!("ip address delete {address}"));
    }

    podman.run("ip address add 10.1.3.250/32 dev other-shim");
    let refusal = podman.try_command(create).error_text();
    assert!(refusal.contains("cnm.parent: eth1"), "{refusal}");
}
