//! Published ports.

use cnm_tests::UPLINK;
use cnm_tests::connectivity::allow_lists::assert_refused;

use super::engine::Engine;
use super::with_bridge;
use crate::{assert_answers, assert_no_answer};

#[test]
fn a_client_of_localhost_is_refused_at_ipv6_and_served_at_ipv4() {
    // podman 6 makes the second pair of `-p 8080:80`, if `default_host_ips` has both loopback addresses.
    let pairs = ["-p 0.0.0.0:8080:80 -p [::]:8080:80", "-p 127.0.0.1:8080:80 -p [::1]:8080:80"];
    for (options, ports) in ["--ipv6", ""].into_iter().flat_map(|options| pairs.map(|ports| (options, ports))) {
        let (podman, _outside, before) = with_bridge(options);
        let container = podman.run_container("one", &format!("--network web {ports}"));
        let echo = container.echo_on(80);
        for damage in ["true", "nft flush ruleset"] {
            podman.run(damage);
            let _ = podman.try_cnm(&[], "repair").expect_success();
            assert_refused(&podman, &["[::1]:8080"]);
            assert!(podman.query_tcp("127.0.0.1:8080").is_some());
            let _ = podman.try_cnm(&[], "status").expect_success();
        }
        drop((echo, container));
        podman.remove_container("one");
        podman.assert_unchanged(&before);
    }
}

#[test]
fn a_port_at_both_loopback_addresses_answers_in_any_networks() {
    for podman in [Engine::root(), Engine::rootless()] {
        let _outside = podman.outside();
        podman.command("network create -d cnm-bridge --ipv6 dual");
        podman.command(
            "network create -d cnm-bridge --ipv6 -o com.docker.network.bridge.gateway_mode_ipv6=routed routed",
        );
        podman.command("network create -d cnm-bridge --subnet fd00:7::/64 six");
        for networks in ["dual", "routed", "dual,routed,six"] {
            let options = format!("--network {networks} -p 127.0.0.1:8080:80 -p [::1]:8080:80");
            let container = podman.start_container("one", &options);
            let echo = container.echo_on(80);
            assert!(podman.query_tcp("127.0.0.1:8080").is_some(), "{networks}");
            drop((echo, container));
            podman.command("rm --force --time 0 one");
        }
    }
}

#[test]
fn several_addresses_of_a_port_close_the_ipv6_loopback_address_together() {
    let (podman, outside, _) = with_bridge("");
    podman.command("network create -d cnm-bridge --subnet fd00:7::/64 six");
    let ports = format!("-p 127.0.0.1:8080:80 -p [::1]:8080:80 -p {}:8080:80 -p [{}]:8080:80", UPLINK[0], UPLINK[1]);
    let container = podman.run_container("one", &format!("--network web,six {ports}"));
    let echo = container.echo_on(80);

    assert_refused(&podman, &["[::1]:8080"]);
    assert!(podman.query_tcp("127.0.0.1:8080").is_some());
    for host in UPLINK {
        assert!(outside.query_tcp((host, 8080)).is_some(), "{host}");
    }
    let _ = podman.try_cnm(&[], "status").expect_success();

    drop((echo, container));
    podman.remove_container("one");
    assert!(!podman.run("nft list ruleset").contains("8080"));
}

mod main_path {
    use super::*;

    #[test]
    fn published_ports_and_ranges_are_reachable() {
        let (podman, outside, before) = with_bridge("--subnet 10.89.50.0/24 --subnet fd00:89:50::/64");
        let container = podman.run_container(
            "one",
            "--network web -p 9000-9002:90-92 -p 9000-9002:90-92/udp -p 127.0.0.1:7000:90 -p 127.0.0.1:7000:90/udp",
        );
        for inside in [90, 92] {
            let _echo = container.echo_on(inside);
            for host in UPLINK {
                assert_answers(&outside, (host, 8910 + inside));
            }
            assert_answers(&podman, ("127.0.0.1", 8910 + inside));
        }
        let _echo = container.echo_on(90);
        assert_answers(&podman, ("127.0.0.1", 7000));
        assert_no_answer(&outside, (UPLINK[0], 7000));
        drop(container);
        podman.remove_container("one");
        podman.assert_unchanged(&before);
    }
}
