//! Published ports.

use cnm_tests::UPLINK;
use cnm_tests::connectivity::allow_lists::assert_refused;

use super::with_bridge;
use crate::{assert_answers, assert_no_answer};

#[test]
fn a_client_of_localhost_is_refused_at_ipv6_and_served_at_ipv4() {
    for options in ["--ipv6", ""] {
        let (podman, _outside, before) = with_bridge(options);
        let container = podman.run_container("one", "--network web -p 0.0.0.0:8080:80 -p [::]:8080:80");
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
