//! Published ports.

use cnm_tests::UPLINK;

use super::with_bridge;
use crate::{assert_answers, assert_no_answer};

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
